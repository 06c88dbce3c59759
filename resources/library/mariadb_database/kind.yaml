protocol: 1
summary: manages a MariaDB database
notes: |
  mgmt connects to the local server's socket as root. If root needs a password, put it in ~root/.my.cnf. Omitted
  parameters are unmanaged. `charset` and `collation` set the defaults for new tables; existing tables are not
  converted.

  Only `state: absent` drops a database. The plan shows how many tables would be lost. Dropping a database does not
  revoke the grants on it.

  If someone drops a declared database, mgmt recreates it empty, and warns until you confirm with
  `mgmt confirm 'mariadb_database[NAME]'`. To restore a backup, first run
  `mgmt pause 'mariadb_database[NAME]'`, so that mgmt does not recreate the database while the dump replaces it.

  On a replica, mgmt writes nothing and reports drift as a non-blocking warning, so the primary and replicas can share a
  graph. A server counts as a replica if it has `read_only` or a replication source, even with replication stopped.
  After promoting a replica, run `RESET SLAVE ALL` so that mgmt treats it as a primary. If two writable servers
  replicate each other, mgmt writes to both.

  ## What is watched

  If the name contains anything but ASCII letters, digits and `_`, drift is detected only by polling.
example: |
  resources:
    mariadb_database:
    - name: shop
      charset: utf8mb4
parameters:
  name:
    type: text
    doc: The database name.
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
    doc: The full collation name, such as utf8mb4_unicode_ci.
    match: '[A-Za-z0-9_]+'
needs:
  programs: [mariadb]
  advice: add the client of MariaDB 10.4 or later to the graph. MySQL is not supported
  units: [mariadb.service]
writes: [/var/lib/mysql/$p_name, /var/lib/mariadb/$p_name]
watch:
  paths: [/var/lib/mysql/$p_name/db.opt, /var/lib/mariadb/$p_name/db.opt]
  poll: 60
holds_data: true
predict: true
batch: true
sees: [mariadb_user]
