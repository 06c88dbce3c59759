# Stands in for a running mesh: with `--mesh fleet.yaml`, mgmt shows what each of these hosts would get.
hosts:
  web1:
    address: 10.0.0.11
  db1:
    address: 10.0.0.21

# What `file(PATH)` reads on each of them. HOST stands for the name of the host.
files:
  /etc/ssh/ssh_host_ed25519_key.pub: ssh-ed25519 KEY-OF-HOST
