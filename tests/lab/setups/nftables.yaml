probes:
- {run: reachable 198.51.100.7 22 23 80 5432, prints: 22 80 5432}
- {run: reachable 203.0.113.7 22 5432, prints: '22'}
- {run: systemctl is-enabled mgmt-nftables-inet-filter, prints: enabled}
- {run: grep -c 'policy drop' /etc/nftables/mgmt-inet-filter.nft, prints: '1'}
damages:
# The poll that follows the start of a watch command may find the first damage.
- {run: nft flush ruleset, noticed_by: poll}
- run: nft flush ruleset
- run: nft insert rule inet filter input tcp dport 23 accept
- run: nft 'add chain inet filter input { policy accept; }'
- run: nft 'add table inet filter { flags dormant; }'
- run: systemctl start nftables; systemctl stop nftables
- run: rm /etc/nftables/mgmt-inet-filter.nft
- run: systemctl disable mgmt-nftables-inet-filter
by_hand:
  run: |
    apt-get install -qq --no-install-recommends nftables
    cat >/etc/nftables.conf <<END
    flush ruleset
    table inet filter {
      set banned { type ipv4_addr; flags timeout; elements = { 203.0.113.99 timeout 1h }; }
      chain input {
        type filter hook input priority 0; policy drop;
        ip saddr @banned counter packets 7 bytes 700 drop
        ct state related,established accept
        meta iif "lo" accept
        meta l4proto { 58, 1 } accept
        tcp dport { 443, 80, 22 } counter accept
        ip saddr 198.51.100.9/24 tcp dport 5432 accept
      }
    }
    table inet f2b-table { chain f2b-chain { type filter hook input priority -1; ip saddr 203.0.113.98 drop; }; }
    END
    systemctl enable --now nftables
  # Only its file and its unit are new: the handles show that no rule was loaded again.
  changes: ['nftables[firewall]']
  kept:
  - nft --stateless --handle list ruleset
  - nft list ruleset | grep 'packets 7 bytes 700'
  - cat /etc/nftables.conf
edge_cases:
- name: rules with a mistake change nothing
  resources: {nftables: [{table: filter, rules: 'chain input { tcp dport 99999 accept; }'}]}
  fails: Service out of range
  kept: [nft -s -a list ruleset, cat /etc/nftables/*.nft]
- name: a whole file as rules
  resources: {nftables: [{table: filter, rules: 'table inet filter { chain input { }; }'}]}
  fails: give only what is between the braces
- name: a table without rules is neither emptied nor created
  resources: {nftables: [{table: filter}, {table: other}]}
  fails: has no rules
  kept: [nft -s -a list ruleset]
- name: new rules keep bans and other tables
  resources:
    nftables:
    - table: filter
      rules: |
        set banned { type ipv4_addr; flags timeout; }
        set seen { type ipv4_addr; flags dynamic; }
        set admins { type ipv4_addr; flags interval; elements = { 198.51.100.0/24, 203.0.113.0/24 }; }
        counter total {}
        chain ssh { ip saddr @admins accept; }
        map ports { type inet_service : verdict; elements = { 22 : jump ssh }; }
        chain input {
          type filter hook input priority 0; policy drop
          iif eth0 accept comment "$(it's text)"
          tcp dport 22 add @seen { ip saddr } counter name total
          tcp dport 22 meter flood { ip saddr limit rate over 100/second } drop
          tcp dport vmap @ports
        }
  kept: [nft -s -a list set inet filter banned, nft -a list table inet f2b-table]
  probes: [{run: reachable 203.0.113.7 22 80, prints: '22'}]
- name: a static set shrinks, while counters and the elements of a redefined dynamic set stay
  resources:
    nftables:
    - table: filter
      rules: |
        set banned { type ipv4_addr; flags timeout; timeout 2h; }
        set seen { type ipv4_addr; flags dynamic; }
        set admins { type ipv4_addr; flags interval; elements = { 198.51.100.0/24 }; }
        counter total {}
        chain ssh { ip saddr @admins accept; }
        map ports { type inet_service : verdict; elements = { 22 : jump ssh }; }
        chain input {
          type filter hook input priority 5; policy drop
          tcp dport 22 add @seen { ip saddr } counter name total
          tcp dport 22 meter flood { ip saddr limit rate over 100/second } drop
          tcp dport vmap @ports
        }
  kept:
  - nft list set inet filter banned | grep -o 203.0.113.99
  - nft list set inet filter seen | grep 203.0.113.7
  - nft list counter inet filter total | grep 'packets [1-9]'
  probes:
  - {run: reachable 203.0.113.7 22, prints: ''}
  - {run: reachable 198.51.100.7 22, prints: '22'}
  - {run: mgmt plan --detailed-exitcode /srv/site >/dev/null 2>&1 && echo no drift, prints: no drift}
- name: a plan names what is deleted, and a copy keeps it
  before: nft add chain inet filter hand; mgmt plan /srv/site | grep 'add chain new, .*delete chain hand, .*replace chain input'
  resources: {nftables: [{table: filter, rules: "chain input { }\nchain new { }"}]}
  probes: [{run: grep -rh hand /var/backups/mgmt-nftables, prints: 'chain hand {'}]
- name: absent deletes one table
  resources: {nftables: [{table: filter, state: absent}]}
  probes:
  - {run: nft list tables, prints: table inet f2b-table}
  - {run: find /etc/nftables /etc/systemd -name 'mgmt-*filter*', prints: ''}
failed_deploys:
- name: a new table
  before: apt-get install -qq --no-install-recommends nftables
  resources: &closed
    nftables: [{name: firewall, table: filter, rules: 'chain input { type filter hook input priority 0; policy drop; iif lo accept; }'}]
  restored: &state |
    reachable 198.51.100.7 22 23; nft --stateless list ruleset
    find /etc/nftables* /etc/systemd -name 'mgmt-*filter*' -exec cksum {} + | sort
- name: a table that was made by hand
  before: |
    nft -f - <<END
    table inet filter {
      set banned { type ipv4_addr; flags timeout; elements = { 203.0.113.99 timeout 1h }; }
      chain input { type filter hook input priority 0; ip saddr @banned counter drop; tcp dport 23 drop comment "it's old"; }
    }
    END
  resources: *closed
  restored: *state
- name: a dormant table
  before: nft 'add table inet filter { flags dormant; }'
  resources: *closed
  restored: *state
- name: a table of mgmt that the version deletes
  before: |
    echo 'resources: {nftables: [{table: filter, rules: "chain input { type filter hook input priority 0; tcp dport 22 drop; }"}]}' >/srv/site/graph.old
    mgmt apply /srv/site/graph.old; rm /srv/site/graph.old
  resources: {nftables: [{name: firewall, table: filter, state: absent}]}
  restored: *state
- name: a table that is saved and not loaded
  before: nft flush ruleset
  resources: *closed
  restored: *state
