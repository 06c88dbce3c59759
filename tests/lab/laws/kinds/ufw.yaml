packages: [ufw]
shell: |
  rules() { ufw show added | sed '1d; s/^ufw //'; }
  start() { ufw --force enable; }
defaults:
  not_on: {red-hat-9: The host runs firewalld.}
  declare: {incoming: deny}
  beside: {ufw_rule: [{port: 22}]}
  judge: reachable 198.51.100.7 22 23; grep ^ENABLED /etc/ufw/ufw.conf; systemctl is-enabled ufw
  prints: 22 ENABLED=yes enabled
  tools: [ufw]
cases:
- name: a new firewall
  before: ufw allow 22/tcp; iptables -N DOCKER; iptables -A FORWARD -j DOCKER
  kept: iptables -S | grep DOCKER; rules
  spellings: [{state: enabled, outgoing: allow, logging: low, purge: false}]
  states: [{declare: {incoming: allow}, prints: 22 23 ENABLED=yes enabled}]
  damages: [ufw disable, iptables -F INPUT]
  absent: {declare: {state: disabled}, prints: 22 23 ENABLED=no enabled}
- name: a stopped firewall with other settings
  before: start; /lib/ufw/ufw-init stop
  declare: {routed: reject, logging: 'off'}
  probes: [{run: "grep -hE '^(DEFAULT_FORWARD|LOGLEVEL)' /etc/default/ufw /etc/ufw/ufw.conf", prints: DEFAULT_FORWARD_POLICY="REJECT" LOGLEVEL=off}]
- name: opened by hand
  before: start; iptables -P INPUT ACCEPT
- name: without its unit
  before: start; systemctl disable ufw
- name: off after the next boot
  before: start; sed -i s/^ENABLED=yes/ENABLED=no/ /etc/ufw/ufw.conf
- name: other damage does not come back
  before: start; iptables -F FORWARD
  probes: [{run: iptables -S FORWARD | grep -c ufw, prints: 6}]
  not_restored: were damaged
- name: disabled
  before: ufw allow 22/tcp; start
  declare: {state: disabled}
  prints: 22 23 ENABLED=no enabled
- name: it stays off if an allowing rule fails
  beside: {ufw_rule: [{port: 99999}]}
  expect: failure
  run_says: there is no port 99999
  prints: 22 23 ENABLED=no enabled
- name: it starts although an absent port is still open
  before: ufw allow 20:22/tcp; ufw allow 22/tcp
  beside: {ufw_rule: [{port: 22, action: absent}]}
  expect: failure
  run_says: still allowed by the rule "allow 20:22/tcp"
  probes: [{run: rules, prints: 'allow 20:22/tcp'}]
- name: a notification loads before.rules
  before: ufw allow 23/tcp; ufw allow 22/tcp; start
  beside:
    line:
    - &line
      name: block
      path: /etc/ufw/before.rules
      line: -A ufw-before-input -p tcp --dport 23 -j DROP
      below: '# End required lines'
      notify: ['ufw[it]']
- name: a mistake in before.rules leaves the firewall on
  before: ufw allow 22/tcp; start
  beside: {line: [{<<: *line, line: -A ufw-before-input --dprot 23}]}
  expect: failure
  run_says: iptables rejects /etc/ufw/before.rules
- name: purge deletes all that opens, and no ban
  before: |
    ufw reject from 203.0.113.7 comment 'by Fail2Ban'; ufw allow SSH; ufw limit log 23 comment 'für * "us"'; ufw deny 24/tcp
    ufw route allow in on wg0 out on eth0; ufw route allow out on br_0; ufw allow from 2001:db8::/32 port 53
    ufw allow out to 224.0.0.18 proto vrrp; ufw allow CIFS; start
  declare: {purge: true}
  beside: {ufw_rule: [{port: 22}, {port: any, protocol: any, direction: routed, interface: wg0, out_interface: eth0}]}
  plan_says: allow CIFS
  probes:
  - {run: rules, prints: "reject from 203.0.113.7 comment 'by Fail2Ban' allow SSH deny 24/tcp route allow in on wg0 out on eth0"}
  damages: [ufw allow 3306]
- name: a start and a purge in one run
  before: ufw allow 22:23/tcp
  declare: {purge: true}
  plan_says: allow 22:23/tcp
  probes: [{run: rules, prints: allow 22/tcp}]
- name: purge does not lock out SSH
  before: mkdir -p /etc/ssh; echo Port 22 >/etc/ssh/sshd_config; ufw allow SSH; ufw allow 23
  declare: {purge: true}
  beside: {}
  expect: failure
  run_says: keeps "allow SSH" for port 22
- name: a held purge does not keep the firewall off
  before: ufw allow 24/tcp; ufw allow 25/tcp
  declare: {purge: true, meta: {removals: 1}}
  expect: failure
  run_says: would remove 2
  kept: rules | grep '2[45]'
- name: the plan lists a held purge
  before: ufw allow 22/tcp; ufw allow 24/tcp; ufw allow 25/tcp; start
  declare: {purge: true, meta: {removals: 1}}
  expect: failure
  plan_says: allow 24/tcp, allow 25/tcp
  run_says: would remove 2
- name: one ban with 15 rules
  before: for port in 22 {8001..8014}; do ufw allow $port/tcp; done; start
  declare: {purge: true}
  beside: {ufw_rule: [{port: 22}, {for: 'n in range(8001, 8015)', port: '{{ n }}'}]}
  expect: same
  costs: {run: ufw prepend reject from 203.0.113.6, processes_max: 149}
- name: a reload by hand is no drift
  before: ufw allow 22/tcp; start
  expect: same
  # A repair starts several hundred.
  costs: {run: ufw reload, processes_max: 250}
