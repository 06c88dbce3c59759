protocol: 1
summary: sets the host's time zone
notes: |
  mgmt manages the /etc/localtime symlink, and /etc/timezone if that file exists. Aliases, such as `Etc/UTC` for `UTC`,
  do not count as drift. The zone must be installed (on Debian, from `tzdata`). If /etc/localtime is a regular file that
  matches no installed zone, it is backed up as `/etc/localtime.~1~`.

  Some services, such as cron, read the time zone only at startup. List those services in this resource's `notify`.
example: |
  resources:
    timezone:
    - zone: Europe/Oslo
parameters:
  zone:
    type: text
    doc: The zone name, from `timedatectl list-timezones`.
    required: true
    match: '[A-Za-z][A-Za-z0-9_+-]*(/[A-Za-z0-9_+-]+)*'
needs:
  paths: [/usr/share/zoneinfo/Etc/UTC]
  resources: ['pkg[tzdata-legacy]']
owns: [/etc/localtime, /etc/timezone]
watch:
  paths: [/etc/localtime, /etc/timezone, /usr/share/zoneinfo/$p_zone]
undo: true
