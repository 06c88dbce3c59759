protocol: 1
summary: enables or disables ufw, and sets its default policies
notes: |
  This resource comes after every `ufw_rule` of the graph. So the rule for SSH exists before the firewall starts, and if an
  allowing rule fails, the firewall is not enabled. mgmt adds no rule by itself: declare the ports of SSH and of the mesh. It warns
  before it starts a firewall that closes one of them.

  `enabled` is checked in the kernel: the built-in chains have the policies and lead to the chains of ufw, and the loaded rules
  are the saved ones. After `iptables -F`, `ufw status` still prints "active". mgmt reports `damaged` and loads the rules again.

  Rules of other programs in the built-in chains stay, also those that let packets past ufw, as Docker's do. The contents of
  before.rules and after.rules are not compared: let the resource that edits them `notify` this one, which runs `ufw reload`. If
  iptables cannot read the files, the resource fails and the loaded rules stay.

  A reload does not empty the tables `*nat` and `*mangle`: a rule that has left these files stays loaded until the next boot, and the
  others are added once more. Delete it with `iptables -t nat -D`, or keep such rules in an `nftables` resource.

  `purge: true` deletes each `allow` and `limit` rule that no `ufw_rule` describes: for IPv4 and IPv6, in all directions, and also
  route rules and those of profiles. The plan lists them, and they count under the limit on removals; a held purge delays
  no other repair. `deny` and `reject` rules
  stay, so a purge opens nothing and lifts no ban of fail2ban. Move rules that `ufw_rule` cannot describe, such as those with a
  source port or for VRRP, to before.rules first.

  Nothing is purged while a rule of the graph waits for a value, or an allowing one is not on the host yet. A rule that opens a
  port of sshd or mgmt stays unless the graph allows that port too. The resource then fails and names it, but keeps the firewall on.

  ## What can be undone

  A deploy that goes back restores the earlier settings and the purged rules. A stopped firewall is stopped again, and one that
  `iptables -P INPUT ACCEPT` had opened is opened again. Other damage stays repaired, and the deploy names it as not restored.

  ## What is watched

  `xtables-monitor` reports changes of the rules in the kernel. With iptables-legacy, the kernel sends no events, and the next
  poll finds the damage. A check waits for a running command of ufw, so `ufw reload` is no drift.
example: |
  resources:
    ufw_rule:
    - port: 22
    ufw:
    - incoming: deny
      outgoing: allow
parameters:
  state:
    type: [enabled, disabled]
    doc: Whether the firewall is loaded, now and at boot.
    default: enabled
  incoming:
    type: [allow, deny, reject]
    doc: The policy for incoming connections that match no rule.
  outgoing:
    type: [allow, deny, reject]
    doc: The policy for outgoing connections that match no rule.
  routed:
    type: [allow, deny, reject]
    doc: The policy for forwarded connections that match no rule.
  logging:
    type: ['off', low, medium, high, full]
    doc: How much ufw logs.
  purge:
    type: boolean
    doc: Deletes the allowing rules that are not in the graph.
    compare: script
needs:
  programs: [ufw, unshare]
  paths: [/etc/default/ufw]
  resources: [ufw_rule]
writes:
- /etc/default/ufw
- /etc/ufw/ufw.conf
- /etc/ufw/user.rules
- /etc/ufw/user6.rules
- /etc/ufw/after.rules
- /etc/ufw/after6.rules
- /etc/systemd/system/multi-user.target.wants/ufw.service
watch:
  paths: [/etc/default/ufw, /etc/ufw/ufw.conf, /etc/ufw/user.rules, /etc/ufw/user6.rules]
  units: [ufw.service]
  # The monitor of iptables 1.8.9 ends with code 3 at some rules of ufw. The empty line asks for a check after that.
  command: while stdbuf -oL xtables-monitor --event; [ $? = 3 ]; do sleep 1; { sleep 1; echo; } & done
serial: ufw
undo: true
predict: true
refresh: true
sees: [ufw_rule]
