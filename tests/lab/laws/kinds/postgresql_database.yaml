root: large
packages: [postgresql]
prepare: |
  systemctl start "postgresql@$(ls /etc/postgresql)-main"
  for role in shop anna bert; do sql "CREATE USER $role PASSWORD 'lab-only'"; done
  sql "CREATE DATABASE shop OWNER shop ENCODING 'UTF8' LOCALE 'C.utf8' TEMPLATE template0" -c 'REVOKE ALL ON DATABASE shop FROM PUBLIC'
  as shop shop "CREATE TABLE orders AS SELECT 'orders'; CREATE SCHEMA \"O'dd\" CREATE VIEW v AS SELECT 'view';
    CREATE TABLE prices AS SELECT 'prices'; GRANT SELECT ON prices TO bert; GRANT CONNECT ON DATABASE shop TO bert"
shell: |
  sql() { until pg_isready -q; do sleep 0.5; done; (cd /; runuser -u postgres -- psql -Atqw -c "$@"); }
  as() { PGUSER=$1 PGDATABASE=$2 PGPASSWORD=lab-only psql -h 127.0.0.1 -Atqw -c "${@:3}" 2>/dev/null; }
  # Prints what a role can do with present tables, and with a future one.
  reads() {
    as "$1" shop 'TABLE orders' -c "TABLE \"O'dd\".v" -c "DELETE FROM orders WHERE false; SELECT 'writes'"
    sql "BEGIN; SET ROLE shop; CREATE SCHEMA s; CREATE TABLE s.t AS SELECT 'future'; SET ROLE $1; TABLE s.t; ROLLBACK" shop 2>/dev/null
    echo /
  }
  start_standby() {
    version=$(ls /etc/postgresql); sql 'SELECT 1'; pg_createcluster -p 5433 $version copy; rm -r /var/lib/postgresql/$version/copy
    runuser -u postgres -- pg_basebackup -p 5432 -R -c fast -D /var/lib/postgresql/$version/copy
  }
  refused() { if apply "$2" >/run/said 2>&1 || ! grep -q "$1" /run/said; then cat /run/said; false; fi; }
defaults:
  kept: sql 'TABLE orders' shop; as bert shop 'TABLE prices'
  tools: [setpriv]
  not_restored: postgresql_database[
cases:
- name: a new database
  declare: {name: Shop, owner: shop, encoding: UTF8, locale: C.UTF-8, extensions: [citext], readers: [bert]}
  judge: for it in shop anna; do as $it Shop "BEGIN; CREATE SCHEMA s; SELECT user::citext; ROLLBACK"; done
  prints: shop
  spellings: [{encoding: utf-8, locale: C.utf8}, {owner: null, extensions: null, readers: null}]
  states: [{declare: {owner: anna}, prints: anna}]
  damages:
  - {run: sql 'DROP DATABASE "Shop"', noticed_by: poll, loses_data_of: 'postgresql_database[Shop]'}
  - {run: sql 'DROP EXTENSION citext' Shop, noticed_by: recheck}
  absent:
    plan_says: loses all its data
    judge: sql "SELECT datname FROM pg_database WHERE datname ILIKE 'shop' UNION SELECT rolname FROM pg_roles WHERE rolname ~ 'mgmt'"
    prints: shop

- name: readers come and go
  declare: {name: shop, readers: [anna, bert]}
  judge: reads anna; reads bert
  prints: orders view future / orders view future /
  states: [{declare: {readers: [anna]}, prints: orders view future / /, plan_says: the reader bert}]
  damages:
  - {run: sql 'REVOKE ALL ON orders FROM mgmt_readers_shop' shop, noticed_by: recheck}
  - {run: sql 'GRANT ALL ON orders TO mgmt_readers_shop' shop, noticed_by: recheck}
  absent: {declare: {readers: []}, prints: / /}

- name: a renamed database loses its earlier readers
  before: |
    sql 'ALTER DATABASE shop RENAME TO old'; apply 'postgresql_database: [{name: old, readers: [anna, bert]}]'
    refused held 'postgresql_database: [{name: old, readers: [], meta: {removals: 1}}]'
    sql 'ALTER DATABASE old RENAME TO shop'
  declare: {name: shop, readers: []}
  plan_says: the reader bert of mgmt_readers_old
  judge: reads anna
  prints: /

- name: names stay text
  declare:
    name: port=1 'a" é, which is too long to be a part of another name
    owner: -O'd"d; x
    readers: [anna, zoë]
    extensions: [earthdistance, uuid-ossp]
  beside: {postgresql_user: [{name: -O'd"d; x}, {name: zoë, password: lab-only}]}
  judge: as zoë "port=1 'a\" é, which is too long to be a part of another name" 'SELECT earth()'
  prints: '6378168'

- name: refusals change nothing
  before: |
    refused 'and then restart the server' 'postgresql_database: [{name: new, locale: de_DE.UTF-8}]'
    refused 'run get.*not installed' 'postgresql_database: [{name: new, extensions: [postgis]}]'
    refused 'run get.*does not exist' 'postgresql_database: [{name: new, owner: unknown}]'
    refused 'run get.*no encoding' 'postgresql_database: [{name: new, encoding: UTF9}]'
  declare: {name: shop, encoding: LATIN1}
  expect: failure
  run_says: cannot become LATIN1

- name: a standby is only compared, until its promotion
  before: |
    start_standby
    new='{postgresql_user: [{name: new, port: 5433, password: lab-only}, {name: anna, port: 5433, state: absent}],
      postgresql_database: [{name: new, port: 5433, owner: new}, {name: shop}],
      file: [{path: /srv/later, content: made, after: ["postgresql_database[new]"]}]}'
    pg_conftool $version copy set hot_standby off; pg_ctlcluster $version copy start
    said=$(apply "$new" 2>&1); [[ $said == *'without hot_standby'* ]]; rm /srv/later
    pg_conftool $version copy set hot_standby on; pg_ctlcluster $version copy restart
    said=$(apply "$new" 2>&1); [[ $said == *'is a standby, so'* ]]; rm /srv/later
    said=$(apply '{postgresql_user: [{name: shop, port: 5433, password: lab-only}],
      postgresql_database: [{name: shop, port: 5433, extensions: [plpgsql]}]}' 2>&1); [[ $said != *standby* ]]
    sql 'SELECT pg_promote()' -p 5433
    apply "$new"
  declare: {name: new, port: 5433, owner: new}
  expect: same
  judge: as new new 'SELECT current_database()' -p 5433
  prints: new
