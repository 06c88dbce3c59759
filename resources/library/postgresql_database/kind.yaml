protocol: 1
summary: keeps a database of PostgreSQL, with its owner and extensions
notes: |
  Works on the server of this host, through its socket, as the user postgres. If that needs a password, put it into
  ~postgres/.pgpass. Parameters that are not given are not managed. A
  database waits for the `postgresql_user` of its owner and of each reader.

  `readers` may connect, and read the tables, views and sequences of all schemas. They are the members of the role
  `mgmt_readers_NAME`, which mgmt creates and which holds the grants. A role that leaves the list loses that membership, under the
  limit on removals. `readers: []` removes all of them and the role, while leaving the key out changes nothing. Rights that a role
  has in another way stay, and row security still applies. A copied or renamed database keeps the
  earlier readers until it has `readers` of its own.

  A new table or schema is readable at once if its creator is postgres, owns the database or a schema or table in it, or has been
  granted `CREATE` there. The first table of any other role is readable after the next poll.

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
    match: '[ -~\x80-\xff]{1,63}'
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
    match: '[ -~\x80-\xff]{1,63}'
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
  readers:
    type: set
    doc: The roles that may read all its tables, also future ones. It is the whole list.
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
predict: true
batch: true
sees: [postgresql_user]
