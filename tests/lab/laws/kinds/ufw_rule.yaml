packages: [ufw]
prepare: ufw --force enable
shell: |
  rules() { ufw show added | sed '1d; s/^ufw //'; }
  with_exceptions() {
    ufw allow 80,443/tcp; ufw allow 24/tcp; ufw deny 25/tcp; ufw deny from 203.0.113.7; ufw allow from 198.51.100.0/24
  }
defaults:
  not_on: {red-hat-9: The host runs firewalld.}
  judge: rules
  tools: [ufw]
cases:
- name: two ports for a network
  before: ufw allow 25/tcp
  declare: {port: '80,443', from: 198.51.100.0/24}
  judge: reachable 198.51.100.7 25 80; ufw status | grep -c DENY
  prints: 25 80 0
  kept: ufw status | grep 25/
  spellings: [{port: '443,80', from: 198.51.100.9/24}]
  states: [{declare: {action: deny}, prints: 25 1}]
  damages: [ufw --force delete 1]
  absent: {declare: {action: absent}, prints: 25 0}
  revoked: {prints: 25 0}
- name: the only rule for SSH
  before: mkdir -p /etc/ssh; echo 'Port 2222' >/etc/ssh/sshd_config; ufw allow from 2001:db8::/64 to any port 2222 proto tcp
  declare: {port: '2000:3000'}
  judge: rules | grep -c 2000
  prints: '1'
  revocation_refused: the last rule that admits port 2222/tcp
- name: a wide rule for SSH beside a narrow one
  before: mkdir -p /etc/ssh; echo 'Port 22' >/etc/ssh/sshd_config; ufw allow from 198.51.100.0/24 to any port 22 proto tcp
  declare: {port: 22}
  judge: reachable 198.51.100.7 22; reachable 203.0.113.7 22
  prints: 22 22
  revoked: {prints: '22'}
- name: absent finds other spellings, and they come back as they were
  before: |
    ufw allow log WWW comment web; ufw deny 25/tcp
    ufw allow from 2001:db8::5/64 to any port 5432 proto tcp; ufw allow from ::1 to any port 5432 proto tcp
  declare:
  - {port: 80, action: absent}
  - {port: 5432, from: '2001:0DB8:0:0::/64', action: absent}
  - {port: 5432, from: '0:0:0:0:0:0:0:1/128', action: absent}
  prints: deny 25/tcp
- name: specific rules get a place before wider ones
  before: ufw deny from 203.0.113.0/24; ufw allow 8000:8100/tcp
  declare: [{port: 8080, action: deny}, {port: 25, from: 203.0.113.7, comment: 'the "relay" $HOME'}]
  probes:
  - {run: reachable 198.51.100.7 8080 8081; reachable 203.0.113.7 22 25, prints: 8081 25}
  - {run: "ip6tables -S ufw6-user-input | grep -oE '8080|8000'", prints: 8080 8000}
  - {run: "ufw status | grep -o '# the.*'", prints: '# the "relay" $HOME'}
- name: a rule that changes or moves keeps its profile, comment and logging
  before: ufw allow log SSH comment 'für * "us"'; ufw allow 8000:8100/tcp; ufw deny log 8090/tcp comment moved
  declare: [{port: 22, action: limit}, {port: 8090, action: deny}]
  prints: deny log 8090/tcp comment 'moved' limit log SSH comment 'für * "us"' allow 8000:8100/tcp
- name: interfaces and directions
  declare:
  - {port: 53, protocol: any, direction: out, interface: eth0, to: 198.51.100.53, action: reject}
  - {port: 80, direction: routed, interface: wg0, out_interface: eth0}
  - {port: 81, direction: routed}
  judge: rules | sort
  prints: |
    reject out on eth0 to 198.51.100.53 port 53
    route allow 81/tcp
    route allow in on wg0 out on eth0 to any port 80 proto tcp
- name: a stopped firewall with the rule for one family
  before: ufw allow from ::/0 to any port 22 proto tcp; /lib/ufw/ufw-init stop
  declare: {port: 22}
  judge: grep -hc 'dport 22 ' /etc/ufw/user*.rules
  prints: 1 1
  kept: iptables -S
  absent: {declare: {action: absent}, prints: 0 0}
- name: a new or changed rule lifts no ban and locks no network out
  before: with_exceptions
  declare: [{port: 22}, {port: 23, action: deny}, {port: 24, action: deny}, {port: 25}]
  kept: reachable 203.0.113.7 22 23 25 80; reachable 198.51.100.7 22 23 24
  probes: [{run: reachable 203.0.113.8 22 23 24 25, prints: 22 25}]
- name: a rule that could only work by lifting a ban
  before: ufw deny 26; ufw deny from 203.0.113.7
  declare: {port: 26}
  expect: failure
  run_says: before "deny 26" and after "deny any from 203.0.113.7"
  kept: rules
- name: two spellings that disagree
  declare: [{port: '81,82', from: 198.51.100.0/24}, {port: '82,81', from: 198.51.100.9/24, action: deny}]
  expect: failure
  run_says: contradict
- name: a comment that ufw would refuse
  declare: {port: 83, comment: "it's"}
  expect: failure
  run_says: comment
  kept: rules
