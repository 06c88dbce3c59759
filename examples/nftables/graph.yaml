# A firewall for a web server. It drops every incoming connection that is not listed.
resources:
  pkg:
  - name: nftables
    state: installed

  nftables:
  - name: firewall
    family: inet
    table: filter
    rules: |
      # Other programs fill this set. With the flag, its elements are no drift.
      set banned {
        type ipv4_addr
        flags timeout
      }

      chain input {
        type filter hook input priority filter; policy drop
        ip saddr @banned counter drop
        ct state established,related accept
        iif lo accept
        meta l4proto { icmp, icmpv6 } accept
        tcp dport { 22, 80, 443 } counter accept
        # The database, only for the application servers.
        ip saddr 198.51.100.0/24 tcp dport 5432 accept
      }
