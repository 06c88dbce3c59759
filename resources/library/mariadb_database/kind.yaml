protocol: 1
summary: keeps a database of MariaDB
notes: |
  Works on the server of this host, through its socket, as root. If that needs a password, put it into ~root/.my.cnf.
  Parameters that are not given are not managed. Only `state: absent` drops a database, and the plan counts its
  tables. Grants on it stay. `charset` and `collation` are the defaults for new tables: existing tables are not converted.

  On a replica nothing is written, and a difference is a warning that blocks no other resource. So one graph serves the primary
  and its replicas. A server counts as one if it has `read_only`, or a source, even a stopped one: run `RESET SLAVE ALL` after
  a promotion. Two writable servers that replicate each other are both written.

  A database that was dropped comes back empty: use `mgmt pause` while you restore a database.

  ## What is watched

  If the name has other characters than ASCII letters, digits and `_`, only the poll finds a change.
example: |
  resources:
    mariadb_database:
    - name: shop
      charset: utf8mb4
parameters:
  name:
    type: text
    doc: The name of the database.
    required: true
    key: true
    match: '[\w\x80-\xff][\w\x80-\xff.-]{0,63}'
  state:
    type: [exists, absent]
    doc: Whether the database exists. `absent` drops it with all its data.
    default: exists
  charset:
    type: text
    doc: The character set, such as utf8mb4.
    match: '[A-Za-z0-9]+'
  collation:
    type: text
    doc: The full name of the collation, such as utf8mb4_unicode_ci.
    match: '[A-Za-z0-9_]+'
needs:
  programs: [mariadb]
  units: [mariadb.service]
writes: [/var/lib/mysql/$p_name]
watch:
  paths: [/var/lib/mysql/$p_name/db.opt]
  poll: 60
predict: true
batch: true
