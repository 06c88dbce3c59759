protocol: 1
summary: loads an nftables table, now and at boot
notes: |
  mgmt replaces the table atomically, so the host is never without rules. If nft rejects the rules, nothing changes.
  Other tables, such as Docker's or fail2ban's, are never touched. Do not manage a table to which another program adds
  rules.

  Formatting does not matter: each check loads the rules into an empty network namespace and compares nft's listing with
  the host's. A plan shows a diff of the loaded and declared rules. Use IP addresses in `rules`, because the check
  cannot resolve hostnames.

  ## Dynamic sets and counters

  If another program fills a set, give the set the `dynamic` or `timeout` flag. mgmt then ignores the added elements, as
  it ignores counter and quota values. The added elements, and the values of named counters and quotas, survive a change
  to `rules`.

  mgmt still enforces the elements that you declare in a dynamic set, unless they have a timeout. If you remove an
  element from `rules`, mgmt deletes it from the set. If you remove an element that `auto-merge` merged into a range,
  mgmt deletes the whole range. In a set without `auto-merge`, the resource fails if a range in `rules` overlaps an
  element that another program added. The table is then left unchanged.

  ## Loading at boot

  `mgmt-nftables-FAMILY-TABLE.service` loads the table before the network starts. The unit runs after
  `nftables.service`, which need not be enabled. mgmt does not edit /etc/nftables.conf, so remove an `absent` table from
  that file yourself.

  Use `iifname` and `oifname` for interfaces other than `lo`. mgmt warns about a rule such as `iif wg0`, because nft
  rejects the rule while wg0 does not exist. If that happens at boot, the unit loads the table with `iif` replaced by
  `iifname`.

  ## Requirements

  Rules with `iif`, `oif` or `device` need the `ip` command.

  ## What can be undone

  Before changing or deleting a table, mgmt backs it up to /var/backups/mgmt-nftables. Each backup is named after the
  old table's checksum. The plan shows this checksum as `version`. Backups are kept for at least 30 days. A rollback
  loads the backup, including manually added rules.

  ## What is watched

  The agent listens to `nft monitor`, which reports rule changes in the kernel.
example: |
  resources:
    nftables:
    - table: filter
      rules: |
        chain input {
          type filter hook input priority filter; policy drop
          ct state established,related accept
          iif lo accept
          meta l4proto { icmp, icmpv6 } accept
          tcp dport 22 accept
        }
parameters:
  family:
    type: [inet, ip, ip6, arp, bridge, netdev]
    doc: The address family. `inet` covers IPv4 and IPv6.
    default: inet
    key: true
  table:
    type: text
    doc: The table name.
    required: true
    key: true
    match: '[A-Za-z][A-Za-z0-9_-]*'
  rules:
    type: text
    doc: The table's chains, sets and other objects, without the outer braces. Needed to load the table.
    compare: never   # `state` tells a difference, with the version of the copy
  state:
    type: [present, absent]
    doc: With `absent`, the table is deleted and no longer loaded at boot.
    default: present
needs:
  programs: [nft, unshare, systemctl, diff]
  units: [nftables.service]
owns:
- /etc/nftables/mgmt-${p_family}-${p_table}.nft
- /etc/systemd/system/mgmt-nftables-${p_family}-${p_table}.service
- /etc/systemd/system/sysinit.target.wants/mgmt-nftables-${p_family}-${p_table}.service
- /etc/systemd/system/nftables.service.wants/mgmt-nftables-${p_family}-${p_table}.service
writes: ['/var/backups/mgmt-nftables/${p_family}-${p_table}/']
watch:
  paths:
  - /etc/nftables/mgmt-${p_family}-${p_table}.nft
  - /etc/systemd/system/mgmt-nftables-${p_family}-${p_table}.service
  - /etc/systemd/system/sysinit.target.wants/mgmt-nftables-${p_family}-${p_table}.service
  command: nft monitor
  shared: true
serial: true
undo: true
predict: true
