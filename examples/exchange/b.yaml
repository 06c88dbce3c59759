# One of three hosts. Each host declares four files, exports two of them, and collects all hosts' exports.
graph: exchange

resources:
  file:
  - name: directory
    path: /tmp/mgmtB/
    state: exists
  - name: f1b
    path: /tmp/mgmtB/f1b
    content: |
      i am f1b
    state: exists
  - name: f2b
    path: /tmp/mgmtB/f2b
    content: |
      i am f2b
    state: exists
  # `@@` exports the file. It is created only on hosts that collect it.
  - name: '@@f3b'
    path: /tmp/mgmtB/f3b
    content: |
      i am f3b, exported by b
    state: exists
  - name: '@@f4b'
    path: /tmp/mgmtB/f4b
    content: |
      i am f4b, exported by b
    state: exists

collect:
# Collects from all hosts, including this one. The pattern replaces the directory in the exported path.
- kind: file
  pattern: /tmp/mgmtB/
