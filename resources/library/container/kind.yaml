protocol: 1
summary: runs a Podman container as a systemd service
notes: |
  mgmt writes the quadlet (Podman unit file) /etc/containers/systemd/NAME.container, reloads systemd, and starts
  `NAME.service`. It pulls a missing image and validates the quadlet before touching the running container. mgmt never
  pulls a tag that the host already has: to upgrade, change `image`.

  In a handwritten quadlet, mgmt changes only the lines for the parameters that you set. To remove all ports, write
  `ports: []`. A comment in the quadlet records the parameters that mgmt set. If you later delete such a parameter from
  the graph, mgmt deletes its lines from the quadlet, provided that the resource sets `image`.

  **Published ports bypass ufw's incoming rules.** mgmt warns about each published port that ufw does not open to
  everyone. To keep a port local, write `127.0.0.1:8080:80`.

  ## Restarts

  mgmt restarts the container if it is running with arguments that differ from the quadlet, or if `environment_file`
  changed since it started. A notification restarts a running container, even one that was just created.

  **Each restart recreates the container**, and only data in `volumes` survives. mgmt never deletes named volumes or
  images, even with `absent`.

  ## Failures and health checks

  **If a new container fails, mgmt restores the old one.** To count as started, the new container must run for 3 seconds
  and not become unhealthy. When replacing a working container, mgmt also waits up to 2 minutes for the new one to pass
  its health check. If the health status is still `starting` after that, mgmt keeps the new container. Restoring the old
  container does not revert writes to volumes. If mgmt is killed while replacing a container, the next run retries the
  replacement. The agent retries a failed replacement with backoff, and each attempt interrupts the service, so fix the
  graph or use `mgmt pause`.

  If a published port is already in use, the resource fails before any container is stopped, and a plan predicts the
  failure. Two containers therefore cannot swap ports in one run.

  A container that is unhealthy, or crashed twice in 5 minutes, is reported as failed. mgmt does not restart or recreate
  it, and still applies the resources that depend on it.

  ## Requirements

  Podman must be version 4.6 or later, as in Debian 13. If an unrelated container or service has the same name, the
  resource fails and leaves that container or service unchanged.

  ## What can be undone

  A rollback restores the quadlet and starts or stops its service. Volume data is not restored.

  ## What is watched

  An unhealthy container is detected only by polling.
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
    doc: The container and service name.
    required: true
    key: true
    match: '[A-Za-z0-9][A-Za-z0-9_.-]*'
  state:
    type: [running, stopped, absent]
    doc: >-
      A `running` container also starts at boot, and a `stopped` one does not. `absent` stops the container and deletes
      its quadlet (Podman unit file).
    default: running
  image:
    type: text
    doc: The image, with its registry and a tag or digest. Needed to create the container.
    match: '[A-Za-z0-9][A-Za-z0-9_.:/@-]*'
  command:
    type: text
    doc: The arguments after the image, on one line. Quotes group words; variables are not expanded.
  ports:
    type: set
    doc: Published ports, such as `8080:80` or `127.0.0.1:5353:53/udp`.
  volumes:
    type: set
    doc: >-
      Named volumes and bind mounts, such as `data:/var/lib/app` or `/srv/www:/www:ro`. If another resource creates a
      host path, list that resource in `after`.
  networks:
    type: set
    doc: The networks to join, or `host`.
  environment:
    type: set
    doc: Environment variables as `NAME=value`. These are world-readable, so put secrets in `environment_file`.
  environment_file:
    type: path
    doc: A file of `NAME=value` lines.
  options:
    type: set
    doc: All other lines of the quadlet's `[Container]` section, such as `ReadOnly=true`. See podman-systemd.unit(5).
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
