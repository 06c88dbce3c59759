protocol: 1
summary: generates a password once, and keeps it in a file on the host
notes: |
  Writes random letters and digits to `path`, without a newline, if the file is missing or empty. Missing directories are
  created. A file with contents keeps them, whatever their length. The password is in no graph, plan or log, and each
  host has its own.

  `postgresql_user` and `mariadb_user` read it with `password_file`, and a unit with `LoadCredential=`. To change the
  password, remove the file: the accounts follow, and `notify` restarts the programs that have read the old one. So do
  not use it as a key that encrypts data, unless the file is in your backup.

  A template gets it with `file(PATH)` in the same run, as a secret.

  A symbolic link at `path` is an error.
example: |
  resources:
    password:
    - path: /etc/shop/database-password
      group: www-data
      mode: '0640'
parameters:
  path:
    type: path
    doc: The file with the password.
    required: true
    key: true
  state:
    type: [exists, absent]
    doc: Whether the file exists.
    default: exists
  length:
    type: count
    doc: The number of characters of a new password, from 8 to 999.
    default: 32
    match: '[89]|[1-9][0-9]{1,2}'
    compare: never
  owner:
    type: text
    doc: The owner of the file, by name or number. A new file otherwise belongs to root.
    match: '[A-Za-z0-9_][A-Za-z0-9_.@-]*'
  group:
    type: text
    doc: The group of the file, by name or number.
    match: '[A-Za-z0-9_][A-Za-z0-9_.@-]*'
  mode:
    type: text
    doc: The permission bits as four digits. A new file otherwise gets 0600.
    match: '0[0-7]{3}'
needs:
  users: [$p_owner]
  groups: [$p_group]
owns: [$p_path]
watch:
  paths: [$p_path]
predict: true
