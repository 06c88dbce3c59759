prepare: |
  keep_running other sleep infinity
  for name in it it@; do cp /etc/systemd/system/other.service /lib/systemd/system/$name.service; done
shell: |
  unit() { systemctl is-active "$1"; systemctl is-enabled "$1"; }
  # Starts a service with a user, an environment file and a drop-in.
  start_app() {
    useradd app; echo WORD=old >/etc/app.env; cd /etc/systemd/system; mkdir app.service.d
    printf '%s\n' '[Service]' User=app EnvironmentFile=-/etc/%N.env 'ExecStart=sleep infinity' ExecReload=true '[Install]' WantedBy=multi-user.target >app.service
    printf '%s\n' '[Service]' 'ExecStop=sleep 0.3' 'ExecStop=touch /dev/shm/saved-${WORD}' >app.service.d/a.conf
    systemctl enable --now app
  }
  word() { grep -aoP 'WORD=\K\w+' /proc/$(systemctl show -P MainPID app)/environ || echo none; }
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
- name: app is retired with its files and its user
  before: start_app
  declare: {name: app, state: stopped, startup: disabled}
  beside:
    user: [{name: app, state: absent}]
    file:
    - {path: /etc/systemd/system/app.service, state: absent, notify: ['svc[app]']}
    - {path: /etc/systemd/system/app.service.d/, state: absent}
    - {path: /etc/systemd/system/app.service.d/a.conf, state: absent}
    - {path: /etc/app.env, state: absent, notify: ['svc[app]']}
  judge: ls /dev/shm/saved-*; find /etc/systemd/system -name 'app.*'; getent passwd app
  prints: /dev/shm/saved-old
  except: {interruption: systemd kills a unit that fails to stop., going_back: A removed user stays removed.}
- name: app stays enabled and is stopped without its drop-in
  before: start_app
  declare: {name: app, state: stopped, startup: null}
  beside: {file: [{path: /etc/systemd/system/app.service.d/a.conf, state: absent}]}
  judge: unit app; systemctl show -P DropInPaths app
  prints: inactive enabled
  except: *stops
- name: app gets a new environment
  before: start_app
  declare: {name: app}
  beside: &environment {file: [{path: /etc/app.env, content: WORD=new, notify: ['svc[app]']}]}
  judge: word
  prints: new
  except: &refreshes {interruption: A refresh is one job.}
- name: app loses its environment
  before: start_app
  declare: {name: app}
  beside: {file: [{path: /etc/app.env, state: absent, notify: ['svc[app]']}]}
  judge: word
  prints: none
  except: *refreshes
- name: app may only be reloaded
  before: start_app
  declare: {name: app, refresh: reload}
  beside: *environment
  run_says: EnvironmentFile /etc/app.env is not in effect
  judge: word; cat /etc/app.env
  prints: old WORD=new
  except: *refreshes
- name: app is reloaded for another file
  before: start_app
  declare: {name: app}
  beside: {file: [{path: /etc/app.conf, content: new, notify: ['svc[app]']}]}
  kept: systemctl show -P InvocationID app
  judge: cat /etc/app.conf
  prints: new
  except: *refreshes
