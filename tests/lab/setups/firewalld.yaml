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
  resources:
    firewalld_rule: [{name: mail, port: 25/tcp, state: absent}]
    file: [{path: /srv/later, content: made, after: ['firewalld_rule[mail]']}]
  probes: [{run: cat /srv/later, prints: made}]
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
- name: a network that another zone has in another spelling
  before: firewall-cmd --zone=drop --add-source=203.0.113.0/255.255.255.0
  resources: {firewalld_rule: [{zone: internal, source: 203.0.113.0/24}]}
  fails: the zone drop has 203.0.113.0/255.255.255.0
  kept: [firewall-cmd --get-active-zones]
- name: a plan finds a misspelled service
  before: mgmt plan /srv/site 2>&1 | grep '1 would fail'
  resources: {firewalld_rule: [{service: htps}]}
  fails: INVALID_SERVICE
- name: two spellings of a zone that disagree
  resources: {firewalld_rule: [{port: 82/tcp}, {zone: public, port: 82/tcp, state: absent}]}
  fails: contradict
failed_deploys:
- name: entries of one configuration, and a port that a service opens
  before: |
    apt-get install -qq --no-install-recommends firewalld nftables netbase
    sed -i 's/^NftablesTableOwner=.*/NftablesTableOwner=no/' /etc/firewalld/firewalld.conf
    systemctl restart firewalld; until firewall-cmd --state; do systemctl is-active firewalld; done
    firewall-cmd --add-service=http; firewall-cmd --permanent --add-source=203.0.113.0/24
  resources:
    firewalld_rule: [{name: web, service: http}, {name: office, source: 203.0.113.0/24, state: absent}, {name: ssh, port: 22/tcp}]
  restored: &state |
    reachable 198.51.100.7 22 23 80
    for scope in '' --permanent; do firewall-cmd $scope --list-all | xargs -n 1 | sort | xargs; done
- name: parts of ranges
  before: firewall-cmd --add-port=8000-8100/tcp --add-port=9050/tcp; firewall-cmd --runtime-to-permanent
  resources:
    firewalld_rule: [{name: closed, port: 8050-8200/tcp, state: absent}, {name: opened, port: 9000-9100/tcp}]
  # The range comes back in two pieces.
  restored: |
    for scope in '' --permanent; do firewall-cmd $scope $(printf -- '--query-port=%s/tcp ' 8049 8050 8100 8101 9049 9050 9051); done
- name: a flushed table
  before: firewall-cmd --reload; nft delete table inet firewalld
  resources: {firewalld_rule: [{name: new, port: 81/tcp}]}
  restored: *state
