root: large
prepare: |
  echo 'exec runuser -u postgres -- psql -Atq -v ON_ERROR_STOP=1 "$@"' >/usr/local/bin/sql
  chmod +x /usr/local/bin/sql
defaults:
  probes:
  - run: |
      PGPASSWORD=$(cat /etc/shop/database-password) psql -w -h 127.0.0.1 -U shop -At shop \
        -c "SELECT 'a'::citext = 'A', current_setting('is_superuser'), has_database_privilege('shop', 'CREATE')"
    prints: t|off|t
  - run: runuser -u backup -- pg_dump shop | grep -c 'dump complete'
    prints: '1'
  - run: journalctl | cat - /var/log/postgresql/* | grep -cFf /etc/shop/database-password
    prints: '0'
cases:
- name: a fresh host
  damages:
  - run: systemctl stop 'postgresql@*'
  - run: rm /etc/shop/database-password
  - run: sql -c 'DROP DATABASE shop' -c 'DROP ROLE shop'
    noticed_by: poll
    loses_data_of: postgresql_database[shop]
  - run: sql -c 'DROP EXTENSION citext' -c 'ALTER DATABASE shop OWNER TO postgres' shop
    noticed_by: recheck
  - run: sql -c "ALTER ROLE shop PASSWORD 'other'"
    noticed_by: recheck
  - run: sql -c 'ALTER ROLE shop SUPERUSER NOLOGIN' -c 'REVOKE mgmt_readers_shop FROM backup'
    noticed_by: recheck
- name: set up by hand
  before: |
    apt-get install -qqy postgresql
    mkdir /etc/shop
    (umask 077; echo "it's by hand" >/etc/shop/database-password)
    sql <<'END'
    CREATE USER SHOP CREATEDB PASSWORD 'it''s by hand';
    CREATE USER backup IN ROLE pg_monitor;
    CREATE DATABASE shop OWNER shop ENCODING 'unicode' LOCALE 'C.utf8' TEMPLATE template0;
    \connect shop
    CREATE EXTENSION citext;
    CREATE EXTENSION hstore;
    CREATE TABLE orders AS SELECT 7 AS id;
    END
  changes: ['postgresql_database[shop]']
  kept: |
    sql -c 'TABLE orders' -c 'TABLE pg_extension' shop
    sql -c "SELECT *, pg_has_role(oid, 'pg_monitor', 'USAGE') FROM pg_authid WHERE rolname IN ('shop', 'backup')"
    sql -c 'SELECT pg_postmaster_start_time()'
