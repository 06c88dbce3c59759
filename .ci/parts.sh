# Runs the parts of .ci/release: all of them, also after a failure, and none that has passed on the same files.
# The caller sets RECORDS, a directory that outlasts the run, and defines a function part_NAME for each part.
# shellcheck shell=bash

# Identifies what a part checks: all files that git does not ignore, and the variables that change tests.
# The seed does not count, so that committing the same files repeats nothing.
tree_id() (
  set -e
  work=$(mktemp --directory)
  trap 'rm -r "$work"' EXIT
  export GIT_INDEX_FILE=$work/index
  git read-tree HEAD
  git add --all
  { git write-tree && env | sed -n '/^MGMT_SEED=/d; /^MGMT_/p' | sort; } | git hash-object --stdin
)

# A record is one line: RESULT TREE COMMIT SECONDS.
has_passed() { grep -qs "^passed $2 " "$RECORDS/$1"; }

# Never call this in a condition: the shell would then ignore `set -e` in the part.
run_part() {
  local part=$1 tree=$2 began=$SECONDS result=passed commit status
  commit=$(git rev-parse --short=8 HEAD)
  [[ -z $(git status --porcelain) ]] || commit+=+edits
  echo "UNFINISHED $tree $commit 0" >"$RECORDS/$part"
  set +e
  (set -e; "part_$part") 2>&1 | tee "$RECORDS/$part.log"
  status=${PIPESTATUS[0]}
  set -e
  ((status == 0)) || result=FAILED
  [[ $(tree_id) == "$tree" ]] || tree='changed-meanwhile'
  echo "$result $tree $commit $((SECONDS - began))" >"$RECORDS/$part"
}

# run_parts PART...: fails unless each has passed on the present files.
run_parts() {
  local part tree
  mkdir -p "$RECORDS"
  for part; do
    printf '\n== %s\n' "$part"
    tree=$(tree_id)
    if has_passed "$part" "$tree"; then echo "It has passed on these files."; else run_part "$part" "$tree"; fi
  done
  tree=$(tree_id)
  for part; do has_passed "$part" "$tree" || return 1; done
}

print_parts() {
  local part present result tree commit seconds row='%-18s %-28s %-16s %s\n'
  present=$(tree_id)
  # shellcheck disable=SC2059 # one format for all rows
  print_row() { printf "$row" "$@"; }
  echo
  print_row part result commit minutes
  for part; do
    if [[ -f $RECORDS/$part ]]; then
      read -r result tree commit seconds <"$RECORDS/$part"
      [[ $tree == "$present" ]] || result+=", before changes"
      print_row "$part" "$result" "$commit" $(((seconds + 30) / 60))
    else
      print_row "$part" "not run" - -
    fi
  done
  echo "The logs are $RECORDS/PART.log."
}
