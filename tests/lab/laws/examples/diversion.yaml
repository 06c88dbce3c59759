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
  probes:
  - {run: dpkg-divert --listpackage /etc/issue, prints: LOCAL}
  - {run: head -c 6 $(dpkg-divert --truename /etc/issue), prints: Debian}
  - {run: cat /etc/issue, prints: Authorized use only.}
cases:
- name: a fresh host
  damages:
  - run: dpkg-divert --no-rename --remove /etc/issue
  - run: rm /etc/issue; dpkg-divert --rename --remove /etc/issue
- name: set up by hand
  before: |
    dpkg-divert --rename --divert /etc/issue.orig /etc/issue; echo 'Authorized use only.' >/etc/issue
  expect: same
  kept: |
    dpkg-divert --list
    ls -i /etc/issue*
