# shellcheck shell=bash
# The side of the harness that runs on the host. The first three functions are meant for cases.

apply() {
  printf 'resources:\n  %s\n' "${1//$'\n'/$'\n  '}" >/srv/site/graph.yaml
  mgmt apply /srv/site/graph.yaml
}

# keep_running NAME COMMAND...: now, and after each boot.
keep_running() {
  printf '[Service]\nExecStart=/usr/bin/env %s\n[Install]\nWantedBy=multi-user.target\n' "${*:2}" >"/etc/systemd/system/$1.service"
  systemctl enable --quiet --now "$1"
}

# suspend_process PID: returns when SIGSTOP has taken effect. Threads stop one by one.
suspend_process() {
  kill -STOP "$1"
  while grep -hs ^State /proc/"$1"/task/*/status | grep -v stopped >/dev/null; do sleep 0.1; done
}

# interrupt_apply SIGNAL CONDITION: once the condition holds, sends the signal to the script that the `apply` in the
# background is running. Its mgmt makes no further attempt.
interrupt_apply() {
  local mgmt script
  until eval "$2"; do
    kill -0 $! || { echo "apply has ended before: $2"; return 1; }
    sleep 0.3
  done
  mgmt=$(pgrep -ox mgmt)
  script=$(pgrep -oP "$mgmt")
  # Otherwise it would reap the script.
  suspend_process "$mgmt"
  kill -"$1" "$script"
  while grep ^State "/proc/$script/status" | grep -qv zombie; do sleep 0.3; done
  kill -KILL "$mgmt"
  wait
}

laws_start_agent() { systemd-run --quiet --collect --unit mgmt /usr/local/bin/mgmt run "$@"; }

# Sets `processes` to those of the agent, each with the page faults of its ended children, and `ticks` to their CPU time.
laws_sample() {
  local pid stat fields
  processes='' ticks=0
  while read -r pid; do
    processes+=" $pid"
    read -r stat 2>/dev/null <"/proc/$pid/stat" || continue
    read -ra fields <<<"${stat##*) }"
    processes+=":${fields[8]}" ticks=$((ticks + fields[11] + fields[12]))
  done </sys/fs/cgroup/system.slice/mgmt.service/cgroup.procs
}

# laws_rests SECONDS: no process of the agent starts or ends, and together they compute for at most 20 ms.
laws_rests() {
  laws_sample
  local first_processes=$processes first_ticks=$ticks
  sleep "$1"
  laws_sample
  echo "processes$first_processes became$processes, in $((ticks - first_ticks)) ticks"
  [[ $processes && $processes == "$first_processes" ]] && ((ticks - first_ticks <= 2))
}

# Puts `failing-tool` in the place of these programs, and answers its questions with the function `laws_judge`.
laws_break_tools() {
  local tool path state before
  before=$(laws_judge 2>&1)
  mkdir /usr/lib/laws/real
  mkfifo -m 666 /run/laws/{question,answer}
  for tool; do
    path=$(type -P "$tool") || { echo "there is no tool $tool"; return 1; }
    if [[ -L $path ]]; then ln -s "$(readlink -f "$path")" "/usr/lib/laws/real/${path##*/}"; else cp -p "$path" /usr/lib/laws/real; fi
    cp --remove-destination /usr/lib/laws/failing-tool "$path"
  done
  exec 5<>/run/laws/question 6<>/run/laws/answer
  echo >/run/laws/armed
  while read -r tool <&5; do
    if [[ ! -s /run/laws/armed ]]; then echo pass >&6; continue; fi
    : >/run/laws/armed
    state=$(laws_judge 2>&1)
    if [[ $state == "$before" ]]; then echo >/run/laws/armed; echo pass; else echo "$tool" >/run/laws/failed-tool; echo fail; fi >&6
  done &
}

# fill_disk DIRECTORY: puts it on a full disk of its own, until `free_disk`.
fill_disk() {
  mkdir /run/laws/disk
  mount -t tmpfs -o size=2m full /run/laws/disk
  cp -a "$1" /run/laws/disk/data
  mount --bind /run/laws/disk/data "$1"
  ! cat /dev/zero >/run/laws/disk/filler
}
free_disk() { rm /run/laws/disk/filler; }

# Puts `breakable-helper` before every program in the search path.
laws_wrap_helpers() {
  local programs=(/usr/bin/* /usr/sbin/*)
  mkdir /run/laws/broken
  install -m 666 /dev/null /run/laws/helpers
  cd /usr/local/sbin || return
  tee -- "${programs[@]##*/}" </usr/lib/laws/breakable-helper >/dev/null
  /usr/bin/chmod +x ./*
}

# Gives the commands that follow the umask of a login.
# shellcheck source=/dev/null
laws_log_in() { [[ ! -e /etc/profile.d/hardening.sh ]] || . /etc/profile.d/hardening.sh; }
