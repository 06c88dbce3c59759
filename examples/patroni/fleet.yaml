# Stands in for a running mesh: with `--mesh fleet.yaml`, mgmt shows what each of these hosts would get.
hosts:
  db1:
    address: 10.0.0.21
  db2:
    address: 10.0.0.22
  db3:
    address: 10.0.0.23
  web1:
    address: 10.0.0.11
