protocol: 1
summary: sets the time zone of the host
notes: |
  mgmt keeps the link /etc/localtime, and /etc/timezone on hosts that have this file. Another name of the same zone counts as right,
  such as `Etc/UTC` for `UTC`. The zone must be installed; on Debian it is in the package `tzdata`. A file in the place
  of the link that equals no installed zone is kept as `/etc/localtime.~1~`.

  Some services read the zone only when they start, such as cron. Add a `notify` for them.
example: |
  resources:
    timezone:
    - zone: Europe/Oslo
parameters:
  zone:
    type: text
    doc: The name of the zone, from `timedatectl list-timezones`.
    required: true
    match: '[A-Za-z][A-Za-z0-9_+-]*(/[A-Za-z0-9_+-]+)*'
needs:
  paths: [/usr/share/zoneinfo/Etc/UTC]
  resources: ['pkg[tzdata-legacy]']
owns: [/etc/localtime, /etc/timezone]
watch:
  paths: [/etc/localtime, /etc/timezone, /usr/share/zoneinfo/$p_zone]
undo: true
