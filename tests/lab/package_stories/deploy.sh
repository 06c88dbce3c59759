# shellcheck shell=bash
# A deploy that fails takes its source back, and enables the hand-made one again.
echo "deb [signed-by=$WWW/maker.asc] $SERVER/debian/ stable main" >/etc/apt/sources.list.d/maker.list
mkdir -p /etc/mgmt /srv/anna/.ssh
echo 'mesh: {new_cluster: true, listen: 192.0.2.1}' >/etc/mgmt/agent.yaml
graph 'noop: [{name: first}]'
start_service
export HOME=/srv/anna
ssh-keygen -qt ed25519 -N '' -C anna -f ~/.ssh/id_ed25519
mgmt obey "$(mgmt deploy keys init prod --key ~/.ssh/id_ed25519.pub)" &>/tmp/out
deploy() {
  echo 'deploy: {site: prod, soak: 1}' >>/srv/site/graph.yaml
  mgmt deploy /srv/site &>/tmp/out
}
eventually 'mgmt deploy status 2>&1 | grep -q "1 host"'
deploy
before=$(settings)
graph "pkg_source: [{name: maker, $SIGNED, pin_priority: 900}]" \
  "exec: [{name: fail, cmd: 'cp -r /etc/apt /tmp/during; false', shell: /bin/sh, after: 'pkg_source[maker]'}]"
deploy && false
shows 'went back to 1'
lacks 'not restored'
test -s /tmp/during/sources.list.d/mgmt-maker.sources
is "$(settings)" "$before"
apt_is_content
