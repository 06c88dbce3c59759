root: large
packages: [postgresql]
prepare: |
  pg_dropcluster --stop "$(ls /etc/postgresql)" main; pg_createcluster --start --locale C.UTF-8 "$(ls /usr/lib/postgresql)" main
  sql "CREATE ROLE staff; CREATE TABLE orders AS SELECT 'read'; GRANT SELECT ON orders TO staff;
    CREATE USER other PASSWORD 'other' IN ROLE staff"
shell: |
  sql() { until pg_isready -q; do sleep 0.5; done; (cd /; runuser -u postgres -- psql -Atqw -c "$@"); }
  # can USER PASSWORD: prints what a login can do.
  can() {
    PGUSER=$1 PGPASSWORD=$2 psql -h 127.0.0.1 -Atqw postgres -c "SELECT 'login'" -c 'TABLE orders' \
      -c "SELECT 'monitor' FROM pg_ls_waldir() LIMIT 1" -c "BEGIN; GRANT staff TO postgres; SELECT 'admin'; ROLLBACK" 2>/dev/null || true
  }
  rights() { sql 'TABLE pg_authid; TABLE pg_auth_members'; }
  refused() { if apply "$2" >/run/said 2>&1 || ! grep -q "$1" /run/said; then cat /run/said; false; fi; }
defaults:
  declare: {name: shop}
  judge: can shop first
  kept: sql 'TABLE orders'; can other other
  tools: [setpriv]
  not_restored: postgresql_user[
cases:
- name: a new role
  declare: {password: first, login: true, superuser: false, member_of: [staff], purge: true}
  prints: login read
  spellings: [{password: null, member_of: null, purge: null}]
  states:
  - declare: {password: second, member_of: [pg_monitor]}
    judge: can shop first; can shop second
    prints: login monitor
    plan_says: loses the current password
  damages:
  - {run: sql 'DROP ROLE shop', noticed_by: poll}
  - {run: sql 'GRANT staff TO shop WITH ADMIN OPTION; GRANT pg_monitor TO shop; ALTER ROLE shop SUPERUSER', noticed_by: recheck}
  absent: {prints: ''}
  revoked: {judge: "can shop first; sql \"SELECT 'kept' FROM pg_roles WHERE rolname = 'shop'\"", prints: kept}

- name: a membership that is removed from the list
  before: |
    site() { printf '{prune: lab, resources: {postgresql_user: [{name: shop, password: first, member_of: [%s]}]}}' "$1" >/srv/members.yaml; }
    site 'staff, pg_monitor'; mgmt apply /srv/members.yaml
    site pg_monitor; mgmt apply /srv/members.yaml >/run/said 2>&1
    grep 'staff.*still grants access' /run/said
    eval "$(grep -oP 'mgmt prune (?!--keep)[^`]*' /run/said | head -1) --yes"
    mgmt apply /srv/members.yaml >/run/said 2>&1; if grep 'grants access' /run/said; then false; fi
  declare: {password: first, member_of: [pg_monitor]}
  expect: same
  prints: login monitor
  except: {pruning: Its preparation prunes.}

- name: the role with which mgmt connects
  declare: {name: postgres, superuser: true}
  expect: same
  judge: sql 'SELECT current_user'
  prints: postgres
  revocation_refused: mgmt connects as the role postgres

- name: odd texts, an old hash, and a password for postgres
  before: |
    printf %0100d 7 >/srv/long
    sql "CREATE USER long CREATEDB PASSWORD '$(cat /srv/long)' IN ROLE staff, pg_monitor; ALTER ROLE postgres PASSWORD 'lab-only';
      SET password_encryption = md5; CREATE USER old PASSWORD 'first'"
    echo '*:*:*:postgres:lab-only' | install -o postgres -m 600 /dev/stdin ~postgres/.pgpass
    sed -i s/peer$/scram-sha-256/ /etc/postgresql/*/main/pg_hba.conf
    sql "ALTER SYSTEM SET log_statement = 'all'" -c 'SELECT pg_reload_conf()'
  declare:
  - name: -O'd"d; x
    password: -n'; "ü\t$x %s canary
    member_of: [zoë, staff]
  - {name: zoë, password: m²-first, member_of: [pg_monitor]}
  - {name: old, password: first}
  - {name: long, password_file: /srv/long, createdb: false, not_member_of: [pg_monitor, unknown]}
  judge: can "-O'd\"d; x" "-n'; \"ü\\t\$x %s canary"; can zoë m²-first; can old first; can long "$(cat /srv/long)"
  prints: login read monitor login monitor login login read
  probes:
  - {run: cat /var/log/postgresql/* | grep -c -e canary -e 63616e617279, prints: '0'}
  - {run: sql "SELECT rolcreatedb FROM pg_roles WHERE rolname = 'long'", prints: f}
  kept: sql "SELECT rolpassword FROM pg_authid WHERE rolname = 'long'"

- name: refusals change nothing
  before: |
    sql 'CREATE USER shop IN ROLE other, pg_monitor' -c 'CREATE DATABASE shop OWNER shop'
    earlier=$(rights); sql "SELECT rolpassword FROM pg_authid WHERE rolname = 'other'" >/srv/hash
    refused 'must stay a superuser' 'postgresql_user: [{name: postgres, superuser: false}]'
    refused 'is a hash' 'postgresql_user: [{name: shop, password_file: /srv/hash}]'
    refused 'is a hash' 'postgresql_user: [{name: shop, password: md5a3556571e93b0d20722ba62be61e8c2d}]'
    refused 'run get.*does not exist' 'postgresql_user: [{name: new, member_of: [unknown]}]'
    refused 'only one of them' 'postgresql_user: [{name: shop, member_of: [staff], not_member_of: [staff]}]'
    refused 'staff through other' 'postgresql_user: [{name: shop, not_member_of: [staff]}]'
    refused 'would remove' 'postgresql_user: [{name: shop, purge: true, meta: {removals: 1}}]'
    [[ $(rights) == "$earlier" ]]
  declare: {state: absent}
  expect: failure
  run_says: owner of database shop
  kept: rights

- name: ten resources, a generated password, and a server that uses MD5
  before: |
    sed -i s/scram-sha-256$/md5/ /etc/postgresql/*/main/pg_hba.conf
    sql "ALTER SYSTEM SET password_encryption = md5" -c 'SELECT pg_reload_conf()' \
      -c "SET password_encryption = md5; CREATE USER shop PASSWORD 'first'; CREATE USER b PASSWORD 'first'"
  declare:
  - {name: shop, password_file: /etc/secret}
  - {name: b, password: first, purge: true}
  - {name: c, password: first, member_of: [staff]}
  - {name: d, password: first, not_member_of: [staff]}
  - {name: e, password: first}
  beside:
    password: [{path: /etc/secret}]
    postgresql_database: [{name: shop, owner: shop, readers: [b]}, {name: b, extensions: [citext]}, {name: c}, {name: d}, {name: e}]
  plan_says: loses the current password
  judge: can shop "$(grep -s . /etc/secret)"
  prints: login
  kept: sql "SELECT xmin, rolpassword FROM pg_authid WHERE rolname = 'b'"
  costs: {processes_max: 20}
- name: a misspelt role in not_member_of
  declare: {name: other, not_member_of: [Staff]}
  expect: same
  plan_says: lists the role Staff, which does not exist
  judge: sql "SELECT rolname FROM pg_roles WHERE rolname = 'Staff'"
  prints: ''
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked; echo first >/srv/linked/password; sql 'SELECT 1'
  declare: {password_file: /srv/linked/password, login: true}
  prints: login
