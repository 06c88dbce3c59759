# What the result of each part of .ci/release depends on. A gate part depends on the binary, and an extended check on the
# version, the lock file and the sources of its areas.
# Both depend on their own tests, and on the pages that those tests read.
# shellcheck shell=bash
source .ci/areas.sh

# Only the part `manual` runs these, because they read or package the whole manual.
MANUAL_PROGRAM_MODULES=(manual examples)
MANUAL_LAB_MODULES=(tutorial installation)

# lab_modules MODULE...: the paths of these modules of the lab, and of all that they import.
lab_modules() {
  local modules=("$@") at module
  for ((at = 0; at < ${#modules[@]}; at++)); do
    echo "tests/lab/${modules[at]}.rs tests/lab/${modules[at]}"
    for module in $(git grep --untracked -ohP '\bcrate::\K\w+' -- "tests/lab/${modules[at]}"{.rs,}); do
      [[ " ${modules[*]} " == *" $module "* ]] || modules+=("$module")
    done
  done
  echo tests/lab/main.rs tests/lab/scripts tests/golden examples .ci/old-release
}

# marked_tests PART: the paths of the lab tests that are marked for a part.
marked_tests() {
  local modules
  mapfile -t modules < <(git grep --untracked -lF "long: .ci/release $1\"" tests/lab | sed -E 's,tests/lab/(\w+).*,\1,')
  lab_modules "${modules[@]}"
}

# tests_of PART: prints git pathspecs.
tests_of() {
  case $1 in
    binary) ;;
    manual) echo tests/program && lab_modules "${MANUAL_LAB_MODULES[@]}" && echo .packaging ;;
    program)
      echo tests/program tests/fuzz tests/golden benches/host examples .packaging/agent.yaml
      printf ':!tests/program/%s*\n' "${MANUAL_PROGRAM_MODULES[@]}"
      ;;
    lab)
      echo tests/lab tests/golden tests/program/stored_state consensus/examples examples .ci/old-release
      printf ':!tests/lab/%s*\n' "${MANUAL_LAB_MODULES[@]}" durations.txt
      ;;
    life-?) marked_tests life ;;
    profiles) echo .ci/check-host .packaging && marked_tests profiles ;;
    speed | benches) echo benches && marked_tests "$1" ;;
    busy-root | odd-user) echo tests/program .ci/awkward-machine ;;
    aarch64) echo .ci/aarch64-rustc .ci/mixed-mesh ;;
    container) echo .ci/container tests/lab/scripts/make-root ;;
    simulation) echo tests/simulation ;;
    fuzz) echo tests/fuzz .ci/fuzz ;;
    install | crates | rustdoc) ;;
    *) marked_tests "$1" ;;
  esac
}

# areas_of EXTENDED_PART
areas_of() {
  case $1 in
    install | aarch64 | busy-root | odd-user) echo build ;;
    earlier-releases | life-?) echo mesh fleet pruning ;;
    debian | selinux | roles | other-setups | other-profiles) echo kinds ;;
    ansible) echo ansible ;;
    container) echo cli kinds site ;;
    simulation) echo mesh etcd agent site ;;
    crates | benches) echo mesh agent kinds ;;
    fuzz) echo mesh etcd exchange fleet kinds site ;;
    rustdoc) echo "${!AREA_PATHS[@]}" ;;
    *) die "the extended check $1 has no areas in .ci/inputs.sh" ;;
  esac
}

# code_id PATHSPECS: pages do not count, unless the code opens them by name.
code_id() {
  local paths pages
  read -ra paths <<<"${1//$'\n'/ }"
  files_id "${paths[@]}" ':!*.md'
  mapfile -t pages < <(git grep --untracked -ohP '\("(\.\./)*\Kdocs/[\w./-]+\.md' -- "${paths[@]}" ':!*.md')
  ((${#pages[@]} == 0)) || files_id "${pages[@]}"
}

binary_id() { if [[ -f $SHIPPED ]]; then sha256sum <"$SHIPPED"; else echo 'not built'; fi; }

inputs_of() {
  local areas
  declare -f "part_$1"
  code_id ".ci/steps.sh tests/kit $(tests_of "$1")"
  [[ $1 != manual ]] || files_id README.md docs examples
  [[ $1 != profiles ]] || files_id README.md
  [[ $1 != container ]] || files_id docs/how-to/test-in-a-container.md
  if is_in_gate "$1"; then
    binary_id
  else
    areas=$(areas_of "$1")
    echo "$VERSION"
    # shellcheck disable=SC2086 # a list of words
    code_id "Cargo.lock $(area_paths $areas)"
    # The sources say nothing about a binary from elsewhere.
    if [[ -v MGMT_BIN ]] && uses_binary "$1"; then binary_id; fi
  fi
}
