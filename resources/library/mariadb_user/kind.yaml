protocol: 1
summary: keeps an account of MariaDB, with its password and grants
notes: |
  Works on the server of this host, through its socket, as root. If that needs a password, put it into ~root/.my.cnf.
  An account is a `user` and a `host`. A login gets the account with the most exact host, so a new `shop@localhost`
  takes the local logins of an existing `shop@%`.

  `grants` only adds. An account loses rights only by `revoked` or `state: absent`. Both lists have entries such as `ALL ON
  shop.*`, `SELECT, INSERT ON shop.orders` or `PROCESS ON *.*`. An underscore in a name is no wildcard. `revoked` fails if a wider
  grant gives the right, and does not cover narrower grants or roles. A grant on a database hides a grant on a pattern such as
  `shop%`, so the rights of that pattern are granted on the database too.

  The server gets only the hash of a password, for `mysql_native_password`. If the account can also log in by `unix_socket`, that
  method stays. An account with another method is an error. A new account without a password is only for the system user of its
  name. A lock or an expired password is not compared, and stays.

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
parameters:
  user:
    type: text
    doc: The name with which the account logs in. An empty one is the anonymous account, which can only be removed.
    required: true
    key: true
    match: '[A-Za-z0-9_.@-]{0,128}'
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
    doc: Rights that it has, each as `PRIVILEGES ON DATABASE.TABLE`. `GRANT OPTION` is a privilege that `ALL` lacks.
    match: '[A-Za-z_]+((, ?| )[A-Za-z_]+)* (ON|on) (\*\.\*|[A-Za-z0-9_-]+\.(\*|[A-Za-z0-9_-]+))'
    compare: script
  revoked:
    type: set
    doc: Rights that are taken from it, in the same form.
    match: '[A-Za-z_]+((, ?| )[A-Za-z_]+)* (ON|on) (\*\.\*|[A-Za-z0-9_-]+\.(\*|[A-Za-z0-9_-]+))'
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
