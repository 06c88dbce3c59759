# shellcheck shell=sh disable=SC2034,SC2086,SC2154,SC3043 # The variables are shared, lists are split, and every sh has `local`.
# Compares the rights of an account with `grants`, `revoked` and `purge` of a `mariadb_user`. It changes nothing.
# A right is one privilege on one object, written PRIVILEGE|DATABASE|TABLE, with `*` for all.

table_privileges=',SELECT,INSERT,UPDATE,DELETE,CREATE,DROP,REFERENCES,INDEX,ALTER,CREATE VIEW,SHOW VIEW,TRIGGER,DELETE HISTORY,'
database_privileges="${table_privileges}CREATE TEMPORARY TABLES,LOCK TABLES,EXECUTE,EVENT,"
database_privileges="${database_privileges}CREATE ROUTINE,ALTER ROUTINE,SHOW CREATE ROUTINE,"

# Sets `server_privileges` to what ALL means on this release.
read_server_privileges() {
  local row names=''
  sql 'SHOW PRIVILEGES;'
  for row in $rows; do
    case $row in Usage* | Proxy* | 'Grant option'*) ;; *) names=$names${row%%[[:cntrl:]]*}$newline ;; esac
  done
  sql "SELECT upper('$names');"
  server_privileges=$rows
}

fits_scope() {
  case $scope in
    '*.*') true ;;
    *'.*') case $database_privileges in *",$1,"*) ;; *) false ;; esac ;;
    *) case $table_privileges in *",$1,"*) ;; *) false ;; esac ;;
  esac
}

# Reads an entry of `grants` or `revoked` into `scope`, `database` and `table`.
# `named` has its privileges in the server's spelling, and `privileges` has them with ALL spelt out.
read_entry() {
  local entry="$1" name each
  [ -n "${server_privileges:-}" ] || read_server_privileges
  sql "SELECT if(@@lower_case_table_names, lower('${1##* }'), '${1##* }');
    SELECT regexp_replace(regexp_replace(upper('${1% [Oo][Nn] *}'), 'REPLICA(?!T)', 'SLAVE'), ', ?', '\n');"
  scope=${rows%%"$newline"*} named='' privileges=''
  database=${scope%.*} table=${scope##*.}
  for name in ${rows#*"$newline"}; do
    case $name in
      USAGE) continue ;;
      'REPLICATION CLIENT') name='BINLOG MONITOR' ;;
      'READ ONLY ADMIN') name='READ_ONLY ADMIN' ;;
      ALL | 'ALL PRIVILEGES')
        for each in $server_privileges; do ! fits_scope "$each" || privileges=$privileges$each$newline; done
        named=${named}ALL$newline
        continue ;;
    esac
    if [ "$name" != 'GRANT OPTION' ] && ! { has_line "$server_privileges" "$name" && fits_scope "$name"; }; then
      fail "MariaDB has no privilege $name on $scope: correct \`$entry\`"
    fi
    named=$named$name$newline privileges=$privileges$name$newline
  done
}

# Sets `held` to the rights that reach the account, as HOLDER|LEVEL|PRIVILEGE|DATABASE|TABLE|OBJECT|STATEMENT. The holder of its
# own is `own`. Others are its roles, PUBLIC, and accounts with a wider host, whose rights below *.* the server also applies.
# Users choose the names of objects, so these lose the separators, and the statement that revokes the right is in hex.
# Columns come first, because a REVOKE on their table takes them too.
# Only an admin of a role can revoke it, which root need not be. Revoking all rights does it too, and comes last.
read_held() {
  local q="'\`'" qq="'\`\`'" unsafe="'[[:cntrl:]|*]'" holders row name role
  # This keeps the rows of other users out of the temporary tables.
  local may_hold="grantee LIKE '''$p_user''@%' OR grantee LIKE '''''@%' OR grantee LIKE '%@'''''"
  holders="WITH RECURSIVE roles AS (
      SELECT role FROM mysql.roles_mapping WHERE $this_account AND '$p_purge' <> 'true'
      UNION SELECT user FROM mysql.global_priv WHERE user = 'PUBLIC' AND host = ''
      UNION SELECT m.role FROM mysql.roles_mapping m JOIN roles r ON m.user = r.role AND m.host = ''
    ), holders AS (
      SELECT user, host, BINARY concat('''', user, '''@''', host, '''') AS id, regexp_replace(CASE WHEN $this_account THEN 'own'
        WHEN host = '' THEN concat('the role ', user) ELSE concat(quote(user), '@', quote(host)) END, $unsafe, '?') AS holder
      FROM (SELECT user, host FROM mysql.global_priv UNION SELECT user, host FROM mysql.db) accounts
      WHERE user IN ('$p_user', '') AND '$p_host' LIKE host OR host = '' AND user IN (SELECT role FROM roles))"
  sql "$holders, listed (id, level, name, grantable, db, item, col, type) AS (
      SELECT BINARY grantee, 'global', privilege_type, is_grantable, NULL, NULL, NULL, NULL
        FROM information_schema.user_privileges WHERE BINARY grantee = \"$account\"
      UNION ALL SELECT grantee, 'database', privilege_type, is_grantable, table_schema, NULL, NULL, NULL
        FROM information_schema.schema_privileges WHERE $may_hold
      UNION ALL SELECT grantee, 'table', privilege_type, is_grantable, table_schema, table_name, NULL, NULL
        FROM information_schema.table_privileges WHERE $may_hold
      UNION ALL SELECT grantee, 'column', privilege_type, is_grantable, table_schema, table_name, column_name, NULL
        FROM information_schema.column_privileges WHERE $may_hold
      UNION ALL SELECT id, 'routine', if(find_in_set(name COLLATE utf8mb4_bin, upper(proc_priv)), name, 'USAGE'),
          if(find_in_set('Grant', proc_priv), 'YES', 'NO'), db, routine_name, NULL, routine_type
        FROM mysql.procs_priv JOIN holders USING (user, host),
          (SELECT 'EXECUTE' AS name UNION SELECT 'ALTER ROUTINE' UNION SELECT 'SHOW CREATE ROUTINE') names
    ), rights AS (
      SELECT holder, if(is_option AND level = 'column', 'table', level) AS level, if(is_option, 'GRANT OPTION', name) AS name,
        db, item, concat_ws(' ', if(is_option, NULL, concat('(', $q, replace(col, $q, $qq), $q, ')')), 'ON', type,
          concat(ifnull(concat($q, replace(db, $q, $qq), $q), '*'), '.', ifnull(concat($q, replace(item, $q, $qq), $q), '*')))
          AS object
      FROM listed JOIN holders USING (id), (SELECT 0 AS is_option UNION SELECT 1) options
      WHERE if(is_option, grantable = 'YES', name <> 'USAGE')
      UNION ALL SELECT 'own', 'proxy', 'PROXY', '?', '?', concat('ON ', quote(proxied_user), '@', quote(proxied_host))
        FROM mysql.proxies_priv WHERE $this_account
      UNION ALL SELECT 'own', if(role IN (SELECT role FROM mysql.roles_mapping WHERE admin_option = 'Y'
          AND concat(user, '@', host) = current_user()), 'role', 'foreign role'), 'the role', '?', '?',
          concat($q, replace(role, $q, $qq), $q)
        FROM mysql.roles_mapping WHERE $this_account
    ) SELECT DISTINCT concat_ws('|', holder, level, name, ifnull(regexp_replace(db, $unsafe, '?'), '*'),
        if(level = 'routine', '?', ifnull(regexp_replace(item, $unsafe, '?'), '*')), regexp_replace(object, '[[:cntrl:]|]', '?'),
        hex(concat('REVOKE ', CASE level WHEN 'foreign role' THEN 'ALL PRIVILEGES, GRANT OPTION' WHEN 'role' THEN object
          ELSE concat(name, ' ', object) END, \" FROM $account\")))
      FROM rights ORDER BY level <> 'column', level = 'foreign role', object, name;"
  held=$rows
  [ -n "$p_revoked" ] || [ "$p_purge" = true ] || return 0
  # information_schema lacks the global rights of roles. They are the first line with *.* here.
  sql "$holders SELECT concat(holder, '|', hex(concat('SHOW GRANTS FOR ', $q, replace(user, $q, $qq), $q)))
    FROM holders WHERE host = '';"
  for role in $rows; do
    sql "EXECUTE IMMEDIATE x'${role#*|}';"
    for row in $rows; do
      case ${row%%\`*} in *' ON *.* TO '*) ;; *) continue ;; esac
      case $row in *' WITH GRANT OPTION') row="GRANT GRANT OPTION, ${row#GRANT }" ;; esac
      row=${row#GRANT }
      read_entry "${row%% ON *} ON *.*"
      for name in $privileges; do held="$held$newline${role%|*}|global|$name|*|*|ON *.*|-"; done
      break
    done
  done
}

# Splits a row of `held`. `its_database` is the name without the backslashes of its pattern.
read_row() {
  local IFS='|' part
  set -- $1
  holder=$1 level=$2 privilege=$3 its_pattern=$4 its_table=$5 object=$6 revocation=$7 its_database=''
  # shellcheck disable=SC2141 # The backslash is meant.
  IFS=\\
  for part in $its_pattern; do its_database=$its_database$part; done
}

# Sets `exact` to the pattern for only `database`, and `patterns` to the granted ones that match it, the most exact first.
read_patterns() {
  sql "SELECT replace('$database', '_', '\\\\_'); SELECT DISTINCT db FROM mysql.db WHERE '$database' LIKE db
    ORDER BY db LIKE '%\\%%', length(replace(db, '%', '')) DESC;"
  exact=${rows%%"$newline"*}
  patterns=${rows#"$exact"}
}

# Sets `pattern` to the one by which the account keeps rights on `database`. The server uses only the most exact one.
find_pattern() {
  for pattern in $patterns; do case $kept in *"|$pattern|*$newline"*) return ;; esac; done
  pattern=''
}

# Sets `given` to the rights in `grants`, and `given_exactly` to the same as the server stores them.
read_grants() {
  local entry name
  given='' given_exactly='' given_names=''
  for entry in $p_grants; do
    read_entry "$entry"
    if [ "$table $p_purge" = '* true' ]; then read_patterns; else exact=$database; fi
    for name in $privileges; do
      given="$given$name|$database|$table$newline" given_exactly="$given_exactly$name|$exact|$table$newline"
    done
    for name in $named $privileges; do given_names="$given_names$name ON $scope$newline"; done
  done
}

# Whether `grants` gives the right of the row inside the scope of the entry, and so makes an exception to it.
is_excepted() {
  has_line "$given" "$privilege|$its_database|$its_table" ||
    { [ "$table" = '*' ] && has_line "$given" "$privilege|$its_database|*"; } ||
    { [ "$database" = '*' ] && has_line "$given" "$privilege|*|*"; }
}
is_inside_scope() {
  [ "$database" = '*' ] || { [ "$its_database" = "$database" ] && { [ "$table" = '*' ] || [ "$its_table" = "$table" ]; }; }
}

# Sets `revoked_rows` to the account's own rights inside the scopes of `revoked`.
read_revoked() {
  local entry name row
  revoked_rows=''
  for entry in $p_revoked; do
    read_entry "$entry"
    for name in $named; do
      ! has_line "$given_names" "$name ON $scope" ||
        fail "\`grants\` and \`revoked\` both have $name ON $scope: list each privilege in only one of them"
    done
    if has_line "$named" ALL; then privileges=${privileges}PROXY; fi
    for row in $held; do
      read_row "$row"
      if [ "$holder" = own ] && has_line "$privileges" "$privilege" && is_inside_scope && ! is_excepted; then
        revoked_rows=$revoked_rows$row$newline
        if [ "$level" != column ] && [ "$its_database.$its_table" = "$scope" ]; then is_only_narrower=false; fi
      fi
    done
  done
}

# Sorts the account's own rights into `kept` and `surplus`, which has a line for each object. `revocations` takes that away.
find_surplus() {
  local row last_object='' last_seen=''
  kept='' surplus='' revocations='' object_count=0
  for row in $held; do
    read_row "$row"
    [ "$holder" = own ] || continue
    [ "$object" = "$last_seen" ] || object_count=$((object_count + 1)) last_seen=$object
    [ "$level" != column ] || its_table='?'
    if has_line "$revoked_rows" "$row" ||
      { [ "$p_purge" = true ] && ! has_line "$given_exactly" "$privilege|$its_pattern|$its_table"; }; then
      [ "$object" != "$last_object" ] || surplus="${surplus%" $object$newline"}, "
      surplus="$surplus$privilege $object$newline" last_object=$object
      revocations="$revocations EXECUTE IMMEDIATE x'$revocation';"
    else
      kept="$kept$privilege|$its_pattern|$its_table$newline"
    fi
  done
}

# Sets `lacking` for the plan, and the `additions` that grant it.
find_lacking() {
  local entry name names right target
  lacking='' additions=''
  for entry in $p_grants; do
    read_entry "$entry"
    names='' pattern=$database
    case $scope in
      '*.*') target='*.*' ;;
      *'.*') read_patterns; find_pattern; target="\`$exact\`.*" ;;
      *) target="\`$database\`.\`$table\`" ;;
    esac
    for name in $privileges; do has_line "$kept" "$name|$pattern|$table" || names="${names:+$names, }$name"; done
    [ -n "$names" ] || continue
    if [ "$table" != '*' ] && ! has_line "$privileges" CREATE; then
      sql "SELECT 1 FROM information_schema.tables WHERE table_schema = '$database' AND table_name = '$table';"
      [ -n "$rows" ] || { obstacle="cannot grant $entry, because there is no such table: create it first"; continue; }
    fi
    lacking="${lacking:+$lacking; }$entry"
    if [ "$table" = '*' ] && [ "$database" != '*' ] && [ -n "$pattern" ]; then
      # shellcheck disable=SC1003 # `tr` deletes backslashes.
      if [ "$(printf %s "$pattern" | tr -d '\\')" = "$database" ]; then
        target="\`$pattern\`.*"
      else
        # The new grant hides the pattern, so it takes over its rights.
        for right in $kept; do case $right in *"|$pattern|*") names="$names, ${right%%|*}" ;; esac; done
        lacking="$lacking with a copy of its privileges on $pattern"
      fi
    fi
    additions="$additions GRANT $names ON $target TO $account;"
  done
}

# Whether the row gives its right on more than the scope of the entry. A grant of the account hides its wider patterns.
is_around_scope() {
  case "$level $holder" in
    global*) true ;;
    'database own') [ "$its_pattern" = "$pattern" ] ;;
    database*) has_line "$patterns" "$its_pattern" ;;
    *) false ;;
  esac
}
# The same grant of the account hides that of an account with a wider host.
is_hidden() { case "$level $holder $kept" in "database '"*"|$its_pattern|*$newline"*) ;; *) false ;; esac; }

# Sets `obstacle` if a revoked right stays in force by a grant that also serves other objects or accounts.
find_irrevocable() {
  local entry row source
  for entry in $p_revoked; do
    read_entry "$entry"
    read_patterns
    find_pattern
    for row in $held; do
      read_row "$row"
      if ! has_line "$privileges" "$privilege" || is_hidden || has_line "$given" "$privilege|$database|$table"; then continue; fi
      if is_inside_scope; then
        if [ "$holder" = own ] || is_excepted; then continue; fi
      else
        is_around_scope || continue
        [ "$holder" != own ] || has_line "$kept" "$privilege|$its_pattern|*" || continue
      fi
      if [ "$holder" = own ]; then source='a wider grant'; else source="a grant to $holder"; fi
      obstacle="cannot revoke $privilege ON $scope, because $source gives it $object: revoke that grant"
    done
  done
}

# `purge` takes nothing from others. What all accounts may do is only worth a `remark`.
find_unpurgeable() {
  local row database='*' table='*'
  for row in $held; do
    read_row "$row"
    if [ "$holder" = own ] || is_hidden || is_excepted; then continue; fi
    case $holder in
      "'$p_user'@"*) obstacle="the grant of $privilege $object to $holder also applies to $account: revoke it, or add it to \`grants\`" ;;
      *) remark="$account keeps the privileges of $holder, such as $privilege $object" ;;
    esac
  done
}

compare_rights() {
  held='' obstacle='' remark='' is_only_narrower=true
  if [ -n "$p_grants$p_revoked" ] || [ "$p_purge" = true ]; then read_held; fi
  read_grants
  read_revoked
  find_surplus
  find_lacking
  find_irrevocable
  [ "$p_purge" != true ] || find_unpurgeable
}
