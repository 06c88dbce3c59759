root: kernel
shell: |
  loaded() { grep -oE "^($1) " /proc/modules | sort; }
defaults:
  tools: [modprobe]
  not_restored: kernel_module[
cases:
- name: a module with an option
  before: modprobe --remove loop; echo dummy >>/etc/modules
  declare: {name: loop, options: [max-loop=3]}
  judge: cat /sys/module/loop/parameters/max_loop; grep -hx loop /etc/modules-load.d/*
  prints: 3 loop
  kept: cat /etc/modules
  spellings: [{name: block-major-7-0, options: [max_loop=3]}]
  states:
  - declare: {state: blocked, options: []}
    judge: modprobe loop 2>/dev/null || echo refused; modprobe --showconfig | grep '^options loop'
    prints: refused
  damages: [rmmod loop, rm /etc/modules-load.d/mgmt-*]
  absent: {judge: loaded loop; find /etc/mod* -name 'mgmt-*', prints: ''}
  reboot: true
  pruned: {judge: loaded loop; find /etc/mod* -name 'mgmt-*', prints: ''}
- name: settings by hand, and in another spelling
  before: |
    printf 'br-netfilter\ndummy\n' >>/etc/modules; modprobe --all br-netfilter dummy
    echo 'install sctp /bin/true' >/etc/modprobe.d/hardening.conf
    apply 'kernel_module: [{name: nls-utf8, state: blocked}]'
  declare:
  - {name: br_netfilter, state: blocked}
  - {name: unheard, state: blocked}
  - {name: nls_utf8}
  - {name: dummy}
  - {name: ipv6}
  # Another file blocks it, so mgmt writes nothing that could become a remnant.
  beside: {kernel_module: [{name: sctp, state: blocked}]}
  changes: ['kernel_module[br_netfilter]', 'kernel_module[unheard]', 'kernel_module[nls_utf8]']
  judge: loaded 'br_netfilter|nls_utf8|dummy'; grep netfilter /etc/modules
  prints: 'dummy nls_utf8 # br-netfilter'
  kept: cat /etc/modprobe.d/hardening.conf
  reboot: true
  # Only one of them was absent before. The others count as found.
  pruned: {judge: loaded 'br_netfilter|nls_utf8|dummy'; grep -rh unheard /etc/modprobe.d, prints: dummy nls_utf8}
- name: the plan names what cannot be done
  before: echo 'blacklist sctp' >/etc/modprobe.d/hardening.conf; modprobe br_netfilter
  declare: [{name: sctp}, {name: brigde}, {name: bridge, state: absent}, {name: ipv6, state: blocked}]
  expect: failure
  run_says: is in use by
  judge: loaded 'sctp|bridge'; mgmt plan /srv/site/graph.yaml 2>&1 | grep -oE 'is blocked|has no module|is in use|is built into' | sort -u
  prints: bridge has no module is blocked is built into is in use
  kept: ls /etc/modprobe.d /etc/modules-load.d
