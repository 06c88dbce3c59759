# shellcheck shell=sh disable=SC2034,SC2154,SC3043 # The kinds and the prelude share the variables, and every sh has `local`.
# The connection of the kinds `mariadb_*`. Their patterns in kind.yaml allow no character that SQL would have to quote.
include database
print_end_mark="SELECT '$end_mark';"

# The options win over those of ~root/.my.cnf. If `login_options` is set, the client reads that text as its option file.
login_options=''
exec_client() {
  set -- --host=localhost --protocol=socket --default-character-set=utf8mb4 --batch --raw --unbuffered --skip-force \
    --skip-reconnect --skip-table --skip-vertical --skip-safe-updates --skip-column-names "$@"
  [ -n "$login_options" ] || exec mariadb "$@"
  exec mariadb --defaults-file=/dev/fd/5 "$@" 5<<END
$login_options
END
}

# Sets `own_account` and `server_level`. The mode decides how the server quotes.
try_login() {
  open_session exec_client
  # Only MariaDB runs these comments, the second one since 10.4. The result of version() can be configured.
  try_sql "SELECT concat('mysql' /*M! , '-mariadb' */ /*M!100400 , '-10.4' */);" || return
  server_level=${rows##*-}
  [ "$server_level" != mysql ] || fail 'this kind needs MariaDB, but the server is MySQL: use `exec` or an Ansible module'
  try_sql "SET sql_mode = 'NO_AUTO_CREATE_USER', sql_quote_show_create = 1, autocommit = 1,
    collation_connection = utf8mb4_bin; SELECT current_user();" && own_account=$rows
}

# retry_login FUNCTION. Repeats a function that has set `errors` to a refused login (1045).
login_retries=0
retry_login() {
  until "$1"; do
    case $errors in *"ERROR 1045"*) [ "$login_retries" -gt 0 ] ;; *) false ;; esac || return 1
    login_retries=$((login_retries - 1))
    sleep 1
  done
}
try_connect() { retry_login try_login; }

# Whether the server has refused the login (1045) of the account of this resource, which declares a password.
is_refused_account() {
  case $errors in *"ERROR 1045"*" '$p_user'@'$p_host'"*) is_given password || is_given password_file ;; *) false ;; esac
}

# The graph manages the password of the refused account, so ~root/.my.cnf is probably about to get a new one.
await_new_password() { ! is_refused_account || not_ready "the current password of $p_user@$p_host in ~root/.my.cnf"; }

# Waiting helps if the server does not listen (2002), or during a change of mgmt's own password.
fail_to_connect() {
  case $errors in *"ERROR 2002"*) not_ready "MariaDB on its socket" ;; esac
  [ -n "$login_options" ] || each_seen mariadb_user await_new_password
  fail "$errors. If root needs a password, put it into ~root/.my.cnf"
}

connect() { try_connect || fail_to_connect; }

is_fresh_host() { [ ! -e /var/lib/mysql ] && [ ! -e /var/lib/mariadb ] && ! command -v mariadbd >/dev/null; }
is_hash() { case $1 in '*'*) is_hex "${1#?}" 40 ;; *) false ;; esac; }

# The question needs a client of its own, because an account may lack the right to the last two answers (1227).
# Beside max() in one SELECT, @@read_only can be 0 although it is set.
query_replication() {
  replication=$(exec_client --vertical --column-names --execute "
    SELECT @@read_only AS read_only; SELECT max(variable_value) AS running FROM information_schema.global_status
    WHERE variable_name = 'SLAVES_RUNNING'; SHOW ALL SLAVES STATUS; SHOW SLAVE HOSTS" 2>&1) ||
    case $replication in *"ERROR 1227"*) ;; *) errors=$replication; return 1 ;; esac
  abort_if_empty mariadb "$replication"
}

# root can write in spite of read_only, which stops the replication. Two writable servers that follow each other are primaries.
is_replica() {
  [ -n "${replication:-}" ] || retry_login query_replication ||
    case $errors in *"ERROR 1045"*) fail_to_connect ;; *) fail "$errors" ;; esac
  capture awk '
    $1 == "read_only:" { read_only = $2 != 0 && $2 != "OFF" }
    $1 == "running:" { follows = $2 + 0 }
    $1 == "Master_Server_Id:" { follows = sources[$2] = 1 }
    $1 == "Server_id:" && $2 in sources { follows = 0 }
    END { print (read_only || follows ? "replica" : "primary") }' <<END
$replication
END
  [ "$captured" = replica ]
}
on_replica='this server is a replica or read-only, so the change has to come from its primary'
report_replica() { if is_replica; then echo "!warning_if_differs=$on_replica"; fi; }

# A repair cannot answer "not ready", so it retries a login that a concurrent change of mgmt's password has broken.
connect_to_primary() { login_retries=5; connect; ! is_replica || fail "$on_replica"; }
