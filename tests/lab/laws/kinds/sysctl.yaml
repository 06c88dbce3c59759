# A host of the lab can write only the parameters of its own network namespace.
prepare: mkdir -p /etc/sysctl.d; echo 'net.ipv4.tcp_syn_retries = 3' >/etc/sysctl.d/10-other.conf
shell: |
  parameter() { cat /proc/sys/net/ipv4/$1; /lib/systemd/systemd-sysctl --cat-config | sed -n "s|^net.ipv4.$1 *=||p" | tail -1; }
defaults:
  declare: {key: net.ipv4.ip_default_ttl, value: 70}
  judge: parameter ip_default_ttl
  kept: parameter tcp_syn_retries
  # The kernel gets the value, and then the disk is full.
  obstacle: mount -t tmpfs -o size=4k full /etc/sysctl.d; echo >/etc/sysctl.d/filler
  recovery: umount /etc/sysctl.d
  except: {absent: A parameter always has a value.}
cases:
- name: now and at boot
  prints: 70 70
  spellings: [{key: net/ipv4/ip_default_ttl, value: ' 70'}]
  states: [{declare: {value: 80}, prints: 80 80}]
  damages: [rm /etc/sysctl.d/60-mgmt-*, {run: echo 90 >/proc/sys/net/ipv4/ip_default_ttl, noticed_by: poll}]
  reboot: true
  pruned: {prints: '70'}
- name: several words
  declare: {key: net.ipv4.ip_local_port_range, value: 20000 50000}
  judge: parameter ip_local_port_range
  prints: 20000 50000 20000 50000
  spellings: [{value: "20000\t 50000"}]
  pruned: {prints: 20000 50000}
- name: an empty value
  before: echo 8080 >/proc/sys/net/ipv4/ip_local_reserved_ports
  declare: {key: net.ipv4.ip_local_reserved_ports, value: ''}
  judge: parameter ip_local_reserved_ports
  prints: ''
  pruned: {judge: ls /etc/sysctl.d | grep -c mgmt, prints: '0'}
- name: a later file has another value
  before: echo net/ipv4/ip_default_ttl=99 >/etc/sysctl.d/90-late.conf
  expect: failure
  run_says: 90-late.conf
  prints: 70 99
- name: a value that the kernel refuses
  declare: {value: 999}
  expect: failure
  run_says: the kernel rejects the value 999
  prints: '64'
