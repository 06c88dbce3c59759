preparation: |
  # `reachable FROM PORT...` prints the ports at which a client gets through. No server listens, so it is refused there.
  cat >/usr/local/bin/reachable <<'END'
  #!/bin/sh -e
  from=$1; shift
  if [ ! -e /run/netns/$from ]; then
    ip netns add $from
    ip link add $from up type veth peer name wire netns $from
    ip route add $from dev $from
    printf 'link set wire up\naddr add %s dev wire\nroute add default dev wire\n' $from | ip -n $from -batch -
  fi
  for port; do
    ip netns exec $from curl -sv --connect-timeout 1 192.0.2.1:$port 2>&1 | grep -q 'Connection refused' && echo $port &
  done | sort -n | xargs
  END
  chmod +x /usr/local/bin/reachable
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
