packages: [tzdata]
prepare: ln -sf /usr/share/zoneinfo/Etc/UTC /etc/localtime; echo Etc/UTC >/etc/timezone
defaults:
  declare: {zone: Europe/Oslo}
  judge: env -u TZ date -d @0 +%Z; stat -c %F /etc/localtime; cat /etc/timezone
  prints: CET symbolic link Europe/Oslo
  tools: [ln]
  except: {absent: A host always has a time zone.}
cases:
- name: another zone
  before: ln -sf ../usr/share/zoneinfo/Asia/Kolkata /etc/localtime; timedatectl
  declare: {zone: Etc/UTC}
  prints: UTC symbolic link Etc/UTC
  probes: [{run: timedatectl show --value -p Timezone, prints: Etc/UTC}]
  spellings: [{zone: UTC}]
  kept: cksum /usr/share/zoneinfo/Asia/Kolkata
  states: [{declare: {zone: Asia/Tokyo}, prints: JST symbolic link Asia/Tokyo}]
  damages: [timedatectl set-timezone Asia/Tokyo, rm /etc/localtime, echo Asia/Tokyo >/etc/timezone]
- name: a copied zone
  before: cp --remove-destination /usr/share/zoneinfo/Asia/Kolkata /etc/localtime
- name: no zone
  before: rm /etc/localtime
- name: a zone file of unknown origin is kept
  before: rm /etc/localtime; { cat /usr/share/zoneinfo/Asia/Tokyo; echo own; } >/etc/localtime
  probes: [{run: tail -n 1 /etc/localtime.~1~, prints: own}]
- name: a misspelled zone
  declare: {zone: Europe/Olso}
  expect: failure
  run_says: Europe/Olso is not a time zone
  prints: UTC symbolic link Etc/UTC
- name: a region is no zone
  declare: {zone: Europe}
  expect: failure
  run_says: is not a time zone
  prints: UTC symbolic link Etc/UTC
