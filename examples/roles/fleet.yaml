# A mock mesh: pass `--mesh fleet.yaml` to preview each host's configuration without running agents.
hosts:
  web1:
    address: 10.0.0.11
  db1:
    address: 10.0.0.21

# The contents that `file(PATH)` returns on each host. HOST is replaced with the hostname.
files:
  /etc/ssh/ssh_host_ed25519_key.pub: ssh-ed25519 KEY-OF-HOST
