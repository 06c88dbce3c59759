hosts: {web1: {address: 10.0.0.11}, db1: {address: 10.0.0.21}}
files: {/etc/ssh/ssh_host_ed25519_key.pub: ssh-ed25519 KEY-OF-HOST}
