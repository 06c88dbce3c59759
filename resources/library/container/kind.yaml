protocol: 1
summary: runs a container of podman as a service
notes: |
  mgmt keeps the quadlet /etc/containers/systemd/NAME.container, reloads systemd, and starts `NAME.service`. This needs podman 4.6
  or later, as in Debian 13. A missing image is pulled, and podman checks the new file, before the running container is touched.
  A tag is not pulled again: to upgrade, change `image`.

  The container is restarted only if it runs with other arguments than the file gives, or if `environment_file` has changed since
  its start.

  **Each restart makes a new container.** Only the data in `volumes` stays. mgmt never deletes a named volume or an image, also not
  with `absent`. If a container or a service of this name exists that is not from the quadlet, the resource fails and leaves it alone.

  **If a replacement fails, the old container runs again.** The new one has to start, to run for 3 seconds, and not to turn unhealthy;
  mgmt waits up to 2 minutes for its health check. What it has written to the volumes stays. If mgmt is killed meanwhile, the next
  run takes over. An agent repeats the attempt after growing delays, and each one interrupts the service, so correct the graph or use
  `mgmt pause`. A port that is taken fails the plan, and stops nothing. So two containers cannot swap their ports in one run.

  A container that is unhealthy, or has crashed twice in 5 minutes, fails, is left alone, and blocks nothing. A notification restarts
  a running container, also straight after its creation.

  **A published port bypasses the rules of ufw for incoming connections.** mgmt warns of each one that ufw does not allow to all.
  `127.0.0.1:8080:80` keeps a port on this host.

  A parameter that was never given is not managed, so the other lines of a quadlet that was written by hand stay. To remove all its
  ports, write `ports: []`. A comment in the quadlet lists the parameters that mgmt has set. If you delete one of these from a resource
  that has an `image`, its lines go too.

  ## What can be undone

  A deploy that goes back restores the quadlet, and starts or stops its service. The data in volumes does not go back.

  ## What is watched

  Only the poll finds that a container has turned unhealthy.
example: |
  resources:
    container:
    - name: web
      image: registry.example.org/web:1.4
      ports: ['127.0.0.1:8080:80']
      volumes: ['web-data:/var/lib/web']
parameters:
  name:
    type: text
    doc: The name of the container and of its service.
    required: true
    key: true
    match: '[A-Za-z0-9][A-Za-z0-9_.-]*'
  state:
    type: [running, stopped, absent]
    doc: A `running` container also starts at boot, and a `stopped` one does not. `absent` stops it and deletes the quadlet.
    default: running
  image:
    type: text
    doc: The image, with its registry and a tag or digest. Needed to create the container.
    match: '[A-Za-z0-9][A-Za-z0-9_.:/@-]*'
  command:
    type: text
    doc: The arguments after the image, in one line. Quotes group words; no variable is expanded.
  ports:
    type: set
    doc: Published ports, such as `8080:80` or `127.0.0.1:5353:53/udp`.
  volumes:
    type: set
    doc: Named volumes and paths of the host, such as `data:/var/lib/app` or `/srv/www:/www:ro`. Order the container `after` such a path.
  networks:
    type: set
    doc: The networks to join, or `host`.
  environment:
    type: set
    doc: Variables as `NAME=value`. All users of the host can read them, so put secrets into `environment_file`.
  environment_file:
    type: path
    doc: A file with lines `NAME=value`.
  options:
    type: set
    doc: All other lines of the section `[Container]`, such as `ReadOnly=true`. See podman-systemd.unit(5).
    match: '[A-Z][A-Za-z0-9]*=[ -~]*'
needs:
  programs: [podman, systemctl]
  paths: [$p_environment_file]
owns: ['/etc/containers/systemd/${p_name}.container']
writes: [/var/lib/containers/]
watch:
  paths: ['/etc/containers/systemd/${p_name}.container', $p_environment_file]
  units: ['${p_name}.service']
timeout: {get: 120, set: 1800}
predict: true
refresh: true
undo: true
sees: [ufw, ufw_rule]
