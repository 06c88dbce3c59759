# A firewall for a web server, with ufw. No order is written: the rules come after the package, and the firewall
# is enabled after all rules.
resources:
  pkg:
  - name: ufw
    state: installed

  ufw_rule:
  - name: ssh
    port: 22
  - name: web
    port: 80,443
  - name: database
    port: 5432
    from: 198.51.100.0/24
    comment: application servers
  # This rule is more specific than those for all addresses, so it gets a place before them.
  - name: scanners
    port: any
    protocol: any
    from: 203.0.113.0/24
    action: deny
  # A rule that only leaves the graph stays on the host. This deletes one.
  - name: old-admin-page
    port: 8080
    action: absent

  ufw:
  - name: firewall
    state: enabled
    incoming: deny
    outgoing: allow
    # With `true`, all other allowing rules are deleted. Read the plan first.
    purge: false
