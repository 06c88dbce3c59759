# An example of /etc/mgmt/agent.yaml. Every key is optional; `mgmt explain settings` describes them.
# `mgmt agent --print-config` shows each value with its place.

graph: /etc/mgmt/graph.d
noop: false               # true: report drift, change nothing
removals: 20              # a purge that removes more files waits for `mgmt confirm`
undo:
  size: 256MiB
  days: 7
history:
  size: 64MiB
  days: 90

# labels: {role: web}
# mesh: {seeds: [a.example.com, b.example.com], token_file: /etc/mgmt/token}
# metrics: {listen: 127.0.0.1:9233}
# on_failure: {command: [/usr/local/bin/tell, ops], user: daemon}

# Repairs wait for certbot and logrotate. This adds a backup that stops a service:
# yield_to: {backup: {unit: backup.service, covers: ['svc[postgresql]'], limit: 2h}}
