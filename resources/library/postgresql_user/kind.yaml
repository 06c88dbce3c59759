protocol: 1
summary: keeps a role of PostgreSQL, with its password and rights
notes: |
  Works on the server of this host, through its socket, as the user postgres. If that needs a password, put it into
  ~postgres/.pgpass. Parameters that are not given are not managed. A role that still owns something is not dropped: put it
  `after` its database.

  With `purge: true`, `member_of` is the whole list: other memberships and each `ADMIN OPTION` end, under the limit on removals.
  Attributes such as `superuser`, rights on tables, and what `readers` of a `postgresql_database` gives all stay. `not_member_of`
  ends single memberships, and fails if one goes on through another role. Since PostgreSQL 16, a membership that the role has
  passed on to others cannot end before theirs.

  The password is compared with the stored hash, without a login. It is in no statement, so the server does not log it. An MD5 hash
  is replaced if `password_encryption` is `scram-sha-256`, or if pg_hba.conf takes passwords only by that method. A password that
  changes under Unicode normalization, such as one with `²`, needs the encoding UTF8 in the database postgres.

  An expired password is a warning. `INHERIT` is not compared, nor whether pg_hba.conf admits the role.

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
    match: '[ -~\x80-\xff]{1,63}'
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
    doc: Roles of which it is a member. It waits for those that the graph creates.
    match: '[ -~\x80-\xff]{1,63}'
    compare: subset
  not_member_of:
    type: set
    doc: Roles of which it is no member.
    match: '[ -~\x80-\xff]{1,63}'
    compare: script
  purge:
    type: boolean
    doc: Whether it leaves all roles that are not in `member_of`.
    compare: script
needs:
  resources: ['postgresql_user[$p_member_of $p_port]']
  programs: [psql, pg_isready, setpriv]
  units: [postgresql.service]
  paths: [$p_password_file]
writes: []
watch:
  paths: [$p_password_file]
  poll: 60
serial: postgresql
predict: true
batch: true
sees: [postgresql_user, password]
