protocol: 1
summary: keeps a database of PostgreSQL, with its owner and extensions
notes: |
  Works on the server of this host, through its socket, as the user postgres. Parameters that are not given are not managed. A
  database waits for the `postgresql_user` that is its owner.

  Only `state: absent` drops a database, and that fails while a client is connected. Extensions are never dropped. The
  encoding and locale of a database cannot change, so a difference is an error. The server may see a new locale only after a
  restart, and a reload is not enough.

  A database that was dropped comes back empty: use `mgmt pause` while you restore a database.

  On a standby nothing is written, and a difference is a warning that blocks no other resource. So one graph serves the primary
  and its standbys.

  ## What is watched

  The server reports no events, so only the poll finds a changed database.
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
    doc: The name of the database. Upper and lower case differ.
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
    doc: Whether the database exists. `absent` drops it with all its data.
    default: exists
  owner:
    type: text
    doc: The role that owns the database. Its tables keep their owners.
    match: '[ -~]{1,63}'
  encoding:
    type: text
    doc: The encoding, such as UTF8.
    match: '[A-Za-z0-9_-]+'
  locale:
    type: text
    doc: The locale for sorting and for classes of characters, such as C.UTF-8.
    match: '[A-Za-z0-9_.@-]+'
  extensions:
    type: set
    doc: Extensions that the database has. New ones go into the schema `public`, with those that they require.
    match: '[A-Za-z0-9_-]+'
    compare: subset
needs:
  programs: [psql, pg_isready, setpriv]
  units: [postgresql.service]
  resources: ['postgresql_user[$p_owner $p_port]', locale]
writes: []
watch:
  poll: 60
serial: postgresql
predict: true
