defaults:
  probes:
  - {run: reachable 198.51.100.7 22 23 80 5432, prints: 22 80 5432}
  - {run: reachable 203.0.113.7 22 5432, prints: '22'}
  - {run: systemctl is-enabled mgmt-nftables-inet-filter, prints: enabled}
  - {run: grep -c 'policy drop' /etc/nftables/mgmt-inet-filter.nft, prints: '1'}
cases:
- name: a fresh host
  unknown_max: 0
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
  reboot: true
- name: set up by hand
  before: |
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
  changes: ['nftables[firewall]']
  kept: |
    nft --stateless --handle list ruleset
    nft list ruleset | grep 'packets 7 bytes 700'
    cat /etc/nftables.conf
