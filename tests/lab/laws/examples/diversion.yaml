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
