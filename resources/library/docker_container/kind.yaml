protocol: 1
summary: runs a container of Docker
notes: |
  Works with the Docker daemon of this host. For podman, use the kind `container`.

  Any difference except in `state` and `restart` **replaces the container, and only the data in its volumes stays**. The new
  container gets the unnamed volumes of the old one. No volume or image is ever deleted, also not with `absent`. The image is
  pulled and the new container is created before the old one stops. The old one is removed last.

  The new container has only what the graph gives: without `ports`, it publishes none. A volume that the graph drops, or puts another
  one in place of, is detached. The plan names it, and its data is not copied.

  **If a replacement fails, the old container runs again.** The new one has to start, to run for 3 seconds, and not to turn unhealthy;
  mgmt waits up to 2 minutes for its health check. What it has written to the volumes stays. If mgmt is killed meanwhile, the next
  run takes over. An agent repeats the attempt after growing delays, and each one interrupts the service, so correct the graph or use
  `mgmt pause`. A port that is taken fails the plan, and stops nothing. So two containers cannot swap their ports in one run.

  A container that is unhealthy, or has crashed twice in 5 minutes, fails, is left alone, and blocks nothing. A notification restarts
  a running container, also straight after its creation.

  **A published port bypasses the rules of ufw for incoming connections.** mgmt warns of each one that ufw does not allow to all.
  `127.0.0.1:8080:80` keeps a port on this host.

  A container that was made by hand or by another tool counts as right if it matches the parameters that are given. It is started,
  stopped and removed like any other. It is never replaced, because its other settings would be lost: the resource fails and names
  the difference. Its `options` cannot be compared, so they count as a difference. An empty list counts as not given.

  A container from mgmt follows the image that its tag names on this host. So `docker pull` upgrades it, and `pull_interval` does that
  regularly. Each such pull counts as a change, but only a new image replaces the container.

  ## What can be undone

  A deploy that goes back removes a container that it has added, and restores `state` and `restart` of others. It names one that it has
  replaced or removed; the earlier version then makes a new one, if it declares it. The data in volumes does not go back.

  ## What is watched

  An agent runs one `docker events` for each container.
example: |
  resources:
    docker_container:
    - name: web
      image: nginx:1.28
      ports:
      - 127.0.0.1:8080:80
      volumes:
      - /srv/www:/usr/share/nginx/html:ro
      memory: 256m
parameters:
  name:
    type: text
    doc: The name of the container.
    required: true
    key: true
    match: '[A-Za-z0-9][A-Za-z0-9_.-]+'
  state:
    type: [running, stopped, absent]
    doc: Whether the container runs. `absent` stops and removes it.
    default: running
  image:
    type: text
    doc: The image, with a tag or digest. Needed unless `state` is `absent`.
    match: '[A-Za-z0-9][A-Za-z0-9_.:/@-]*'
    compare: script
  pull_interval:
    type: seconds
    doc: The time after which the image is pulled again, at least a minute. Without it, only a missing image is pulled.
    match: '[6-9][0-9]|[1-9][0-9]{2,9}'
    compare: script
  command:
    type: text
    doc: The arguments after the image, in one line. Quotes group words; no variable is expanded.
    match: '[^\n]+'
    compare: script
  ports:
    type: set
    doc: Published ports or ranges, such as `8080:80` or `127.0.0.1:5353:53/udp`.
    match: '([0-9]+(\.[0-9]+){3}:|\[[0-9a-f:]+\]:)?([1-9][0-9]{0,4}:[1-9][0-9]{0,4}|[0-9]{1,5}-[0-9]{1,5}:[0-9]{1,5}-[0-9]{1,5})(/(tcp|udp|sctp))?'
    compare: script
  volumes:
    type: set
    doc: >-
      Named volumes and paths of the host, such as `data:/var/lib/app` or `/srv/www:/www:ro`. Order the container `after` such a path.
      For an unnamed volume, put `--volume=/data` into `options`.
    match: '[A-Za-z0-9/][^:]*:/[^:]+(:[A-Za-z,]+)?'
    compare: script
  networks:
    type: set
    doc: The names of existing networks to join, or `host`.
    match: '[A-Za-z0-9][A-Za-z0-9_.-]*'
    compare: script
  environment:
    type: set
    doc: Variables as `NAME=value`. Put secrets into `environment_file`.
    match: '[A-Za-z_][A-Za-z0-9_.-]*=.*'
    compare: script
  environment_file:
    type: path
    doc: A file with lines `NAME=value`. Quotes are part of the value. `environment` wins over it.
    compare: script
  labels:
    type: set
    doc: Labels as `NAME=value`.
    match: '[A-Za-z0-9][^= ]*=.*'
    compare: script
  restart:
    type: [always, unless-stopped, on-failure, 'no']
    doc: When Docker itself starts the container again. A new one otherwise gets `unless-stopped`, and so starts at boot.
  memory:
    type: text
    doc: The limit on its memory, such as `512m` or `2g`.
    match: '[1-9][0-9]{0,6}[mMgG]'
    compare: script
  options:
    type: set
    doc: Other options of `docker create`, such as `--cap-add=NET_ADMIN`. A change in the graph is noticed, but not one by `docker update`.
    match: '--[a-z][a-z0-9-]*(=.*)?'
    compare: never
needs:
  programs: [docker]
  units: [docker.service]
  paths: [$p_environment_file]
writes: [/var/lib/docker/, /var/cache/mgmt-docker-pulls/]
watch:
  command: exec "$MGMT_KIND_DIR/run" watch
timeout: {get: 120, set: 1800}
predict: true
refresh: true
undo: true
sees: [ufw, ufw_rule]
