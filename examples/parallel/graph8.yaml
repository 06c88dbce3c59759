---
# Legacy format, as in the original mgmt: an empty string means that a parameter is not set.
graph: mygraph
comment: three commands in a chain, and one beside them
resources:
  exec:
  - name: exec1
    cmd: sleep 10s
    shell: ''
    timeout: 0
    watchcmd: ''
    watchshell: ''
    ifcmd: ''
    ifshell: ''
    pollint: 0
    state: present
  - name: exec2
    cmd: sleep 10s
    shell: ''
    timeout: 0
    watchcmd: ''
    watchshell: ''
    ifcmd: ''
    ifshell: ''
    pollint: 0
    state: present
  - name: exec3
    cmd: sleep 10s
    shell: ''
    timeout: 0
    watchcmd: ''
    watchshell: ''
    ifcmd: ''
    ifshell: ''
    pollint: 0
    state: present
  - name: exec4
    cmd: sleep 10s
    shell: ''
    timeout: 0
    watchcmd: ''
    watchshell: ''
    ifcmd: ''
    ifshell: ''
    pollint: 0
    state: present
# exec4 has no dependencies, so it starts immediately, in parallel with exec1.
edges:
- name: e1
  from:
    kind: exec
    name: exec1
  to:
    kind: exec
    name: exec2
- name: e2
  from:
    kind: exec
    name: exec2
  to:
    kind: exec
    name: exec3
