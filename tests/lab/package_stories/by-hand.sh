# shellcheck shell=bash
# The example on a host that has the source in other spellings, and a running server with data.
# shellcheck disable=SC2164 # common.sh sets -e, and its trap reports the failure.
cd /etc/apt
cp "$WWW/maker.asc" /usr/share/keyrings/
key=/usr/share/keyrings/maker.asc
printf '# Andr\xe9\ndeb\t[ signed-by=%s ] %s/debian/ stable main extra # ours\n' $key "$SERVER" >sources.list.d/maker.list
printf 'deb-src [signed-by=%s] %s/debian stable main' $key "$SERVER" >>sources.list
printf 'Package: webd\nPin: version 2.*\nPin-Priority: 900\n' >preferences.d/webd
chmod 640 sources.list.d/maker.list
apt_is_content
apt-get install -qy webd ca-certificates &>/tmp/out
printf 'port=8080\nown=1\n' >/etc/webd/webd.ini

kept() {
  apt-get indextargets --format '$(URI)' | sort
  systemctl show -p MainPID webd
  cat /etc/webd/webd.ini preferences.d/webd $key
  stat -c %a sources.list.d/maker.list
  head -1 sources.list.d/maker.list
}
before=$(kept)
example
plan 'maker.list has the same source' '1 would change'
apply '1 changed'
apt_is_content
is "$(kept)" "$before"

# A disabled stanza is no duplicate.
printf 'Enabled: no\nTypes: deb\nURIs: %s/debian\nSuites: stable\nComponents: main\n' "$SERVER" >sources.list.d/maker.sources
apt_is_content
plan '5 ok'

graph 'pkg_source: [{name: maker, state: absent}]'
apply 'entries restored in /etc/apt/sources.list.d/maker.list' 'key removed'
apt_is_content
is "$(kept)" "$before"
