# shellcheck shell=sh
# Runs in the virtual machine of reboots.rs: examples/base-system with its kernel modules and its swap file.
# A step prints `passed: STEP` only if all its checks hold.
export HOME=~root
failures=0

failed() { echo "FAILED: $*"; failures=$((failures + 1)); }
expect() { output=$(eval "$1" 2>&1 | xargs); [ "$output" = "$2" ] || failed "\`$1\` prints '$output', not '$2'"; }
graph() { echo "resources: {$1}" >/srv/lab/case.yaml; }
apply() { graph "$1"; mgmt apply /srv/lab/case.yaml || failed "$1"; }
is_right() { mgmt plan --detailed-exitcode "$1" || failed "the plan of $1 is not empty"; }

refused() {
  graph "$1"
  if mgmt apply /srv/lab/case.yaml >/run/output 2>&1 || ! grep -F "$2" /run/output; then failed "$1: $(cat /run/output)"; fi
}

probes_hold() {
  grep -q '^br_netfilter ' /proc/modules && ! grep -q '^sctp ' /proc/modules && grep -q '^/swapfile ' /proc/swaps &&
    [ "$(stat -c '%a %s' /swapfile)" = '600 268435456' ] && [ "$(grep -c swapfile /etc/fstab)" = 1 ] &&
    [ "$(cat /etc/modules-load.d/*.conf | grep -c '^br.netfilter')" = 1 ]
}

wait_for_repair() {
  for _ in $(seq 100); do
    if probes_hold && mgmt status --local --json | grep -q '"in_desired_state": true'; then return; fi
    sleep 2
  done
  failed "no repair after $1: $(mgmt status --local)"
}

# The agent is suspended until the probes have seen the damage.
damage() {
  kill -STOP "$agent"
  eval "$1"
  if probes_hold; then failed "no probe notices $1"; fi
  kill -CONT "$agent"
  wait_for_repair "$1"
}

fresh() {
  mgmt plan /srv/site | tee /run/plan
  expect 'grep -o "plan: [0-9]* would change" /run/plan' 'plan: 7 would change'
  expect 'swapon --show; grep br_netfilter /proc/modules' ''
  mgmt apply /srv/site
  probes_hold || failed 'the first run'
  is_right /srv/site
  if modprobe sctp; then failed 'a blocked module was loaded'; fi

  systemd-run --unit agent mgmt run /srv/site
  agent=$(systemctl show --value -p MainPID agent)
  wait_for_repair 'the start'
  damage 'swapoff /swapfile'
  damage 'swapoff /swapfile; rm /swapfile'
  damage 'chmod 644 /swapfile'
  damage 'sed -i /swapfile/d /etc/fstab'
  damage 'rmmod br_netfilter'
  damage 'rm /etc/modules-load.d/mgmt-*'
  mgmt events --local --json --last 1000 >/run/events
  expect 'grep -c \"poll\" /run/events' 0
  systemctl stop agent
}

made_by_hand() {
  apply 'swap_file: [{path: /swapfile, state: absent}], kernel_module: [{name: br_netfilter, state: absent}, {name: sctp, state: absent}]'
  expect 'swapon --show; grep -E "swapfile|br_netfilter" /etc/fstab /proc/modules; find /etc/mod* -name "mgmt-*"' ''
  (umask 077; fallocate -l 256M /swapfile)
  mkswap /swapfile
  printf '//swapfile\tswap\tswap\tpri=5' >>/etc/fstab
  swapon --all
  echo br-netfilter >>/etc/modules
  modprobe br-netfilter
  echo 'install sctp /bin/true' >/etc/modprobe.d/hardening.conf
  probes_hold || failed 'the setup by hand'
  is_right /srv/site
}

swap_cases() {
  echo orders >/srv/data
  ln -s data /srv/link
  refused 'swap_file: [{path: /srv/link, size: 8M}]' 'is not a swap file'
  refused 'swap_file: [{path: /srv/data, state: absent}]' 'is not a swap file'
  expect 'cat /srv/data' orders
  refused 'swap_file: [{path: /swapfile, size: 100G}]' 'make room'
  probes_hold || failed 'a size that does not fit'
  apply 'swap_file: [{path: /swapfile, size: 64M}, {path: /srv/second, size: 8M}]'
  expect 'swapon --noheadings --show=name,size,prio | sort' '/srv/second 8M -2 /swapfile 64M 5'
  expect 'findmnt --fstab --noheadings --types swap --output source' '//swapfile /srv/second'
}

module_cases() {
  refused 'kernel_module: [{name: sctp}]' 'is blocked in modprobe.d'
  refused 'kernel_module: [{name: brigde}]' 'has no module brigde'
  refused 'kernel_module: [{name: bridge, state: absent}]' 'is in use'
  refused 'kernel_module: [{name: ipv6, state: blocked}]' 'is built into the kernel'
  modprobe --remove loop
  apply 'kernel_module: [{name: loop, options: [max-loop=3]}, {name: ipv6}, {name: br-netfilter, state: blocked}, {name: unheard, state: blocked}]'
  expect 'cat /sys/module/loop/parameters/max_loop' 3
  expect 'grep -h br.netfilter /etc/modules /proc/modules' '# br-netfilter'
  # An alias of loop.
  graph 'kernel_module: [{name: block-major-7-0}]'
  is_right /srv/lab/case.yaml
  apply 'kernel_module: [{name: loop, options: []}]'
  expect 'modprobe --showconfig | grep "^options loop"' ''
}

rebooted() {
  probes_hold || failed 'the reboot'
  is_right /srv/site
  made_by_hand
  swap_cases
  module_cases
}

"$1"
[ "$failures" != 0 ] || echo "passed: $1"
