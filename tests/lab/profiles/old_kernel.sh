# shellcheck shell=bash
# Runs in the emulated machine, and prints each finding below a heading. old_kernel.rs compares them.
export HOME=/root
cd /srv || exit

# report NAME COMMAND
report() { printf '== %s\n%s\n== log\n' "$1" "$(eval "$2" 2>&1 | xargs)"; }
# await COMMAND: an emulated machine is slow.
await() { for _ in {1..120}; do eval "$1" && return; sleep 1; done; }

mkdir -p source/a old/a owned/a busy/mounted data
echo leaf | tee source/a/leaf old/a/leaf owned/a/leaf >/dev/null
echo precious >data/file
mount --bind data busy/mounted
tar -czf source.tar.gz source
printf '[Service]\nExecStart=/bin/sleep infinity\n' >/etc/systemd/system/labd.service

cat >graph.yaml <<END
resources:
  file:
  - {path: /srv/file, content: one, owner: www-data, mode: '0640'}
  - {path: /srv/copy/, source: /srv/source/, recurse: true, state: exists}
  - {path: /srv/old/, state: absent, recurse: true, force: true}
  - {path: /srv/owned/, owner: www-data, recurse: true, state: exists}
  archive: [{path: /srv/unpacked, source: /srv/source.tar.gz}]
  line: [{name: line, path: /srv/lines, line: added, create: true}]
  exec: [{name: touch, cmd: touch /tmp/ran, user: www-data, creates: /tmp/ran}]
  svc: [{name: labd, state: running}]
  mount: [{name: /mnt, device: tmpfs, fstype: tmpfs}]
  sysctl: [{name: vm.swappiness, value: 11}]
  password: [{path: /srv/password}]
END
report kernel 'uname -r | cut -d . -f 1,2'
mgmt apply graph.yaml
report file 'stat -c "%U %a" file; cat file'
report 'copied tree' 'cat copy/a/leaf'
report 'removed tree' '[ -e old ] || echo gone'
report 'owner of a tree' 'stat -c %U owned/a/leaf'
report archive 'cat unpacked/source/a/leaf'
report line 'cat lines'
report command 'stat -c %U /tmp/ran'
report service 'systemctl is-active labd'
report mount 'findmnt -no FSTYPE /mnt'
report sysctl 'cat /proc/sys/vm/swappiness'
report 'script kind' 'stat -c %s password'
mgmt plan --detailed-exitcode graph.yaml
report 'second run' "echo $?"

echo 'resources: {file: [{path: /srv/busy/, state: absent, recurse: true, force: true}]}' >busy.yaml
mgmt apply busy.yaml
report 'mount point in a tree' "echo $?; cat data/file"

echo 'resources: {certificate: [{path: /srv/a.crt, key: /srv/a.key, domains: [a.example]}]}' >certificate.yaml
mgmt apply certificate.yaml >certificate.log
report 'certificate with OpenSSL 1.1.1' "echo $?; grep -om 1 'needs OpenSSL 3' certificate.log"

echo 'resources: {file: [{path: /srv/watched, content: one}]}' >watched.yaml
mgmt run watched.yaml &
agent=$!
await '[ -e watched ]'
echo damage >watched
await 'grep -q one watched'
report repair 'cat watched'
exec 3>watched.yaml
echo 'resources: {file: [{path: /srv/watched, content: two}]}' >&3
sleep 4
report 'graph that is still being written' 'cat watched'
exec 3>&-
await 'grep -q two watched'
report 'finished graph' 'cat watched'
kill $agent
wait $agent

mgmt demo
report demo "echo $?"
