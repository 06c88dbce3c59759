protocol: 1
summary: keeps one table of nftables loaded, also after a reboot
notes: |
  The table is replaced in one transaction, so there is no moment without rules. If nft refuses the rules, nothing changes. Other
  tables, such as those of Docker or fail2ban, are never touched. Do not name a table in which another program writes rules.

  Spelling does not matter: each check loads the rules into an empty network namespace, and compares nft's listing of them with that
  of the host. Write addresses, since host names cannot be resolved there. Rules with `iif`, `oif` or `device` need the program `ip`.

  The values of counters and quotas are not compared, nor are the elements that others add to a set with the flag `dynamic` or
  `timeout`. These elements, and named counters and quotas, also survive a change of the rules. Give such a flag to each set that another
  program fills. An element that `rules` gives for such a set is kept there unless it has a timeout, and is deleted when it leaves `rules`.
  With `auto-merge`, the whole range that it has merged into is deleted. Without it, an element that overlaps one of another program
  fails the resource, and the table stays as it is.

  A plan shows the change of an existing table as a diff, in the spelling of nft.

  Write `iifname` and `oifname` for interfaces other than `lo`. nft refuses `iif wg0` while there is no such interface, so mgmt warns of
  it. If that happens at boot, the table is loaded with `iifname` in its place.

  At boot, the unit `mgmt-nftables-FAMILY-TABLE.service` loads the table before the network starts. It runs after `nftables.service`,
  which need not be enabled. /etc/nftables.conf is left alone, so remove a table there too if it is to stay `absent`.

  ## What can be undone

  Before a table is changed or deleted, it is copied to /var/backups/mgmt-nftables, under the version that the plan shows. A copy
  stays for at least 30 days. A deploy that goes back loads the copy again, so rules that were made by hand come back too.

  ## What is watched

  `nft monitor` reports changes of the rules in the kernel.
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
    doc: The family of the table. `inet` covers IPv4 and IPv6.
    default: inet
    key: true
  table:
    type: text
    doc: The name of the table.
    required: true
    key: true
    match: '[A-Za-z][A-Za-z0-9_-]*'
  rules:
    type: text
    doc: The chains, sets and other objects, as between the braces of a table. Needed to load the table.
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
