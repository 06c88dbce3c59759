# One of three hosts. Each host declares four files, exports two of them, and collects all hosts' exports.
graph: exchange

resources:
  file:
  - name: directory
    path: /tmp/mgmtC/
    state: exists
  - name: f1c
    path: /tmp/mgmtC/f1c
    content: |
      i am f1c
    state: exists
  - name: f2c
    path: /tmp/mgmtC/f2c
    content: |
      i am f2c
    state: exists
  # `@@` exports the file. It is created only on hosts that collect it.
  - name: '@@f3c'
    path: /tmp/mgmtC/f3c
    content: |
      i am f3c, exported by c
    state: exists
  - name: '@@f4c'
    path: /tmp/mgmtC/f4c
    content: |
      i am f4c, exported by c
    state: exists

collect:
# Collects from all hosts, including this one. The pattern replaces the directory in the exported path.
- kind: file
  pattern: /tmp/mgmtC/
