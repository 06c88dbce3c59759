# yaml-language-server: $schema=.mgmt.schema.json
---
# A starter graph. It manages only the files/ directory next to this file, and does not need root.
# For an explanation of the keys, run:  mgmt explain file   mgmt explain exec   mgmt explain meta   mgmt explain graph

# Enables pruning: resources that you delete from this graph are removed from the host. The value is a unique site name.
prune: UNIQUE-NAME

# When this file grows, move resources into modules/NAME/graph.yaml, and pass them the values that they share:
# values:
#   domain: example.com
# use:
# - module: NAME
#   with:
#     domain: "{{ domain }}"

resources:
  file:
  # A path that ends with a slash is a directory. Relative paths start at the directory of this file.
  - name: files
    path: files/
    state: exists
    recurse: true           # create missing parent directories too
  - name: f1
    path: files/f1
    content: |
      i am f1
    notify:                 # like a handler: runs once after f1 changes
    - exec[report]
  - name: f2
    path: files/f2
    content: |
      i am f2
  - name: f3
    path: files/f3
    content: |
      i am f3
  - name: f4
    path: files/f4
    state: absent           # remove whatever is there
  exec:
  - name: report
    cmd: echo f1 was changed
    refreshonly: true       # run only when notified
# files/ is created before the files in it: mgmt adds these dependencies (edges) automatically.
