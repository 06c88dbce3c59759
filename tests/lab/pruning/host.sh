# shellcheck shell=bash
# The functions of the tests of pruning, on their host.
unset "${!MGMT_@}" "${!SUDO_@}" SSH_AUTH_SOCK SSH_CONNECTION
export LANG=C.UTF-8 no_proxy='*' DEBIAN_FRONTEND=noninteractive
trap 'echo "failed: $BASH_COMMAND"' ERR
umask 022
SITE=/srv/site.d
WAIT_SECONDS=120

prepare() {
  apt-get update -qq
  apt-get install -qq --no-install-recommends openssh-server sudo nginx cron busybox-static
  mkdir -p $SITE /srv/{keys,app} /etc/mgmt/{graph,agent}.d /etc/systemd/{system.conf.d,system/mgmt.service.d}
  for name in anna 0 1 2; do ssh-keygen -qt ed25519 -N '' -C "key-$name" -f "/srv/keys/$name"; done
  echo '%sudo ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/group
  echo 'a line of the host' >/srv/app/found.conf
  # A fast machine restarts units more often than systemd allows by default.
  printf '[Manager]\nDefaultStartLimitIntervalSec=0\n' >/etc/systemd/system.conf.d/lab.conf
  printf '[Service]\nEnvironment=MGMT_TEST_TIMER_DIVISOR=10\n' >/etc/systemd/system/mgmt.service.d/lab.conf
  # With anna, no other key or sudo rule is the last one.
  echo "{prune: lab, resources: {user: [{name: anna, groups: [sudo], authorized_keys: ['$(key anna)']}]}}" >$SITE/base.yaml
}

# ---- the site ----

key() { cat "/srv/keys/$1.pub"; }
save() { cat >/srv/saved && mv /srv/saved "$1"; }
describe() { echo "resources: {$1}" | save $SITE/story.yaml; }
apply() { describe "$1" && MGMT_TEST_TIMER_DIVISOR=10 mgmt apply $SITE "${@:2}"; }
start_service() { cp $SITE/* /etc/mgmt/graph.d && SITE=/etc/mgmt/graph.d && mgmt setup; }
# vhost NAME [DIRECTIVE]: nginx refuses two of them.
vhost() {
  echo "{path: /etc/nginx/conf.d/$1.conf, notify: 'svc[nginx]', content: 'server { listen 127.0.0.1:8080 default_server; ${2:-return 200 $1}; }'}"
}
nginx_svc() { echo '{name: nginx, state: running, check: /usr/sbin/nginx -t}'; }
# bob_by_hand KEY...
bob_by_hand() {
  useradd -m -G sudo,staff bob
  install -d -o bob ~bob/.ssh
  for name; do key "$name"; done | install -m 600 -o bob /dev/stdin ~bob/.ssh/authorized_keys
}

# ---- assertions ----

# prints WORDS COMMAND...
prints() {
  local output
  output=$("${@:2}" 2>&1 | tr -s '[:space:]' ' ')
  [[ ${output% } == "$1" ]] || { echo "\`${*:2}\` prints '$output', and not '$1'" && false; }
}
# says CODE PATTERN COMMAND...
says() {
  local output code=0
  output=$("${@:3}" 2>&1) || code=$?
  [[ $code == "$1" && $output =~ $2 ]] || { echo "\`${*:3}\` should exit with $1 and say '$2'. It exits with $code: $output" && false; }
}
eventually() {
  local end=$((SECONDS + WAIT_SECONDS))
  until "$@" >/run/attempt 2>&1; do
    ((SECONDS < end)) || { echo "never: $*"; cat /run/attempt; mgmt status --local; return 1; }
    sleep 0.1
  done
}
is_settled() { [[ $(mgmt status --local --json | grep -oE '"(converged|in_desired_state)": ?true' | sort -u | wc -l) == 2 ]]; }

# ---- judges ----

# logins USER: for each of the keys 0, 1 and 2, `root` if sudo works too, `user`, or `refused`.
logins() {
  for number in 0 1 2; do
    ssh -F none -i /srv/keys/$number -o BatchMode=yes -o StrictHostKeyChecking=no -o KexAlgorithms=curve25519-sha256 \
      "$1@127.0.0.1" 'sudo -n whoami || echo user' 2>/dev/null || echo refused
  done
}
page() { curl -s "127.0.0.1:${1:-8080}" || echo closed; }
expiry() { getent shadow "$1" | cut -d: -f8; }
units() { systemctl list-units --plain --no-legend "$@" | awk '{print $1, $3}'; }
remnants() { mgmt prune --json | standings; }
planned_remnants() { mgmt plan --json $SITE 2>/dev/null | standings; }
standings() { python3 -c 'import json, sys; [print(it["resource"], it["standing"]) for it in json.load(sys.stdin)["remnants"]]'; }

# All that the edits of `edits.rs` can touch, without the order of lines.
survey() {
  local places=(/srv/app /etc/nginx/conf.d /etc/systemd/system)
  # The rescue units belong to a version on trial, and their timer brings its directory along.
  find "${places[@]}" ! -name 'mgmt-rescue.*' ! -name timers.target.wants -printf '%p %y %m %u %l\n'
  grep -r --exclude 'mgmt-rescue.*' '' "${places[@]}"
  crontab -l 2>/dev/null | sed 's/^/crontab: /'
  units 'unit*' 'mgmt-job*.timer' nginx.service ssh.service
  systemctl list-unit-files --no-legend 'unit*' 'mgmt-job*' | tr -s ' '
  pgrep -ax flock | cut -d' ' -f2-
  ss -Hltn 'sport >= 8000 and sport < 9000' | awk '{print $4}' | while IFS=: read -r _ port; do echo "$port: $(page "$port")"; done
  for person; do echo "$person: $(logins "$person" | xargs)"; done
}

# ---- deploys ----

become_site() {
  eventually mgmt deploy keys init prod --key /srv/keys/anna.pub -i /srv/keys/anna
  mgmt obey "$(grep -om1 'prod:SHA256:[A-Za-z0-9+/]*' /run/attempt)"
  eventually says 0 '1 host' mgmt deploy status
}
