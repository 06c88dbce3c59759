protocol: 1
summary: generates a random password once, and stores it in a file on the host
notes: |
  If `path` is missing or empty, mgmt writes random letters and digits to it, without a newline, and creates missing
  directories. Existing contents are kept, whatever their length. Each host has its own password, which never appears in
  a graph, plan or log.

  Read the password with `password_file` in `postgresql_user` and `mariadb_user`, or with `LoadCredential=` in a systemd
  unit. Templates can read the password as a secret with `file(PATH)`, even in the run that generates it.

  To rotate the password, delete the file. mgmt generates a new password, updates the database accounts that read the
  file, and refreshes the services in `notify`. Because a lost file is regenerated, do not use the password as an
  encryption key without a backup.
example: |
  resources:
    password:
    - path: /etc/shop/database-password
      group: www-data
parameters:
  path:
    type: path
    doc: The password file. A symlink is an error.
    required: true
    key: true
  state:
    type: [exists, absent]
    doc: Whether the file exists.
    default: exists
  length:
    type: count
    doc: The length of a new password, from 8 to 999.
    default: 32
    match: '[89]|[1-9][0-9]{1,2}'
    compare: never
  owner:
    type: text
    doc: The file's owner, by name or UID. New files default to root.
    match: '[^\x00-\x20:+-][^\x00-\x1f:]*'
  group:
    type: text
    doc: The file's group, by name or GID.
    match: '[^\x00-\x20:+-][^\x00-\x1f:]*'
  mode:
    type: text
    doc: The permissions, as four octal digits. New files default to 0600, or to 0640 with `group`.
    match: '0[0-7]{3}'
needs:
  users: [$p_owner]
  groups: [$p_group]
owns: [$p_path]
watch:
  paths: [$p_path]
predict: true
