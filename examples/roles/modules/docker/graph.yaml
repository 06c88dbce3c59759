# Docker from the official repository, instead of Debian's packages.
values:
  repository: https://download.docker.com/linux/{{ facts.os.id }}
  packages:
  - docker-ce
  - docker-ce-cli
  - containerd.io
  - docker-buildx-plugin
  - docker-compose-plugin
  # Written to /etc/docker/daemon.json. With Docker's defaults, container logs grow without limit.
  daemon:
    log-driver: json-file
    log-opts:
      max-size: 100m
      max-file: '3'
  # The users who may use Docker. This is equivalent to root access.
  users: []

resources:
  pkg:
  - name: conflicting
    names:
    - docker.io
    - docker-compose
    - docker-doc
    - podman-docker
    - containerd
    - runc
    state: uninstalled
  - name: ca-certificates
  - name: engine
    names: "{{ packages }}"
    # apt can find the packages only after the repository is added.
    after:
    - file[repository]
    - pkg[conflicting]

  download:
  - name: signing-key
    url: "{{ repository }}/gpg"
    path: /etc/apt/keyrings/docker.asc
    after:
    - pkg[ca-certificates]

  file:
  - names:
    - /etc/apt/keyrings/
    - /etc/docker/
    state: exists
    mode: '0755'
  # Older install instructions used these files, and apt rejects a repository that is listed with two keys.
  - name: former-repository
    names:
    - /etc/apt/trusted.gpg.d/docker.asc
    - /etc/apt/sources.list.d/docker.list
    state: absent
  - name: repository
    path: /etc/apt/sources.list.d/docker.sources
    content: |
      Types: deb
      URIs: {{ repository }}
      Suites: {{ facts.os.codename }}
      Components: stable
      Signed-By: /etc/apt/keyrings/docker.asc
    after:
    - download[signing-key]
    - file[former-repository]
  - path: /etc/docker/daemon.json
    content: |
      {{ daemon|json }}
    notify:
    - svc[docker]

  svc:
  - name: docker
    state: running
    startup: enabled
    after:
    - pkg[engine]

  user:
  - names: "{{ users }}"
    groups:
    - docker
    # Keeps the user's other groups. The package creates the docker group.
    append: true
    after:
    - pkg[engine]
