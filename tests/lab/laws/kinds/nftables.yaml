packages: [nftables]
# On the Red Hat profile, firewalld would also close the port that the judge tries.
prepare: if systemctl -q is-active firewalld; then firewall-cmd --permanent --add-port=23/tcp; fi
shell: |
  by_hand() {
    nft 'table inet filter {
      set banned { type ipv4_addr; flags timeout; elements = { 203.0.113.99 timeout 1h }; }
      set seen { type ipv4_addr; flags dynamic; elements = { 203.0.113.98 }; }
      counter total { packets 7 bytes 700; }
      chain hand { }
      chain input { type filter hook input priority 0; ip saddr @banned counter drop; tcp dport 22 drop comment "old, {x}"; }
    }'
  }
  by_mgmt() { apply "nftables: [{table: filter, rules: '$1'}]"; }
  addresses() { nft list table inet filter | grep -oE '([0-9]+\.){3}[0-9/]+' | sort; }
defaults:
  declare:
    table: filter
    rules: chain input { type filter hook input priority 0; policy drop; iif lo accept; tcp dport 22 accept; }
  judge: reachable 198.51.100.7 22 23; find /etc/nftables* /etc/systemd -name 'mgmt-*filter*' | wc -l
  prints: 22 4
  tools: [nft]
cases:
- name: a new table
  before: nft 'table inet f2b { chain bans { ip saddr 203.0.113.98 drop; }; }'
  kept: nft --handle list table inet f2b
  spellings: [{family: inet}, {rules: null}]
  states:
  - declare: {rules: 'chain input { type filter hook input priority 0; policy drop; iif lo accept; tcp dport 23 accept; }'}
    plan_says: '- tcp dport 22 accept + tcp dport 23 accept'
    prints: 23 4
  damages: [nft flush table inet filter, rm /etc/nftables/mgmt-inet-filter.nft]
  absent: {plan_says: '- tcp dport 22 accept', prints: 22 23 0}
- name: a dormant table that was made by hand
  before: by_hand; nft 'add table inet filter { flags dormant; }'
  plan_says: delete chain hand
  probes: [{run: "nft --stateless list ruleset | grep -E 'hand|dormant|203|old'", prints: ''}]
- name: new rules and definitions keep bans and counters
  before: by_hand
  declare:
    rules: |
      set banned { type ipv4_addr; flags timeout; timeout 2h; }
      set seen { type ipv4_addr; flags dynamic; }
      set admins { type ipv4_addr; flags interval; elements = { 198.51.100.0/24, 203.0.113.0/24 }; }
      counter total {}
      chain ssh { ip saddr @admins accept; }
      map ports { type inet_service : verdict; elements = { 22 : jump ssh }; }
      chain input {
        type filter hook input priority 0; policy drop
        iif lo accept comment "$(it's text)"
        tcp dport 22 add @seen { ip saddr }
        tcp dport 22 meter flood { ip saddr limit rate over 100/second } drop
        tcp dport vmap @ports
      }
  states:
  - prints: 4
    declare:
      rules: |
        set banned { type ipv4_addr; flags timeout; }
        set seen { type ipv4_addr; flags dynamic; }
        set admins { type ipv4_addr; flags interval; elements = { 203.0.113.0/24 }; }
        counter total {}
        chain ssh { ip saddr @admins accept; }
        map ports { type inet_service : verdict; elements = { 22 : jump ssh }; }
        chain input { type filter hook input priority 5; policy drop; tcp dport vmap @ports; }
  kept: addresses | grep 113.9; nft list counter inet filter total
- name: the elements of the graph in a set that others fill too
  before: |
    by_mgmt 'set admins { type ipv4_addr; flags timeout; elements = { 10.0.0.1, 10.0.0.2 }; }'
    sed -i '/^#element/d' /etc/nftables/*.nft; nft add element inet filter admins '{ 10.0.0.9 }'
  declare: {rules: 'set admins { type ipv4_addr; flags timeout; elements = { 10.0.0.1, 10.0.0.3 comment "a, b" }; }'}
  plan_says: -element admins 10.0.0.2
  judge: addresses
  prints: 10.0.0.1 10.0.0.3 10.0.0.9
  states:
  - {declare: {rules: 'set admins { type ipv4_addr; flags timeout; }'}, prints: 10.0.0.9}
  - {declare: {rules: 'set admins { type ipv4_addr; timeout 1h; elements = { 10.0.0.3 }; }'}, prints: 10.0.0.3 10.0.0.9}
  damages: ["nft delete element inet filter admins '{ 10.0.0.1 }'"]
- name: elements of maps and ranges in an included file
  before: |
    echo 'map to { type inet_service : ipv4_addr; flags dynamic; elements = { 80 : 10.1.0.0 }; }
      set nets { type ipv4_addr; flags interval, timeout; auto-merge; elements = { 10.1.0.0/24 }; }' >/srv/sets.nft
    by_mgmt 'include "/srv/sets.nft"'; nft add element inet filter nets '{ 10.1.1.0/24, 10.1.9.0/24 }'; sed -i s/10.1/10.2/ /srv/sets.nft
  declare: {rules: include "/srv/sets.nft"}
  judge: addresses
  plan_says: -element nets 10.1.0.0/23
  prints: 10.1.9.0/24 10.2.0.0 10.2.0.0/24
- name: a range that overlaps an element of another program
  before: by_mgmt 'set nets { type ipv4_addr; flags interval, timeout; }'; nft add element inet filter nets '{ 10.7.0.1 }'
  declare: {rules: 'set nets { type ipv4_addr; flags interval, timeout; elements = { 10.7.0.0/24 }; }'}
  expect: failure
  plan_says: overlaps one that is not from the graph (10.7.0.1)
  run_says: nft delete element inet filter nets
  judge: addresses
  prints: 10.7.0.1
- name: a range that overlaps only an earlier one of the graph
  before: |
    by_mgmt 'set nets { type ipv4_addr; flags interval, timeout; elements = { 10.6.0.0/24, 10.7.0.1 }; }'
    nft add element inet filter nets '{ 10.8.0.1 }'
  declare: {rules: 'set nets { type ipv4_addr; flags interval, timeout; elements = { 10.6.0.0/24, 10.7.0.0/24 }; }'}
  judge: addresses
  prints: 10.6.0.0/24 10.7.0.0/24 10.8.0.1
- name: an interface that is missing at boot
  before: ip link add wg0 type veth
  declare: {rules: 'chain input { type filter hook input priority 0; iif wg0 accept; tcp dport 23 drop; }'}
  run_says: write `iifname`
  probes:
  - run: |
      command=$(systemctl show --value -p ExecStart mgmt-nftables-inet-filter | sed 's/.*argv\[\]=sh -c //; s/ ; ignore.*//')
      unshare --net sh -c "$command; nft list ruleset" 2>/dev/null | grep wg0
    prints: iifname "wg0" accept
- name: saved and not loaded
  before: by_mgmt 'chain old { }'; nft flush ruleset
  probes: [{run: grep -c old /etc/nftables/*.nft, prints: 0}]
- name: deleted
  before: by_mgmt 'chain input { type filter hook input priority 0; tcp dport 22 drop; }'
  declare: {state: absent}
  prints: 22 23 0
- &refused
  name: rules with a mistake
  before: by_hand
  declare: {rules: 'chain input { tcp dport 99999 accept; }'}
  expect: failure
  run_says: Service out of range
  prints: 23 0
  kept: nft --stateless --handle list ruleset
  not_on: {red-hat-9: firewalld changes the rule set that the case compares.}
- <<: *refused
  name: a whole file as rules
  declare: {rules: 'table inet filter { chain input { }; }'}
  run_says: give only what is between the braces
- <<: *refused
  name: a table without rules is neither emptied nor created
  declare: [{table: filter}, {table: other}]
  run_says: has no rules
