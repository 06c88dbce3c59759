protocol: 1
summary: keeps a role of PostgreSQL, with its password and rights
notes: |
  Works on the server of this host, through its socket, as the user postgres. Parameters that are not given are not
  managed, so a role loses a right only by `false`, `not_member_of` or `state: absent`. A role that still owns something
  is not dropped: put it `after` its database. Rights on tables are left to the owner of the database.

  The password is compared with the stored hash, SCRAM or MD5, without a login. It is in no statement, so the server
  does not log it. A password that changes under Unicode normalization (NFKC) never compares as equal.

  `VALID UNTIL`, `INHERIT` and pg_hba.conf are not compared. So a role counts as right although its password has expired, or
  although it does not inherit from a role in `member_of`.

  On a standby nothing is written, and a difference is a warning that blocks no other resource. So one graph serves the primary
  and its standbys.

  ## What is watched

  The server reports no events, so only the poll finds a changed role.
example: |
  resources:
    password:
    - path: /etc/shop/database-password
    postgresql_user:
    - name: shop
      password_file: /etc/shop/database-password
      member_of: [pg_monitor]
parameters:
  name:
    type: text
    doc: The name of the role. Upper and lower case differ.
    required: true
    key: true
    match: '[ -~]{1,63}'
  port:
    type: count
    doc: The port of the server, which selects one of several on the host.
    default: 5432
    key: true
  state:
    type: [exists, absent]
    doc: Whether the role exists.
    default: exists
  password:
    type: secret
    doc: The password in plain text, in one line. A hash is refused.
  password_file:
    type: path
    doc: A file on the host with the password, instead of `password`. A newline at its end is ignored.
    compare: script
  login:
    type: boolean
    doc: Whether it may log in. A new role may, unless this is false.
  superuser:
    type: boolean
    doc: Whether it has all rights.
  createdb:
    type: boolean
    doc: Whether it may create databases.
  createrole:
    type: boolean
    doc: Whether it may create roles.
  replication:
    type: boolean
    doc: Whether it may copy the whole server, as a standby or a backup does.
  member_of:
    type: set
    doc: Roles of which it is a member. It stays in its other roles. Use `after` for a role that the graph creates.
    match: '[ -~]{1,63}'
    compare: subset
  not_member_of:
    type: set
    doc: Roles that it leaves, if it is a direct member.
    match: '[ -~]{1,63}'
    compare: script
needs:
  programs: [psql, pg_isready, setpriv]
  units: [postgresql.service]
  paths: [$p_password_file]
writes: []
watch:
  paths: [$p_password_file]
  poll: 60
serial: postgresql
predict: true
