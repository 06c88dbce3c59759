# shellcheck shell=bash
# A signed source, a file, weak dependencies and upgrades with dnf.
export GNUPGHOME=/srv/gnupg
# shellcheck disable=SC2174 # Only the last directory is private.
mkdir -pm 700 $GNUPGHOME
gpg -q --batch --passphrase '' --quick-generate-key maker rsa2048 sign never
gpg --export >/srv/key.gpg
make_rpm() {
  printf 'Name: %s\nVersion: %s\nRelease: 1\nSummary: x\nLicense: x\nBuildArch: noarch\n%b\n%%description\nx\n%%files\n' "$1" "$2" "$3" >/srv/spec
  rpmbuild -bb --quiet --define '_rpmdir /srv/rpm' /srv/spec
}
for name in library manual kept fixed free; do make_rpm $name 1; done
make_rpm fixed 2
make_rpm free 2
make_rpm program 1 'Requires: library kept\nRecommends: manual'
rpmsign --define '_gpg_name maker' --define '__gpg /usr/bin/gpg' --addsign /srv/rpm/noarch/* &>/tmp/out
createrepo_c -q /srv/rpm
gpg -q --armor --detach-sign /srv/rpm/repodata/repomd.xml
installed() { rpm -qa --qf '%{NAME}-%{VERSION}\n' | grep -v gpg-pubkey | sort | xargs; }

mkdir -p /etc/yum.repos.d
printf '[by-hand]\nname=x\nbaseurl = file:///srv/rpm/\n\n[other]\nname=x\nbaseurl=file:///none\nenabled=0\n' >/etc/yum.repos.d/hand.repo
source_with() { graph "pkg_source: [{name: maker, provider: dnf, $1}]" "${@:2}"; }
source_with "url: 'file:///srv/wrong', key_file: /srv/key.gpg"
fails 'dnf cannot use this source'
source_with "url: 'file:///srv/rpm', key_file: $WWW/maker.gpg, options: {repo_gpgcheck: 1}"
fails 'dnf cannot use this source'
is "$(ls /etc/yum.repos.d)" hand.repo

from_file='{name: fixed, provider: dnf, source: /srv/rpm/noarch/fixed-1-1.noarch.rpm}'
source_with "url: 'file:///srv/rpm', key_file: /srv/key.gpg, options: {repo_gpgcheck: 1}" \
  "pkg: [{name: program, provider: dnf, recommends: false}, {name: free, provider: dnf, state: '1'}, $from_file]"
plan 'hand.repo has the same source'
lacks ': would fail'
apply 'disabled in /etc/yum.repos.d/hand.repo'
is "$(installed)" 'fixed-1 free-1 kept-1 library-1 program-1'
is "$(dnf -q repolist --all | awk 'NR > 1 { print $1 }' | xargs)" 'maker other'

rpm -e program
graph "pkg: [$from_file, {name: kept, provider: dnf}]" 'pkg_lists: [{name: daily, provider: dnf}]' \
  'pkg_upgrade: [{name: all, provider: dnf, autoremove: true}]'
plan 'to upgrade: free; to remove: library'
apply
is "$(installed)" 'fixed-1 free-2 kept-1'

source_with 'state: absent'
apply 'entries restored in /etc/yum.repos.d/hand.repo'
is "$(dnf -q repolist --all | awk 'NR > 1 { print $1 }' | xargs)" 'by-hand other'
