# shellcheck shell=bash
# The packages of later modules are downloaded while the first one installs, unless their resources must not act.
mkdir -p /srv/site/modules
# shellcheck disable=SC2016 # The package's script expands it.
package first 'Depends: shared' 'for _ in $(seq 600); do grep -q last /run/requests && break; sleep 0.1; done
sleep 3; cp /run/requests /run/early; cp /srv/flaky_1_all.deb /srv/maker/www/flat'
package second 'Depends: shared, helper'
package last 'Depends: helper'
for name in shared helper flaky dry paused closed scripted configured; do package $name; done
(cd "$WWW/flat" && dpkg-scanpackages . >Packages 2>/dev/null)
mv "$WWW/flat/flaky_1_all.deb" /srv
echo "deb [trusted=yes] $SERVER/flat ./" >/etc/apt/sources.list
# As in container images.
echo 'DPkg::Post-Invoke { "rm -f /var/cache/apt/archives/*.deb"; };' >/etc/apt/apt.conf.d/clean
apt-get update -qq

printf 'ordered: true\nuse:\n' >/srv/site/graph.yaml
module() {
  mkdir "/srv/site/modules/$1"
  printf '%s\n' resources: "${@:2}" | sed '2,$s/^/  /' >"/srv/site/modules/$1/graph.yaml"
  echo "- module: $1" >>/srv/site/graph.yaml
}
closed_window=$(date -d '+3 hours' +%H:00)-$(date -d '+4 hours' +%H:00)
module first 'pkg: [{name: first}]'
module second "pkg: [{name: second}, {name: dry, meta: {noop: true}}, {name: paused},
    {name: closed, meta: {window: '$closed_window'}}, {name: scripted, after: ['exec[repository]']}]" \
  'exec: [{name: repository, cmd: touch /run/repository, creates: /run/repository}]'
module flaky 'pkg: [{name: flaky}]'
module last 'pkg: [{name: last}]'
module settings 'file: [{path: /etc/apt/apt.conf.d/proxy, content: "// none\n"}]'
module configured 'pkg: [{name: configured}]'
downloads() { sed -n 's|.*/\(.*\)_1_all.deb|\1|p' "$1" | sort | xargs; }

plan 'pkg[last]: would change'
mgmt apply /srv/site --noop &>/tmp/out
is "$(downloads /run/requests)" ''

mgmt pause 'pkg[paused]' &>/tmp/out
mgmt apply /srv/site &>/tmp/out
is "$(downloads /run/early)" 'first flaky helper last second shared'
# Only the failed download is repeated.
is "$(downloads /run/requests)" 'configured first flaky flaky helper last scripted second shared'
is "$(version first second flaky last scripted configured dry paused closed)" '1 1 1 1 1 1'
is "$(find /var/cache/apt -name 'mgmt-*')" ''

# The next installation deletes the downloads of a killed run.
mkdir -p /var/cache/apt/mgmt-download-killed/files
graph 'pkg: [{name: dry}]'
apply
is "$(find /var/cache/apt -name 'mgmt-*')" ''

# apt's cache is a mount of its own and keeps no files. A command may change the sources of later packages.
apt-get purge -qqy first second last scripted shared helper >/dev/null
: >/run/requests
mount --bind /var/cache/apt/archives /var/cache/apt/archives
echo 'APT::Keep-Downloaded-Packages false;' >/etc/apt/apt.conf.d/clean
rm -r /srv/site/modules/*
printf 'ordered: true\nuse:\n' >/srv/site/graph.yaml
module first 'pkg: [{name: first}]'
module last 'pkg: [{name: last}]'
module lists 'exec: [{name: lists, cmd: apt-get update}]'
module second 'pkg: [{name: second}]'
mgmt apply /srv/site &>/tmp/out
is "$(downloads /run/early)" 'first helper last shared'
is "$(downloads /run/requests)" 'first helper last second shared'
is "$(find /var/cache/apt -name '*.deb')" ''
