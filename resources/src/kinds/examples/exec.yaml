# Example: run a command when a file changes
resources:
  file:
  - path: /etc/aliases
    content: |
      root: ops@example.com
    notify: ['exec[newaliases]']
  exec:
  - name: newaliases
    cmd: newaliases
    refreshonly: true
---
# Example: run a command only if it is needed
resources:
  exec:
  - name: default-target
    cmd: systemctl set-default multi-user.target
    ifcmd: systemctl get-default
    ifequals: "multi-user.target\n"   # skip `cmd` if `ifcmd` prints this
---
# Example: run a shell script as another user
resources:
  exec:
  - name: session-key
    shell: bash -eo pipefail
    cmd: |
      head -c 32 /dev/urandom | base64 >session.key.new
      mv session.key.new session.key
    user: shop
    cwd: /var/lib/shop
    umask: '077'
    creates: /var/lib/shop/session.key
---
# Example: run a database migration on only one host of a mesh
resources:
  exec:
  - name: migrate
    cmd: /srv/shop/bin/migrate
    once: v1.4.2                 # a new value runs the command again
    timeout: 10m
