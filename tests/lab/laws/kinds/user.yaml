packages: [openssh-server, sudo, tzdata]
prepare: |
  groupadd web; useradd -m -G adm,staff anna
  ssh-keygen -qt ed25519 -N '' -f /srv/key
shell: |
  account() { getent passwd bob | cut -d: -f3,6,7; id -nG bob 2>/dev/null || echo none; }
  password() { echo "$1" | setpriv --reuid nobody su bob -c 'echo admitted' 2>/dev/null || echo refused; }
  login() { ssh -qi /srv/key -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null bob@127.0.0.1 echo admitted || echo refused; }
  expiry() { getent shadow bob | cut -d: -f8; }
  admit() { useradd -m "$@" bob; install -d -o bob ~bob/.ssh; install -o bob /srv/key.pub ~bob/.ssh/authorized_keys; }
defaults:
  declare: {name: bob}
  judge: account
  kept: getent passwd anna; getent shadow anna; id anna
  tools: [useradd, usermod, userdel, chpasswd]
  not_restored: user[bob]
cases:
- name: a new user
  declare: {uid: 4001, group: web, groups: [adm], homedir: /srv/bob, shell: /bin/sh}
  prints: 4001:/srv/bob:/bin/sh web adm
  probes: [{run: 'stat -c %U:%G /srv/bob', prints: 'bob:web'}]
  spellings: [{groups: ['4', web], homedir: /srv//bob/}, {groups: [], append: true}]
  states: [{declare: {uid: 4002, group: adm, groups: [staff], shell: /bin/bash}, prints: '4002:/srv/bob:/bin/bash adm staff'}]
  damages: [usermod -s /bin/false -G sudo bob, userdel bob]
  absent: {judge: account; ls -d /srv/bob, prints: none /srv/bob}
  pruned: {judge: account; expiry, prints: '4001:/srv/bob:/bin/sh web 2'}
- name: with its group and its file, in the order that they need
  declare: {groups: [logs]}
  beside: {group: [{name: logs, gid: 4100}], file: [{path: /srv/file, content: x, owner: bob, group: logs}]}
  judge: id -nG bob; stat -c %U:%G /srv/file
  prints: bob logs bob:logs
  damages: [groupdel logs]
  pruned: {prints: 'bob bob:logs'}
- name: a password, and the lock of Red Hat
  before: sed -i 's/pam_unix.so/& nodelay/' /etc/pam.d/common-auth
  declare: {password: '$5$labsalt$PiT.ZLL.ABXEa9b12Tes42gIHr0N7kvn/8te0XwqnAB', expires: never}
  judge: id -nu bob; password sesame
  prints: bob admitted
  states: [{declare: {password: '!!$5$labsalt$PiT.ZLL.ABXEa9b12Tes42gIHr0N7kvn/8te0XwqnAB'}, prints: bob refused}]
  damages: [passwd -l bob, usermod -e 1 bob]
  pruned: {prints: bob refused}
- name: both locks mean the same
  before: useradd -p '!!$5$labsalt$PiT.ZLL.ABXEa9b12Tes42gIHr0N7kvn/8te0XwqnAB' bob
  declare: {password: '!$5$labsalt$PiT.ZLL.ABXEa9b12Tes42gIHr0N7kvn/8te0XwqnAB'}
  expect: same
  judge: passwd -S bob | cut -d' ' -f2
  prints: L
  pruned: {judge: expiry, prints: '2'}
- name: an empty password in /etc/passwd
  before: useradd bob; sed -i s/^bob:x:/bob::/ /etc/passwd
  declare: {password: '!'}
  expect: failure
  run_says: the password is not in effect
- name: only the given keys
  before: useradd -m bob; install -d -o bob ~bob/.ssh; install -o bob /srv/key.pub ~bob/.ssh/authorized_keys
  declare: {authorized_keys: ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIEcSXqSCtPUhd0Ss2w9sGBWYX9SVBJLTX+dhbO0JOgVV desk, exact_keys: true}
  judge: login; cd ~bob/.ssh; stat -c %U:%a . authorized_keys; ssh-keygen -lf authorized_keys | cut -d' ' -f3
  prints: refused bob:700 bob:600 desk
  damages: [cat /srv/key.pub >>~bob/.ssh/authorized_keys, rm -r ~bob/.ssh]
  except: {interruption: One rename replaces the keys.}
  not_restored: null
- name: the former primary group lists the user too
  before: useradd -g sudo -G sudo bob
  declare: {group: web, groups: []}
  plan_says: groups are sudo, wanted none
  judge: id -nG bob
  prints: web
- name: an expiry date in New Zealand
  before: ln -sf /usr/share/zoneinfo/Pacific/Auckland /etc/localtime
  declare: {expires: '2037-01-31'}
  judge: getent shadow bob | cut -d':' -f8
  prints: '24502'
  pruned: {prints: '2'}
- name: more groups to leave than the limit
  before: useradd -G adm,staff bob
  declare: {groups: [], meta: {removals: 1}}
  expect: failure
  run_says: would remove 2 of 2
  judge: id -nG bob
  prints: bob adm staff
- name: the number of another user
  declare: {uid: 1000}
  expect: failure
  run_says: uid 1000 belongs to user anna
  prints: none
- name: access ends although a process keeps the account
  before: |
    admit -G sudo; echo '%sudo ALL=NOPASSWD:ALL' >/etc/sudoers.d/all
    systemd-run -q --service-type exec --uid bob sleep 1d; login | grep admitted
  declare: {state: absent}
  expect: failure
  run_says: Stop the user's processes
  # An open login still has the group.
  judge: login 2>/dev/null | tail -1; id -nG bob; setpriv --reuid bob --regid bob --groups sudo sudo -n true 2>/dev/null || echo refused
  prints: refused bob refused
- name: access comes back
  before: admit -e 2
  judge: login
  prints: admitted
  pruned: {judge: expiry, prints: '2'}
- name: access that a person has ended
  before: admit -e 1
  expect: same
  judge: login 2>/dev/null | tail -1
  prints: refused
- name: access outlasts a wrapped key
  before: admit
  declare: {authorized_keys: ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIEcSXqSCtPUhd0Ss2w9sGBWYX9SVBJLTX+dh bO0JOgVV desk, exact_keys: true, groups: [web]}
  expect: failure
  run_says: key 1 is damaged
  judge: login; id -nG bob
  prints: admitted bob web
- name: written order, and a file with only the own group of a new user
  declare: [{name: zoe}, {name: bob}, {name: max}, {name: eve}]
  beside: {file: [{path: /srv/file, content: x, group: eve}]}
  judge: tail -n 4 /etc/passwd | sort -nt':' -k3 | cut -d':' -f1; stat -c %G /srv/file
  prints: zoe bob max eve eve
  except: {pruning: The other cases cover it., interruption: A failed creation gives up its turn.}
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked
  declare: {homedir: /srv/linked/bob, authorized_keys: ['ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKm0Kp2Wt8JZLtpxUCzEmxSpD7Ji1dga8I6rd8ucK/32 bob']}
  judge: grep -c bob /srv/linked/bob/.ssh/authorized_keys
  prints: 1
