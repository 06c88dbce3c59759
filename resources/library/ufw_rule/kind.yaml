protocol: 1
summary: allows or denies connections in ufw
notes: |
  A rule is recognised by what it matches: `192.0.2.9/24` is `192.0.2.0/24`, `443,80` is `80,443`, and a rule for the profile
  `OpenSSH` is one for port 22 of TCP. A rule without addresses must exist for IPv4 and for IPv6. Rules that the graph does not name stay,
  unless `ufw` has `purge: true`.

  In ufw the first matching rule decides, so mgmt puts the more specific rule first: the one with the smaller `from` network, then
  with the smaller `to` network, with an interface, with fewer ports, with one protocol. So a `deny` for one network comes before an
  `allow` for all. A rule is moved up if a less specific one with another action hides it. A new or changed rule does not
  overrule a more specific one of the host, such as a ban: if their order leaves no place for it, the resource fails and names them.

  `absent` deletes the rule. If another rule still opens the port to the same addresses, such as a range of ports, the resource fails
  and names it. Rules for other addresses do not count. To close a port in spite of wider rules, use `deny`.

  Such a port, or a `deny` or `reject` without a place, blocks no other resource: `ufw` keeps the firewall on.

  This kind keeps the saved rules. Add a resource of the kind `ufw`, which keeps them loaded. At a change, ufw may drop rules that
  `iptables` has put into its chains.

  ## What can be undone

  When a deploy goes back, each rule gets its earlier action, place and comment.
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
    doc: The number of the destination port, a range such as `6000:6007`, several of these with commas, or `any`. For `53/udp`, use `protocol`.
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
    doc: Limits the rule to one network interface. With `routed`, it is the one at which packets arrive.
    key: true
    match: '[A-Za-z0-9][A-Za-z0-9_.-]*'
  out_interface:
    type: text
    doc: Limits a `routed` rule to packets that leave by this interface.
    key: true
    match: '[A-Za-z0-9][A-Za-z0-9_.-]*'
  action:
    type: [allow, limit, deny, reject, absent]
    doc: '`limit` allows, but refuses an address at its sixth connection in 30 seconds. `deny` drops packets, `reject` answers them.'
    default: allow
  comment:
    type: text
    doc: Shown by `ufw status`. It is written together with a rule that has none, and not compared. ufw allows no apostrophe.
    match: '[^''\n]*'
    compare: never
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
