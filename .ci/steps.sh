# What .ci/run and .ci/release share: timed steps, the machine's packages, and test runs that cannot pass empty.
# shellcheck shell=bash

# Tools and programs of old releases stay here between runs.
CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/mgmt-ci
TARGET=${CARGO_TARGET_DIR:-$PWD/target}
TUPLE=$(rustc --print host-tuple)
PATH=$PATH:$CACHE/tools/bin

# Each commit explores other cases, and the same ones each time. Setting MGMT_SEED repeats the run of another commit.
MGMT_SEED=${MGMT_SEED:-$((16#$(git rev-parse HEAD | cut -c 1-12)))}
export MGMT_SEED PROPTEST_RNG_SEED=$MGMT_SEED

die() {
  echo "$0: $*" >&2
  exit 1
}

minutes() { printf '%d:%02d' $(($1 / 60)) $(($1 % 60)); }

step_times=() running_step=''

# step NAME BUDGET_MINUTES COMMAND...
# The budget is for two idle cores. Exceeding it is only a warning, because the machine may be slower or busy.
step() {
  local budget=$2 began=$SECONDS
  running_step=$1
  printf '\n== %s\n' "$running_step"
  "${@:3}"
  local took=$((SECONDS - began)) warning=''
  ((took <= budget * 60)) || warning="   WARNING: its budget is $budget min"
  step_times+=("$(printf '%7s  %s%s' "$(minutes $took)" "$running_step" "$warning")")
  echo "${step_times[-1]}"
  running_step=''
}

print_summary() {
  printf '\n== times (MGMT_SEED=%s)\n' "$MGMT_SEED"
  printf '%s\n' "${step_times[@]}"
  printf '%7s  in all\n' "$(minutes $SECONDS)"
  [[ -z $running_step ]] || echo "FAILED: $running_step"
}
trap print_summary EXIT

# `cargo test` succeeds when a filter selects nothing. This does not.
run_tests() {
  local log
  log=$(mktemp)
  cargo test --locked --no-fail-fast "$@" 2>&1 | tee "$log"
  grep -qE '^test result: ok\. [1-9]' "$log" || die "no test has run: cargo test $*"
  rm "$log"
}

# run_lab PROGRAM [ARGUMENTS OF THE TEST PROGRAM]
# The lab gets a copy, because a build may replace the original while it runs.
run_lab() {
  install -D "$1" "$TARGET/ci/mgmt"
  # The tests take slots from one pool. A test that waits for them needs a thread, but no processor.
  MGMT_BIN=$TARGET/ci/mgmt run_tests --test lab -- --test-threads=200 "${@:2}"
}

require_static() {
  file --brief "$1" | grep -E 'static-pie linked|statically linked' || die "$1 is not static"
}

install_packages() {
  ((EUID == 0)) || die "the lab mounts file systems and boots hosts: run this as root, on a machine for tests"
  # The lab downloads packages too, so the lists must be fresh.
  apt-get update -qq
  install_missing strace util-linux e2fsprogs xfsprogs procps psmisc python3 graphviz file iproute2 nftables iptables \
    systemd-sysv dbus libpam-systemd packagekit packagekit-tools polkitd dpkg-dev mmdebstrap btrfs-progs ntfs-3g \
    openssh-client git curl gnupg age bindfs python3-jsonschema python3-yaml acl attr libcap2-bin rpm lintian chromium \
    chromium-driver puppet puppet-module-puppetlabs-{stdlib,concat,inifile,cron-core,host-core,mount-core,sshkeys-core}
  command -v promtool >/dev/null || unpack_program prometheus promtool
  command -v etcd >/dev/null || unpack_program etcd-server etcd
  command -v etcdctl >/dev/null || unpack_program etcd-client etcdctl
  command -v traefik >/dev/null || conda_program traefik || die "Debian has no traefik: install it, or micromamba"
}

install_missing() {
  local package missing=()
  for package; do
    [[ $(dpkg-query -W -f '${db:Status-Status}' "$package" 2>/dev/null) == installed ]] || missing+=("$package")
  done
  if ((${#missing[@]})); then
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
  fi
}

# unpack_program PACKAGE PROGRAM: installing the package would start a server.
unpack_program() {
  local work
  work=$(mktemp --directory)
  (cd "$work" && apt-get download -qq "$1" && dpkg-deb --extract ./*.deb .)
  install -D "$work/usr/bin/$2" "$CACHE/tools/bin/$2"
  rm -r "$work"
}

# conda_program NAME: installs a program from conda-forge. Fails without micromamba.
conda_program() {
  command -v micromamba >/dev/null && mkdir -p "$CACHE/tools/bin" &&
    micromamba create --yes --quiet --prefix "$CACHE/conda-$1" --channel conda-forge "$1" &&
    ln -sf "$CACHE/conda-$1/bin/$1" "$CACHE/tools/bin"
}
