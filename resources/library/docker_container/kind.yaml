protocol: 1
summary: runs a Docker container
notes: |
  mgmt uses the local Docker daemon. For Podman, use the `container` kind.

  **Published ports bypass ufw's incoming rules.** mgmt warns about each published port that ufw does not open to
  everyone. To keep a port local, write `127.0.0.1:8080:80`.

  ## Updates and restarts

  Changing any parameter except `state`, `restart` and `pull_interval` **recreates the container, and only data in
  volumes survives**. mgmt pulls the image and creates the new container before stopping the old one, and removes the
  old container last. The new container reuses the old container's anonymous volumes. mgmt never deletes volumes or
  images, even with `absent`.

  The new container has only the declared settings: without `ports`, it publishes none. If you remove or replace a
  volume in the graph, the plan reports that the volume will be detached. mgmt does not copy data from the old volume to
  a new one.

  If you run `docker pull` and the tag gets a new image, mgmt recreates the container from that image. This applies only
  to containers that mgmt created. Set `pull_interval` to pull automatically. Each scheduled pull is reported as a
  change, but the container is recreated only if the image changed.

  A notification restarts a running container, even one that was just created.

  ## Failures and health checks

  **If a new container fails, mgmt restores the old one.** To count as started, the new container must run for 3 seconds
  and not become unhealthy. When replacing a working container, mgmt also waits up to 2 minutes for the new one to pass
  its health check. If the health status is still `starting` after that, mgmt keeps the new container. Restoring the old
  container does not revert writes to volumes. If mgmt is killed while replacing a container, the next run restores the
  old container and tries again. The agent retries a failed replacement with backoff, and each attempt interrupts the
  service, so fix the graph or use `mgmt pause`.

  If a published port is already in use, the resource fails before any container is stopped, and a plan predicts the
  failure. Two containers therefore cannot swap ports in one run.

  A container that is unhealthy, or crashed twice in 5 minutes, is reported as failed. mgmt does not restart or recreate
  it, and still applies the resources that depend on it.

  ## Pre-existing containers

  mgmt accepts a container that it did not create if the container matches the parameters that you set. An empty list
  matches anything: `ports: []` accepts a container with published ports. mgmt can start, stop and remove a pre-existing
  container, but never recreates it, because undeclared settings would be lost. If the container's settings differ from
  the graph, the resource fails and reports the difference. mgmt cannot compare `options` with a pre-existing container,
  so the resource also fails if you set `options`.

  ## What can be undone

  A rollback removes containers that the deploy added, and restores `state` and `restart` on existing containers. If the
  deploy replaced or removed a container, the rollback reports that the original is gone. mgmt then creates a new
  container if the previous graph declares one. Volume data is not restored.

  ## What is watched

  The monitor command is `docker events`, one process per container.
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
    doc: The container name.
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
    doc: How often to pull the image; the minimum is one minute. By default, only a missing image is pulled.
    match: '[6-9][0-9]|[1-9][0-9]{2,9}'
    compare: script
  command:
    type: text
    doc: The arguments after the image, on one line. Quotes group words; variables are not expanded.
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
      Named volumes and bind mounts, such as `data:/var/lib/app` or `/srv/www:/www:ro`. If another resource creates a
      host path, list that resource in `after`. For an anonymous volume, put `--volume=/data` in `options`.
    match: '[A-Za-z0-9/][^:]*:/[^:]+(:[A-Za-z,]+)?'
    compare: script
  networks:
    type: set
    doc: The names of existing networks to join, or `host`.
    match: '[A-Za-z0-9][A-Za-z0-9_.-]*'
    compare: script
  environment:
    type: set
    doc: Environment variables as `NAME=value`. Put secrets in `environment_file`.
    match: '[A-Za-z_][A-Za-z0-9_.-]*=.*'
    compare: script
  environment_file:
    type: path
    doc: A file of `NAME=value` lines. Quotes are part of the value. `environment` takes precedence.
    compare: script
  labels:
    type: set
    doc: Labels as `NAME=value`.
    match: '[A-Za-z0-9][^= ]*=.*'
    compare: script
  restart:
    type: [always, unless-stopped, on-failure, 'no']
    doc: Docker's restart policy. New containers default to `unless-stopped`, so they start at boot.
  memory:
    type: text
    doc: The memory limit, such as `512m` or `2g`.
    match: '[1-9][0-9]{0,6}[mMgG]'
    compare: script
  options:
    type: set
    doc: >-
      Other `docker create` options, such as `--cap-add=NET_ADMIN`. mgmt detects edits to this list, but not changes
      made with `docker update`.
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
