protocol: 1
summary: adds a service, port, source or rich rule to a zone of firewalld
notes: |
  Give exactly one of `service`, `port`, `source` and `rich_rule`. The entry is kept in the runtime and in the permanent
  configuration. Both are changed directly, without a reload, so the runtime entries of other programs stay. firewalld must run.
  It is reloaded only if its table is gone from the kernel, as after `nft flush ruleset`; the next poll finds that.

  Networks are recognised in any spelling, also in rich rules: `192.0.2.9/24` is `192.0.2.0/24`.

  `absent` takes a port out of a range too. If a service of the zone still opens that port, or a port entry opens the port of an
  absent service, the resource fails and names that entry, but blocks no other resource. Rich rules, policies and the target of
  the zone are not searched for the port.

  ## What is watched

  The signals of firewalld on D-Bus report changes of the runtime configuration.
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
    doc: The zone, which must exist. Without it, the default zone.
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
    doc: An address, a network or `ipset:NAME`, whose packets belong to the zone.
    key: true
    match: '[A-Za-z0-9_.:/-]+'
  rich_rule:
    type: text
    doc: A rule in the rich language of firewalld, in one line.
    key: true
    match: 'rule [ -~]+'
  state:
    type: [present, absent]
    doc: Whether the zone has the entry.
    default: present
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
