# Every kind but `puppet` and `kv`, for a host on which prepare.sh has run.
resources:
  pkg:
  - name: labd

  group:
  - name: web
    gid: 2000

  user:
  - name: deploy
    groups: [web]
    shell: /bin/sh
    authorized_keys: ['PUBLIC_KEY']
  - name: anna
    password: '!!'

  file:
  - path: /etc/labd.conf
    content: hello
    owner: deploy
    mode: '0600'
    notify: ['svc[labd]', 'exec[count]']
  - names: [/var/www/, /srv/data/]
    state: exists
  - path: /var/www/index.html
    content: welcome
  - path: /var/www/start.html
    source: index.html
    symlink: true
  - path: /var/www/copy/
    source: /srv/lab/tool/
    state: exists
    recurse: true
  - path: /etc/hosts
    content: |
      127.0.0.1 localhost web1

  svc:
  - name: labd
    state: running
    startup: enabled

  exec:
  - name: count
    cmd: echo >>/run/refreshes
    shell: sh
    refreshonly: true
  - name: isolated
    cmd: cp /proc/self/cgroup /run/isolated
    creates: /run/isolated
    isolate: true

  download:
  - path: /var/cache/tool.tar.gz
    url: http://127.0.0.1:8000/tool.tar.gz
    sha256: ARCHIVE_SHA256

  archive:
  - path: /opt/tool
    source: /var/cache/tool.tar.gz
    creates: bin/tool

  cron:
  - name: backup
    schedule: 30 2 * * *
    cmd: /opt/tool/bin/tool
  - name: report
    schedule: 0 3 * * *
    cmd: /opt/tool/bin/tool
    user: deploy
    crontab: true

  line:
  - name: greeting
    path: /etc/motd
    line: managed by mgmt

  ini:
  - name: size
    path: /etc/labd.ini
    section: log
    key: size
    value: 5M
    create: true

  sysctl:
  - name: net.ipv4.ip_default_ttl
    value: 77
    meta:
      poll: 1

  hostname:
  - name: web1
    pretty_hostname: Web server
    hostname: web1

  mount:
  - name: /srv/data
    device: tmpfs
    fstype: tmpfs
    options: [noexec, size=1m]

  timer:
  - name: hourly
    interval: 3600

  noop:
  - name: ready
    after: ['svc[labd]']

  msg:
  - name: announcement
    body: the server is ready
    after: ['noop[ready]']
