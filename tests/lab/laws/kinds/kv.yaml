# The store is a part of mgmt, so its client is the judge.
defaults:
  needs_mesh: true
  options: --new-cluster --listen 127.0.0.1
  judge: mgmt kv get it 2>/dev/null || echo none
  not_restored: kv[it]
  except:
    pruning: A key belongs to the mesh, and a ledger to one host.
    interruption: A write is one transaction.
    others: No other key can exist before the agent has founded the mesh.
cases:
- name: a key
  declare: {value: one}
  prints: one
  states: [{declare: {value: ''}, prints: ''}]
  damages: [mgmt kv put it other, mgmt kv delete it]
  absent: {declare: {value: null}, prints: none}
- name: a number that is only raised
  declare: {value: 10, skiplessthan: true}
  prints: '10'
  damages: [mgmt kv put it 9]
- name: without a mesh
  needs_mesh: false
  options: ''
  declare: {value: one}
  expect: failure
  plan_says: Only a running agent can apply
  run_says: keys are stored in the mesh
