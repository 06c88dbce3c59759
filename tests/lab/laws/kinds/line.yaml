prepare: mkdir /srv/etc; printf '#Port 22\nUsePAM yes\nMatch User a\nPort 9\n' >/srv/etc/conf; chown daemon /srv/etc/conf
defaults:
  declare: {path: /srv/etc/conf}
  judge: cat /srv/etc/conf
  kept: stat -c '%U %a' /srv/etc/conf; grep -A1 Match /srv/etc/conf
  obstacle: fill_disk /srv/etc
  recovery: free_disk
cases:
- name: a line above a section
  before: sed -i 1s/#// /srv/etc/conf
  declare: {line: Port 2222, match: '^#?Port ', above: 'Match '}
  prints: Port 2222 UsePAM yes Match User a Port 9
  spellings: [{match: null, starts: 'Port ', path: /srv//etc/./conf}]
  states: [{declare: {line: Port 80}, prints: Port 80 UsePAM yes Match User a Port 9}]
  damages: [sed -i s/2222/1/ /srv/etc/conf, sed -i '2a Port 3' /srv/etc/conf]
  absent: {prints: UsePAM yes Match User a Port 9}
- name: a key that a later section has too
  before: printf '[server]\nport=1\n[dump]\nsize=16\n' >/srv/etc/conf
  declare: {line: size=64, starts: size=, below: '[server]'}
  kept: grep -A1 dump /srv/etc/conf
  prints: '[server] size=64 port=1 [dump] size=16'
  damages: [sed -i /size=64/d /srv/etc/conf]
  absent: {prints: '[server] port=1 [dump] size=16'}
  pruned: {prints: '[server] port=1 [dump] size=16'}
- name: a line that has replaced a comment is pruned
  before: sed -i '1{h;d}; 2G' /srv/etc/conf
  declare: {line: Port 2222, match: '^#?Port ', above: 'Match '}
  prints: UsePAM yes Port 2222 Match User a Port 9
  spellings: [{match: null, starts: 'Port '}]
  pruned: {prints: UsePAM yes Match User a Port 9}
- name: a block in a file with CR LF and no last line end
  before: printf 'Match\r\na\r\nb' >/srv/etc/conf
  declare: {block: "one\ntwo\n", marker: '#{}'}
  judge: tail -n +3 /srv/etc/conf | tr '\r' R
  prints: 'bR #BEGINR oneR twoR #ENDR'
  damages: [sed -i /one/d /srv/etc/conf]
  pruned: {prints: bR}
- name: a group that is written with a dollar
  declare: {match: '^(UsePAM) yes', replace: $1 no}
  judge: sed -n 2p /srv/etc/conf
  prints: $1 no
  plan_says: group is \g<1>
- name: a block without its end
  before: echo '# BEGIN mgmt it' >>/srv/etc/conf
  declare: {block: one}
  expect: failure
  run_says: marker
  kept: cat /srv/etc/conf
- name: an added line
  declare: {line: Banner none}
  judge: tail -n 1 /srv/etc/conf
  prints: Banner none
  pruned: {prints: Port 9}
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked; echo old >/srv/linked/conf
  declare: {path: /srv/linked/conf, line: new}
  judge: cat /srv/linked/conf
  prints: old new
