# shellcheck shell=sh disable=SC2034 # The kinds read the constants.
# What `container` and `docker_container` share: published ports, and when a container counts as working.
# Each kind defines `is_up` and `health`, and sees `ufw` and `ufw_rule`.

# A program that refuses its settings runs for a moment.
START_SECONDS=3
# How long a replacement waits for its health check. With the default settings, the third failure comes after 90 s.
HEALTH_SECONDS_MAX=120
# How long a crash counts against a container.
CRASH_MINUTES=5

# Prints ADDRESS PORT PROTOCOL for the outer side of each published port. Port 0 is one that is chosen at the start.
outer_ports() {
  printf '%s\n' "$1" | awk -F '[:/]' 'NF {
    if (!/\//) $0 = $0 "/tcp"
    if (!/:/) $0 = ":" $0
    address = $0; sub(/:?[^:]*:[^:]*$/, "", address); gsub(/\[|\]/, "", address)
    last = split($(NF - 2), range, "-")
    for (port = range[1] + 0; port <= range[last] + 0; port++) print (address == "" ? "0.0.0.0" : address), port, $NF
  }'
}

# require_free_ports CGROUP [PORTS]: fails if a wanted port is taken, except by the present container, which has this in the path of
# its cgroup or publishes these ports. Without `ss`, only the start finds out.
require_free_ports() {
  if [ -z "$p_ports" ] || [ "$p_state" != running ] || has_line "$p_networks" host || ! command -v ss >/dev/null; then return 0; fi
  sockets=$(output_of ss --listening --numeric --tcp --udp --processes)
  taken=$({ outer_ports "${2:-}" | sed 's/^/own /'; outer_ports "$p_ports" | sed 's/^/wanted /'; printf '%s\n' "$sockets"; } | awk -v own="$1" '
    $1 == "own" { is_own[$3 "/" $4] = 1; next }
    $1 == "wanted" { wanted[$3 "/" $4] = wanted[$3 "/" $4] " " $2 " "; next }
    {
      address = port = $5; sub(/.*:/, "", port); port = port "/" $1; gsub(/\[|\]|%.*|:[0-9]+$/, "", address)
      if (!(port in wanted) || port in is_own || !match($0, /pid=[0-9]+/)) next
      overlaps = address == "0.0.0.0" ? wanted[port] ~ /\./ : address ~ /^[0-9.]+$/ && index(wanted[port], " 0.0.0.0 ")
      if (address != "*" && !overlaps && !index(wanted[port], " " address " ")) next
      file = "/proc/" substr($0, RSTART + 4, RLENGTH - 4) "/cgroup"; groups = ""
      while ((getline line <file) > 0) groups = groups line
      close(file)
      if (groups != "" && !(own != "" && index(groups, own))) { split($0, word, "\""); print port " is in use by " word[2]; exit }
    }')
  [ -z "$taken" ] || fail "port $taken: stop that program, or choose another port"
}

read_declared_ufw() { ufw_state=$p_state ufw_policy=${p_incoming:-$ufw_policy}; }
# In the format of /etc/ufw/user.rules.
print_declared_rule() { echo "### tuple ### $p_action $p_protocol $p_port $p_to any $p_from $p_direction${p_interface:+_$p_interface}"; }

# note_ufw_bypass PORTS: packets for a published port are forwarded, so no rule for incoming ones sees them. That does no harm
# where ufw would admit everybody.
note_ufw_bypass() {
  [ -n "$1" ] && [ "$p_state" = running ] || return 0
  ufw_state=disabled ufw_policy=deny
  if grep -qsE '^ENABLED="?yes' /etc/ufw/ufw.conf; then ufw_state=enabled; fi
  if grep -qsE '^DEFAULT_INPUT_POLICY="?ACCEPT' /etc/default/ufw; then ufw_policy=allow; fi
  each_seen ufw read_declared_ufw
  [ "$ufw_state" = enabled ] || return 0
  bypassing=$({
    for rules in /etc/ufw/user.rules /etc/ufw/user6.rules; do [ ! -r $rules ] || cat $rules; done
    each_seen ufw_rule print_declared_rule
    outer_ports "$1" | sed 's/^/published /'
  } | awk -v policy="$ufw_policy" '
    function covers(list, port,   n, part, range, last) {
      for (n = split(list, part, ","); n; n--) {
        last = split(part[n], range, ":")
        if (list == "any" || port >= range[1] + 0 && port <= range[last] + 0) return 1
      }
    }
    $2 == "tuple" && $4 !~ /^route/ {
      sub(/ comment=.*/, "")
      is_for_all = $7 $8 $9 $NF ~ /^(any|0\.0\.0\.0\/0)+in$/
      if ($NF !~ /^in/ || $4 ~ /^(allow|absent)/ && !is_for_all) next
      action[++count] = $4; protocol[count] = $5; ports[count] = $6
    }
    $1 == "published" && $2 !~ /^(127\.|::1$)/ && !seen[$3, $4]++ {
      is_open = policy == "allow"
      for (i = 1; i <= count; i++) {
        if (protocol[i] != "any" && protocol[i] != $4 || !covers(ports[i], $3 + 0)) continue
        if (!(is_open = action[i] ~ /^allow/)) break
      }
      if (!is_open && ++found <= 6) printf "%s%s", (found > 1 ? ", " : ""), (found == 6 ? "..." : ($3 ? $3 : "random") "/" $4)
    }')
  [ -z "$bypassing" ] || echo "!note=published port $bypassing bypasses the rules of ufw for incoming connections, so other hosts" \
    'may reach it. A ufw `deny` rule cannot close the port: to keep it local, prefix it with `127.0.0.1:`.' \
    'If the port is meant to be public, allow it for everyone in ufw'
}

report_loss() { echo '!loses=the files in the container that are not in a volume'; }

# report_condition CRASHES LOG_COMMAND: for a container that runs as declared, which a new one would not cure.
report_condition() {
  if [ "$1" -gt 1 ]; then echo "!error=the container keeps crashing: see \`$2\`"
  elif [ "$(health)" = unhealthy ]; then echo "!error=the container is unhealthy: see \`$2\`"
  elif [ "$1" = 1 ]; then echo "!note=the container crashed and was restarted: see \`$2\`"
  fi
}

# verify_start REPLACES_WORKING LOG_FUNCTION. Only the successor of a working container has to become healthy: the health of a first one
# may depend on later resources.
verify_start() {
  deadline=$(($(date +%s) + HEALTH_SECONDS_MAX))
  while sleep $START_SECONDS; do
    is_up || fail "the container exited immediately after starting: $($2)"
    $1 || return 0
    case $(health) in
      unhealthy) fail "the new container is unhealthy: $($2)" ;;
      starting) [ "$(date +%s)" -lt $deadline ] || return 0 ;;
      *) return 0 ;;
    esac
  done
  fail 'the wait for the container was interrupted'
}

# Runs the command when the script ends, also by a signal. By then, nobody may read its output any more, and `fail` has changed IFS.
# shellcheck disable=SC2064 # The caller has quoted it.
at_exit() {
  trap "trap '' HUP INT TERM PIPE USR1 USR2; IFS='$IFS'; { $1; } >/dev/null" EXIT
  trap 'exit 1' HUP INT TERM PIPE
}
