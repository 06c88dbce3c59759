# Every host announces its SSH host key and knows those of the others, so ssh never has to ask.
values:
  # The hosts whose keys are trusted.
  from: ['*']
  key: /etc/ssh/ssh_host_ed25519_key.pub

entries:
  ssh_keys: ''

collect:
- map: ssh_keys
  hosts: "{{ from }}"

resources:
  pkg:
  - name: openssh-server

  kv:
  - name: ssh_keys
    mapped: true
    # The type and the key, without the comment.
    value: "{{ file(key).split()[:2]|join(' ') }}"

  file:
  - path: /etc/ssh/ssh_known_hosts
    template: known_hosts.j2
    mode: '0644'
