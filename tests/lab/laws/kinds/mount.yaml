prepare: |
  mkdir /srv/data /srv/other '/srv/a b' /srv/one; ln -s . /srv/link
  printf '# by hand\ntmpfs\t/srv/other  tmpfs size=1m 0 0\n' >/etc/fstab
shell: |
  mounted() { findmnt -no OPTIONS -M "$1" | grep -oE 'noexec|nodev|size=\w+' || echo unmounted; findmnt -sno FSTYPE,OPTIONS -M "$1"; }
defaults:
  declare: {path: /srv/data, device: tmpfs, fstype: tmpfs, options: [size=1m, nodev]}
  judge: mounted /srv/data
  prints: nodev size=1024k tmpfs size=1m,nodev
  kept: head -2 /etc/fstab; findmnt /srv/other
  tools: [mount, umount]
cases:
- name: a new mount
  probes: [{run: systemctl show -P SourcePath srv-data.mount, prints: /etc/fstab}]
  spellings: [{path: /srv/link/data/}, {options: [defaults, nodev, size=1m]}, {fstype: null}]
  states: [{declare: {options: [size=2m, noexec]}, prints: 'noexec size=2048k tmpfs size=2m,noexec'}]
  damages: [umount /srv/data, 'mount -o remount,size=3m,dev /srv/data', sed -i /srv.data/d /etc/fstab]
  absent: {prints: unmounted}
- name: over files, through a link, and with a space
  before: touch '/srv/a b/file'
  declare: {path: /srv/link/a b, persist: false}
  plan_says: the mount hides existing files
  judge: mounted '/srv/a b'
  prints: nodev size=1024k
  absent: {declare: {state: absent, persist: null}, judge: ls '/srv/a b', prints: file}
- name: mounted twice
  before: for source in lower upper; do mount -t tmpfs -o size=1m $source /srv/data; done
  declare: {state: absent}
  prints: unmounted
  plan_says: a rollback restores only the top mount
  except: {going_back: "A restore point holds one mount for each path, as the plan says."}
- name: a tmpfs with files is unmounted
  before: mount -t tmpfs -o size=1m tmpfs /srv/data; touch /srv/data/file
  declare: {state: unmounted}
  plan_says: the files in this tmpfs are lost
  prints: unmounted
- name: a missing device with nofail
  declare: {device: /dev/missing, fstype: ext4, options: [nofail]}
  expect: failure
  run_says: /dev/missing
  prints: unmounted
- name: an option that the kernel does not list as missing
  before: "apply 'mount: [{name: it, path: /srv/data, device: tmpfs, fstype: tmpfs}]'"
  declare: {options: [nr_inodes=77]}
  judge: findmnt -no OPTIONS -M /srv/data | grep -o 'nr_inodes=77'
  prints: nr_inodes=77
  reboot: true
  except: {going_back: A remount cannot unset this option., pruning: The case of a new mount covers it.}
- name: an option that a remount ignores is reported as pending
  before: "apply 'mount: [{name: it, path: /srv/data, device: tmpfs, fstype: tmpfs, options: [size=1m, nodev]}]'"
  declare: {options: [size=1m, nodev, mode=0700]}
  run_says: mode=0700 may take effect only at the next mount
  prints: nodev size=1024k tmpfs size=1m,nodev,mode=0700
  except: {interruption: The remount changes nothing., pruning: The case of a new mount covers it.}
- name: a mistyped option does not reach fstab
  before: "apply 'mount: [{name: it, path: /srv/data, device: tmpfs, fstype: tmpfs, options: [size=1m, nodev]}]'"
  declare: {options: [size=1m, nodev, noatme]}
  expect: failure
  run_says: tmpfs rejects the option noatme
- name: a mistyped option of an entry that is not mounted
  declare: {state: in_fstab, options: [noauto, x-systemd.device-timeout=5, sizee=1m]}
  expect: failure
  run_says: tmpfs rejects the option sizee=1m
  prints: unmounted
- name: a bind mount by hand
  before: mount --bind /srv/one /srv/data
  declare: {device: /srv/link/one, fstype: none, options: [bind], persist: false}
  expect: same
  judge: findmnt -no FSROOT /srv/data
  prints: /srv/one
- name: another directory is mounted there
  before: mount --bind /srv/one /srv/data
  declare: {device: /srv/a b, fstype: none, options: [bind]}
  expect: failure
  run_says: /srv/one is mounted there already
  judge: findmnt -no FSROOT /srv/data
  prints: /srv/one
- name: another user's link on the way
  link: /srv/linked
  before: mkdir -p /srv/linked/point
  declare: {path: /srv/linked/point, persist: false}
  judge: findmnt -no FSTYPE /srv/linked/point
  prints: tmpfs
