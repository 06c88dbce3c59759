# Example: render a template, and validate it before it is installed
values:
  admins: [anna, ben]
resources:
  file:
  - path: /etc/sudoers.d/admins
    template: admins.j2          # beside the graph file; it can use `admins`
    mode: '0440'
    check: visudo -cf %
---
# Example: create a directory with an owner
resources:
  file:
  - path: /srv/shop/uploads/
    state: exists
    parents: true                # also create /srv/shop
    owner: www-data
    group: www-data
    mode: '0750'
---
# Example: create a symlink, and delete a file
resources:
  file:
  - path: /etc/nginx/sites-enabled/shop
    symlink: true
    source: /etc/nginx/sites-available/shop
  - path: /etc/nginx/sites-enabled/default
    state: absent
---
# Example: write a file only if it is missing
resources:
  file:
  - path: /etc/default/shop
    content: |
      WORKERS=4
    replace: false               # later edits on the host are kept
---
# Example: give another user access with an ACL
resources:
  file:
  - path: /var/log/shop/
    state: exists
    mode: '0750'
    acl: ['user:anna:rx']
    default_acl: ['user:anna:r']   # for files that are created later
