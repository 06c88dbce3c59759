# MariaDB with an application database, the application's account, and a read-only account.
resources:
  pkg:
  - name: mariadb-server

  ini:
  - name: connections
    path: /etc/mysql/mariadb.conf.d/60-local.cnf
    create: true
    section: mysqld
    key: max_connections
    value: 300
    notify:
    - svc[mariadb]
  - name: no name lookups
    path: /etc/mysql/mariadb.conf.d/60-local.cnf
    create: true
    section: mysqld
    key: skip-name-resolve
    notify:
    - svc[mariadb]

  svc:
  - name: mariadb
    state: running
    startup: enabled

  password:
  - name: shop
    path: /etc/shop/database-password
    mode: '0600'

  mariadb_database:
  - name: shop
    charset: utf8mb4

  mariadb_user:
  - name: shop
    user: shop
    password_file: /etc/shop/database-password
    grants:
    - ALL ON shop.*
  # An account without a password is for the system user of the same name.
  - name: backup
    user: backup
    grants:
    - SELECT, LOCK TABLES, SHOW VIEW ON shop.*
