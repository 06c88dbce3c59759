prepare: |
  keep_running other sleep infinity
  for name in it it@; do cp /etc/systemd/system/other.service /lib/systemd/system/$name.service; done
shell: |
  unit() { systemctl is-active "$1"; systemctl is-enabled "$1"; }
defaults:
  declare: {state: running, startup: enabled}
  judge: unit it
  kept: unit other; systemctl show -P InvocationID other
  # The unit is enabled, and then fails to start.
  obstacle: mkdir /run/systemd/system/service.d; printf '[Service]\nExecStartPre=test -e /run/mended\n' >/run/systemd/system/service.d/a.conf; systemctl daemon-reload
  recovery: touch /run/mended
  except: {absent: A file or a package owns the unit.}
cases:
- name: running and enabled
  prints: active enabled
  spellings: [{name: it.service}, {state: undefined}]
  states: [{declare: {state: stopped, startup: disabled}, prints: inactive disabled}]
  damages: [systemctl stop it, systemctl disable it, rm /etc/systemd/system/multi-user.target.wants/it.service]
- name: an instance that is enabled only until the next boot
  before: systemctl enable --runtime it@a-b
  declare: {name: it@a-b}
  judge: unit it@a-b
  prints: active enabled
  reboot: true
- name: enabled both for good and until the next boot
  before: systemctl enable --now it; systemctl enable --runtime it
  declare: {state: stopped, startup: disabled}
  prints: inactive disabled
  damages: [systemctl start it, systemctl enable it]
  except: &stops {interruption: systemd kills a unit that fails to stop.}
- name: masked while it runs
  before: systemctl enable --now it
  declare: {state: stopped, startup: masked}
  prints: inactive masked
  damages: [systemctl unmask it]
  except: *stops
- name: a mask by hand
  before: systemctl mask it
  expect: failure
  run_says: systemctl unmask it.service
  prints: inactive masked
- name: its check refuses the start
  declare: {startup: null, check: ls /etc/it.conf}
  expect: failure
  run_says: /etc/it.conf
  prints: inactive disabled
