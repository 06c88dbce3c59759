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
- {run: reachable 198.51.100.7 23 80 5432 8080, prints: 80 5432}
- {run: reachable 203.0.113.7 80 5432, prints: '80'}
- {run: "grep -oE 'http|5432|8080' /etc/firewalld/zones/public.xml | xargs", prints: http 5432}
damages:
# The poll that follows the start of a watch command may find the first damage.
- {run: firewall-cmd --remove-service=http, noticed_by: poll}
- run: firewall-cmd --remove-service=http
- run: firewall-cmd --permanent --remove-service=http
- run: firewall-cmd --add-port=8000-8100/tcp
- run: systemctl stop firewalld
by_hand:
  run: |
    apt-get install -qq --no-install-recommends firewalld nftables netbase
    systemctl start firewalld; until firewall-cmd --state; do systemctl is-active firewalld; done
    firewall-cmd --add-rich-rule='rule family="ipv4" source address="198.51.100.9/24" port protocol="tcp" port="5432" accept'
    firewall-cmd --runtime-to-permanent
    firewall-cmd --add-service=http --add-service=smtp
  changes: ['firewalld_rule[web]']
  kept: [firewall-cmd --list-all, systemctl show -p MainPID firewalld]
edge_cases:
- name: a port that a service opens is not called closed
  resources: {firewalld_rule: [{port: 25/tcp, state: absent}]}
  fails: still open by the service smtp
- name: absent finds a part of a range, and networks in other spellings
  before: firewall-cmd --add-port=8000-8100/tcp; firewall-cmd --zone=trusted --add-source=198.51.100.9/24
  resources:
    firewalld_rule:
    - {port: 8050-8200/tcp, state: absent}
    - {zone: trusted, source: 198.51.100.0/24, state: absent}
    - {rich_rule: rule family=ipv4 source address=198.51.100.0/24 port port=5432 protocol=tcp accept, state: absent}
  probes: [{run: reachable 198.51.100.7 23 25 5432 8049 8050, prints: 25 8049}]
- name: a flushed table is loaded again
  # The firewalld of Debian 13 locks its table unless this is turned off.
  before: |
    sed -i 's/^NftablesTableOwner=.*/NftablesTableOwner=no/' /etc/firewalld/firewalld.conf
    systemctl restart firewalld; firewall-cmd --list-all; nft delete table inet firewalld
  resources: {firewalld_rule: [{port: 81/tcp}]}
  probes: [{run: reachable 198.51.100.7 23 80 81, prints: 80 81}]
- name: an unknown zone
  resources: {firewalld_rule: [{zone: office, port: 81/tcp, state: absent}]}
  fails: INVALID_ZONE
- name: two entries in one resource
  resources: {firewalld_rule: [{service: http, port: 81/tcp}]}
  fails: give exactly one
