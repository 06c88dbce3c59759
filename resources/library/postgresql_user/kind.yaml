protocol: 1
summary: manages a PostgreSQL role, its password and privileges
notes: |
  mgmt connects to the local server's socket as postgres. If postgres needs a password, put it in ~postgres/.pgpass.
  Omitted parameters are unmanaged. A role that still owns objects cannot be dropped, so when removing both a role and
  its database, list the database in the role's `after`.

  On a standby, mgmt writes nothing and reports drift as a non-blocking warning, so the primary and standbys can share a
  graph.

  ## Revoking memberships

  `purge: true` revokes every `ADMIN OPTION` and all memberships not in `member_of`. The purge needs confirmation if the
  number of revoked memberships exceeds the removal limit (`meta.removals`). A purge does not affect attributes such as
  `superuser`, table privileges, or access through a `postgresql_database`'s `readers`.

  `not_member_of` revokes individual memberships, and fails if the role is still a member through another role. If
  `alice` granted `staff` to `bob`, PostgreSQL 16 and later refuse to revoke `staff` from `alice`: revoke it from `bob`
  first.

  Removing a role from `member_of` does not revoke the membership. mgmt reports it as a remnant, which is a warning
  under `prune:`, and prints the `mgmt prune` command that revokes it. Moving the role to `not_member_of` revokes it directly.

  ## Passwords

  mgmt compares the password with the stored hash, without logging in. The password never appears in an SQL statement,
  so the server does not log it. mgmt replaces a stored MD5 hash with a SCRAM hash if `scram-sha-256` is the server's
  `password_encryption` setting, or the only password method in pg_hba.conf. An expired password causes a warning.

  ## Limits and requirements

  mgmt does not check the role's `INHERIT` attribute, or whether pg_hba.conf admits the role. Clients normalize some
  Unicode characters in passwords: `²` becomes `2`. To check a password with these characters, mgmt needs the `postgres`
  database to be encoded in UTF8.

  ## What is watched

  PostgreSQL sends no events, so role drift is detected only by polling.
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
    doc: The role name (case-sensitive).
    required: true
    key: true
    match: '[ -~\x80-\xff]{1,63}'
  port:
    type: count
    doc: The server's port, for hosts with several clusters.
    default: 5432
    key: true
  state:
    type: [exists, absent]
    doc: Whether the role exists.
    default: exists
  password:
    type: secret
    doc: The plaintext password, on one line. Hashes are rejected.
  password_file:
    type: path
    doc: A file on the host to read instead of `password`. A trailing newline is ignored.
    compare: script
  login:
    type: boolean
    doc: Whether the role can log in. New roles default to true. `mgmt prune` sets this to false.
  superuser:
    type: boolean
    doc: Whether the role is a superuser.
  createdb:
    type: boolean
    doc: Whether the role can create databases.
  createrole:
    type: boolean
    doc: Whether the role can create roles.
  replication:
    type: boolean
    doc: Whether the role can use replication, for standbys and backups.
  member_of:
    type: set
    doc: Role memberships to grant. Roles declared in the graph are created first.
    match: '[ -~\x80-\xff]{1,63}'
    compare: subset
  not_member_of:
    type: set
    doc: Role memberships to revoke.
    match: '[ -~\x80-\xff]{1,63}'
    compare: script
  purge:
    type: boolean
    doc: Whether to revoke all memberships not in `member_of`.
    compare: script
access:
  unless: {login: 'false'}
  revoke: {login: false}
  entries: {member_of: not_member_of}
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
