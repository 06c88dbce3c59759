# Sets the time zone, and synchronizes the clock with chrony.
values:
  zone: Etc/UTC
  pool: de.pool.ntp.org
  # The addresses that may use this host as an NTP server.
  allow:
  - 127.0.0.1
  - '::1'

resources:
  # The chrony package replaces systemd-timesyncd.
  pkg:
  - names:
    - chrony
    - tzdata
    - cron

  file:
  - path: /etc/localtime
    source: "/usr/share/zoneinfo/{{ zone }}"
    symlink: true
    # If the path is a regular file, replaces it with the symlink.
    force: true
    # cron reads the time zone only when it starts.
    notify:
    - svc[cron]
  - path: /etc/timezone
    content: |
      {{ zone }}
  - path: /etc/chrony/chrony.conf
    template: chrony.conf.j2
    check: chronyd -p -f %
    notify:
    - svc[chrony]

  svc:
  - name: chrony
    state: running
    startup: enabled
  # Without `state`, mgmt only refreshes the service when notified.
  - name: cron
