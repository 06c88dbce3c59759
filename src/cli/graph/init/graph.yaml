# yaml-language-server: $schema=.mgmt.schema.json
---
# A first graph. All files are in the directory files/ beside this one; no privileges are needed.
# For an explanation of the keys, run:  mgmt explain file   mgmt explain exec   mgmt explain meta   mgmt explain graph

# What you delete from this graph is removed from the host. No other site may have this name.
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
    notify:                 # after f1 was changed, run this once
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
# The files in files/ wait for their directory without an explicit edge: mgmt finds such edges itself.
