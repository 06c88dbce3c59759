values:
  repository: https://download.docker.com/linux/{{ facts.os.id }}
  packages: [docker-ce, docker-ce-cli, containerd.io, docker-buildx-plugin, docker-compose-plugin]
  daemon: {log-driver: json-file, log-opts: {max-size: 100m, max-file: '3'}}
  users: []
resources:
  pkg:
  - {name: old, names: [docker.io, docker-compose, docker-doc, podman-docker, containerd, runc], state: uninstalled}
  - {name: ca-certificates}
  - {name: new, names: "{{ packages }}", after: ["file[repository]", "pkg[old]"]}
  download: [{name: key, url: "{{ repository }}/gpg", path: /etc/apt/keyrings/docker.asc, after: ["pkg[ca-certificates]"]}]
  file:
  - {names: [/etc/apt/keyrings/, /etc/docker/], state: exists, mode: '0755'}
  - {name: old, names: [/etc/apt/trusted.gpg.d/docker.asc, /etc/apt/sources.list.d/docker.list], state: absent}
  - name: repository
    path: /etc/apt/sources.list.d/docker.sources
    content: |
      Types: deb
      URIs: {{ repository }}
      Suites: {{ facts.os.codename }}
      Components: stable
      Signed-By: /etc/apt/keyrings/docker.asc
    after: ["download[key]", "file[old]"]
  - {path: /etc/docker/daemon.json, content: "{{ daemon|json }}\n", notify: ["svc[docker]"]}
  svc: [{name: docker, state: running, startup: enabled, after: ["pkg[new]"]}]
  user: [{names: "{{ users }}", groups: [docker], append: true, after: ["pkg[new]"]}]
