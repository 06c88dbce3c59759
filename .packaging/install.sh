#!/bin/sh
# Installs or upgrades mgmt from its tarball, where there is no package. `mgmt setup --remove` undoes it.
set -eu
die() { echo "install.sh: $*" >&2; exit 1; }
usage() {
  echo "usage: install.sh [--dry-run] [TARBALL]"
  echo "TARBALL is a file or an https URL, with TARBALL.sha256 beside it. Default: the one beside this script."
  exit "$1"
}
fetch() {
  case $1 in
    https://*) curl --fail --silent --show-error --location --proto '=https' --output "$2" "$1" ;;
    *://*) die "$1: only https URLs are allowed, because the binary runs as root" ;;
    *) cp -- "$1" "$2" ;;
  esac || die "cannot get $1"
}

# In a function, so that a script that was cut short does nothing.
main() {
  dry_run=false tarball=''
  for argument; do
    case $argument in
      --dry-run) dry_run=true ;;
      -h | --help) usage 0 ;;
      -*) usage 64 >&2 ;;
      *) [ -z "$tarball" ] || usage 64 >&2; tarball=$argument ;;
    esac
  done
  if [ -z "$tarball" ]; then
    set -- "$(dirname "$0")"/mgmt-*-"$(uname -m)"-linux.tar.xz
    if [ $# = 1 ] && [ -f "$1" ]; then tarball=$1; else usage 64 >&2; fi
  fi
  $dry_run || [ "$(id -u)" = 0 ] || die "only root can install a service: use sudo"
  command -v xz >/dev/null || die "xz is missing: install the package xz-utils (Debian, Ubuntu) or xz"
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  trap 'exit 1' HUP INT TERM
  fetch "$tarball" "$work/tarball"
  fetch "$tarball.sha256" "$work/sum"
  sum=$(sha256sum <"$work/tarball" | cut -c1-64)
  grep -qi "$sum" "$work/sum" || die "$tarball does not match its checksum: download it again"
  echo "checksum verified: $sum"
  if $dry_run; then
    echo "would unpack it and run 'mgmt setup', which writes /usr/local/bin/mgmt, /etc/mgmt and"
    echo "/etc/systemd/system/mgmt.service, and starts the service. Nothing was changed."
    return
  fi
  tar -xJf "$work/tarball" -C "$work" --strip-components=1 --no-same-owner
  "$work/mgmt" --version || die "cannot run mgmt: is it built for $(uname -m)? If $work is noexec, set TMPDIR"
  "$work/mgmt" setup
}
main "$@"
