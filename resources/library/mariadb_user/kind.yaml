protocol: 1
summary: keeps an account of MariaDB, with its password and grants
notes: |
  Works on the server of this host, through its socket, as root. If that needs a password, put it into ~root/.my.cnf.
  An account is a `user` and a `host`. A login gets the account with the most exact host, so a new `shop@localhost`
  takes the local logins of an existing `shop@%`. Unless the graph declares both, the plan says so, and such an account without
  a password is refused. Likewise, `absent` removes one account, and warns if the user can still log in by another.

  `grants` and `revoked` have entries such as `ALL ON shop.*`, `SELECT, INSERT ON shop.orders` or `PROCESS ON *.*`. An underscore
  in a name is no wildcard. By itself, `grants` only adds. A grant on a database hides a grant on a pattern such as `shop%`, so
  the rights of that pattern are granted on the database too. The pattern applies again when the last of them is revoked.

  With `purge: true`, the account has `grants` and nothing else. It loses other rights on databases, patterns, tables, columns and
  routines, `GRANT OPTION`, proxies and all roles. Each object counts once under the limit on removals. If root is not an admin of
  one of the roles, all rights are revoked and `grants` is given again, which leaves a moment without them. Rights of `PUBLIC`
  stay, with a warning. The server also applies the grants of `shop@%` on databases and tables to `shop@localhost`: one that
  exceeds `grants` is an error.

  `revoked` takes a right on the object and on all inside it, except where `grants` gives it. So `revoked: [ALL ON shop.*]` with
  `grants: [SELECT ON shop.*]` leaves only reading there. It fails if the right stays in force by a wider grant, a role, `PUBLIC`
  or an account with a wider host. Open connections are not ended, and may keep a right until they close.

  The server gets only the hash of a password, for `mysql_native_password`. A new account without a password is only for the
  system user of its name, by `unix_socket`. That method stays when the account gets a password. Another method is an error. A
  lock or an expired password stays, with a warning. `REQUIRE SSL` and limits are not managed.

  On a replica nothing is written, and a difference is a warning that blocks no other resource. So one graph serves the primary
  and its replicas. A server counts as one if it has `read_only`, or a source, even a stopped one: run `RESET SLAVE ALL` after
  a promotion. Two writable servers that replicate each other are both written.

  ## What is watched

  The server reports no events, so only the poll finds a changed account.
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
    doc: The name with which the account logs in. An empty one is the anonymous account, which can only be removed.
    required: true
    key: true
    match: '[\w\x80-\xff.@-]{0,128}'
  host:
    type: text
    doc: The host from which it logs in, in lower case. `%` is a wildcard.
    default: localhost
    key: true
    match: '[a-z0-9_.:/%-]{1,255}'
  state:
    type: [exists, absent]
    doc: Whether the account exists.
    default: exists
  password:
    type: secret
    doc: The password in plain text, in one line. A hash is refused.
  password_file:
    type: path
    doc: A file on the host with the password, instead of `password`. A newline at its end is ignored.
    compare: script
  grants:
    type: set
    doc: Rights that it has, each as `PRIVILEGES ON DATABASE.TABLE` without backticks or quotes. `GRANT OPTION` is a privilege that `ALL` lacks.
    match: '[A-Za-z_]+((, ?| )[A-Za-z_]+)* (ON|on) (\*\.\*|[\w\x80-\xff.-]+\.(\*|[\w\x80-\xff-]+))'
    compare: script
  revoked:
    type: set
    doc: Rights that are taken from it, each as `PRIVILEGES ON DATABASE.TABLE` without backticks or quotes.
    match: '[A-Za-z_]+((, ?| )[A-Za-z_]+)* (ON|on) (\*\.\*|[\w\x80-\xff.-]+\.(\*|[\w\x80-\xff-]+))'
    compare: script
  purge:
    type: boolean
    doc: Whether it loses all rights and roles that are not in `grants`.
    compare: script
needs:
  programs: [mariadb]
  units: [mariadb.service]
  paths: [$p_password_file]
writes: []
watch:
  paths: [$p_password_file]
  poll: 60
predict: true
batch: true
sees: [mariadb_user, password]
