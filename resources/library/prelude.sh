# shellcheck shell=sh disable=SC1090,SC2034,SC3043 # Paths come from mgmt, scripts read the variables, and every sh has `local`.
# The functions that a script kind loads with `. "$MGMT_PRELUDE"`. None starts a process.
# Kinds of sites use them too, so each keeps its name and meaning.

newline='
'

# A trap of the script still needs its own IFS.
mgmt_join() { local IFS=' '; mgmt_text="$*"; }
fail() { mgmt_join "$@"; printf '%s\n' "$mgmt_text" >&2; exit 1; }
not_ready() { mgmt_join "$@"; printf '%s\n' "$mgmt_text" >&2; exit 75; }
leave_alone() { mgmt_join "$@"; answer '!error' "$mgmt_text"; exit 0; }

# Prints NAME=LINE for each line of a text, so that no text can pass for another line of the answer.
answer() {
  local mgmt_rest="$2$newline"
  while [ -n "$mgmt_rest" ]; do
    printf '%s=%s\n' "$1" "${mgmt_rest%%"$newline"*}"
    mgmt_rest=${mgmt_rest#*"$newline"}
  done
}

differs() { case " $MGMT_DIFFERS " in *" $1 "*) ;; *) return 1 ;; esac; }
is_given() { case " $MGMT_GIVEN " in *" $1 "*) ;; *) return 1 ;; esac; }
has_line() { case $newline$1$newline in *"$newline$2$newline"*) ;; *) return 1 ;; esac; }

include() { . "$MGMT_KIND_DIR/$1.sh"; }

each_resource() { mgmt_each "$MGMT_RESOURCES" '' true "$1"; }
each_due() { mgmt_each "$MGMT_RESOURCES" '' false "$1"; }
each_seen() { mgmt_each "$MGMT_SEEN" "$1" false "$2"; }

mgmt_each() {
  local mgmt_kind="$2" mgmt_frames="$3" mgmt_function="$4"
  . "$1"
}

# The lists of resources consist of calls of this function.
mgmt_resource() {
  [ "${mgmt_kind:-$1}" = "$1" ] || return 0
  shift
  local "$@"
  # shellcheck disable=SC2163 # The words are assignments.
  export "$@"
  if "$mgmt_frames"; then printf '\n!resource=%s\n' "$MGMT_RESOURCE"; fi
  "$mgmt_function"
}

# The variable is not exported, because the data may hold the hash of a password.
MGMT_UNDO=
if [ -n "${MGMT_UNDO_FILE:-}" ]; then
  while IFS= read -r mgmt_line; do MGMT_UNDO=$MGMT_UNDO$mgmt_line$newline; done <"$MGMT_UNDO_FILE"
  MGMT_UNDO=${MGMT_UNDO%"$newline"}
fi
