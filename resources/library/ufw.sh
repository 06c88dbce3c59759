# shellcheck shell=sh disable=SC2034,SC2154,SC3043 # The scripts share these variables, and every sh has `local`.
# What `ufw` and `ufw_rule` share. Rules are read from the files of ufw, and changed by its command, for each family (4, 6) apart.
#
# A tuple is a rule as ufw saves it: ACTION PROTOCOL PORT TO SOURCE_PORT FROM [PROFILE SOURCE_PROFILE] WAY [comment=HEX].
# A record is a tuple with its place: FAMILY|NUMBER|TUPLE|TUPLE OF THE NEXT RULE.

is_yes() { [ "$1" = yes ] || [ "$1" = YES ]; }

# Starts `get` again under the lock of ufw. A command that is half done looks like damage: `ufw reload` disables the firewall first.
# `flock` takes another type of lock, and ufw brings Python.
lock_for_get() {
  [ -z "${UFW_IS_LOCKED:-}" ] && [ -w /run ] || return 0
  UFW_IS_LOCKED=1 exec python3 -ISc '
import fcntl, os, signal, sys
def give_up(*_):
    print("another ufw command holds /run/ufw.lock: it may be waiting at a prompt", file=sys.stderr)
    sys.exit(75)
signal.signal(signal.SIGALRM, give_up)
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
lock = os.open("/run/ufw.lock", os.O_RDONLY | os.O_CREAT, 0o600)
os.set_inheritable(lock, True)
signal.alarm(30)
fcntl.lockf(lock, fcntl.LOCK_SH)
signal.alarm(0)
os.execv("/bin/sh", ["sh", sys.argv[1], "get"])' "$0"
}

read_settings() {
  # shellcheck source=/dev/null # A file of the host.
  . /etc/default/ufw
  # shellcheck source=/dev/null # A file of the host.
  . /etc/ufw/ufw.conf
  families=4
  if is_yes "${IPV6:-}" && [ -d /proc/sys/net/ipv6 ]; then families='4 6'; fi
}

# Sets $tuple to the rule of the present `ufw_rule`. $1 stands for the address `any`.
make_tuple() {
  local route='' way="$p_direction${p_interface:+_$p_interface}" to="${p_to#any}" from="${p_from#any}"
  if [ "$p_direction" = routed ]; then
    route=route: way=${p_interface:+in_$p_interface${p_out_interface:+!}}${p_out_interface:+out_$p_out_interface}
  fi
  tuple="$route$p_action $p_protocol $p_port ${to:-$1} any ${from:-$1} ${way:-in}"
}

declared='' declared_count=0
declare_rule() { make_tuple any; declared=$declared$tuple$newline declared_count=$((declared_count + 1)); }

# Runs the awk program $1 on the rules in $declared, which are 1 to `declared`, and the saved ones, `first[FAMILY]` to `last[FAMILY]`.
# The first line of the output shows whether awk has read all declared rules.
with_rules() {
  local captured
  capture awk -v families="$families" '
    function binary(number, width,   text) {
      for (text = ""; width--; number = int(number / 2)) text = number % 2 text
      return text
    }
    # A network as the bits of its prefix, which are the same in every spelling.
    function bits(network,   part, group, groups, i, j, text) {
      if (network == "any") return "b"
      split(tolower(network), part, "/")
      if (part[1] !~ /:/) {
        split(part[1], group, ".")
        for (i = 1; i <= 4; i++) text = text binary(group[i], 8)
      } else {
        while (split(part[1], group, ":") < 8 && sub(/::/, ":::", part[1])) continue
        groups = split(part[1], group, ":")
        for (i = 1 + (groups > 8 && group[1] == ""); i <= groups && length(text) < 128; i++)
          for (j = 1; j <= 4; j++)
            text = text binary(index("123456789abcdef", substr("0000" group[i], length(group[i]) + j, 1)), 4)
      }
      return "b" (part[2] == "" ? text : substr(text, 1, part[2]))
    }
    # The number of ports that are in both lists.
    function shared(a, b,   left, right, i, j, x, y, m, n, low, high, sum) {
      split(a == "any" ? "1:65535" : a, left, ",")
      split(b == "any" ? "1:65535" : b, right, ",")
      for (i in left) for (j in right) {
        m = split(left[i], x, ":"); n = split(right[j], y, ":")
        low = x[1] > y[1] ? x[1] : y[1]; high = x[m] < y[n] ? x[m] : y[n]
        if (low <= high) sum += high - low + 1
      }
      return sum + 0
    }
    function interface(side,   name) {
      name = "!" $NF
      if (!sub(".*!" side "_", "", name)) return ""
      sub(/!.*/, "", name)
      return name
    }
    function phrase(lead, value) { return value ~ /^(any|-|.*\/0)?$/ ? "" : lead value }
    function parse(r,   key) {
      tuple[r] = $0; sub(/ comment=.*/, "")
      action[r] = $1; sub(/_.*/, "", action[r])
      chain[r] = sub(/^route:/, "", action[r]) ? "route" : $NF ~ /^in/ ? "in" : "out"
      opens[r] = action[r] ~ /allow|limit/
      protocol[r] = $2; port[r] = $3; ports[r] = shared($3, $3); source_port[r] = $5
      to[r] = bits($4); from[r] = bits($6); inlet[r] = interface("in"); outlet[r] = interface("out")
      path[r] = chain[r] FS inlet[r] FS outlet[r] FS from[r] FS to[r] FS $5
      its_families[r] = ($4 $6) ~ /:/ ? "6" : ($4 $6) ~ /\./ ? "4" : families
      # The entries of a profile are one rule for ufw. The first one stands for them.
      key = NF == 9 ? its_families[r] FS path[r] FS $7 FS $8 : r
      if (!(key in head_of)) head_of[key] = r
      entries[head[r] = head_of[key]]++
      words[r] = (chain[r] == "route" ? "route " : "") action[r] (chain[r] == "out" ? " out " : " ") \
        (NF == 9 && $7 != "-" ? $7 : $3 phrase("/", $2)) phrase(" from ", $6) phrase(" from port ", $5) phrase(" to ", $4) \
        phrase(" on ", inlet[r]) phrase(chain[r] == "route" ? " out on " : " on ", outlet[r])
      gsub(/%20/, " ", words[r])
    }
    function read_saved(family,   file, status) {
      file = "/etc/ufw/user" (family == 6 ? 6 : "") ".rules"
      first[family] = rules + 1
      while (families != "" && (status = (getline <file)) > 0)
        if (sub(/^### tuple ### /, "")) { parse(++rules); count[family] += head[rules] == rules }
      last[family] = rules + 0
      if (status < 0 && index(families, family)) { print "cannot read " file | "cat >&2"; exit 1 }
    }
    # Whether the declared rule d and the saved rule r match the same packets.
    function is_same(d, r) {
      return path[d] == path[r] && protocol[d] == protocol[r] && index(its_families[d], its_families[r]) &&
        ports[d] == ports[r] && shared(port[d], port[r]) == ports[d] && entries[head[r]] == 1
    }
    # The next rule of a record is one that stays.
    function record(r, leaving,   family, after) {
      family = its_families[r]
      for (after = r + 1; after <= last[family] && (head[after] in leaving); after++) continue
      return family "|" (r - first[family] + 1) "|" tuple[r] "|" (after <= last[family] ? tuple[after] : "")
    }
    # The number for `ufw insert` that puts a rule before r. ufw counts entries, but refuses more than the number of its rules.
    function position(r,   family, number) {
      family = its_families[r]; number = r - first[family] + 1
      return (family == 6 ? count[4] : 0) + (number < count[family] ? number : count[family])
    }
    # In mawk 20260302, the pattern `NF` would never match here.
    /./ { parse(declared = ++rules) }
    END { read_saved(4); read_saved(6); print declared + 0 }
  '"$1" <<END
$declared
END
  case $captured in
    "$declared_count") ;;
    "$declared_count$newline"*) printf '%s\n' "${captured#*"$newline"}" ;;
    *) abort 'awk did not read the declared rules: install another awk, such as gawk' ;;
  esac
}

# call_ufw VERB TUPLE [COMMENT]. The verb is empty, `delete` or `insert NUMBER`. A comment in the tuple wins.
call_ufw() {
  local verb="$1" comment="${3:-}" action protocol port to source_port from profile source_profile way
  case $2 in *' comment='*) comment=$(printf %s "${2#* comment=}" | tr a-f A-F | basenc --base16 --decode) ;; esac
  read -r action protocol port to source_port from profile source_profile way <<END
${2% comment=*}
END
  [ -n "$way" ] || way=$profile profile=- source_profile=-
  case $action in route:*) action=${action#*:} && set -- route ;; *) set -- ;; esac
  # shellcheck disable=SC2086 # The verb has up to two words.
  set -- "$@" $verb "${action%_*}"
  case $way in
    *!*) way=${way#in_} && set -- "$@" in on "${way%!*}" out on "${way#*!out_}" ;;
    *_*) set -- "$@" "${way%%_*}" on "${way#*_}" ;;
    out) set -- "$@" out ;;
  esac
  case $action in *_*) set -- "$@" "${action#*_}" ;; esac
  set -- "$@" from "$from"
  if [ "$source_profile" != - ]; then set -- "$@" app "$(echo "$source_profile" | sed 's/%20/ /g')"
  elif [ "$source_port" != any ]; then set -- "$@" port "$source_port"
  fi
  set -- "$@" to "$to"
  if [ "$profile" != - ]; then set -- "$@" app "$(echo "$profile" | sed 's/%20/ /g')"
  elif [ "$port" != any ]; then set -- "$@" port "$port"
  fi
  [ "$protocol" = any ] || [ "$profile$source_profile" != -- ] || set -- "$@" proto "$protocol"
  [ "$verb" = delete ] || set -- "$@" ${comment:+comment "$comment"}
  change_rules "$@"
}

# Runs ufw so that a stopped firewall stays off, and a loaded one gets the change, whatever ufw.conf says.
change_rules() {
  local family
  if checked -1 iptables -w -S ufw-user-input >/dev/null 2>&1; then
    ufw "$@"
    is_yes "${ENABLED:-}" || for family in $families; do
      "ip${family#4}tables-restore" -w --noflush <"/etc/ufw/user${family#4}.rules"
    done
  elif is_yes "${ENABLED:-}"; then
    # ufw refuses changes while its chains are gone. It gets some in an empty network namespace.
    unshare --net sh -ec '
      iptables-restore -w </etc/ufw/user.rules
      [ ! -d /proc/sys/net/ipv6 ] || ip6tables-restore -w </etc/ufw/user6.rules
      ufw "$@"' - "$@"
  else
    ufw "$@"
  fi
}

delete_records() {
  printf '%s\n' "$1" | while IFS='|' read -r _ _ saved _; do [ -z "$saved" ] || call_ufw delete "$saved"; done
}

# Puts each missing rule back before its next one. Its number counts only if that has gone, because each ban shifts the numbers.
restore_records() {
  local family number saved next place misplaced=''
  while IFS='|' read -r family number saved next; do
    [ -n "$saved" ] || continue
    place=$(family=$family number=$number saved=$saved next=$next with_rules '
      END {
        f = ENVIRON["family"]; place = first[f] + ENVIRON["number"] - 1
        for (r = first[f]; r <= last[f]; r++) {
          if (tuple[r] == ENVIRON["saved"]) exit
          if (tuple[r] == ENVIRON["next"]) place = r
        }
        if (ENVIRON["next"] == "" || place > last[f]) print "last"
        else print position(place), (place - first[f] < count[f] ? "exact" : "early")
      }')
    case $place in
      last) call_ufw '' "$saved" ;;
      ?*) call_ufw "insert ${place% *}" "$saved" ;;
    esac
    [ "${place#* }" != early ] || misplaced=$saved
  done <<END
$1
END
  [ -z "$misplaced" ] || fail "the rule \"$misplaced\" was restored, but ufw rejected its old position: check \`ufw status numbered\`"
}
