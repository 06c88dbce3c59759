# shellcheck shell=sh
# Runs in the virtual machine of selinux.rs. Each line `== NAME` begins a part of the output, which that test judges.
cd /srv/lab || exit
export HOME=~root

converge() {
  for _ in $(seq 100); do
    if mgmt status --local --json | grep -q '"in_desired_state": true' && eval "$1"; then return; fi
    sleep 3
  done
  mgmt status
  journalctl -u mgmt -n 50
  exit 1
}

# The copies for `mgmt undo` keep the labels of their originals.
wrong_labels() {
  restorecon -nRv /etc /home /opt /usr/local /var/cache /var/lib/mgmt /var/spool /var/www 2>/dev/null | grep -v /undo/ | sort
}

echo '== mode'
getenforce

echo '== log'
ssh-keygen -q -t ed25519 -N '' -f key
sh -e prepare.sh
echo 'deb [trusted=yes] file:/srv/lab/repository ./' >/etc/apt/sources.list
apt-get update -qq
# What the system has labelled wrongly by itself is not counted.
wrong_labels >wrong-before
./mgmt setup
cp graph.yaml /etc/mgmt/graph.d/
converge 'test -e /opt/tool/bin/tool'

echo '== login'
ssh -q -i key -o BatchMode=yes -o StrictHostKeyChecking=no deploy@127.0.0.1 id -un || true

echo '== wrong labels of new files'
wrong_labels | comm -13 wrong-before -

echo '== log'
repaired='/etc/hosts /var/www/index.html /var/www/start.html /opt/tool/bin/tool /var/cache/tool.tar.gz /etc/systemd/system/mgmt-backup.timer'
# shellcheck disable=SC2086 # One argument for each path.
rm $repaired
converge "ls $repaired >/dev/null 2>&1"

echo '== wrong labels of repaired files'
wrong_labels | comm -13 wrong-before -

echo '== types'
stat -c %C /etc/hosts ~deploy/.ssh/authorized_keys /var/www/index.html /opt/tool/bin/tool /usr/local/bin/mgmt | cut -d: -f3

echo '== log'
# The rescue of a deploy runs a copy of the program in the state directory.
echo 'mesh: {new_cluster: true, listen: 127.0.0.1}' >/etc/mgmt/agent.d/mesh.yaml
converge 'mgmt members >/dev/null 2>&1'
mgmt obey "$(mgmt deploy keys init prod --key /srv/lab/key.pub)"
mkdir site
cat >site/graph.yaml <<END
deploy: {site: prod, soak: 1}
resources: {exec: [{name: rescue, cmd: 'systemctl start mgmt-rescue.service && echo started >/run/rescue', shell: sh}]}
END
mgmt deploy site

echo '== rescue'
cat /run/rescue

echo '== log'
mkdir /srv/labels
touch /srv/labels/old /etc/mislabelled
chcon -t tmp_t /etc/mislabelled
systemctl stop mgmt
cat >labels.yaml <<END
resources:
  file:
  - {path: /srv/labels/old, selinux: 'system_u:object_r:bin_t:s0:c2,c1'}
  - {path: /srv/labels/new, content: a, selinux: httpd_sys_content_t}
  - {path: /srv/labels/folder/, state: exists, selinux: var_log_t}
  - {path: /srv/labels/link, source: old, symlink: true, selinux: lib_t}
  - {path: /etc/mislabelled, selinux: policy}
END
mgmt apply labels.yaml
mgmt plan --detailed-exitcode labels.yaml

echo '== chosen types'
stat -c %C /srv/labels/* /etc/mislabelled | cut -d: -f3

echo '== unknown type'
echo 'resources: {file: [{path: /srv/labels/old, selinux: no_such_t}]}' >labels.yaml
mgmt plan labels.yaml 2>&1 | grep -o 'the policy does not have' || true

echo '== log'
# With this, the paths in the archive get the labels of the same paths below /.
echo '/srv/mirror /' >>/etc/selinux/default/contexts/files/file_contexts.subs
echo 'resources: {archive: [{path: /srv/mirror, source: /srv/lab/paths.tar}]}' >paths.yaml
mgmt apply paths.yaml

echo '== labels that differ from matchpathcon'
find /srv/mirror -mindepth 1 -printf '%p\t%Z\n' | sort >found
cut -f1 found | xargs -d '\n' matchpathcon | grep -v '<<none>>$' | sort >wanted
# The policy has two rules for this one path. They differ only in the SELinux user, which restorecon does not compare.
sed -i '/root.\.k5login/s/\t[a-z_]*:/\t:/' found wanted
comm -13 found wanted

echo '== compared paths'
wc -l <wanted
