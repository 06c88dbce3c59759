# Example: change a setting, or add it if it is missing
resources:
  line:
  - name: umask
    path: /etc/login.defs
    match: '^UMASK\s'
    line: UMASK 027
---
# Example: insert a line at a certain place
resources:
  line:
  - name: keep-editor
    path: /etc/sudoers
    line: Defaults env_keep += "EDITOR"
    above: '@includedir'
    check: visudo -cf %
---
# Example: remove lines
resources:
  line:
  - name: old-database
    path: /etc/hosts
    match: '\sdb-old$'
    state: absent
