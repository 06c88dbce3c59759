defaults:
  declare: {notify: 'exec[later]'}
  beside:
    file: [{path: /srv/first, content: "first\n", notify: 'noop[it]'}]
    exec: [{name: later, cmd: cp /srv/first /srv/later, refreshonly: true}]
  judge: cat /srv/first /srv/later 2>/dev/null
  except:
    transitions: &nothing It changes nothing.
    absent: *nothing
    pruning: *nothing
    interruption: *nothing
    going_back: *nothing
cases:
- name: it ends a refresh
  changes: ['file[/srv/first]']
  prints: first
  spellings: [{comment: another text}]
- name: it passes a refresh on
  declare: {pass: true}
  changes: ['file[/srv/first]', 'exec[later]']
  prints: first first
  damages: [rm /srv/later /srv/first]
