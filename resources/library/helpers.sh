# shellcheck shell=sh disable=SC3043 # Every sh has `local`.
# Ends the script when a program that it runs fails, or prints nothing unexpectedly. No answer must never pass for "absent".
#
# `set -e` misses a failure in a pipeline, in a condition, and in most `$(...)`. These functions signal the script from there.
# The common tools get them automatically, below. Every other program whose result is read needs `checked` or `output_of`.

# The caller may have redirected the error messages.
exec 9>&2
trap 'exit 1' USR1
# With this exit status, mgmt waits for the graph's packages.
trap 'exit 127' USR2

# abort MESSAGE [STATUS]: like `fail`, but also ends the script from a subshell.
abort() {
  printf '%s\n' "$1" >&9
  if [ "${2:-}" = 127 ]; then kill -USR2 $$; else kill -USR1 $$; fi
  exit "${2:-1}"
}

# check_status MAX PROGRAM STATUS. The status 141 is SIGPIPE: the next command of a pipeline has read enough.
check_status() {
  [ "$3" -le "$1" ] || [ "$3" = 141 ] || abort "$2 failed with exit status $3: check that $2 works on this host" "$(($3 == 127 ? 127 : 1))"
}
abort_if_empty() { [ -n "$2" ] || abort "$1 printed no usable output: check that $1 works on this host"; }

# checked [-MAX] PROGRAM ARGUMENT...: returns the program's exit status, which must be at most MAX, or 0.
checked() {
  local helper_max=0 helper_status=0
  case $1 in -*) helper_max=${1#-} && shift ;; esac
  command "$@" || helper_status=$?
  check_status "$helper_max" "$1" "$helper_status"
  return "$helper_status"
}

# capture [-MAX] PROGRAM ARGUMENT...: the same for a program that always prints something. Sets $captured to its output.
capture() {
  local helper_max=0 helper_status=0
  case $1 in -*) helper_max=${1#-} && shift ;; esac
  captured=$(exec "$@") || helper_status=$?
  check_status "$helper_max" "$1" "$helper_status"
  abort_if_empty "$1" "$captured"
  return "$helper_status"
}

# The same, but prints the output.
output_of() {
  local captured
  capture "$@" && printf '%s\n' "$captured"
}

# For a program whose failure or silence is also a regular answer. Call this before that answer is believed.
require_working() {
  local captured
  capture "$1" --version
}

# probe PROGRAM ARGUMENT...: a filter may print nothing for a good reason, so each call of the script tries it once on known input.
probe() {
  local captured mark="$MGMT_KIND_DIR/.probed-$1"
  [ ! -e "$mark" ] || return 0
  capture -1 "$@" <<END || true
1
END
  # If the mark cannot be written, the probe is only repeated.
  true 2>/dev/null >"$mark" || true
}

awk() { probe awk 1; checked awk "$@"; }
base64() { probe base64; checked base64 "$@"; }
basenc() { probe basenc --base16; checked basenc "$@"; }
cat() { probe cat; checked cat "$@"; }
comm() { probe comm - /dev/null; checked comm "$@"; }
cut() { probe cut -c 1; checked cut "$@"; }
find() { probe find /dev/null; checked find "$@"; }
head() { probe head; checked head "$@"; }
numfmt() { probe numfmt; checked numfmt "$@"; }
paste() { probe paste -s -; checked paste "$@"; }
sed() { probe sed p; checked sed "$@"; }
sort() { probe sort; checked sort "$@"; }
tac() { probe tac; checked tac "$@"; }
tail() { probe tail; checked tail "$@"; }
tr() { probe tr 1 2; checked tr "$@"; }

# The status 1 is an answer. For `cmp` and `grep -s`, so is the status 2 of a missing file.
cmp() { probe cmp - "$MGMT_PRELUDE"; checked -2 cmp "$@"; }
diff() { probe diff - /dev/null; checked -1 diff "$@"; }
grep() { probe grep 1; case $1 in -*s*) checked -2 grep "$@" ;; *) checked -1 grep "$@" ;; esac; }
xargs() { probe xargs printf %s; checked -1 xargs "$@"; }

cksum() { output_of cksum "$@"; }
date() { output_of date "$@"; }
df() { output_of df "$@"; }
id() { output_of id "$@"; }
mktemp() { output_of mktemp "$@"; }
readlink() { output_of readlink "$@"; }
realpath() { output_of realpath "$@"; }
sha256sum() { output_of sha256sum "$@"; }
stat() { output_of stat "$@"; }
wc() { output_of wc "$@"; }

# Replaces a file with the standard input. It keeps its mode and owner, and is complete even after a power loss.
write_file() {
  [ ! -e "$1" ] || cp -p "$1" "$1.new"
  cat - >"$1.new"
  sync "$1.new"
  mv "$1.new" "$1"
}
