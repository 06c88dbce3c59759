prepare: mkdir /srv/etc; printf '[a]\nport = 1\n[b]\n;port = 80\nextension=x\nextension=y\n' >/srv/etc/conf
defaults:
  declare: {path: /srv/etc/conf, section: b, key: port}
  judge: git config -f /srv/etc/conf --get-all b.port
  kept: git config -f /srv/etc/conf -l | grep -v b.port
  obstacle: fill_disk /srv/etc
  recovery: free_disk
cases:
- name: a key in one of two sections
  declare: {value: 8080}
  prints: 8080
  spellings: [{value: ' 8080 ', separator: '='}, {value: null}]
  states: [{declare: {value: two words}, prints: two words}]
  damages: [git config -f /srv/etc/conf b.port 1, sed -i /8080/d /srv/etc/conf]
  absent: {prints: '', plan_says: removes the key with any value}
  pruned: {prints: ''}
- name: absent with a value does not take a whole list
  declare: {key: extension, value: y, state: absent}
  expect: failure
  run_says: perhaps as a list
- name: a comment after the value
  before: "printf '[b]\\nport = 100  # why\\n' >/srv/etc/my.cnf"
  declare: {path: /srv/etc/my.cnf, value: 100}
  expect: same
  judge: git config -f /srv/etc/my.cnf b.port
  prints: 100
  kept: grep -o why /srv/etc/my.cnf
  states: [{declare: {value: 200}, prints: 200}]
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked; cp /srv/etc/conf /srv/linked
  declare: {path: /srv/linked/conf, value: 8080}
  judge: git config -f /srv/linked/conf b.port
  prints: 8080
