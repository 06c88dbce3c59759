protocol: 1
summary: runs a container of podman as a service
notes: |
  mgmt keeps the quadlet /etc/containers/systemd/NAME.container, reloads systemd, and starts `NAME.service`. This needs podman 4.6
  or later, as in Debian 13. A missing image is pulled, and podman checks the new file, before the running container is touched.
  A tag is not pulled again: to upgrade, change `image`.

  The container is restarted only if it runs with other arguments than the file gives, or if `environment_file` is newer than its
  start. To restart it after a change of another file, notify a `svc` resource of the same name.

  **Each restart makes a new container.** Only the data in `volumes` stays. mgmt never deletes a named volume or an image, also not
  with `absent`. If a container or a service of this name exists that is not from the quadlet, the resource fails and leaves it alone.

  A parameter that is not given is not managed, so the other lines of a quadlet that was written by hand stay. To remove all ports,
  write `ports: []`.
example: |
  resources:
    container:
    - name: web
      image: registry.example.org/web:1.4
      ports: ['8080:80']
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
