prepare: echo one >/srv/one; echo two >/srv/two
defaults:
  declare: {cmd: cp /srv/one /srv/made}
  judge: cat /srv/made
  prints: one
  tools: [cp]
  not_restored: exec[it]
  except: {absent: A command has no opposite., pruning: The effects of a command are unknown.}
cases:
- name: a guard and a watched file
  declare: {nifcmd: cmp /srv/one /srv/made, watchfiles: [/srv/made]}
  kept: cat /srv/one /srv/two
  spellings: [{cmd: cp, args: [/srv/one, /srv/made]}]
  states: [{declare: {cmd: cp /srv/two /srv/made, nifcmd: cmp /srv/two /srv/made}, prints: two}]
  damages: [echo other >/srv/made]
- name: it creates a file
  declare: {creates: /srv/made}
  damages: [rm /srv/made]
  recovery: rm /srv/made
- name: mtimes when its file was there first
  before: cp /srv/one /srv/made
  declare: {creates: /srv/made, mtimes: [/srv/one]}
  expect: same
  judge: cmp /srv/one /srv/made
  prints: ''
  damages: [echo more >>/srv/one]
- name: it runs out of time after making its file
  declare: {cmd: cp /srv/one /srv/made; sleep 600, shell: sh, creates: /srv/made, timeout: 5}
  expect: failure
  run_says: 5 s
- name: once in a mesh
  needs_mesh: true
  options: --new-cluster --listen 127.0.0.1
  declare: {once: v1}
- name: once without a mesh
  declare: {once: v1}
  expect: failure
  plan_says: '`mgmt apply` would fail'
  run_says: but `once` needs a mesh
  judge: test -e /srv/made || echo none
  prints: none
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked
  declare: {cmd: cp /srv/one made, cwd: /srv/linked, nifcmd: test -e made}
  judge: cat /srv/linked/made
