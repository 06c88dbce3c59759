defaults:
  before: echo right | tee /srv/source >/srv/copy
  beside: {exec: [{name: copy, cmd: cp /srv/source /srv/copy, nifcmd: cmp /srv/source /srv/copy, after: 'timer[it]'}]}
  expect: same
  judge: cat /srv/copy
  prints: right
  except:
    transitions: &nothing It changes nothing.
    absent: *nothing
    pruning: *nothing
    interruption: *nothing
    going_back: *nothing
cases:
- name: a tick repairs what has no event
  declare: {interval: 1}
  damages: [echo wrong >/srv/copy]
  except: {rest: It ticks every second.}
- name: nothing runs between two ticks
  declare: {interval: 3600}
