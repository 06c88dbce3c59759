root: large
packages: [mariadb-server]
prepare: |
  systemctl start mariadb
  mariadb -e "CREATE DATABASE shop; CREATE TABLE shop.orders AS SELECT 7 AS id; CREATE PROCEDURE shop.ship() DO 1;
    CREATE DATABASE a_b; CREATE TABLE a_b.t (n int); CREATE DATABASE axb; CREATE TABLE axb.t (n int);
    GRANT SELECT ON shop.* TO other@localhost IDENTIFIED BY 'other'"
shell: |
  sql() { systemctl start mariadb; mariadb --default-character-set=utf8mb4 -N ${1:+-e "$1"}; }
  # can USER PASSWORD: prints what a login can do.
  can() {
    MYSQL_PWD=$2 mariadb --default-character-set=utf8mb4 -u "$1" -Nf 2>/dev/null <<'END' || true
  SELECT 'login';
  SELECT 'read' FROM shop.orders WHERE id;
  DELETE FROM shop.orders WHERE false; SELECT 'delete' FROM dual WHERE NOT @@error_count;
  SELECT if(count(*), '', 'a_b') FROM a_b.t;
  SELECT if(count(*), '', 'axb') FROM axb.t;
  SELECT 'ship' FROM information_schema.routines WHERE routine_name = 'ship';
  END
  }
  grants() { sql "SHOW GRANTS FOR $1@localhost" | sed -n 's/ TO [^ ]*//; s/ IDENTIFIED BY PASSWORD [^ ]*//; s/`//g; s/^GRANT //p'; }
  rights() { sql 'SELECT * FROM mysql.global_priv; SELECT * FROM mysql.db'; }
  refused() { if apply "$2" >/run/said 2>&1 || ! grep -q "$1" /run/said; then cat /run/said; false; fi; }
defaults:
  before: sql 'DO 1'
  declare: {user: shop}
  judge: can shop first
  kept: can other other; sql 'SELECT * FROM shop.orders'
  tools: [mariadb]
  not_restored: mariadb_user[
cases:
- name: a new account
  declare: {password: first, login: true, grants: [ALL ON shop.*], purge: true}
  prints: login read delete ship
  spellings: [{grants: [all privileges on shop.*]}, {grants: [select on shop.*], purge: null, password: null}]
  states:
  - declare: {password: second, grants: [SELECT ON shop.orders, SELECT ON a_b.*]}
    judge: can shop first; can shop second
    prints: login read a_b
    plan_says: loses the current password
  damages:
  - {run: sql 'DROP USER shop@localhost', noticed_by: poll}
  - {run: sql 'GRANT SELECT ON *.* TO shop@localhost', noticed_by: recheck}
  absent: {prints: ''}
  revoked: {judge: "can shop first; grants shop | grep -c shop", prints: '1'}

- name: a locked account is unlocked
  before: sql "CREATE USER shop@localhost IDENTIFIED BY 'first' ACCOUNT LOCK"
  declare: {login: true}
  prints: login
  states: [{declare: {login: false}, prints: ''}]

- name: the account with which mgmt connects
  declare: {user: root}
  expect: same
  judge: sql 'SELECT current_user()'
  prints: root@localhost
  revocation_refused: mgmt or the server uses the account

- name: purge and revoked reach every sort of grant
  before: |
    sql "CREATE ROLE staff; GRANT ALL ON *.* TO staff; CREATE TABLE shop.\`o|d\`\`d\` (\`a, b\` int)"
    for it in {shop,agency,narrow}@localhost; do sql <<END; done
    GRANT PROCESS ON *.* TO $it IDENTIFIED BY 'first'; GRANT ALL ON shop.* TO $it WITH GRANT OPTION;
    GRANT ALL ON \`sh%\`.* TO $it; GRANT SELECT ON a_b.* TO $it; GRANT DELETE, UPDATE, UPDATE (id) ON shop.orders TO $it;
    GRANT INSERT (\`a, b\`) ON shop.\`o|d\`\`d\` TO $it WITH GRANT OPTION;
    GRANT EXECUTE ON PROCEDURE shop.ship TO $it WITH GRANT OPTION; GRANT PROXY ON other@localhost TO $it;
    END
    sql 'GRANT staff TO shop@localhost; SET DEFAULT ROLE staff FOR shop@localhost; CREATE ROLE own WITH ADMIN shop@localhost'
  declare:
  - {user: shop, grants: [SELECT ON shop.*, SELECT ON a_b.*], purge: true}
  - {user: agency, revoked: ['ALL, GRANT OPTION ON *.*']}
  - {user: narrow, grants: [SELECT ON shop.*], revoked: [ALL ON shop.*]}
  judge: can shop first; can agency first; can narrow first | grep -v ship
  prints: login read a_b login login read a_b axb
  probes: [{run: grants shop | sort; grants agency, prints: 'SELECT ON a\\_b.* SELECT ON shop.* USAGE ON *.* USAGE ON *.*'}]

- name: odd texts, patterns and other methods of login
  before: |
    sql "GRANT SELECT ON \`sh%\`.* TO daemon@localhost IDENTIFIED VIA unix_socket; GRANT INSERT ON a_b.* TO daemon@localhost;
      GRANT SELECT, INSERT, DELETE ON shop.* TO shop@localhost IDENTIFIED BY 'first'; CREATE USER ''@elsewhere, monitor@'%';
      SET GLOBAL general_log_file = 'all.log', GLOBAL general_log = 1"
  declare:
  - user: jörg
    password: -n'; "ü\t$x %s canary
    grants: ['replication client,PROCESS ON *.*', 'SELECT, GRANT OPTION ON shop.orders', ALL ON a_b.*, ALL ON example.org.*]
  - {user: daemon, password: first, grants: [DELETE ON shop.*, SELECT ON a_b.*]}
  - {user: shop, revoked: ['DELETE, DROP ON shop.*', ALL ON a_b.*]}
  - {user: root, password: lab-only}
  - {user: admin, grants: [ALL ON *.*, ALL ON shop.orders]}
  - {name: anonymous, user: '', host: elsewhere, state: absent}
  - {user: other, host: '%', state: absent}
  - {user: monitor, state: absent}
  run_says: "'monitor'@'%' can still log in"
  judge: can jörg "-n'; \"ü\\t\$x %s canary"; can daemon first; can shop first
  prints: login read a_b login read delete a_b axb login read
  probes:
  - {run: grep -c canary /var/lib/m*/all.log; sql "SELECT host FROM mysql.user WHERE user = ''", prints: '0'}
  - {run: grants admin | grep -c '^ALL PRIVILEGES', prints: '2'}
  - {run: runuser -u daemon -- sh -c "mariadb -Ne 'SELECT 1'; mariadb -u root -plab-only -Ne 'SELECT 2'", prints: 1 2}

- name: refusals change nothing
  before: |
    sql "CREATE ROLE inner_role, staff; GRANT DROP ON *.* TO inner_role; GRANT inner_role TO staff; GRANT staff TO other@localhost;
      GRANT ALL ON \`shop%\`.* TO shop@localhost IDENTIFIED BY 'first'; GRANT ALL ON axb.* TO shop@'%' IDENTIFIED BY 'first';
      CREATE USER monitor@'%'; INSTALL SONAME 'auth_ed25519'; CREATE USER ed@localhost IDENTIFIED VIA ed25519 USING PASSWORD('x')"
    earlier=$(rights); : >/srv/empty; sql "SELECT password('first')" >/srv/hash
    refused 'the role inner_role' 'mariadb_user: [{user: other, revoked: [DROP ON shop.*]}]'
    refused "'shop'@'%' gives" 'mariadb_user: [{user: shop, revoked: [DROP ON axb.t]}]'
    refused 'only one of them' 'mariadb_user: [{user: new, grants: [ALL ON a_b.*], revoked: [DROP ON a_b.*]}]'
    refused 'no privilege SELCT' 'mariadb_user: [{user: other, revoked: [SELCT ON shop.*]}]'
    refused 'no privilege FILE' 'mariadb_user: [{user: new, grants: [FILE ON shop.*]}]'
    refused 'no such table' 'mariadb_user: [{user: other, grants: [SELECT ON shop.missing]}]'
    refused 'does not authenticate with' 'mariadb_user: [{user: ed, password: first}]'
    refused 'not empty' 'mariadb_user: [{user: shop, password_file: /srv/empty}]'
    refused 'is a hash' 'mariadb_user: [{user: shop, password_file: /srv/hash}]'
    refused 'would lock out' 'mariadb_user: [{user: monitor, grants: [PROCESS ON *.*]}]'
    refused 'must keep its privileges' 'mariadb_user: [{user: root, purge: true}]'
    refused 'would remove' 'mariadb_user: [{user: other, purge: true, meta: {removals: 1}}]'
    [[ $(rights) == "$earlier" ]]
  declare: {revoked: [DROP ON shop.*]}
  expect: failure
  run_says: a wider grant
  kept: rights

- name: ten resources, and a generated password
  before: sql "CREATE USER shop@localhost IDENTIFIED BY 'first'"
  declare:
  - {user: shop, password_file: /etc/secret, grants: [ALL ON shop.*]}
  - {user: b, password: first, grants: [ALL ON b.*], purge: true}
  - {user: c, password: first, grants: [ALL ON c.*], revoked: [FILE ON *.*]}
  - {user: d, password: first, grants: [ALL ON d.*]}
  - {user: e, password: first, grants: [ALL ON e.*]}
  beside:
    password: [{path: /etc/secret}]
    mariadb_database: [{name: shop}, {name: b, charset: utf8mb4}, {name: c}, {name: d}, {name: e}]
  plan_says: loses the current password
  judge: can shop "$(grep -s . /etc/secret)"
  prints: login read delete ship
  costs: {processes_max: 35}
- name: a misspelt database in revoked
  declare: {user: other, revoked: [DROP ON Shop.*]}
  expect: same
  plan_says: the server has only shop
  judge: sql "SHOW DATABASES LIKE 'Shop'"
  prints: ''
- name: a new password for the login of mgmt
  before: |
    sql "ALTER USER root@localhost IDENTIFIED BY 'first'"
    printf '[client]\npassword=first\n' >~root/.my.cnf
  declare: [{user: root, password: 'se"c\ond #$x'}, {user: shop, password: first, grants: [ALL ON shop.*]}]
  beside:
    file: [{name: login, dirname: /root, basename: .my.cnf, mode: '0600', content: "[client]\npassword='se\"c\\\\ond #$x'\n"}]
    mariadb_database: [{name: blog}]
  judge: for it in root shop; do mariadb -u $it -pfirst -Ne "SELECT '$it'" 2>/dev/null; done; sql "SHOW DATABASES LIKE 'blog'"
  prints: shop blog
  except: {going_back: The other cases cover it., interruption: The other cases cover it., pruning: The other cases cover it.}
- name: another user's link on the way
  link: /srv/linked
  before: sql 'DO 1'; mkdir /srv/linked; echo first >/srv/linked/password
  declare: {password_file: /srv/linked/password}
  judge: can shop first
  prints: login
