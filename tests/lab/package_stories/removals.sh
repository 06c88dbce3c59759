# shellcheck shell=bash
# A declared package stays, also if the run leaves its resource out, or if it is virtual.
package old
package app 'Depends: old'
package foe 'Conflicts: old'
package first 'Provides: mailer'
package spare 'Provides: mailer'
package second 'Provides: mailer\nConflicts: first'
package suite 'Depends: second'
package rival 'Conflicts: first'
(cd "$WWW/flat" && dpkg-scanpackages . >Packages 2>/dev/null)
echo "deb [trusted=yes] $SERVER/flat ./" >/etc/apt/sources.list
apt-get update -qq
apt-get install -qqy app first >/dev/null

# part_fails OPTION SELECTOR MESSAGE
part_fails() { mgmt apply /srv/site "$1" "$2" &>/tmp/out && false; shows "$3"; }
graph 'pkg: [{name: foe}, {name: old}]'
part_fails --only 'pkg[foe]' 'installing foe would remove old'
part_fails --except 'pkg[old]' 'installing foe would remove old'
graph 'pkg: [{name: old, state: uninstalled}, {name: app}]'
part_fails --only 'pkg[old]' 'removing old would also remove app'
is "$(version old app foe)" '1 1'

graph 'pkg: [{name: mailer}, {name: rival}]'
mgmt plan /srv/site &>/tmp/out || true
shows 'would fail: this would remove the last provider of mailer'
fails 'pkg[rival]: failed: this would remove the last provider of mailer'
graph 'pkg: [{name: mailer}, {name: first, state: uninstalled}]'
fails 'pkg[first]: failed: this would remove the last provider of mailer'
is "$(version first rival)" 1

# Another provider may be new as a dependency, or already installed.
graph 'pkg: [{name: mailer}, {name: suite}]'
apply 'this removed first'
apt-get purge -qqy suite >/dev/null
apt-get install -qqy spare >/dev/null
graph 'pkg: [{name: mailer}, {name: second, state: uninstalled}]'
apply
is "$(version second spare)" 1

# A declared provider may be installed after the removal.
graph "pkg: [{name: spare, state: uninstalled}, {name: first, after: ['pkg[spare]']}, {name: mailer, after: ['pkg[first]']}]"
apply
is "$(version first)/$(version spare)" 1/

# The virtual package may be checked while it has no provider.
graph "pkg: [{name: mailer}, {name: first, state: uninstalled}, {name: spare, after: ['exec[gap]']}]" \
  "exec: [{name: gap, cmd: 'sleep 1; touch /tmp/gap', shell: /bin/sh, creates: /tmp/gap, after: ['pkg[first]']}]"
apply
lacks failed
is "$(version first)/$(version spare)" /1

# A virtual package and its provider may share a transaction. Their results reach the engine in either order.
graph 'pkg: [{name: first}, {name: mailer}]'
for _ in 1 2 3 4; do
  dpkg --purge first spare &>/dev/null
  apply
  lacks failed
done

# A run notices if its last change affects a package that it has already checked.
last="after: ['pkg[mailer]', 'pkg[old]']"
graph "pkg: [{name: mailer}, {name: old, state: newest}, {name: spare, meta: {noop: true}}, {name: first, state: uninstalled, $last}]"
fails 'pkg[mailer]: failed: it is a virtual package, and nothing provides it yet: spare must be installed first'
apt-get install -qqy first >/dev/null
graph 'pkg: [{name: mailer}, {name: old, state: newest}]' \
  "exec: [{name: tidy, cmd: 'dpkg -r app old && touch /tmp/tidy', shell: /bin/sh, creates: /tmp/tidy, $last}]"
apply 'pkg[old]: is not installed: installed 1'
sed -i '/^Provides/d; s/^Version: 1/Version: 2/' /tmp/trees/first/DEBIAN/control
dpkg-deb --build /tmp/trees/first "$WWW/flat/first_2_all.deb" >/dev/null
(cd "$WWW/flat" && dpkg-scanpackages . >Packages 2>/dev/null)
apt-get update -qq
graph "pkg: [{name: mailer}, {name: old, state: newest}, {name: first, state: newest, $last}]"
fails 'pkg[first]: is 1, the newest is 2: changed from 1 to 2' 'pkg[mailer]: failed: it is a virtual package'
