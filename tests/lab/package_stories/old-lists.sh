# shellcheck shell=bash
# The agent finds a new version by the age of its lists alone.
cp -r /srv/maker/distribution /srv/growing
rm /srv/growing/Release
echo 'deb [trusted=yes] copy:/srv/growing ./' >/etc/apt/sources.list
graph 'pkg: [{name: fixed, state: "1.0"}, {name: webd}]' 'pkg_upgrade: [{name: all}]' 'pkg_lists: [{name: often, max_age: 60}]'
start_service
cp -r "$WWW"/debian/main /srv/growing
cat "$WWW"/debian/dists/stable/main/binary-*/Packages >>/srv/growing/Packages
eventually '[[ $(version webd) == 3.0 ]]'
is "$(version fixed)" 1.0
