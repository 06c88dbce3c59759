root: large
packages: [firewalld, nftables, netbase]
# The firewalld of Debian 13 locks its table unless this is turned off.
prepare: sed -i 's/^NftablesTableOwner=.*/NftablesTableOwner=no/' /etc/firewalld/firewalld.conf
shell: |
  ready() { systemctl start firewalld; until firewall-cmd --state; do systemctl is-active firewalld; done; }
  both() { firewall-cmd "$@"; firewall-cmd --permanent "$@"; }
defaults:
  before: ready
  tools: [firewall-cmd]
  except: {transitions: The only other state is `absent`.}
cases:
- name: a service
  before: ready; firewall-cmd --add-service=smtp
  declare: {service: http}
  judge: reachable 198.51.100.7 23 80; firewall-cmd --permanent --query-service=http
  prints: 80 yes
  kept: reachable 198.51.100.7 25
  spellings: [{zone: public}]
  damages: [firewall-cmd --remove-service=http]
  absent: {prints: 'no'}
  revoked: {prints: 'no'}
- name: the only entry for SSH
  before: ready; both --remove-service=ssh; mkdir -p /etc/ssh; echo 'Port 22' >/etc/ssh/sshd_config
  declare: {rich_rule: rule family=ipv4 source address=198.51.100.0/24 service name=ssh accept}
  judge: reachable 198.51.100.7 22 23
  prints: '22'
  revocation_refused: the last rule that admits port 22/tcp
- name: a second entry for SSH
  before: ready; mkdir -p /etc/ssh; echo 'Port 22' >/etc/ssh/sshd_config
  declare: {port: 22-23/tcp}
  judge: reachable 198.51.100.7 22 23
  prints: 22 23
  revoked: {prints: '22'}
- name: networks in other spellings, in one configuration
  before: |
    ready; firewall-cmd --permanent --zone=trusted --add-source=198.51.100.9/24
    firewall-cmd --add-rich-rule='rule family=ipv4 source address=198.51.100.9/24 accept'
  declare:
  - {zone: trusted, source: 198.51.100.0/24, state: absent}
  - {rich_rule: rule family=ipv4 source address=198.51.100.0/24 accept, state: absent}
  judge: reachable 198.51.100.7 22 23; grep -o '198[0-9./]*' /etc/firewalld/zones/*.xml
  prints: 22
- name: parts of ranges, and a port that a service opens too
  before: ready; both --add-port=8000-8100/tcp --add-port=9050/tcp
  declare: [{port: 8050-8200/tcp, state: absent}, {port: 9000-9100/tcp}, {port: 22/tcp}]
  judge: both --query-port={22,8049,8050,8101,9049,9050}/tcp | grep -oE 'yes|no'
  prints: yes yes no no yes yes yes yes no no yes yes
- name: a flushed table
  before: ready; nft delete table inet firewalld
  declare: {port: 81/tcp}
  judge: reachable 198.51.100.7 23 81
  prints: 81
- name: one foreign entry with four rules
  before: ready; both --add-port={81,82,83}/tcp
  declare: [{service: ssh}, {port: 81/tcp}, {port: 82/tcp}, {port: 83/tcp}]
  expect: same
  judge: reachable 198.51.100.7 22 83
  prints: 22 83
  costs: {run: firewall-cmd --add-port=99/tcp, processes_max: 39}
- name: a port that a service opens is not called closed
  declare: {port: 22/tcp, state: absent}
  beside: {file: [{path: /srv/later, content: made, after: ['firewalld_rule[it]']}]}
  expect: failure
  run_says: still allowed by the service ssh
  probes: [{run: cat /srv/later, prints: made}]
- name: a network that another zone has in another spelling
  before: ready; firewall-cmd --zone=drop --add-source=203.0.113.0/255.255.255.0
  declare: {zone: internal, source: 203.0.113.0/24}
  expect: failure
  run_says: the zone drop has 203.0.113.0/255.255.255.0
  kept: firewall-cmd --get-active-zones
- name: an unknown zone fails alone
  declare: [{zone: office, port: 81/tcp, state: absent}, {port: 82/tcp}]
  expect: failure
  run_says: INVALID_ZONE
  probes: [{run: reachable 198.51.100.7 82, prints: 82}]
- name: a misspelled service
  declare: {service: htps}
  expect: failure
  plan_says: 1 would fail
  run_says: INVALID_SERVICE
- name: two entries in one resource
  declare: {service: http, port: 81/tcp}
  expect: failure
  run_says: give exactly one
- name: two spellings of a zone that disagree
  declare: [{port: 82/tcp}, {zone: public, port: 82/tcp, state: absent}]
  expect: failure
  run_says: contradict
  except: {plan: A plan compares each resource with the host alone.}
