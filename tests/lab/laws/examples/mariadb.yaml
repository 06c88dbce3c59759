root: large
defaults:
  probes:
  - run: MYSQL_PWD=$(cat /etc/shop/database-password) mariadb -u shop -Ne 'SELECT @@max_connections, @@skip_name_resolve, @@character_set_database' shop | xargs
    prints: 300 1 utf8mb4
  - run: runuser -u backup -- mariadb -Ne 'SELECT current_user()' shop
    prints: backup@localhost
  - run: stat -c %a /etc/shop/database-password
    prints: '600'
  - run: journalctl | grep -cFf /etc/shop/database-password
    prints: '0'
cases:
- name: a fresh host
  unknown_max: 0
  damages:
  - run: sed -i s/300/50/ /etc/mysql/mariadb.conf.d/60-local.cnf; systemctl restart mariadb
  - run: mariadb -e 'DROP DATABASE shop'
    loses_data_of: mariadb_database[shop]
  - run: mariadb -e 'ALTER DATABASE shop CHARACTER SET latin1'
  - run: systemctl stop mariadb
  - run: rm /etc/shop/database-password
  - run: chmod 644 /etc/shop/database-password
  - run: mariadb -e 'DROP USER shop@localhost'
    noticed_by: poll
  - run: mariadb -e 'REVOKE ALL ON shop.* FROM backup@localhost'
    noticed_by: recheck
  - run: mariadb -e "ALTER USER shop@localhost IDENTIFIED BY 'other'"
    noticed_by: recheck
- name: set up by hand
  before: |
    mkdir -p /etc/shop /etc/mysql/mariadb.conf.d
    printf '# tuned\n[mysqld]\n  skip-name-resolve\n  max_connections=300\n' >/etc/mysql/mariadb.conf.d/60-local.cnf
    apt-get install -qqy mariadb-server
    (umask 077; echo "it's by hand" >/etc/shop/database-password)
    mariadb <<'END'
    CREATE DATABASE shop COLLATE utf8mb4_bin;
    CREATE TABLE shop.orders AS SELECT 7 AS id;
    GRANT ALL PRIVILEGES ON `shop%`.* TO shop@LOCALHOST IDENTIFIED BY "it's by hand" WITH GRANT OPTION;
    GRANT show view, insert, lock tables, select ON shop.* TO backup@localhost IDENTIFIED VIA unix_socket;
    END
  expect: same
  kept: |
    mariadb -e 'SELECT * FROM shop.orders'
    mariadb -e 'SELECT * FROM mysql.global_priv; SELECT * FROM mysql.db'
    mariadb -e 'SHOW CREATE DATABASE shop'
    systemctl show -p MainPID mariadb
    cat /etc/shop/database-password /etc/mysql/mariadb.conf.d/60-local.cnf
