# shellcheck shell=bash
# Prepares a host that has the sources of maker-repo in /srv/maker, and defines the checks of the stories.
set -eE
trap 'echo "failed: $BASH_COMMAND, at ${BASH_SOURCE[*]} $LINENO ${BASH_LINENO[*]}" >&2; tail -n 40 /tmp/out >&2' ERR
export DEBIAN_FRONTEND=noninteractive no_proxy='*'
WWW=/srv/maker/www SERVER=http://127.0.0.1:8000
# shellcheck disable=SC2034 # The stories read $OTHER.
MAKER=$(<$WWW/maker.fingerprint) OTHER=$(<$WWW/other.fingerprint)
# shellcheck disable=SC2034 # The stories read it.
SIGNED="url: '$SERVER/debian', suites: stable, key_url: '$SERVER/key.asc', fingerprint: '$MAKER'"

rm -rf /var/lib/mgmt /etc/mgmt /etc/apt/{sources.list,preferences,apt.conf}.d/* /var/lib/apt/lists/*_* /var/lib/man-db/auto-update
echo 'deb [trusted=yes] file:/srv/maker/distribution ./' >/etc/apt/sources.list
printf '[Socket]\nListenStream=127.0.0.1:8000\nAccept=yes\n' >/run/systemd/system/www.socket
printf '[Service]\nStandardInput=socket\nExecStart=-/bin/sh /srv/stories/answer.sh\n' >/run/systemd/system/www@.service
echo 'Acquire::Retries 0;' >/etc/apt/apt.conf.d/lab
systemctl daemon-reload
systemctl start www.socket
mkdir -p /srv/site

# graph KIND...: each argument is one kind with its list.
graph() { { echo resources: && printf '  %s\n' "$@"; } >/srv/site/graph.yaml; }
# package NAME [CONTROL_FIELDS [POSTINST]]: builds a package into the directory $WWW/flat.
package() {
  local tree=/tmp/trees/$1
  mkdir -p "$tree/DEBIAN" "$WWW/flat"
  printf '%b\n' "Package: $1" 'Version: 1' 'Architecture: all' 'Maintainer: lab' "${2:-Depends: dpkg}" 'Description: x' >"$tree/DEBIAN/control"
  printf '#!/bin/sh\n%s\n' "${3:-}" | install /dev/stdin "$tree/DEBIAN/postinst"
  dpkg-deb --build "$tree" "$WWW/flat/$1_1_all.deb" >/dev/null
}
example() {
  sed "s|https://packages.example.com|$SERVER|; s|fingerprint: .*|fingerprint: '$MAKER'|" /srv/example/graph.yaml >/srv/site/graph.yaml
}
is() { [[ $1 == "$2" ]] || { echo "found '$1', expected '$2'" >&2 && false; }; }
# The last output has all of these texts.
shows() { for text; do grep -qF -- "$text" /tmp/out || { echo "not shown: $text" >&2 && false; }; done; }
lacks() { is "$(grep -F -- "$1" /tmp/out || true)" ''; }
plan() { mgmt plan /srv/site &>/tmp/out; shows "$@"; }
fails() { mgmt apply /srv/site &>/tmp/out && false; shows "$@"; }
refused() { mgmt validate /srv/site &>/tmp/out && false; shows "$@"; }
# A second run must change nothing.
apply() {
  mgmt apply /srv/site &>/tmp/out
  shows "$@"
  mgmt apply --detailed-exitcode /srv/site &>>/tmp/out
}
version() { dpkg-query -Wf '${db:Status-Status} ${Version}\n' "$@" 2>/dev/null | sed -n 's/^installed //p' | xargs; }
settings() { find /etc/apt -type f -printf '%m %u ' -exec sha256sum {} \; 2>&1 | sort; }
# apt warns of a doubled source, and fails on a conflict.
apt_is_content() { is "$(apt-get update -q 2>&1 | grep '^[WE]:' || true)" ''; }
eventually() {
  for _ in {1..400}; do eval "$1" && return; sleep 0.5; done
  journalctl -qu mgmt -n 30 >/tmp/out && false
}
converged() { mgmt status --local --json | grep '"in_desired_state": true' >/dev/null; }
start_service() {
  install -Dm 644 /srv/site/graph.yaml /etc/mgmt/graph.d/site.yaml
  mgmt setup &>/tmp/out
  eventually converged
}
