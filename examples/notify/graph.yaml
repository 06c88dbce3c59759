# A command that runs after a file was changed, and at no other time.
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
    # Orders the command after this file, and runs it whenever the file was written.
    notify:
    - exec[reload]

  exec:
  - name: reload
    cmd: cp /tmp/mgmt-notify/app.conf /tmp/mgmt-notify/app.loaded
    # Without this, it would also run at every start.
    refreshonly: true
