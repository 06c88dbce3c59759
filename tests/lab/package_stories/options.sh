# shellcheck shell=bash
# The options of one package.
pkg() { graph "pkg: [$1]"; }

pkg '{name: program, recommends: false}, {name: fixed, state: "1.0", hold: true}'
apply 'put on hold'
is "$(version program fixed manual) $(apt-mark showhold)" '1.0 1.0 fixed'
pkg '{name: fixed, state: "3.0", hold: true}'
fails 'pre-installation script'
is "$(apt-mark showhold)" fixed
pkg '{name: fixed, state: "2.0", hold: true}'
plan 'would change: is 1.0, wanted 2.0'
apply
is "$(version fixed) $(apt-mark showhold)" '2.0 fixed'
pkg '{name: fixed, hold: false}, {name: library, state: purged}'
plan 'is on hold' 'would be purged; would also remove program'
apply
is "$(apt-mark showhold)$(ls /etc/{library,program} 2>/dev/null || true)" /etc/program
pkg '{name: program, state: purged}'
apply purged
test ! -e /etc/program

file=debian/extra/addon_1.0_all.deb
sum=$(sha256sum <"$WWW/$file" | cut -c -64)
pkg "{name: addon, url: '$SERVER/key.asc', sha256: $sum}, {name: misnamed, source: $WWW/$file}"
fails 'has the checksum' 'contains the package addon'
pkg "{name: addon, url: '$SERVER/$file', sha256: $sum}, {name: fixed, source: /srv/maker/distribution/fixed_1.0_all.deb}"
plan '2 would change' 'is 2.0, wanted 1.0'
apply
is "$(version addon fixed library)" '1.0 1.0 1.0'
# As if it had been installed by hand. After that, the server is not needed.
rm -r /var/lib/mgmt
mgmt apply --detailed-exitcode /srv/site &>/tmp/out
systemctl stop www.socket
plan '2 ok'
# shellcheck disable=SC2010 # The names are only shown, and none is expected.
is "$(ls /var/tmp | grep mgmt-pkg || true)" ''

asking() { pkg "{name: asking, debconf: {asking/password: 'password hunter2 #\"\$x', $1}, $2}"; }
asking 'asking/name: string one two'
apply
lacks hunter2
is "$(</etc/asking)" $'one two\nhunter2 #"$x'
is "$(grep -rl hunter2 /var/lib/mgmt /var/log/{apt,journal} /var/cache/debconf/config.dat || true)" ''
asking 'asking/name: string three'
plan '1 ok'
asking 'asking/name: string three' 'reconfigure: true'
apply reconfigured
is "$(head -1 /etc/asking)" three
asking 'asking/stubborn: string ours' 'reconfigure: true, meta: {retry: 2}'
fails 'resets the debconf answer for asking/stubborn'
is "$(wc -l </run/configured)" 3

pkg '{name: a, state: newest, hold: true, debconf: {a/b: "string x\ny"}}, {name: b, url: "http://b/b.deb"}, {name: c, hold: true, provider: dnf}'
refused contradicts 'one line' 'required with url' 'not supported with dnf'
