shell: |
  first() { apply 'archive: [{path: /srv/opt/tool, source: /srv/1.tgz, strip: 1}]'; }
prepare: |
  mkdir -p /srv/opt /tmp/tool; echo mine >/srv/opt/other; cd /tmp
  echo 1 | tee tool/version tool/old; tar czf /srv/1.tgz tool; rm tool/old; echo 2 >tool/version; zip -qr /srv/2.zip tool
defaults:
  declare: {path: /srv/opt/tool, source: /srv/1.tgz, strip: 1}
  judge: cd /srv/opt/tool 2>/dev/null && stat -c '%n %U' * && cat version
  kept: cat /srv/opt/other
  obstacle: fill_disk /srv/opt
  recovery: free_disk
  except: {absent: The kind has no such state; a `file` removes the directory.}
cases:
- name: two versions with other owners
  declare: {owner: daemon, creates: version}
  prints: old daemon version daemon 1
  spellings: [{owner: 1, path: /srv/opt/tool/}]
  states: [{declare: {source: /srv/2.zip, owner: null}, prints: version root 2}]
  damages: [rm /srv/opt/tool/version, rm -r /srv/opt/tool]
- name: a new version lists and backs up the added files
  before: first; sleep 0.1; truncate -s 2M /srv/opt/tool/orders; mkfifo /srv/opt/tool/pipe
  declare: {source: /srv/2.zip}
  prints: version root 2
  plan_says: 'backs up and removes the added or changed orders; replacing the other files cannot be undone: the old version is too large'
  run_says: mgmt undo /srv/opt/tool/orders
- name: the archive was deleted after unpacking
  before: first; rm /srv/1.tgz
  expect: same
  prints: old root version root 1
- name: the archive of the next version is missing
  before: first
  declare: {source: /srv/3.tgz}
  expect: failure
  run_says: no such file
- name: the archive for another checksum is missing
  before: first; rm /srv/1.tgz
  declare: {sha256: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa}
  expect: failure
  run_says: no such file
- name: an unknown owner
  declare: {owner: anna}
  expect: failure
  plan_says: 1 would fail
  run_says: user anna does not exist
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked
  declare: {path: /srv/linked/tool}
  judge: cat /srv/linked/tool/version
  prints: '1'
