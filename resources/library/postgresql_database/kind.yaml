protocol: 1
summary: manages a PostgreSQL database, its owner and extensions
notes: |
  mgmt connects to the local server's socket as postgres. If postgres needs a password, put it in ~postgres/.pgpass.
  Omitted parameters are unmanaged. The `postgresql_user` resources for the owner and readers are applied first.

  Only `state: absent` drops a database, and dropping fails while a client is connected. Extensions are never dropped.

  If someone drops a declared database, mgmt recreates it empty, and warns until you confirm with
  `mgmt confirm 'postgresql_database[NAME]'`. To restore a backup, first run
  `mgmt pause 'postgresql_database[NAME]'`, so that mgmt does not recreate the database while `pg_restore` replaces it.

  On a standby, mgmt writes nothing and reports drift as a non-blocking warning, so the primary and standbys can share a
  graph.

  ## Read-only users

  Roles in `readers` can connect and read the tables, views and sequences of all schemas. mgmt grants this access
  through a role that it creates, `mgmt_readers_NAME`. Removing a reader from the list revokes its membership. The
  change needs confirmation if the number of removed readers exceeds the removal limit (`meta.removals`). `readers: []`
  removes all readers and `mgmt_readers_NAME`; omitting `readers` changes nothing. Privileges granted in other ways
  remain, and row security still applies. If you copy or rename a database, the original's readers keep their access
  until you set `readers` for the new name.

  Readers can usually read a new table or schema immediately, because mgmt sets default privileges for the roles likely
  to create one. These roles are postgres, the owners of the database and its schemas and tables, and roles with
  `CREATE` on the database or a schema. When any other role creates its first table, readers get access at mgmt's next
  check.

  ## Limits and requirements

  A database's encoding and locale cannot be changed, so the resource fails if an existing database has different ones.
  PostgreSQL may need a restart, not just a reload, to see a newly generated locale.

  ## What is watched

  PostgreSQL sends no events, so database drift is detected only by polling.
example: |
  resources:
    postgresql_database:
    - name: shop
      owner: shop
      encoding: UTF8
      extensions: [citext]
parameters:
  name:
    type: text
    doc: The database name (case-sensitive).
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
    doc: Whether the database exists. `absent` drops it with all its data.
    default: exists
  owner:
    type: text
    doc: The role that owns the database. Its tables keep their owners.
    match: '[ -~\x80-\xff]{1,63}'
  encoding:
    type: text
    doc: The encoding, such as UTF8.
    match: '[A-Za-z0-9_-]+'
  locale:
    type: text
    doc: The locale for collation and character classes, such as C.UTF-8.
    match: '[A-Za-z0-9_.@-]+'
  extensions:
    type: set
    doc: Extensions to install. New extensions and their dependencies go into the `public` schema.
    match: '[A-Za-z0-9_-]+'
    compare: subset
  readers:
    type: set
    doc: The complete list of roles that may read all current and future tables.
    match: '[ -~\x80-\xff]{1,63}'
    compare: script
needs:
  programs: [psql, pg_isready, setpriv]
  units: [postgresql.service]
  resources: ['postgresql_user[$p_owner $p_port]', 'postgresql_user[$p_readers $p_port]', locale]
writes: []
watch:
  poll: 60
serial: postgresql
holds_data: true
predict: true
batch: true
sees: [postgresql_user]
