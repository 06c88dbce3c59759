protocol: 1
summary: enables or disables ufw, and sets its default policies
notes: |
  This resource runs after every `ufw_rule`, so your SSH rule exists before the firewall starts. If an allow rule fails,
  the firewall is not enabled. **mgmt adds no rules automatically: declare the SSH and mesh ports yourself.** mgmt warns
  before enabling a firewall that closes the SSH or mesh port.

  mgmt verifies `enabled` in the kernel: the built-in chains must have the declared policies and jump to ufw's chains,
  and the loaded rules must match the saved rules. For example, after `iptables -F`, `ufw status` still prints "active",
  but mgmt reports `damaged` and reloads the rules.

  ## Purging unmanaged rules

  `purge: true` deletes every `allow` and `limit` rule that no `ufw_rule` declares, for IPv4 and IPv6 in all directions,
  including route and application profile rules. The plan lists the deletions. The purge needs confirmation if the
  number of deletions exceeds the removal limit (`meta.removals`). Until you confirm, mgmt still enforces ufw's other
  settings.

  `deny` and `reject` rules are kept, so a purge never opens a port or lifts a fail2ban ban. Before purging, move rules
  that `ufw_rule` cannot express, such as source port or VRRP rules, to before.rules.

  mgmt purges nothing until every declared allow rule exists on the host, and no `ufw_rule` is still waiting for a
  parameter's value. If no `ufw_rule` allows sshd's or mgmt's port, mgmt keeps the undeclared rules that open the port,
  to prevent a lockout. The `ufw` resource then fails and reports the kept rules, but the firewall stays enabled.

  ## Limits and requirements

  Other programs' rules in the built-in chains are kept, even if they bypass ufw, as Docker's do.

  before.rules and after.rules are not checked for drift. The resource that edits them should `notify` the `ufw`
  resource, which runs `ufw reload`. If iptables cannot parse either file, the `ufw` resource fails and the loaded rules
  remain.

  `ufw reload` does not flush the `*nat` and `*mangle` tables. Rules that you delete from those sections stay loaded
  until reboot, and each reload adds another copy of the remaining rules. Delete stale rules with `iptables -t nat -D`,
  or use an `nftables` resource instead.

  ## What can be undone

  A rollback restores the previous settings and purged rules. If the firewall was stopped before the deploy, a rollback
  stops it again. A policy set by hand with `iptables -P INPUT ACCEPT` is also restored. A rollback cannot restore any
  other manual `iptables` change that the deploy overwrote, and says so.

  ## What is watched

  The agent listens to `xtables-monitor`, which reports rule changes in the kernel. With iptables-legacy, only
  polling detects them. Checks wait for running ufw commands, so `ufw reload` does not count as drift.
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
    doc: The log level.
  purge:
    type: boolean
    doc: Whether to delete undeclared `allow` and `limit` rules.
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
