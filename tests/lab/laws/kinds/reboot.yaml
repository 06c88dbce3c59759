# Only the service reboots: `reboots.rs` tests that. Here the thing is the request that the service reads.
defaults:
  judge: cut -d' ' -f2 /run/mgmt-reboot-requested 2>/dev/null || echo none
  except:
    pruning: A request ends with the next boot.
    transitions: A request outlasts the graph that has made it.
    absent: Only a person withdraws a request.
    links: It only tests whether its paths exist.
    interruption: One rename writes the request.
cases:
- name: a package asks for it
  before: touch /run/reboot-required
  prints: /run/reboot-required
  kept: ls /run/reboot-required
  spellings: [{if_exists: [/run/other, /run/reboot-required], window: '02:00-03:00'}]
  damages: [rm /run/mgmt-reboot-requested]
- name: a plan shows a pending request
  before: echo 1 notified >/run/mgmt-reboot-requested
  expect: same
  plan_says: 'waits for a reboot: notified by a resource'
  prints: notified
- name: a repair of a change by hand asks for none
  before: cd /srv; printf x | tee source copy >setting; chmod 644 copy setting
  beside: &settings
    file:
    - {path: /srv/setting, content: x, mode: '0644', notify: ['reboot[it]', 'exec[rebuild]']}
    - {path: /srv/copy, source: /srv/source, mode: '0644', notify: 'exec[rebuild]'}
    exec: [{name: rebuild, cmd: 'true', refreshonly: true, notify: 'reboot[it]'}]
  expect: same
  prints: none
  probes: [{run: stat -c %a /srv/setting /srv/copy, prints: 644 644}]
  # A request that comes late is seen after the next damage.
  damages: [chmod 600 /srv/setting /srv/copy, rm /srv/setting, chmod 600 /srv/setting]
- name: new contents of a source ask for one
  before: echo x >/srv/source
  beside: *settings
  prints: notified
  damages: [rm /run/mgmt-reboot-requested; echo y >/srv/source]
