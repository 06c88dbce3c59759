protocol: 1
summary: adds a service, port, source or rich rule to a firewalld zone
notes: |
  Set exactly one of `service`, `port`, `source` and `rich_rule`. firewalld must be running. mgmt updates both the
  runtime and the permanent configuration. It avoids reloading firewalld, because a reload would discard other programs'
  runtime rules. mgmt reloads only if firewalld's nftables table is missing, as after `nft flush ruleset`.

  mgmt ignores a network address's host bits, including in rich rules: `192.0.2.9/24` matches `192.0.2.0/24`.

  `state: absent` closes a port even if it was opened as part of a range. The resource fails if another entry in the
  zone keeps the port open: for example, `22/tcp` is `absent` but the zone allows `ssh`, or `ssh` is `absent` but the
  zone allows `22/tcp`. mgmt reports the conflicting entry, and still applies dependent resources. mgmt does not notice
  if a rich rule, a policy or the zone's target keeps the port open.

  ## What is watched

  The monitor command receives firewalld's D-Bus signals, which report changes to the runtime configuration.
example: |
  resources:
    firewalld_rule:
    - service: https
    - port: 8080/tcp
    - zone: internal
      source: 192.0.2.0/24
parameters:
  zone:
    type: text
    doc: An existing zone. If omitted, the default zone.
    key: true
    match: '[A-Za-z0-9_-]+'
  service:
    type: text
    doc: A service to allow, from `firewall-cmd --get-services`.
    key: true
    match: '[A-Za-z0-9][A-Za-z0-9_.-]*'
  port:
    type: text
    doc: A port or a range to open, with its protocol, such as `8080/tcp` or `6000-6007/udp`.
    key: true
    match: '[1-9][0-9]{0,4}(-[1-9][0-9]{0,4})?/(tcp|udp|sctp|dccp)'
  source:
    type: text
    doc: An address, network or `ipset:NAME` to bind to the zone.
    key: true
    match: '[A-Za-z0-9_.:/-]+'
  rich_rule:
    type: text
    doc: A firewalld rich rule, on one line.
    key: true
    match: 'rule [ -~]+'
  state:
    type: [present, absent]
    doc: Whether the zone has the entry.
    default: present
  keep_last:
    type: boolean
    doc: >-
      With `state: absent`, fail rather than delete the last rule that admits SSH or the mesh, and accept other rules that
      open the port. `mgmt prune` sets this.
    compare: never
    rare: true
access:
  unless: {zone: block|drop, rich_rule: '.* (drop|reject)( .*)?'}
  revoke: {state: absent, keep_last: true}
needs:
  programs: [firewall-cmd]
  units: [firewalld.service]
writes: [/etc/firewalld/zones/]
watch:
  paths: [/etc/firewalld/zones/]
  units: [firewalld.service]
  command: busctl monitor --json=short --match=type=signal,path_namespace=/org/fedoraproject/FirewallD1
  shared: true
serial: true
undo: true
predict: true
batch: true
