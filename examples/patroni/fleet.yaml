# A mock mesh: pass `--mesh fleet.yaml` to preview each host's configuration without running agents.
hosts:
  db1:
    address: 10.0.0.21
  db2:
    address: 10.0.0.22
  db3:
    address: 10.0.0.23
  web1:
    address: 10.0.0.11
