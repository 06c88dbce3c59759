# One of three hosts. Each host declares four files, exports two of them, and collects all hosts' exports.
graph: exchange

resources:
  file:
  - name: directory
    path: /tmp/mgmtA/
    state: exists
  - name: f1a
    path: /tmp/mgmtA/f1a
    content: |
      i am f1a
    state: exists
  - name: f2a
    path: /tmp/mgmtA/f2a
    content: |
      i am f2a
    state: exists
  # `@@` exports the file. It is created only on hosts that collect it.
  - name: '@@f3a'
    path: /tmp/mgmtA/f3a
    content: |
      i am f3a, exported by a
    state: exists
  - name: '@@f4a'
    path: /tmp/mgmtA/f4a
    content: |
      i am f4a, exported by a
    state: exists

collect:
# Collects from all hosts, including this one. The pattern replaces the directory in the exported path.
- kind: file
  pattern: /tmp/mgmtA/
