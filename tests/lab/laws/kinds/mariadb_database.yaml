root: large
packages: [mariadb-server]
prepare: systemctl start mariadb; mariadb -e 'CREATE DATABASE shop; CREATE TABLE shop.orders AS SELECT 7 AS id'
shell: |
  sql() { systemctl start mariadb; mariadb --no-defaults --default-character-set=utf8mb4 -Ne "$@"; }
  primary() { mariadb -S /run/mysqld/primary.sock -Ne "$1"; }
  start_replica() {
    systemctl start mariadb; systemctl stop mariadb; cp -a "$(dirname /var/lib/m*/ibdata1)" /var/lib/primary
    printf '%s\n' '[mysqld]' server_id=2 log_bin log_slave_updates gtid_strict_mode=1 read_only=1 >/etc/mysql/mariadb.conf.d/90.cnf
    systemctl start mariadb
    systemd-run -u primary mariadbd --no-defaults --user=mysql --datadir=/var/lib/primary --socket=/run/mysqld/primary.sock \
      --bind-address=127.0.0.1 --port=3307 --server-id=1 --log-bin --gtid-strict-mode=1
    until primary 'DO 1'; do sleep 1; done
    primary "GRANT REPLICATION SLAVE ON *.* TO copy@127.0.0.1 IDENTIFIED BY 'lab-only'"
    sql "RESET MASTER; $follow, master_port=3307, master_use_gtid=slave_pos; START SLAVE"
  }
  follow="CHANGE MASTER TO master_host='127.0.0.1', master_user='copy', master_password='lab-only'"
  fresh='{mariadb_database: [{name: fresh}], mariadb_user: [{user: fresh, password: lab-only, grants: [ALL ON fresh.*]}]}'
  refused() { if apply "$2" >/run/said 2>&1 || ! grep -q "$1" /run/said; then cat /run/said; false; fi; }
defaults:
  kept: sql 'SELECT * FROM shop.orders'
  tools: [mariadb]
  not_restored: mariadb_database[
cases:
- name: a new database
  declare: {name: Shop, charset: utf8mb3}
  judge: sql 'SELECT @@character_set_database' Shop 2>/dev/null
  prints: utf8mb3
  spellings: [{charset: UTF8}, {charset: null}]
  states: [{declare: {charset: null, collation: latin1_bin}, prints: latin1}]
  damages:
  - {run: sql 'DROP DATABASE Shop', loses_data_of: 'mariadb_database[Shop]'}
  - sql 'ALTER DATABASE Shop CHARACTER SET latin1'
  absent: {prints: ''}

- name: odd names, and data that is lost
  before: sql 'CREATE DATABASE a_b; CREATE TABLE a_b.t AS SELECT 1 AS n'
  declare: [{name: a_b, state: absent}, {name: a-b, collation: utf8_bin}, {name: aß.org}]
  plan_says: loses 1 table with
  judge: sql "SHOW DATABASES LIKE 'a%'" | LC_ALL=C sort
  prints: a-b aß.org

- name: refusals, and an account that cannot see the database
  before: |
    sql "GRANT ALL ON blog.* TO blog@localhost IDENTIFIED BY 'lab-only'"
    refused 'server needs' 'mariadb_database: [{name: mysql, state: absent}]'
    refused 'run get.*not valid' 'mariadb_database: [{name: new, charset: latin1, collation: utf8mb4_bin}]'
    printf '%s\n' '[client]' user=blog password=lab-only >~/.my.cnf
    apply 'mariadb_database: [{name: blog}]'
  declare: {name: shop, state: absent}
  expect: failure
  run_says: cannot see the database

- name: a read-only server without a source keeps its database
  before: sql 'SET GLOBAL read_only = 1'
  declare: {name: shop, state: absent}
  expect: warning
  run_says: read-only

- name: a replica is only compared, also a stopped one without read_only
  before: |
    start_replica
    apply "$fresh"
    [[ $(sql "SELECT master_gtid_wait('$(primary 'CREATE DATABASE sent; SELECT @@gtid_binlog_pos')', 60)") == 0 ]]
    said=$(apply '{mariadb_user: [{user: copy, host: 127.0.0.1, password: lab-only}], mariadb_database: [{name: sent}]}' 2>&1)
    [[ $said != *replica* ]]
    sql 'STOP SLAVE; SET GLOBAL read_only = 0'
  declare: {name: fresh}
  beside: {mariadb_user: [{user: fresh, password: lab-only}]}
  expect: warning
  run_says: this server is a replica
  kept: sql 'SELECT @@gtid_binlog_pos'

- name: one of two primaries is written
  before: |
    start_replica
    sql "SET GLOBAL read_only = 0; DO master_gtid_wait('$(primary 'SELECT @@gtid_binlog_pos')', 60)"
    primary "$follow, master_use_gtid=current_pos; START SLAVE"
    until sql 'SHOW SLAVE HOSTS' | grep .; do sleep 1; done
    apply "$fresh"
  declare: {name: fresh}
  expect: same
  judge: mariadb -u fresh -plab-only -Ne 'SELECT database()' fresh
  prints: fresh
