preparation: |
  echo 'exec runuser -u postgres -- psql -Atq -v ON_ERROR_STOP=1 "$@"' >/usr/local/bin/sql
  chmod +x /usr/local/bin/sql

probes:
- run: |
    PGPASSWORD=$(cat /etc/shop/database-password) psql -w -h 127.0.0.1 -U shop -At shop \
      -c "SELECT 'a'::citext = 'A', current_setting('is_superuser'), has_database_privilege('shop', 'CREATE')"
  prints: t|off|t
- run: runuser -u backup -- psql -Atc "SELECT pg_has_role('pg_read_all_data', 'USAGE')" shop
  prints: t
- run: journalctl | cat - /var/log/postgresql/* | grep -cFf /etc/shop/database-password
  prints: '0'

damages:
- run: systemctl stop 'postgresql@*'
- run: rm /etc/shop/database-password
- run: sql -c 'DROP DATABASE shop' -c 'DROP ROLE shop'
  noticed_by: poll
- run: sql -c 'DROP EXTENSION citext' -c 'ALTER DATABASE shop OWNER TO postgres' shop
  noticed_by: recheck
- run: sql -c "ALTER ROLE shop PASSWORD 'other'"
  noticed_by: recheck
- run: sql -c 'ALTER ROLE shop SUPERUSER NOLOGIN' -c 'REVOKE pg_read_all_data FROM backup'
  noticed_by: recheck

by_hand:
  run: |
    apt-get install -qqy postgresql
    mkdir /etc/shop
    (umask 077; echo "it's by hand" >/etc/shop/database-password)
    sql <<'END'
    CREATE USER SHOP CREATEDB PASSWORD 'it''s by hand';
    CREATE USER backup IN ROLE pg_monitor, pg_read_all_data;
    CREATE DATABASE shop OWNER shop ENCODING 'unicode' LOCALE 'C.utf8' TEMPLATE template0;
    \connect shop
    CREATE EXTENSION citext;
    CREATE EXTENSION hstore;
    CREATE TABLE orders AS SELECT 7 AS id;
    END
  kept:
  - &data sql -c 'TABLE orders' -c 'TABLE pg_extension' shop
  - &rights sql -c 'TABLE pg_authid' -c 'TABLE pg_auth_members'
  - sql -c 'SELECT pg_postmaster_start_time()'

edge_cases:
- name: other spellings and fewer parameters take nothing away
  resources:
    postgresql_user: [{name: shop}, {name: backup, member_of: [pg_monitor]}]
    postgresql_database: [{name: shop, encoding: utf-8, locale: C.UTF-8}]
  kept: [*data, *rights]
- name: another encoding drops nothing
  resources:
    postgresql_database: [{name: shop, encoding: LATIN1}]
  fails: cannot become LATIN1
  kept: [*data]
- name: names and passwords stay text, and out of the log of the server
  before: sql -c "ALTER SYSTEM SET log_statement = 'all'" -c 'SELECT pg_reload_conf()'
  resources:
    postgresql_user:
    - name: -O'd"d; x
      password: -n'; "ü\t$x canary
    postgresql_database:
    - name: port=1 'a"
      owner: -O'd"d; x
      extensions: [earthdistance, uuid-ossp]
  probes:
  - run: |
      PGPASSWORD="-n'; \"ü\\t\$x canary" PGUSER="-O'd\"d; x" PGDATABASE="port=1 'a\"" psql -h 127.0.0.1 -Atc 'SELECT earth()'
    prints: '6378168'
  - {run: cat /var/log/postgresql/* | grep -c -e canary -e 63616e617279, prints: '0'}
- name: an MD5 hash and a long password are recognised
  before: |
    printf %0100d 7 >/srv/long
    sql -c "CREATE USER long PASSWORD '$(cat /srv/long)'" -c 'SET password_encryption = md5' -c "CREATE USER old PASSWORD 'lab-only'"
  resources:
    postgresql_user: [{name: old, password: lab-only}, {name: long, password_file: /srv/long}]
  kept: [*rights]
- name: only the named rights are lost
  resources:
    postgresql_user: [{name: backup, not_member_of: [pg_monitor, unknown]}, {name: shop, createdb: false}]
  probes:
  - run: sql -c "SELECT roleid::regrole FROM pg_auth_members WHERE member = 'backup'::regrole"
    prints: pg_read_all_data
  - run: sql -c "SELECT rolcreatedb, rolcanlogin FROM pg_roles WHERE rolname = 'shop'"
    prints: f|t
- name: a role that owns data is not dropped
  resources:
    postgresql_user: [{name: shop, state: absent}]
  fails: owner of database shop
  kept: [*data, *rights]
- name: postgres stays a superuser
  resources:
    postgresql_user: [{name: postgres, superuser: false}]
  fails: must stay a superuser
  kept: [*rights]
- name: absent removes only what it names
  before: sql -c 'CREATE DATABASE "Shop"'
  resources:
    postgresql_user: [{name: old, state: absent}]
    postgresql_database: [{name: Shop, state: absent}]
  kept: [*data]
  probes:
  - run: sql -c "SELECT datname, to_regrole('old') FROM pg_database WHERE datname ILIKE 'shop'"
    prints: shop|
- name: a hash does not become the password
  before: sql -c "SELECT rolpassword FROM pg_authid WHERE rolname = 'shop'" >/srv/hash
  resources:
    postgresql_user: [{name: shop, password_file: /srv/hash}, {name: long, password: md5a3556571e93b0d20722ba62be61e8c2d}]
  fails: is a hash
  kept: [*rights]
- name: a locale that the server does not know
  resources:
    postgresql_database: [{name: german, locale: de_DE.UTF-8}]
  fails: and then restart the server
- name: a standby is only compared
  before: |
    version=$(ls /etc/postgresql); pg_createcluster -p 5433 $version copy; rm -r /var/lib/postgresql/$version/copy
    runuser -u postgres -- pg_basebackup -p 5432 -R -c fast -D /var/lib/postgresql/$version/copy
    pg_ctlcluster $version copy start
  resources: &standby
    postgresql_user: [{name: new, port: 5433, password: lab-only}, {name: long, port: 5433, state: absent}]
    postgresql_database: [{name: new, port: 5433, owner: new}]
    file: [{path: /srv/later, content: made, after: ['postgresql_database[new]']}]
  warns: this server is a standby
  probes: [{run: cat /srv/later, prints: made}]
- name: a standby is right with what its primary has sent
  resources:
    postgresql_user: [{name: long, port: 5433, password_file: /srv/long}, {name: new, port: 5433, state: absent}]
    postgresql_database: [{name: shop, port: 5433, extensions: [citext]}]
- name: a standby that takes no connections is no failure
  before: version=$(ls /etc/postgresql); pg_conftool $version copy set hot_standby off; pg_ctlcluster $version copy restart
  resources: *standby
  warns: without hot_standby
- name: a promoted standby is written
  before: pg_ctlcluster $(ls /etc/postgresql) copy promote; until pg_isready -p 5433; do sleep 1; done
  resources: *standby
  probes: [{run: sql -p 5433 -c 'SELECT current_database()' new, prints: new}]
