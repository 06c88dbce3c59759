# shellcheck shell=bash
# Fresh lists, and upgrades that respect the graph.
apt-get update -qq
apt-get install -qy fixed=1.0 free=1.0 library manual webd &>/tmp/out
rm -f /var/lib/apt/extended_states
apt-mark auto library manual >/tmp/out
graph 'pkg: [{name: virtual-one}]' 'pkg_upgrade: [{name: all, upgrade: none, autoremove: true}]'
plan 'to remove: manual'
graph 'pkg: [{name: virtual-one, hold: true}, {name: asking, hold: true}]'
mgmt plan /srv/site &>/tmp/out || true
shows 'hold library instead' 'would be put on hold'
packages='pkg: [{name: fixed, state: "1.0"}, {name: manual}]'
graph "$packages" 'pkg_upgrade: [{name: all, autoremove: true, meta: {removals: 0}}]'
plan 'to upgrade: free; to remove: library'
fails 'upgraded free' 'would remove 1 packages that no resource declares'
graph "$packages" 'pkg_upgrade: [{name: all, upgrade: full, autoremove: true}]' 'pkg_lists: [{name: daily}]'
apply 'lists refreshed' 'removed library'
is "$(version fixed free library manual)" '1.0 2.0 1.0'
plan '4 ok'

# A package that fails leaves no other one unfinished.
apt-get install -qy --allow-downgrades free=1.0 &>/tmp/out
graph 'pkg_upgrade: [{name: all}]'
fails 'fixed: '
is "$(version fixed free)" '1.0 2.0'

# A source that is renamed names the pin that it leaves.
graph "pkg_source: [{name: old, $SIGNED, pin_priority: 900}]"
apply
graph "pkg_source: [{name: new, $SIGNED}]"
plan 'zzzz-mgmt-old.pref stays in effect'
