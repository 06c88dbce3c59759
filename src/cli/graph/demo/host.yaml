# One host of `mgmt demo`: it creates four files, exports two of them, and collects what all hosts export.
# The demo fills in the words in capitals.
graph: exchange

resources:
  file:
  - name: directory
    path: PLACE/HOST/
    state: exists
  - name: f1HOST
    path: PLACE/HOST/f1HOST
    content: |
      i am f1HOST
    state: exists
  - name: f2HOST
    path: PLACE/HOST/f2HOST
    content: |
      i am f2HOST
    state: exists
  # `@@` exports the file. It is created only on hosts that collect it.
  - name: '@@f3HOST'
    path: PLACE/HOST/f3HOST
    content: |
      i am f3HOST, exported by HOST
    state: exists
  - name: '@@f4HOST'
    path: PLACE/HOST/f4HOST
    content: |
      i am f4HOST, exported by HOST
    state: exists

collect:
# Collects from all hosts, including this one. The pattern replaces the directory in the exported path.
- kind: file
  pattern: PLACE/HOST/
