# Every host announces its SSH host key and collects the other hosts' keys, so ssh never prompts about them.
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
    # The key type and the key, without the comment.
    value: "{{ file(key).split()[:2]|join(' ') }}"

  file:
  - path: /etc/ssh/ssh_known_hosts
    template: known_hosts.j2
    mode: '0644'
