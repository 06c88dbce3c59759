# shellcheck shell=sh disable=SC2034,SC2154,SC3043 # The kinds and the prelude share the variables, and every sh has `local`.
# The connection of the kinds `mariadb_*`. Their patterns in kind.yaml allow no character that SQL would have to quote.
include database
print_end_mark="SELECT '$end_mark';"

# The options win over those of ~root/.my.cnf.
exec_client() {
  exec mariadb --host=localhost --protocol=socket --default-character-set=utf8mb4 --batch --raw --unbuffered --skip-force \
    --skip-reconnect --skip-table --skip-vertical --skip-safe-updates --skip-column-names "$@"
}

# Sets `own_account`. The mode decides how the server quotes.
try_connect() {
  open_session exec_client
  try_sql "SET sql_mode = 'NO_AUTO_CREATE_USER', sql_quote_show_create = 1, autocommit = 1,
    collation_connection = utf8mb4_bin; SELECT current_user();" && own_account=$rows
}

# Waiting helps if the server does not listen (2002), but not if it refuses root.
connect() {
  try_connect || case $errors in
    *"ERROR 2002"*) not_ready "MariaDB on its socket" ;;
    *) fail "$errors. If root needs a password, put it into ~root/.my.cnf" ;;
  esac
}

is_fresh_host() { [ ! -e /var/lib/mysql ] && ! command -v mariadbd >/dev/null; }
is_hash() { case $1 in '*'*) is_hex "${1#?}" 40 ;; *) false ;; esac; }

# root can write in spite of read_only, which stops the replication. Two writable servers that follow each other are primaries.
# The question needs a client of its own, because an account may lack the right to the last two answers (1227).
# Beside max() in one SELECT, @@read_only can be 0 although it is set.
is_replica() {
  [ -n "${replication:-}" ] || replication=$(exec_client --vertical --column-names --execute "
    SELECT @@read_only AS read_only; SELECT max(variable_value) AS running FROM information_schema.global_status
    WHERE variable_name = 'SLAVES_RUNNING'; SHOW ALL SLAVES STATUS; SHOW SLAVE HOSTS" 2>&1) ||
    case $replication in *"ERROR 1227"*) ;; *) fail "$replication" ;; esac
  printf '%s\n' "$replication" | awk '
    $1 == "read_only:" { read_only = $2 != 0 && $2 != "OFF" }
    $1 == "running:" { follows = $2 + 0 }
    $1 == "Master_Server_Id:" { follows = sources[$2] = 1 }
    $1 == "Server_id:" && $2 in sources { follows = 0 }
    END { exit !(read_only || follows) }'
}
on_replica='this server is a replica or read-only, so the change has to come from its primary'
report_replica() { if is_replica; then echo "!warning_if_differs=$on_replica"; fi; }
connect_to_primary() { connect; ! is_replica || fail "$on_replica"; }
