# The time zone, and chrony to keep the clock right.
values:
  zone: Etc/UTC
  pool: de.pool.ntp.org
  # The addresses that may ask this host for the time.
  allow:
  - 127.0.0.1
  - '::1'

resources:
  # The package chrony replaces systemd-timesyncd.
  pkg:
  - names:
    - chrony
    - tzdata
    - cron

  file:
  - path: /etc/localtime
    source: "/usr/share/zoneinfo/{{ zone }}"
    symlink: true
    # Replaces a plain file in the place of the link.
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
  # Without a state, it is only refreshed.
  - name: cron
