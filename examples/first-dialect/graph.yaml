---
# The original mgmt's earliest syntax: `types` instead of `resources`, and `type` instead of `kind`.
graph: mygraph
types:
  noop:
  - name: noop1
  file:
  - name: file1
    path: /tmp/mgmt-first-dialect
    content: |
      i am a file of the first dialect
    state: exists
  exec:
  - name: exec1
    cmd: sleep 1s
    shell: ''
    timeout: 0
    watchcmd: ''
    watchshell: ''
    ifcmd: ''
    ifshell: ''
    pollint: 0
    state: present
  - name: exec2
    cmd: sleep 1s
    shell: ''
    timeout: 0
    watchcmd: ''
    watchshell: ''
    ifcmd: ''
    ifshell: ''
    pollint: 0
    state: present
  - name: exec3
    cmd: sleep 1s
    shell: ''
    timeout: 0
    watchcmd: ''
    watchshell: ''
    ifcmd: ''
    ifshell: ''
    pollint: 0
    state: present
edges:
- name: e1
  from:
    type: exec
    name: exec1
  to:
    type: exec
    name: exec2
- name: e2
  from:
    type: exec
    name: exec2
  to:
    type: exec
    name: exec3
- name: e3
  from:
    type: exec
    name: exec3
  to:
    type: file
    name: file1
