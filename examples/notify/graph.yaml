# A command that runs only when a file changes, like an Ansible handler.
graph: notify
comment: a configuration file, and the command that loads it

resources:
  file:
  - name: directory
    path: /tmp/mgmt-notify/
    state: exists
  - name: config
    path: /tmp/mgmt-notify/app.conf
    content: |
      answer = 42
    state: exists
    # Runs the command each time mgmt changes this file.
    notify:
    - exec[reload]

  exec:
  - name: reload
    cmd: cp /tmp/mgmt-notify/app.conf /tmp/mgmt-notify/app.loaded
    # Without `refreshonly`, the command would also run every time mgmt starts.
    refreshonly: true
