# Chooses the long lab tests that .ci/run skips for one commit. The release gate skips none.
# shellcheck shell=bash
# shellcheck source=.ci/areas.sh
source "$(dirname "${BASH_SOURCE[0]}")/areas.sh"

# A test is long from this duration in tests/lab/durations.txt on. A test that is not listed there always runs.
LONG_SECONDS=15
# Of the long tests in unchanged areas, one in this many runs.
ROTATION=4
# These run on every commit, although the rest of their module rotates.
ALWAYS='^tutorial::the_(tutorial|readme)_'
# The test that runs the conformance cases.
KINDS_TEST=laws::a_case_of_each_small_kind_keeps_the_laws
# For each lab test, the commit at which it last passed on this machine, or `failed`.
declare -A last_result=()

# load_results FILE
load_results() {
  local test result
  [[ ! -f $1 ]] || while read -r test result; do last_result[$test]=$result; done <"$1"
}

# save_results FILE LAB_LOG COMMIT: one failure then does not void the tests that passed beside it.
save_results() {
  local test result
  while read -r test result; do
    last_result[$test]=$result
  done < <(sed -nE "s/^test (\S+) \.\.\. ok$/\1 $3/p; s/^test (\S+) \.\.\. FAILED$/\1 failed/p" "$2")
  for test in "${!last_result[@]}"; do echo "$test ${last_result[$test]}"; done >"$1"
}

# change_base PASSED_FILE: the commit that changes are counted from. That is MGMT_BASE, or the latest ancestor that passed
# on this machine. A new machine cannot know what was tested, and counts the commits of the last six hours.
change_base() {
  local base=${MGMT_BASE:-}
  [[ -n $base || ! -f $1 ]] || base=$(git rev-list HEAD | awk 'NR == FNR { passed[$1]; next } $1 in passed && !found++' "$1" -)
  [[ -n $base ]] || base=$(git rev-list -1 --until=$(($(git log -1 --format=%ct) - 6 * 3600)) HEAD)
  # In a shallow clone, everything counts as changed.
  [[ -n $base ]] || base=$(git hash-object -t tree /dev/null)
  git rev-parse --verify --quiet "$base^{object}" || { echo "MGMT_BASE: this clone has no commit '$base'" >&2 && return 64; }
}

# has_changed BASE PATHSPECS: uncommitted and untracked files count too.
has_changed() {
  local paths
  read -ra paths <<<"$2"
  ! git diff --quiet "$1" -- "${paths[@]}" || [[ -n $(git ls-files --others --exclude-standard -- "${paths[@]}") ]]
}

# is_untested TEST BASE PATHSPECS: the test failed, or the paths differ both from the base and from its last pass.
is_untested() {
  local passed=${last_result[$1]:-$2}
  [[ $passed == failed ]] || { has_changed "$2" "$3" && has_changed "$passed" "$3" 2>/dev/null; }
}

# is_due POSITION
is_due() { ((($1 + MGMT_SEED) % ROTATION == 0)); }

# skipped_tests BASE
skipped_tests() {
  local area module seconds test position=0
  local -A paths_of
  for area in "${!AREA_TESTS[@]}"; do
    for module in ${AREA_TESTS[$area]}; do paths_of[$module]+=" ${AREA_PATHS[$area]}"; done
  done
  # Sorted by duration, so that every seed gets about the same load.
  while read -r seconds test; do
    module=${test%%::*}
    [[ $seconds -ge $LONG_SECONDS && $test != *' (full)' && ! $test =~ $ALWAYS && -v paths_of[$module] ]] || continue
    position=$((position + 1))
    is_due $position || is_untested "$test" "$1" "tests/lab/$module.rs tests/lab/$module ${paths_of[$module]}" || echo "$test"
  done < <(LC_ALL=C sort --numeric-sort tests/lab/durations.txt)
}

# skipped_kinds BASE: the kinds whose conformance case is skipped.
skipped_kinds() {
  local file kind family position=0
  local shared='engine/src resources/host/src :(glob)resources/src/*.rs resources/src/kinds/common* resources/src/kinds/script*'
  ! is_untested $KINDS_TEST "$1" "$shared :(glob)resources/library/* tests/lab/laws*.rs tests/lab/laws/host" || return 0
  for file in tests/lab/laws/kinds/*.yaml; do
    kind=$(basename "$file" .yaml)
    family=${kind%%_*}
    position=$((position + 1))
    is_due $position || is_untested $KINDS_TEST "$1" "$file resources/*/$family* src/*/$family*" || echo "$kind"
  done
}
