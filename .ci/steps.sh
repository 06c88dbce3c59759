# What .ci/run and .ci/release share: the machine's packages, the results file, and test runs that cannot pass empty.
# shellcheck shell=bash

# Tools, binaries and results stay here between runs.
CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/mgmt-ci
TARGET=${CARGO_TARGET_DIR:-$PWD/target}
PATH=$PATH:$CACHE/tools/bin
export MGMT_RESULTS=${MGMT_RESULTS:-$CACHE/results.txt}

# A binary from elsewhere, or a variable such as MGMT_CASES, changes what a pass means. Such results get a scope of their own.
overrides=$(env | sed -En '/^MGMT_(BASE|BIN|LAST_RELEASE|RESULTS)=/d; /^MGMT_/p' | sort)
[[ ! -v MGMT_BIN ]] || overrides+=$(sha256sum <"$MGMT_BIN")
# shellcheck disable=SC2034 # for the scripts that source this file
SCOPE_SUFFIX=${overrides:+@$(sha256sum <<<"$overrides" | cut -c 1-12)}

# Each commit explores other cases, and the same ones each time. Setting MGMT_SEED repeats the run of another commit.
MGMT_SEED=${MGMT_SEED:-$((16#$(git rev-parse HEAD | cut -c 1-12)))}
export MGMT_SEED PROPTEST_RNG_SEED=$MGMT_SEED

die() {
  echo "$0: $*" >&2
  exit 1
}

[[ $MGMT_SEED =~ ^(0|[1-9][0-9]{0,17})$ ]] || die "MGMT_SEED must be up to 18 digits without a leading zero, but is '$MGMT_SEED'"

# `cargo test` succeeds when a filter selects nothing. This does not.
run_tests() (
  log=$(mktemp)
  trap 'rm "$log"' EXIT
  cargo test --locked --no-fail-fast "$@" 2>&1 | tee "$log"
  grep -qE '^test result: ok\. [1-9]' "$log" || die "no test has run: cargo test $*"
)

# run_recorded BINARY [--again] SCOPE lab|program [ARGUMENTS OF THE TEST PROGRAM]
# The tests get a copy of the binary, because a build may replace the original while they run.
run_recorded() (
  copy=$TARGET/ci/tests-$$/mgmt
  trap 'rm -rf "${copy%/*}"' EXIT
  install -D "$1" "$copy"
  MGMT_BIN=$copy .ci/results.py test "${@:2}"
)

# build_last_release [--dist]
build_last_release() {
  MGMT_LAST_RELEASE=$(.ci/old-release "$@" last)
  export MGMT_LAST_RELEASE
}

require_static() {
  file --brief "$1" | grep -E 'static-pie linked|statically linked' || die "$1 is not static"
}

install_packages() {
  ((EUID == 0)) || die "the lab mounts file systems and boots hosts: run this as root, on a machine for tests"
  # The lab downloads packages too, so the lists must be fresh.
  flock /var/lib/apt/lists apt-get update -qq
  install_missing strace util-linux e2fsprogs xfsprogs procps psmisc python3 graphviz file iproute2 nftables iptables \
    systemd-sysv dbus libpam-systemd packagekit packagekit-tools polkitd dpkg-dev mmdebstrap btrfs-progs ntfs-3g \
    openssh-client git curl gnupg age zstd bindfs python3-jsonschema python3-yaml acl attr libcap2-bin rpm lintian chromium \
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

# conda_program PACKAGE [PROGRAM]: installs a program from conda-forge. Fails without micromamba.
conda_program() {
  command -v micromamba >/dev/null && mkdir -p "$CACHE/tools/bin" &&
    micromamba create --yes --quiet --prefix "$CACHE/conda-$1" --channel conda-forge "$1" &&
    ln -sf "$CACHE/conda-$1/bin/${2:-$1}" "$CACHE/tools/bin"
}
