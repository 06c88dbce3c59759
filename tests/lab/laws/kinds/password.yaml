prepare: mkdir /etc/shop; echo other >/etc/shop/other
defaults:
  declare: {path: /etc/shop/password}
  judge: stat -Lc '%U %G %a %s' /etc/shop/password 2>/dev/null || echo none
  kept: ls -l /etc/shop/other
  tools: [ln, chown, chgrp, chmod]
  not_restored: password
cases:
- name: a new password
  declare: {group: www-data, mode: '0640'}
  prints: root www-data 640 32
  probes: [{run: "setpriv --reuid 33 --regid 33 --clear-groups grep -cxE '[A-Za-z0-9]+' /etc/shop/password", prints: '1'}]
  spellings: [{group: '33'}, {length: 64}]
  states: [{declare: {group: daemon, mode: '0600'}, prints: root daemon 600 32}]
  damages: [rm /etc/shop/password, chmod 644 /etc/shop/password, truncate -s 0 /etc/shop/password]
  absent: {prints: none, plan_says: loses the password}
- name: an existing password stays
  before: echo secret >/etc/shop/password
  declare: {length: 64, owner: daemon, mode: '0600'}
  prints: daemon root 600 7
  kept: cat /etc/shop/password
- name: an empty file is filled
  before: touch /etc/shop/password
  declare: {length: 12}
  prints: root root 600 12
- name: a default ACL does not open it
  before: setfacl -d -m g:daemon:rw /etc/shop
  prints: root root 600 32
- name: a password that all can read
  before: echo secret >/etc/shop/password; chmod 644 /etc/shop/password
  expect: same
  run_says: lets all users read it
  prints: root root 644 7
- name: a link is not followed
  before: ln -s other /etc/shop/password
  declare: {mode: '0666'}
  expect: failure
  run_says: not a regular file
  prints: root root 644 6
- name: a plan by a user who cannot see it
  before: |
    echo secret >/etc/shop/password; chmod 600 /etc/shop/password; chmod 700 /etc/shop
    echo 'resources: {password: [{name: it, path: /etc/shop/password, state: absent}]}' >/srv/absent.yaml
  expect: same
  judge: runuser -u nobody -- mgmt plan /srv/absent.yaml 2>&1 | grep -o '1 unknown'
  prints: 1 unknown
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked; echo secret >/srv/linked/password; chmod 600 /srv/linked/password
  declare: {path: /srv/linked/password, owner: nobody}
  judge: stat -c %U /srv/linked/password
  prints: nobody
