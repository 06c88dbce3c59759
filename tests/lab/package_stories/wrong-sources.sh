# shellcheck shell=bash
# A wrong source fails, and leaves the one that works in place.
source_with() { graph "pkg_source: [{name: maker, $1}]" 'pkg: [{name: webd}]' "${@:2}"; }
place="url: '$SERVER/debian', suites: stable"
apt-get update -qq
source_with "$place"
fails 'apt cannot use this source'
is "$(version webd)" ''
source_with "$place, pin_priority: 400, key: \"$(sed -z 's/\n/\\n/g' "$WWW/maker.asc")\""
apply
is "$(version webd)" 1.0

before=$(settings)
wrong() {
  source_with "$1" "${@:3}"
  fails "$2"
  is "$(settings)" "$before"
}
wrong "${SIGNED/$MAKER/$OTHER}" "${MAKER: -16}"
wrong "$place, key_file: $WWW/other.gpg, fingerprint: '$MAKER'" "only $OTHER"
wrong "$place, key_url: '$SERVER/maker.asc', fingerprint: '$OTHER'" "only $MAKER"
wrong "$place, key_file: /etc/hostname" 'not a complete OpenPGP public key'
wrong "${SIGNED/stable/stabel}" 'does not have a Release file'
wrong "$SIGNED, components: mian" mian
wrong "$SIGNED, architectures: s390x" s390x
wrong "${SIGNED/8000/8001}" 'Could not connect'
# shellcheck disable=SC2010 # The names are only shown, and none is expected.
is "$(ls /var/tmp | grep mgmt-pkg || true)" ''
apt_is_content

echo "deb [check-valid-until=no] $SERVER/debian stable extra" >/etc/apt/sources.list.d/hand.list
before=$(settings)
wrong "$SIGNED, options: {Check-Valid-Until: 'yes'}" 'apt reports a conflict with another source'
wrong "$SIGNED" 'another resource manages that file' 'file: [{path: /etc/apt/sources.list.d/hand.list, mode: "0644"}]'

source_with 'url: "http://a/\nTrusted: yes", suites: "a b", options: {trusted: "yes"}, pin: version 2, pin_priority: 0'
refused 'a single URL' 'single words' 'is derived from other parameters' 'other than 0' 'apt ignores a version pin'
source_with "url: 'http://anna:hunter2@a/', key_url: 'http://a/key'"
refused 'contains credentials' 'required with key_url'

# https waits for the certificates, which wait for a mirror without it. A written edge wins.
graph "pkg_source: [{name: tls, url: 'https://a/', after: 'pkg[free]'}, {name: plain, url: 'http://b/'}]" \
  'pkg: [{names: [webd, free, ca-certificates]}]' 'pkg_lists: [{name: daily}]' 'pkg_upgrade: [{name: all}]'
mgmt validate /srv/site &>/tmp/out
lacks cycle
mgmt graph /srv/site &>/tmp/out
# The vertices have the order of the graph file.
shows 'v1 -> v4' 'v4 -> v0' 'v0 -> v2' 'v3 -> v0'
