prepare: |
  for version in 1 2; do
    mkdir -p /tmp/tool/DEBIAN /tmp/tool/etc /tmp/tool/usr/bin; cd /tmp/tool
    printf 'Package: tool\nVersion: %s\nArchitecture: all\nMaintainer: lab\nDescription: tool\n' $version >DEBIAN/control
    echo /etc/tool.conf >DEBIAN/conffiles
    echo $version | tee etc/tool.conf usr/bin/tool
    dpkg-deb --build . /srv/tool-$version.deb
  done
  dpkg -i /srv/tool-1.deb
defaults:
  not_on: {red-hat-9: The kind needs dpkg.}
  declare: {path: /usr/bin/tool}
  judge: dpkg-divert --truename /usr/bin/tool; cat /usr/bin/tool*
  tools: [mv, dpkg-divert]
  not_restored: diversion
cases:
- name: a program
  prints: /usr/bin/tool.distrib 1 1
  spellings: [{to: /usr/bin/tool.distrib}, {path: /usr//bin/tool}]
  kept: dpkg-divert --list | grep -v /tool | sort; cat /usr/bin/tool
  states: [{declare: {state: absent}, prints: /usr/bin/tool 1}]
  damages: [dpkg-divert --no-rename --remove /usr/bin/tool]
  absent: {prints: /usr/bin/tool 1}
  pruned: {prints: /usr/bin/tool 1}
- name: an upgrade leaves the local files alone, and absent keeps them
  before: |
    apply "diversion: [{path: /usr/bin/tool, to: \"/usr/bin/tool's old\"}, {path: /etc/tool.conf}]"
    echo mine | tee /usr/bin/tool >/etc/tool.conf; dpkg -i /srv/tool-2.deb
    [ "$(cat /usr/bin/tool* /etc/tool.conf* | xargs)" = 'mine 2 mine 2' ]
  declare: [{name: it, path: /usr/bin/tool, state: absent}, {name: other, path: /etc/tool.conf, state: absent}]
  judge: dpkg --verify tool; dpkg-divert --list '*/tool*'; cat /usr/bin/tool* /etc/tool.conf*
  prints: 2 mine 2 mine
- name: a file at the target is saved
  before: echo notes >/usr/bin/tool.distrib
  judge: dpkg-divert --truename /usr/bin/tool; cat /usr/bin/tool.distrib.~1~
  prints: /usr/bin/tool.distrib notes
  kept: ls -i /usr/bin/tool
  except: {pruning: 'A removal moves the copy back, and `kept` has the inode.'}
- name: another target is refused
  before: dpkg-divert --rename --divert /usr/bin/tool.old /usr/bin/tool
  declare: {to: /usr/bin/other}
  expect: failure
  run_says: is diverted to /usr/bin/tool.old already
  prints: /usr/bin/tool.old 1
- name: a spelling that dpkg would ignore is refused
  declare: {path: /bin/tool}
  expect: failure
  run_says: dpkg knows /bin/tool as /usr/bin/tool
  prints: /usr/bin/tool 1
- name: the diversion of a package is left alone
  before: dpkg-divert --package other --no-rename /usr/bin/tool
  expect: failure
  run_says: the package other diverts
  judge: dpkg-divert --listpackage /usr/bin/tool
  prints: other
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked; echo 1 >/srv/linked/tool
  declare: {path: /srv/linked/tool}
  judge: dpkg-divert --truename /srv/linked/tool
  prints: /srv/linked/tool.distrib
