values: {zone: Etc/UTC, pool: de.pool.ntp.org, allow: [127.0.0.1, '::1']}
resources:
  pkg: [{names: [chrony, tzdata, cron]}]
  file:
  - {path: /etc/localtime, source: "/usr/share/zoneinfo/{{ zone }}", symlink: true, force: true, notify: ["svc[cron]"]}
  - {path: /etc/timezone, content: "{{ zone }}\n"}
  - {path: /etc/chrony/chrony.conf, template: chrony.conf.j2, check: chronyd -p -f %, notify: ["svc[chrony]"]}
  svc: [{name: chrony, state: running, startup: enabled}, {name: cron}]   # the package replaces systemd-timesyncd
