# shellcheck shell=sh disable=SC2034,SC2154,SC3043 # The kinds and the prelude share the variables, and every sh has `local`.
# What the kinds of all database servers share. One client serves a whole call, so a query costs no process.

# Lists have one member a line, and texts are bytes.
IFS=$newline LC_ALL=C
session=$MGMT_KIND_DIR/session-$$ client=''
end_mark='end of the rows'

# open_session FUNCTION. The function becomes a client that ends at its first error.
open_session() {
  [ -p "$session.in" ] || mkfifo "$session.in" "$session.out" "$session.secret" "$session.digest"
  "$1" <"$session.in" >"$session.out" 2>"$session.errors" &
  client=$!
  # A pipe that is also open for reading raises no SIGPIPE after the end of the client.
  exec 3<>"$session.in" 4<"$session.out"
}

# Fails if the client has, and sets `errors`. A client may repeat a statement, so they lose the hashes of passwords.
close_session() {
  local pid="$client"
  client='' errors='the database client exited without a response'
  exec 3>&- 4<&-
  [ -z "$pid" ] || wait "$pid" || { errors=$(sed -E '/^-*$/d; s/\*[0-9A-F]{40}/(hidden)/g' "$session.errors"); false; }
}
trap 'close_session || fail "$errors"' EXIT

# Sets `rows`, or `errors`. The family defines `print_end_mark`.
try_sql() {
  local row
  rows=''
  printf '%s\n' "$1" "$print_end_mark" >&3
  while IFS= read -r row <&4; do
    [ "$row" != "$end_mark" ] || return 0
    rows=${rows:+$rows$newline}$row
  done
  close_session && false
}
sql() { try_sql "$1" || fail "$errors"; }

# Sets `password`, which is empty if the graph has none. Only built-in commands get it. The family defines `is_hash`.
read_password() {
  local line rest='' subject="the password${p_password_file:+ in $p_password_file}"
  password=''
  [ "$p_state" = exists ] && [ -n "$p_password$p_password_file" ] || return 0
  [ -z "$p_password" ] || [ -z "$p_password_file" ] || fail "give only one of \`password\` and \`password_file\`"
  if IFS= read -r password; then
    while IFS= read -r line || [ -n "$line" ]; do rest=$rest$line; done
  fi <"$p_password$p_password_file"
  case $password in *[[:cntrl:]]*) rest=$rest$(printf %s "$password" | tr -cd '\r') ;; esac
  if [ -z "$password" ] || [ -n "$rest" ]; then fail "$subject must be one line, and not empty"; fi
  ! is_hash "$password" || fail "$subject is a hash: give it in plain text, or leave it out to keep the current password"
}

# is_hex TEXT LENGTH
is_hex() { case $1 in *[!0-9A-Fa-f]*) false ;; *) [ "${#1}" = "$2" ] ;; esac; }

report_password() { echo "password${p_password_file:+_file}=$1"; }
report_lost_password() { echo '!loses=the current password'; }

# Whether a `password` resource is about to fill the file, so that it certainly differs from the present password.
will_generate_password() {
  local wanted_path="$p_password_file" is_generated=false
  each_seen password match_password_path
  "$is_generated" && [ ! -s "$wanted_path" ]
}
match_password_path() { [ "$p_path $p_state" != "$wanted_path exists" ] || is_generated=true; }
