values: {from: ['*'], key: /etc/ssh/ssh_host_ed25519_key.pub}
entries: {ssh_keys: ''}
collect: [{map: ssh_keys, hosts: "{{ from }}"}]
resources:
  pkg: [{name: openssh-server}]
  kv: [{name: ssh_keys, mapped: true, value: "{{ file(key).split()[:2]|join(' ') }}"}]
  file: [{path: /etc/ssh/ssh_known_hosts, template: known_hosts.j2, mode: '0644'}]
