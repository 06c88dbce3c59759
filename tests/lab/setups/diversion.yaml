preparation: |
  for version in 1 2; do
    mkdir -p /tmp/tool/DEBIAN /tmp/tool/etc /tmp/tool/usr/bin; cd /tmp/tool
    printf 'Package: tool\nVersion: %s\nArchitecture: all\nMaintainer: lab\nDescription: tool\n' $version >DEBIAN/control
    echo /etc/tool.conf >DEBIAN/conffiles
    echo $version | tee etc/tool.conf usr/bin/tool
    dpkg-deb --build . /srv/tool-$version.deb
  done
  dpkg -i /srv/tool-1.deb
probes:
- {run: dpkg-divert --listpackage /etc/issue, prints: LOCAL}
- {run: head -c 6 $(dpkg-divert --truename /etc/issue), prints: Debian}
- {run: cat /etc/issue, prints: Authorized use only.}
damages:
- run: dpkg-divert --no-rename --remove /etc/issue
- run: rm /etc/issue; dpkg-divert --rename --remove /etc/issue
by_hand:
  run: dpkg-divert --rename --divert /etc/issue.orig /etc/issue; echo 'Authorized use only.' >/etc/issue
  kept: [dpkg-divert --list, ls -i /etc/issue*]
edge_cases:
- name: an upgrade leaves a program and a configuration file alone
  resources:
    diversion: [{name: a, path: /usr/bin/tool, to: "/usr/bin/tool's old"}, {name: b, path: /etc/tool.conf}]
  kept: [ls -i /usr/bin/tool]
  probes:
  - run: echo mine | tee /usr/bin/tool >/etc/tool.conf; dpkg -i /srv/tool-2.deb >/dev/null; cat /usr/bin/tool* /etc/tool.conf* | xargs
    prints: mine 2 mine 2
- name: another target is refused
  resources: {diversion: [{name: a, path: /usr/bin/tool, to: /usr/bin/other}]}
  fails: is diverted to /usr/bin/tool's old already
- name: absent restores the package's files and keeps the local ones
  resources:
    diversion: [{name: a, path: /usr/bin/tool, state: absent}, {name: b, path: /etc/tool.conf, state: absent}]
  probes:
  - {run: dpkg --verify tool; cat /usr/bin/tool* /etc/tool.conf* | xargs, prints: 2 mine 2 mine}
- name: a spelling that dpkg would ignore is refused
  resources: {diversion: [{name: a, path: /bin/tool}]}
  fails: dpkg knows /bin/tool as /usr/bin/tool
- name: a file at the target is saved
  before: echo notes >/usr/bin/tool.distrib
  resources: {diversion: [{name: a, path: /usr/bin/tool, to: /usr/bin/tool.distrib}]}
  probes:
  - {run: cat /usr/bin/tool.distrib.~1~, prints: notes}
- name: the diversion of a package is left alone
  before: dpkg-divert --package other --no-rename /etc/tool.conf
  resources: {diversion: [{name: a, path: /etc/tool.conf}]}
  fails: the package other diverts
  kept: [dpkg-divert --list]
