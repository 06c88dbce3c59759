# shellcheck shell=bash
# Signed package sources on the loopback address of the host. SOURCE names the source and its key: debian or maker.
export GNUPGHOME=/var/lib/lab-keys DEBIAN_FRONTEND=noninteractive
WWW=/srv/www SERVER=http://127.0.0.1:8000

# deb SUITE/COMPONENT NAME VERSION [FIELD] [POSTINST]: a package with the configuration file /etc/NAME.
deb() (
  pool=$WWW/${SOURCE:-debian}/pool/$1
  cd "$(mktemp -d)" && chmod 755 . && mkdir -p DEBIAN etc "$pool"
  printf '%s\n' "Package: $2" "Version: $3" 'Architecture: all' 'Maintainer: lab' ${4:+"$4"} 'Description: lab' >DEBIAN/control
  printf '#!/bin/sh -e\n%s\n' "${5:-}" | install /dev/stdin DEBIAN/postinst
  echo "/etc/$2" | tee "etc/$2" >DEBIAN/conffiles
  dpkg-deb -Znone -b . "$pool/$2_$3.deb" >/dev/null
)

# publish SUITE [FIELD]...
publish() (
  cd "$WWW/${SOURCE:-debian}" || exit
  for pool in pool/"$1"/*; do
    lists=dists/${pool#pool/} binary=binary-$(dpkg --print-architecture)
    mkdir -p "$lists"/{"$binary",source}
    apt-ftparchive packages "$pool" >"$lists/$binary/Packages"
    echo 'Package: none' >"$lists/source/Sources"
  done
  { printf '%s\n' "Codename: $1" "${@:2}" && apt-ftparchive release "dists/$1"; } | gpg -qu "${SOURCE:-debian}" --clearsign >InRelease
  mv InRelease "dists/$1"
)

manage_key() { gpg -q --batch --passphrase '' "$@" && for key in debian maker; do gpg -qa --export $key >$WWW/$key.asc; done; }
fingerprint() { gpg -q --with-colons -k "$1" | awk -F: '$1 == "fpr" { print $10; exit }'; }

# Leaves the host with stable/main of debian as its only source.
serve_packages() {
  install -dm 700 $GNUPGHOME && mkdir -p $WWW
  for name in debian maker; do manage_key --faked-system-time 20200101T000000 --quick-generate-key $name ed25519 sign never; done
  fingerprint maker | tr -d '\n' >/srv/fingerprint
  # httpd listens before it forks, so no case comes too early.
  printf '[Service]\nType=forking\nExecStart=busybox httpd -p 127.0.0.1:8000 -h %s\n' $WWW >/etc/systemd/system/www.service
  systemctl add-wants multi-user.target www && systemctl start www
  rm -f /etc/apt/sources.list.d/* /var/lib/apt/extended_states
  echo "deb [signed-by=$WWW/debian.asc] $SERVER/debian stable main" >/etc/apt/sources.list
  # apt's cache misses a change of the database that keeps its size and its second.
  printf '%s\n' 'Acquire::http::Proxy::127.0.0.1 DIRECT;' 'Acquire::Retries 0;' 'Dir::Cache::pkgcache "";' >/etc/apt/apt.conf.d/lab
}

# Each list of packages with its priority, as in `debian/stable/main=500`, after any complaint of apt.
priorities() { apt-cache policy | sed -n "s|^ *\([-0-9]*\) $SERVER/\([a-z]*\) \([^ ]*\) .*|\2/\3=\1|p" | sort; }
candidate() { apt-cache policy "$1" | sed -n 's/ *Candidate: //p'; }
version() { for name; do dpkg-query -Wf '${db:Status-Status} ${Version}\n' "$name" 2>/dev/null | sed -n 's/^installed //p' | grep . || echo none; done; }
# Whether apt can fetch all sources. The lists of the host stay as they are.
verification() {
  local lists
  lists=$(mktemp -d) && chmod 755 "$lists"
  if apt-get -qq -oDir::State::lists="$lists" -oDir::Cache="$lists" update 2>&1 | grep -q '^[WE]:'; then echo refused; else echo verified; fi
}
# pin FILE PACKAGES SELECTOR PRIORITY
pin() { printf 'Package: %s\nPin: %s\nPin-Priority: %s\n' "${@:2}" >"/etc/apt/preferences.d/$1"; }
