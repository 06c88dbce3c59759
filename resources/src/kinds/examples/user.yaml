# Example: add administrators with SSH keys and sudo
values:
  admins:
  - name: anna
    key: ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ9Hm0cTEXAMPLEonlyNotARealKeyAtAll000000000 anna@desk
resources:
  user:
  - name: '{{ admin.name }}'
    for: admin in admins
    shell: /bin/bash
    groups: [admins]
    authorized_keys: ['{{ admin.key }}']
    exact_keys: true             # remove any other key
  group:
  - name: admins
  pkg:
  - name: sudo
  file:
  - path: /etc/sudoers.d/admins  # the accounts have no password to ask for
    content: |
      %admins ALL=(ALL) NOPASSWD: ALL
    mode: '0440'
    check: visudo -cf %
    after: ['pkg[sudo]']
---
# Example: add an existing user to a group
resources:
  user:
  - name: www-data
    groups: [adm]
    append: true                 # keep the user's other groups
---
# Example: create a system account for a service
resources:
  user:
  - name: shop
    system: true
    homedir: /var/lib/shop
    shell: /usr/sbin/nologin
---
# Example: remove a user
resources:
  user:
  - name: ben
    state: absent
