# shellcheck shell=sh disable=SC2034,SC2154,SC3043 # The kinds and the prelude share the variables, and every sh has `local`.
# The connection of the kinds `postgresql_*`. Values reach SQL only as variables of psql, which quotes them.
include database
print_end_mark="\\echo $end_mark"
# These win over the settings of a database, with which its owner could make the superuser call other functions.
options='-c search_path=pg_catalog -c role=none -c standard_conforming_strings=on -c client_min_messages=warning -c jit=off'
# The roles that hold the rights of `readers` begin with this.
readers_prefix=mgmt_readers_

# Unlike runuser and su, setpriv writes nothing to the journal. Without a terminal, \password reads from the input.
exec_client() {
  HOME=~postgres
  export HOME PGPORT="$p_port" PGDATABASE=postgres PGCLIENTENCODING=UTF8 PGOPTIONS="$options" LC_ALL=C.UTF-8
  exec setpriv --reuid postgres --regid postgres --init-groups setsid -w psql -XAtqw -v ON_ERROR_STOP=1
}

# send_bytes FORMAT TEXT
send_bytes() {
  local rest="$2"
  # shellcheck disable=SC2059
  while [ -n "$rest" ]; do printf "$1" "'$rest"; rest=${rest#?}; done >&3
}

# set_variables NAME VALUE…
set_variables() {
  while [ $# != 0 ]; do
    printf '%s' "\\set $1 '" >&3
    send_bytes '\\%03o' "$2"
    echo "'" >&3
    shift 2
  done
}

# reconnect DATABASE [PASSWORD]. The password becomes a setting of the session, because statements may be logged.
reconnect() {
  set_variables database "$1"
  printf '%s' "\\setenv PGOPTIONS '$options -c mgmt.password=" >&3
  send_bytes %02x "${2:-}"
  sql "'$newline\\setenv PGDATABASE :database$newline\\connect -reuse-previous=off"
  connected_database=$1
}

# Reaches the database postgres on `port`, and sets `is_standby`.
try_connect() {
  if [ -z "$client" ] || [ "$connected_port" != "$p_port" ]; then
    close_session || fail "$errors"
    open_session exec_client
    try_sql "SELECT pg_is_in_recovery()::text;
      SELECT current_setting('server_version_num')::int >= 160000 AS is_16_or_later \\gset" || return 1
    is_standby=$rows connected_port=$p_port connected_database=postgres
  fi
  [ "$connected_database" = postgres ] || reconnect postgres
}

# Waiting helps unless the server is ready and refuses the login. It may have become ready since the first attempt.
connect() {
  try_connect || case $errors in
    *'Hot standby mode is disabled'*) echo '!warning=this server is a standby without hot_standby, and cannot be queried'; exit 0 ;;
    *)
      capture -2 pg_isready -U postgres -p "$p_port" || not_ready "PostgreSQL on port $p_port"
      try_connect || fail "$errors. If postgres needs a password, put it into ~postgres/.pgpass" ;;
  esac
}

report_standby() {
  if "$is_standby"; then echo '!warning_if_differs=this server is a standby, so the change has to come from its primary'; fi
}

# Fails with the rows of a query, if it has any, so that a plan promises nothing in vain. A standby is only compared.
refuse() { "$is_standby" || { sql "$1"; [ -z "$rows" ] || fail "$rows"; }; }

# require_roles LIST: each exists, or the graph creates it.
require_roles() {
  local role declared=''
  set_variables roles "$1"
  sql "SELECT unnest(string_to_array(:'roles', E'\n')) EXCEPT SELECT rolname::text FROM pg_roles;"
  for role in $rows; do
    each_seen postgresql_user add_declared
    "$is_standby" || has_line "$declared" "$role $p_port exists" ||
      fail "the role $role does not exist: add a \`postgresql_user\` for it"
  done
}
add_declared() { declared="$declared$p_name $p_port $p_state$newline"; }

is_fresh_host() { [ ! -e /etc/postgresql ] && [ ! -e /var/lib/postgresql ] && [ ! -e /var/lib/pgsql ]; }
is_hash() { case $1 in md5*) is_hex "${1#md5}" 32 ;; SCRAM-SHA-256\$[0-9]*:?*\$?*:?*) true ;; *) false ;; esac; }

# The statement that ends a row of pg_auth_members, after REVOKE. Since release 16, each grantor has a row of its own.
membership="format('%s FROM %s', roleid::regrole, member::regrole)
  || CASE WHEN :'is_16_or_later' THEN ' GRANTED BY ' || grantor::regrole ELSE '' END"
