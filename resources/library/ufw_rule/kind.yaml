protocol: 1
summary: allows or denies connections in ufw
notes: |
  This kind manages ufw's saved rules. Add a `ufw` resource to keep them loaded. Undeclared rules are kept unless `ufw`
  has `purge: true`. When a rule changes, ufw may drop rules that were added to its chains with `iptables`.

  mgmt recognizes equivalent rules: `192.0.2.9/24` matches `192.0.2.0/24`, `443,80` matches `80,443`, and the `OpenSSH`
  profile matches TCP port 22. Without `from` and `to`, mgmt adds the rule for IPv4, and also for IPv6 if ufw has IPv6
  enabled.

  ## Rule order

  ufw uses the first matching rule, so mgmt puts specific rules first. For example, a `deny` for one network precedes an
  `allow` for everyone. Of two rules, the one with the smaller `from` network is more specific and goes first. If the
  `from` networks are the same size, the rule with the smaller `to` network goes first. If those are also equal, mgmt
  prefers the rule with an `interface`, then the one with fewer ports, then the one with a single protocol.

  mgmt moves a rule up if a broader rule with a different action would match first. A new or changed rule never
  overrides a more specific existing rule, such as a ban. Existing rules in the wrong order can make this impossible: if
  a /8 rule precedes a /24 rule, a /16 rule cannot go both before the /8 and after the /24. The resource then fails and
  lists the conflicting rules.

  ## Closing a port

  `action: absent` deletes the rule. If another rule, such as a port range, still opens the port to the same addresses,
  the resource fails and reports that rule. To close a port despite broader rules, use `deny`.

  If a port stays open despite `action: absent`, the resource fails, but dependent resources still run, so `ufw` still
  enables the firewall. Dependent resources also run if a `deny` or `reject` rule fails because existing rules are in
  the wrong order.

  ## What can be undone

  A rollback restores each rule's action, position and comment.
example: |
  resources:
    ufw_rule:
    - port: 22
      action: limit
    - port: 5432
      from: 192.0.2.0/24
parameters:
  port:
    type: text
    doc: >-
      The destination port number, a range such as `6000:6007`, a comma-separated list of these, or `any`. For `53/udp`,
      use `protocol`.
    required: true
    key: true
    match: 'any|[1-9][0-9]{0,4}(:[1-9][0-9]{0,4})?(,[1-9][0-9]{0,4}(:[1-9][0-9]{0,4})?)*'
  protocol:
    type: [tcp, udp, any]
    doc: The protocol. A range or a list of ports needs `tcp` or `udp`.
    default: tcp
    key: true
  from:
    type: text
    doc: The source address or network.
    default: any
    key: true
    match: 'any|[0-9]{1,3}(\.[0-9]{1,3}){3}(/[0-9]{1,2})?|[0-9A-Fa-f]*:[0-9A-Fa-f:]+(/[0-9]{1,3})?'
  to:
    type: text
    doc: The destination address or network.
    default: any
    key: true
    match: 'any|[0-9]{1,3}(\.[0-9]{1,3}){3}(/[0-9]{1,2})?|[0-9A-Fa-f]*:[0-9A-Fa-f:]+(/[0-9]{1,3})?'
  direction:
    type: [in, out, routed]
    doc: Whether the rule is for incoming, outgoing or forwarded connections. `routed` is `ufw route`.
    default: in
    key: true
  interface:
    type: text
    doc: Limits the rule to one network interface. With `routed`, the inbound interface.
    key: true
    match: '[A-Za-z0-9][A-Za-z0-9_.-]*'
  out_interface:
    type: text
    doc: Limits a `routed` rule to this outbound interface.
    key: true
    match: '[A-Za-z0-9][A-Za-z0-9_.-]*'
  action:
    type: [allow, limit, deny, reject, absent]
    doc: >-
      `limit` allows connections, but refuses an address that tries six or more within 30 seconds. `deny` drops packets
      silently; `reject` returns an error.
    default: allow
  comment:
    type: text
    doc: >-
      Shown by `ufw status`. Added when mgmt writes a rule that has no comment; not checked for drift. Apostrophes are
      not allowed.
    match: '[^''\n]*'
    compare: never
  keep_last:
    type: boolean
    doc: >-
      With `action: absent`, fail rather than delete the last rule that admits SSH or the mesh, and accept other rules that
      open the port. `mgmt prune` sets this.
    compare: never
    rare: true
access:
  unless: {action: deny|reject}
  revoke: {action: absent, keep_last: true}
needs:
  programs: [ufw, unshare]
  paths: [/etc/default/ufw]
writes: [/etc/ufw/user.rules, /etc/ufw/user6.rules]
watch:
  paths: [/etc/ufw/user.rules, /etc/ufw/user6.rules, /etc/default/ufw]
serial: ufw
undo: true
predict: true
batch: true
