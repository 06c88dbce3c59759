# Runs the parts of .ci/release: all of them, also after a failure, and none that has passed with the same inputs.
# The caller sets RECORDS, a directory that outlasts the run, and defines these functions:
#   part_NAME        runs a part
#   inputs_of NAME   prints what the part's result depends on, besides the seed and the variables
# shellcheck shell=bash

# files_id PATHSPEC...: a hash of the names, modes and contents of these files, committed or not.
files_id() (
  set -e
  work=$(mktemp --directory)
  trap 'rm -r "$work"' EXIT
  # A copy of the real index saves hashing the unchanged files.
  cp --preserve=timestamps "$(git rev-parse --git-path index)" "$work/index"
  export GIT_INDEX_FILE=$work/index
  git add --all
  git ls-files --stage -- "$@" | git hash-object --stdin
)

# The path in MGMT_BIN does not count: the inputs include the binary's hash.
record_of() {
  local inputs
  inputs=$(set -e && inputs_of "$1")
  inputs+=$(env | sed -n '/^MGMT_\(BIN\|BASE\)=/d; /^MGMT_/p' | sort)
  echo "$RECORDS/$1/$(git hash-object --stdin <<<"$inputs")"
}

# A record is one line: RESULT COMMIT SECONDS. A part has one record for each set of inputs that it ran with.
has_passed() { grep -qs '^passed ' "$1"; }

# Never call this in a condition: the shell would then ignore `set -e` in the part.
run_part() {
  local part=$1 record=$2 began=$SECONDS result=passed commit status lock
  commit=$(git rev-parse --short=8 HEAD)
  [[ -z $(git status --porcelain) ]] || commit+=+edits
  mkdir -p "$RECORDS/$part"
  # tee inherits the lock, so it also covers a part that outlives a killed run.
  exec {lock}>"$RECORDS/$part/lock"
  flock --nonblock "$lock" || die "another process is running the part $part: see \`fuser -v $RECORDS/$part/lock\`"
  echo "UNFINISHED $commit 0" >"$record"
  ln -sf "${record##*/}" "$RECORDS/$part/latest"
  set +e
  (set -e; "part_$part") 2>&1 {lock}>&- | tee "$record.log"
  status=${PIPESTATUS[0]}
  set -e
  [[ $(record_of "$part") == "$record" ]] || result=EDITED-DURING-RUN
  ((status == 0)) || result=FAILED
  echo "$result $commit $((SECONDS - began))" >"$record"
  exec {lock}>&-
}

# run_parts resume|again PART...
run_parts() {
  local part record
  for part in "${@:2}"; do
    printf '\n== %s\n' "$part"
    record=$(record_of "$part")
    if [[ $1 == resume ]] && has_passed "$record"; then
      echo "Already passed with these inputs."
    else
      run_part "$part" "$record"
    fi
  done
}

# print_parts PART...: fails unless each part has passed with the present inputs.
print_parts() {
  local part record result commit seconds status=0 failure_logs=() row='%-18s %-28s %-16s %s\n'
  # shellcheck disable=SC2059 # one format for all rows
  print_row() { printf "$row" "$@"; }
  echo
  print_row part result commit minutes
  for part; do
    record=$(record_of "$part")
    has_passed "$record" || status=1
    if [[ -f $record ]]; then
      read -r result commit seconds <"$record"
      [[ $result == passed ]] || failure_logs+=("Log of $part: $record.log")
    elif [[ -f $RECORDS/$part/latest ]]; then
      read -r result commit seconds <"$RECORDS/$part/latest"
      result="outdated ($result)"
    else
      print_row "$part" "not run" - -
      continue
    fi
    print_row "$part" "$result" "$commit" $(((seconds + 30) / 60))
  done
  printf '%s\n' "MGMT_SEED=$MGMT_SEED. The logs are below $RECORDS." "${failure_logs[@]}"
  return $status
}
