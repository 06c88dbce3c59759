# shellcheck shell=bash
# Repairs that fail halfway stay failed and notify later. Those that have touched nothing notify nothing.
: >/var/lib/dpkg/status
rm -f /var/lib/dpkg/triggers/* /var/lib/apt/extended_states
mkdir -p /srv/debs /srv/deb/DEBIAN
cd /srv/debs || exit
# deb NAME VERSION [POSTINST] [DEPENDENCY]
deb() {
  printf '%s\n' "Package: $1" "Version: $2" 'Architecture: all' 'Maintainer: lab' ${4:+"Depends: $4"} 'Description: lab' >/srv/deb/DEBIAN/control
  printf '#!/bin/sh -e\n%s\n' "${3:-}" | install /dev/stdin /srv/deb/DEBIAN/postinst
  dpkg-deb -Znone -b /srv/deb "$1_$2.deb" >/dev/null
}
deb kernel 1; deb kernel 2; deb db 1; deb db 2 '[ ! -e /run/busy ]'; deb kernel 0 '' lost
dpkg-scanpackages -m . >Packages 2>/dev/null
echo 'deb [trusted=yes] file:/srv/debs ./' >/etc/apt/sources.list
# apt's cache misses a change of the database that keeps its size and its second.
echo 'Dir::Cache::pkgcache "";' >>/etc/apt/apt.conf.d/lab
apt-get update -qq
dpkg -i ./*_1.deb >/dev/null

# notifying KIND PARAMETERS
notifying() { graph "$1: [{$2, notify: ['exec[told]']}]" 'exec: [{name: told, cmd: mkdir /run/told, refreshonly: true}]'; }
# typo KIND COMMON WRONG RIGHT: the host has the right version already.
typo() {
  notifying "$1" "$2, $3"; fails '1 failed'
  notifying "$1" "$2, $4"; apply
  [ ! -e /run/told ]
}
# The graph fails while /run/busy exists, and notifies after this command has run.
mended_by() {
  touch /run/busy; fails; fails
  [ ! -e /run/told ]
  rm /run/busy; "$@" >/dev/null; apply
  rmdir /run/told
}

typo pkg 'name: kernel' 'state: "9"' 'state: "1"'
typo pkg 'name: kernel' 'state: "0"' 'state: "1"'
typo pkg_source 'name: maker' "${SIGNED/stable/stabel}" 'state: absent'
echo good >/srv/file
typo file 'name: /srv/file, check: grep -q good %' 'content: bad' 'content: "good\n"'
typo line 'name: a, path: /srv/file, check: cmp /srv/file %' 'line: bad' 'line: good'
typo download "name: /srv/file, url: '$SERVER/key.asc'" "sha256: a$(printf %063d 0)" "sha256: $(sha256sum </srv/file | cut -c 1-64)"
typo sysctl 'name: net.ipv4.ip_default_ttl, persist: false' 'value: many' 'value: "64"'
typo mount 'name: /mnt' 'device: none, fstype: tmpfs, options: sise=1m' 'state: absent'
tar -cf /srv/good.tar -C /srv file
notifying archive 'name: /srv/tree, source: /srv/good.tar'; apply; rmdir /run/told
typo archive 'name: /srv/tree' 'source: /srv/file' 'source: /srv/good.tar'
printf '[Service]\nExecStart=sleep 999\n' >/run/systemd/system/idle.service; systemctl daemon-reload
typo svc 'name: idle, check: "false"' 'state: running' 'state: stopped'

notifying pkg_upgrade 'name: all'
mended_by dpkg --configure -a
dpkg -i db_1.deb &>/dev/null
notifying pkg 'name: db, state: "2"'
mended_by true
is "$(version db kernel)" '2 2'

# A removal that has stopped halfway.
printf '#!/bin/sh\n[ ! -e /run/busy ]\n' | install /dev/stdin /var/lib/dpkg/info/db.postrm
apt-mark auto db >/dev/null
notifying pkg_upgrade 'name: all, upgrade: none, autoremove: true'
mended_by dpkg --remove db

# A value that the next boot would lose is set, notifies once, and blocks nothing.
echo net.ipv4.ip_default_ttl=70 >/etc/sysctl.d/99-other.conf
notifying sysctl 'name: net.ipv4.ip_default_ttl, value: "65"'
fails 99-other.conf; rmdir /run/told
fails 99-other.conf; lacks blocked
[ ! -e /run/told ]
