defaults:
  declare: {body: hello, fields: {CASE: laws}}
  judge: journalctl -qn1 -o cat CASE=laws
  except:
    success: Each run sends the message.
    others: &log A log only grows.
    damage: *log
    absent: *log
    pruning: *log
    going_back: *log
    interruption: A message is one datagram.
cases:
- name: a message in the journal
  prints: hello
  states: [{declare: {body: alarm, priority: err}, judge: journalctl -qn1 -o cat -p err CASE=laws, prints: alarm}]
- name: a second line that looks like a field
  declare: {body: "grüß\nPRIORITY=0"}
  prints: grüß PRIORITY=0
  probes: [{run: journalctl -qp emerg CASE=laws, prints: ''}]
