probes:
- {run: reachable 198.51.100.7 22 23 443 5432 8080, prints: 22 443 5432}
- {run: reachable 203.0.113.7 22 443, prints: ''}
- {run: ufw status | sed q; systemctl is-enabled ufw, prints: "Status: active\nenabled"}
- {run: iptables -S INPUT | grep -c ufw; ip6tables -S INPUT | grep -c ufw, prints: "6\n6"}
- {run: ip6tables -S ufw6-user-input | grep -c 'dport 22 ', prints: '1'}
damages:
# The poll that follows the start of a watch command may find the first damage.
- {run: ufw disable, noticed_by: poll}
- run: ufw disable
- run: iptables -F
- run: ip6tables -F INPUT
- run: iptables -P INPUT ACCEPT
- run: iptables -I ufw-user-input -p tcp --dport 23 -j ACCEPT
- run: ufw delete allow 22/tcp; iptables -F; iptables -X
- run: ufw default allow incoming
- run: ufw allow 8080/tcp
- run: ufw delete allow from ::/0 to any port 22 proto tcp
- run: ufw delete deny from 203.0.113.0/24; ufw deny from 203.0.113.0/24
- run: systemctl disable ufw
by_hand:
  run: |
    apt-get install -qq --no-install-recommends ufw
    ufw deny from 203.0.113.9/255.255.255.0
    ufw allow SSH
    ufw allow log 443,80/tcp comment web
    ufw allow from 198.51.100.9/24 to any port 5432 proto tcp
    ufw allow 25/tcp
    ufw --force enable
    iptables -N DOCKER; iptables -A FORWARD -j DOCKER
  kept: [iptables -S, ip6tables -S, stat -c %y /etc/ufw/*.rules]
edge_cases:
- name: absent finds networks and lists in other spellings
  before: ufw allow from 2001:db8::5/64 to any port 5432 proto tcp; ufw allow from ::1 to any port 5432 proto tcp
  resources:
    ufw_rule:
    - {port: 5432, from: 198.51.100.77/24, action: absent}
    - {port: 5432, from: '2001:0DB8:0:0::/64', action: absent}
    - {port: 5432, from: '0:0:0:0:0:0:0:1/128', action: absent}
    - {port: '443,80', action: absent}
  probes:
  - {run: reachable 198.51.100.7 22 25 80 5432, prints: 22 25}
  - {run: ufw status | grep -c 5432, prints: '0'}
- name: a port that a wider rule opens is not called closed
  before: ufw allow 8000:8100/tcp
  resources: {ufw_rule: [{port: 8080, action: absent}]}
  fails: still open by the rule "allow 8000:8100/tcp
  kept: [ufw status]
- name: such a port loses its own rule, and does not keep the firewall off
  before: ufw allow 8080/tcp; ufw disable
  resources: {ufw_rule: [{port: 8080, action: absent}], ufw: [{incoming: deny}]}
  fails: still open by the rule
  probes:
  - {run: iptables -S INPUT | sed q, prints: -P INPUT DROP}
  - {run: ufw status | grep -c 8080, prints: '0'}
- name: specific rules get a place before wider ones
  resources:
    ufw_rule:
    - {port: 8080, action: deny}
    - {port: 25, from: 203.0.113.7, comment: 'the "relay" $HOME'}
  probes:
  - {run: reachable 198.51.100.7 8080 8081, prints: '8081'}
  - {run: reachable 203.0.113.7 22 25, prints: '25'}
  - {run: "ip6tables -S ufw6-user-input | grep -oE '8080|8000' | xargs", prints: 8080 8000}
  - {run: "ufw status | grep -o '# the.*'", prints: '# the "relay" $HOME'}
- name: the rule of a profile changes its action in place
  resources: {ufw_rule: [{port: 22, action: limit}]}
  kept: [ufw status numbered | cut -c 1-30]
  probes: [{run: ufw status | grep -c 'SSH.*LIMIT', prints: '2'}]
- name: an outgoing rule for one interface
  resources: {ufw_rule: [{port: 53, protocol: any, direction: out, interface: eth0, to: 198.51.100.53, action: reject}]}
  probes: [{run: ufw show added | grep 53, prints: ufw reject out on eth0 to 198.51.100.53 port 53}]
- name: a repair keeps the chains of other programs
  before: iptables -F INPUT
  resources: {ufw: [{incoming: reject, logging: 'off'}]}
  kept: [iptables -S FORWARD]
  probes: [{run: reachable 198.51.100.7 25 8080, prints: '25'}]
- name: disabled
  resources: {ufw: [{state: disabled, incoming: deny}]}
  probes: [{run: reachable 203.0.113.7 23, prints: '23'}]
- name: the firewall stays off if a rule fails
  resources: {ufw: [{state: enabled}], ufw_rule: [{port: 99999}]}
  fails: Bad port
  probes: [{run: ufw status, prints: 'Status: inactive'}]
- name: two spellings of a rule that disagree
  resources: {ufw_rule: [{port: '81,82', from: 198.51.100.0/24}, {port: '82,81', from: 198.51.100.9/24, action: deny}]}
  fails: contradict
- name: a rule that changes or moves keeps its comment and its logging
  before: ufw allow log 83/tcp comment 'für * "us"'; ufw deny log 8090/tcp comment moved
  resources: {ufw_rule: [{port: 83, action: limit}, {port: 8090, action: deny}]}
  probes:
  - run: ufw show added | grep -E '83|8090|8000'
    prints: |
      ufw deny log 8090/tcp comment 'moved'
      ufw allow 8000:8100/tcp
      ufw limit log 83/tcp comment 'für * "us"'
- name: a comment that ufw would refuse
  resources: {ufw_rule: [{port: 83, comment: "it's"}]}
  fails: comment
  kept: [ufw show added]
- name: a rule does not start a firewall that was stopped
  before: ufw --force enable; /lib/ufw/ufw-init stop
  resources: {ufw_rule: [{port: 84}, {port: 83, action: absent}]}
  kept: [iptables -S]
  probes: [{run: "ufw show added | grep ' 8[34]/'", prints: ufw allow 84/tcp}]
- name: a new rule lifts no ban and locks no network out
  before: |
    ufw --force reset; ufw allow 80,443/tcp; ufw allow 24/tcp; ufw deny 25/tcp
    ufw deny from 203.0.113.7; ufw allow from 198.51.100.0/24; ufw --force enable
  resources: {ufw_rule: [{port: 22}, {port: 23, action: deny}]}
  kept: &exceptions [reachable 203.0.113.7 22 23 25 26 80, reachable 198.51.100.7 22 23 24]
  probes: [{run: reachable 203.0.113.8 22 23 24 25, prints: 22 24}]
- name: nor does a changed one
  resources: {ufw_rule: [{port: 24, action: deny}, {port: 25}]}
  kept: *exceptions
  probes: [{run: reachable 203.0.113.8 22 23 24 25, prints: 22 25}]
- name: a rule that could only work by lifting a ban
  before: ufw prepend deny 26
  resources: {ufw_rule: [{port: 26}]}
  fails: before "deny 26 from 0.0.0.0/0" and after "deny any from 203.0.113.7"
  kept: [ufw status]
failed_deploys:
- name: a new firewall
  before: apt-get install -qq --no-install-recommends ufw
  resources: &firewall
    ufw_rule: [{name: ssh, port: 22}]
    ufw: [{name: firewall, incoming: deny, routed: reject, logging: medium}]
  restored: &state |
    reachable 198.51.100.7 22 23 25 8080 8090; grep -h tuple /etc/ufw/user*.rules; ufw status verbose
    grep -h ^[A-Z] /etc/default/ufw /etc/ufw/ufw.conf; systemctl is-enabled ufw
- name: rules for one family, within a range, hidden and deleted
  before: |
    ufw allow from ::/0 to any port 22 proto tcp; ufw allow 8000:8100/tcp; ufw deny 8090/tcp comment hidden
    ufw allow log 25/tcp; ufw deny from 198.51.100.0/24; ufw allow WWW comment web; ufw --force enable
  resources:
    ufw_rule:
    - {name: family, port: 22}
    - {name: range, port: 8080, action: deny}
    - {name: hidden, port: 8090, action: deny}
    - {name: logged, port: 25, action: absent}
    - {name: last, port: any, protocol: any, from: 198.51.100.0/24, action: absent}
    - {name: profile, port: 80, action: limit}
  restored: *state
- name: a firewall that the version disables
  resources: {ufw: [{name: firewall, state: disabled}]}
  restored: *state
- name: a stopped firewall
  before: ufw delete deny from 198.51.100.0/24; /lib/ufw/ufw-init stop
  resources: *firewall
  restored: *state
- name: a firewall that was opened by hand
  before: ufw reload; iptables -P INPUT ACCEPT
  resources: *firewall
  restored: *state
- name: a firewall without its unit
  before: ufw reload; systemctl disable ufw
  resources: *firewall
  restored: *state
- name: a firewall that is off after the next boot
  before: systemctl enable ufw; sed -i s/^ENABLED=yes/ENABLED=no/ /etc/ufw/ufw.conf
  resources: *firewall
  restored: *state
- name: other damage is named
  before: ufw --force enable; ufw reload; iptables -F FORWARD
  resources: *firewall
  restored: *state
  not_restored: was damaged
