# A firewall for a web server, with ufw. The order is automatic: the rules come after the package, and the firewall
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
  # This rule is more specific than the rules for all addresses, so mgmt inserts it before them.
  - name: scanners
    port: any
    protocol: any
    from: 203.0.113.0/24
    action: deny
  # By default, a rule that you remove from the graph stays on the host. `absent` deletes the rule.
  - name: old-admin-page
    port: 8080
    action: absent

  ufw:
  - name: firewall
    state: enabled
    incoming: deny
    outgoing: allow
    # With `true`, all undeclared allow rules are deleted. Review the plan first.
    purge: false
