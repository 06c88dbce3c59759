protocol: 1
summary: manages a MariaDB account, its password and grants
notes: |
  mgmt connects to the local server's socket as root. If root needs a password, put it in ~root/.my.cnf.

  An account is identified by `user` and `host`. MariaDB picks the most specific host, so creating `shop@localhost`
  takes over local logins from an existing `shop@%`. If `shop@%` exists but is not declared, the plan warns about this
  takeover, and you must give `shop@localhost` a password. `absent` removes one account, and warns if the user can still
  log in through an account with another `host`.

  ## Granting and revoking privileges

  `grants` and `revoked` take entries such as `ALL ON shop.*`, `SELECT, INSERT ON shop.orders` or `PROCESS ON *.*`.
  An underscore in a database name is not a wildcard. By default, `grants` only adds privileges.

  MariaDB uses only the most specific database grant: a new grant on `shop` hides an existing grant on the pattern
  `shop%`. So that the account loses no access, mgmt copies the privileges from `shop%` into the grant on `shop`. If you
  revoke the whole grant on `shop`, the grant on `shop%` applies again.

  `revoked` removes a privilege from an object and its contents, such as a database and its tables, except where
  `grants` allows it. For example, `revoked: [ALL ON shop.*]` with `grants: [SELECT ON shop.*]` leaves read-only access.
  The resource fails if the account still gets a revoked privilege from a broader grant (`ON *.*`), a role, `PUBLIC` or
  an account such as `shop@%`. Open connections may keep a privilege until they close.

  `purge: true` revokes everything not in `grants`: privileges on databases, patterns, tables, columns and routines,
  `GRANT OPTION`, proxies and all roles. A purge needs confirmation if the number of affected objects, such as tables or
  roles, exceeds the removal limit (`meta.removals`). To revoke a single role, root needs `ADMIN OPTION` on that role.
  If root lacks that option, mgmt revokes all the account's privileges and reapplies `grants`, so the account briefly
  has no privileges.

  Privileges granted to `PUBLIC` survive a purge, with a warning. MariaDB also applies the database and table grants of
  `shop@%` to `shop@localhost`. So `purge: true` on `shop@localhost` fails if it inherits a privilege from `shop@%` that
  `grants` does not list.

  ## Authentication

  mgmt sends only the password's `mysql_native_password` hash to the server. An account created without a password uses
  `unix_socket`, which admits only the system user of the same name. Adding a password keeps `unix_socket` enabled.
  Setting a password fails if the account uses a method other than `mysql_native_password` or `unix_socket`. An expired
  password only causes a warning, as does a locked account without `login`. `REQUIRE SSL` and resource limits are unmanaged.

  To rotate root's password, change it in this resource and in the resource that writes ~root/.my.cnf. mgmt changes the
  account first and the file afterwards, so do not order this resource after the file. Until the file has the new
  password, other MariaDB resources wait for up to a minute.

  ## Replication

  On a replica, mgmt writes nothing and reports drift as a non-blocking warning, so the primary and replicas can share a
  graph. A server counts as a replica if it has `read_only` or a replication source, even with replication stopped.
  After promoting a replica, run `RESET SLAVE ALL` so that mgmt treats it as a primary. If two writable servers
  replicate each other, mgmt writes to both.

  ## What is watched

  MariaDB sends no events, so account drift is detected only by polling.
example: |
  resources:
    password:
    - path: /etc/shop/database-password
    mariadb_user:
    - user: shop
      password_file: /etc/shop/database-password
      grants:
      - ALL ON shop.*
      - SELECT, SHOW VIEW ON reports.*
      purge: true
parameters:
  user:
    type: text
    doc: The login name. An empty string means the anonymous account, which can only be removed.
    required: true
    key: true
    match: '[\w\x80-\xff.@-]{0,128}'
  host:
    type: text
    doc: The client host, in lowercase. `%` is a wildcard.
    default: localhost
    key: true
    match: '[a-z0-9_.:/%-]{1,255}'
  state:
    type: [exists, absent]
    doc: Whether the account exists.
    default: exists
  login:
    type: boolean
    doc: Whether the account can log in. `false` locks it, as `mgmt prune` does.
  password:
    type: secret
    doc: The plaintext password, on one line. Hashes are rejected.
  password_file:
    type: path
    doc: A file on the host to read instead of `password`. A trailing newline is ignored.
    compare: script
  grants:
    type: set
    doc: >-
      Privileges to grant, each as `PRIVILEGES ON DATABASE.TABLE` without backticks or quotes. `ALL` does not include
      `GRANT OPTION`.
    match: '[A-Za-z_]+((, ?| )[A-Za-z_]+)* (ON|on) (\*\.\*|[\w\x80-\xff.-]+\.(\*|[\w\x80-\xff-]+))'
    compare: script
  revoked:
    type: set
    doc: Privileges to revoke, in the same format as `grants`.
    match: '[A-Za-z_]+((, ?| )[A-Za-z_]+)* (ON|on) (\*\.\*|[\w\x80-\xff.-]+\.(\*|[\w\x80-\xff-]+))'
    compare: script
  purge:
    type: boolean
    doc: Whether to revoke all privileges and roles not in `grants`.
    compare: script
access:
  unless: {login: 'false'}
  revoke: {login: false}
needs:
  programs: [mariadb]
  advice: add the client of MariaDB 10.4 or later to the graph. MySQL is not supported
  units: [mariadb.service]
  paths: [$p_password_file]
writes: []
# For root, this is the file with the login of mgmt.
precedes: [/$p_user/.my.cnf]
watch:
  paths: [$p_password_file]
  poll: 60
predict: true
batch: true
sees: [mariadb_user, password]
