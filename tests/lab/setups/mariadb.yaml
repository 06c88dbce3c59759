probes:
- run: MYSQL_PWD=$(cat /etc/shop/database-password) mariadb -u shop -Ne 'SELECT @@max_connections, @@skip_name_resolve, @@character_set_database' shop | xargs
  prints: 300 1 utf8mb4
- run: runuser -u backup -- mariadb -Ne 'SELECT current_user()' shop
  prints: backup@localhost
- run: stat -c %a /etc/shop/database-password
  prints: '600'
- run: journalctl | grep -cFf /etc/shop/database-password
  prints: '0'

damages:
- run: sed -i s/300/50/ /etc/mysql/mariadb.conf.d/60-local.cnf; systemctl restart mariadb
- run: mariadb -e 'DROP DATABASE shop'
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

by_hand:
  run: |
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
  kept:
  - &data mariadb -e 'SELECT * FROM shop.orders'
  - &rights mariadb -e 'SELECT * FROM mysql.global_priv; SELECT * FROM mysql.db'
  - mariadb -e 'SHOW CREATE DATABASE shop'
  - systemctl show -p MainPID mariadb
  - cat /etc/shop/database-password /etc/mysql/mariadb.conf.d/60-local.cnf

edge_cases:
- name: fewer grants and no password take nothing away
  resources:
    mariadb_user: [{user: shop, grants: [select on shop.*]}, {user: backup}]
  kept: [*rights]
- name: a password stays text, and out of the log of the server
  before: mariadb -e "SET GLOBAL general_log_file = 'all.log', GLOBAL general_log = 1"
  resources:
    mariadb_user:
    - user: odd
      password: -n'; "ü\t$x canary
      grants: ['replication client,PROCESS ON *.*', 'SELECT, GRANT OPTION ON shop.orders', ALL ON a_b.*]
    mariadb_database: [{name: a_b, charset: UTF8}, {name: a-b, collation: utf8_bin}, {name: Shop}]
  probes:
  - run: |
      MYSQL_PWD="-n'; \"ü\\t\$x canary" mariadb -u odd -Ne 'SHOW DATABASES; SELECT * FROM shop.orders' | xargs
    prints: a_b information_schema shop 7
  - {run: grep -c canary /var/lib/mysql/all.log, prints: '0'}
  - {run: mariadb -Ne 'SELECT database()' Shop, prints: Shop}
- name: a grant that hides a pattern keeps its rights
  before: mariadb -e 'GRANT SELECT ON `sh%`.* TO daemon@localhost IDENTIFIED VIA unix_socket'
  resources:
    mariadb_user: [{user: daemon, grants: [DELETE ON shop.*]}]
  kept: [runuser -u daemon -- mariadb -e 'SELECT * FROM shop.orders']
- name: a grant with a bare underscore is not doubled
  before: mariadb -e 'GRANT SELECT ON a_b.* TO daemon@localhost'
  resources:
    mariadb_user: [{user: daemon, grants: [INSERT ON a_b.*]}]
  kept: [mariadb -e 'SELECT db FROM mysql.db ORDER BY db']
- name: only the revoked right is lost
  resources:
    mariadb_user: [{user: backup, revoked: ['INSERT, DROP ON shop.*', ALL ON a_b.*]}]
  probes:
  - run: mariadb -Ne 'SHOW GRANTS FOR backup@localhost' | grep shop
    prints: GRANT SELECT, LOCK TABLES, SHOW VIEW ON `shop`.* TO `backup`@`localhost`
- name: a right from a wider grant does not count as revoked
  resources:
    mariadb_user: [{user: shop, revoked: [DROP ON shop.*]}]
  fails: a wider grant
  kept: [*rights]
- name: a contradiction changes nothing
  resources:
    mariadb_user: [{user: odd, grants: [ALL ON a_b.*], revoked: [DROP ON a_b.*]}]
  fails: only one of them
  kept: [*rights]
- name: another method of login is not replaced
  resources:
    mariadb_user: [{user: backup, password: lab-only}]
  fails: another method
  kept: [*rights]
- name: root keeps its login by the socket
  resources:
    mariadb_user: [{user: root, password: lab-only}]
  kept: [*data]
  probes:
  - {run: runuser -u daemon -- mariadb -u root -plab-only -Ne 'SELECT 1', prints: '1'}
- name: an empty password is refused
  before: ': >/srv/empty'
  resources:
    mariadb_user: [{user: shop, password_file: /srv/empty}]
  fails: not empty
  kept: [*rights]
- name: absent removes only what it names
  before: mariadb -e "CREATE USER ''@localhost"
  resources:
    mariadb_user: [{name: anonymous, user: '', state: absent}, {user: odd, state: absent}, {user: shop, host: '%', state: absent}]
    mariadb_database: [{name: Shop, state: absent}, {name: a_b, state: absent}]
  kept: [*data]
  probes:
  - run: mariadb -Ne "SHOW DATABASES LIKE 'a%'; SELECT user, host FROM mysql.user WHERE user IN ('', 'odd', 'shop')" | xargs
    prints: a-b shop localhost
- name: a password is generated only for a file without one
  resources:
    password:
    - {path: /etc/shop/database-password, length: 64, owner: daemon}
    - {path: /srv/empty, length: 12, group: '33', mode: '0640'}
  kept: [cat /etc/shop/database-password]
  probes:
  - run: stat -c '%U %G %a %s' /etc/shop/database-password /srv/empty | xargs
    prints: daemon root 600 13 root www-data 640 12
- name: a link in place of the password is not followed
  before: ln -s empty /srv/link
  resources:
    password: [{path: /srv/link, mode: '0644'}]
  fails: not a regular file
  kept: [stat -c %a /srv/empty]
- name: a hash does not become the password
  before: mariadb -Ne "SELECT password FROM mysql.user WHERE user = 'shop'" >/srv/hash
  resources:
    mariadb_user: [{user: shop, password_file: /srv/hash}]
  fails: is a hash
  kept: [*rights]
- name: a replica is only compared, and still follows
  before: |
    systemctl stop mariadb; cp -a /var/lib/mysql /var/lib/primary
    printf '%s\n' '[mysqld]' server_id=2 log_bin log_slave_updates gtid_strict_mode=1 read_only=1 >/etc/mysql/mariadb.conf.d/90.cnf
    systemctl start mariadb
    systemd-run -u primary mariadbd --no-defaults --user=mysql --datadir=/var/lib/primary --socket=/run/mysqld/primary.sock \
      --bind-address=127.0.0.1 --port=3307 --server-id=1 --log-bin --gtid-strict-mode=1
    echo 'exec mariadb -S /run/mysqld/primary.sock -Ne "$1"' >/usr/local/bin/primary; chmod +x /usr/local/bin/primary
    until primary 'DO 1'; do sleep 1; done
    primary "GRANT REPLICATION SLAVE ON *.* TO copy@127.0.0.1 IDENTIFIED BY 'lab-only'"
    mariadb -e "RESET MASTER; CHANGE MASTER TO master_host='127.0.0.1', master_port=3307, master_user='copy',
      master_password='lab-only', master_use_gtid=slave_pos; START SLAVE"
  resources: &replica
    mariadb_user: [{user: fresh, password: lab-only, grants: [ALL ON fresh.*]}]
    mariadb_database: [{name: fresh}]
  warns: this server is a replica
  probes:
  - run: mariadb -Ne "SELECT master_gtid_wait('$(primary 'CREATE DATABASE sent; SELECT @@gtid_binlog_pos')', 60)"
    prints: '0'
- name: a replica is right with what its primary has sent
  resources: {mariadb_user: [{user: copy, host: 127.0.0.1, password: lab-only}], mariadb_database: [{name: sent}]}
- name: a stopped replica without read_only is not written either
  before: mariadb -e 'STOP SLAVE; SET GLOBAL read_only = 0'
  resources: *replica
  warns: this server is a replica
  kept: [mariadb -e 'SELECT @@gtid_binlog_pos']
- name: one of two primaries is written
  before: |
    primary "CHANGE MASTER TO master_host='127.0.0.1', master_user='copy', master_password='lab-only', master_use_gtid=current_pos;
      START SLAVE"
    mariadb -e 'START SLAVE'
    timeout 60 sh -c "until mariadb -e 'SHOW SLAVE HOSTS' | grep .; do sleep 1; done" || ! primary 'SHOW SLAVE STATUS'
  resources: *replica
  probes: [{run: mariadb -Ne 'SELECT database()' fresh, prints: fresh}]
