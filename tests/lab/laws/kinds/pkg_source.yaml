packages: [busybox-static]
shell: . /usr/lib/laws/packages.sh
prepare: |
  serve_packages
  deb stable/main db 1; deb stable/contrib extra 1; deb stable/non-free blob 1; publish stable 'Origin: Lab, Inc.'
  deb backports/main db 9; publish backports 'Origin: Lab, Inc.'
  (SOURCE=maker; deb stable/main web 2; deb stable/main web 3; publish stable 'Origin: Maker')
  apt-get update -qq
defaults:
  not_on: {red-hat-9: The cases use apt.}
  declare: {url: 'http://127.0.0.1:8000/debian', suites: stable}
  judge: priorities
  obstacle: mount --bind -o ro /etc/apt/sources.list.d /etc/apt/sources.list.d
  recovery: umount /etc/apt/sources.list.d
cases:
- name: the source of a maker
  declare: {url: 'http://127.0.0.1:8000/maker', key_file: /srv/www/maker.asc, pin_priority: 900}
  judge: priorities; verification
  prints: debian/stable/main=500 maker/stable/main=900 verified
  kept: cat /etc/apt/sources.list
  spellings: [{components: [main], types: deb}]
  states:
  - {declare: {pin_packages: web, pin: version 2*}, judge: priorities; candidate web, prints: debian/stable/main=500 maker/stable/main=500 2}
  damages:
  - rm /etc/apt/keyrings/*
  - sed -i s/Maker/Other/ /etc/apt/preferences.d/*
  - echo "deb [signed-by=$WWW/maker.asc] $SERVER/maker/ stable main" >/etc/apt/sources.list.d/again.list
  - rm /etc/apt/sources.list.d/*
  absent: {prints: debian/stable/main=500 verified}
  pruned: {prints: debian/stable/main=500 verified}
- name: backports on the server of the distribution
  declare: {suites: backports, key_file: /srv/www/debian.asc, pin_priority: 100}
  judge: priorities; candidate db
  prints: debian/backports/main=100 debian/stable/main=500 1
  states: [{declare: {pin_packages: db}, prints: debian/backports/main=500 debian/stable/main=500 1}]
  pruned: {prints: debian/stable/main=500 1}
- name: a pin that would reach the distribution
  declare: {suites: backports, key_file: /srv/www/debian.asc, pin: release c=main, pin_packages: db, pin_priority: 100}
  expect: failure
  run_says: also sets the priority of db 1
  prints: debian/stable/main=500
- name: a pin that the host would overrule
  before: pin all '*' 'release o=Lab*' 900
  declare: {suites: backports, key_file: /srv/www/debian.asc, pin_priority: 100}
  expect: failure
  run_says: /etc/apt/preferences.d/all
  prints: debian/stable/main=900
- name: a ban that the host would overrule
  before: pin allow web 'version 2*' 600
  declare: {url: 'http://127.0.0.1:8000/maker', key_file: /srv/www/maker.asc, pin_priority: -1, pin_packages: web}
  expect: failure
  run_says: its pin is overridden
  prints: debian/stable/main=500
- name: a second source on the server of a pinned one
  before: |
    apply "pkg_source: [{name: a, url: 'http://localhost:8000/maker', suites: stable, key_file: $WWW/maker.asc, pin_priority: 900}]"
  declare:
  - {name: a, url: 'http://localhost:8000/maker', suites: stable, key_file: /srv/www/maker.asc, pin_priority: 900}
  - {name: b, url: 'http://localhost:8000/debian', suites: backports, key_file: /srv/www/debian.asc}
  plan_says: pkg_source[b] would change first
  judge: apt-cache policy | awk '/localhost:/ {print $1}' | sort
  prints: 500 900
  pruned: {prints: ''}
- name: an unverified entry comes back
  before: |
    echo "deb [trusted=yes] $SERVER/maker stable main" >/etc/apt/sources.list.d/maker.list
    apply "pkg_source: [{name: it, url: '$SERVER/maker', suites: stable, key_file: $WWW/maker.asc}]"
  declare: {url: 'http://127.0.0.1:8000/maker', state: absent}
  plan_says: keeps the source active, without signature verification
  run_says: delete that entry
  judge: grep -c ^deb /etc/apt/sources.list.d/maker.list
  prints: '1'
- name: the host keeps a package at its version
  before: pin stay-on-2 web 'version 2*' 1001
  declare: {url: 'http://127.0.0.1:8000/maker', key_file: /srv/www/maker.asc, pin_priority: 900, pin_packages: web}
  plan_says: stay-on-2
  judge: candidate web
  prints: '2'
  pruned: {prints: ''}
- name: a pin of an earlier release moves
  before: |
    apply "pkg_source: [{name: it, url: '$SERVER/maker', suites: stable, key_file: $WWW/maker.asc}]"
    pin other db 'version 1' 700; pin 00-mgmt-it.pref web 'origin "127.0.0.1"' 900
    sed -i '1i # Written by mgmt, which undoes changes to this file.' /etc/apt/preferences.d/00-mgmt-it.pref
  declare: {url: 'http://127.0.0.1:8000/maker', key_file: /srv/www/maker.asc, pin_priority: 900, pin_packages: web}
  judge: ls /etc/apt/preferences.d
  prints: other zzzz-mgmt-it.pref
  obstacle: mount --bind -o ro /etc/apt/preferences.d /etc/apt/preferences.d
  recovery: umount /etc/apt/preferences.d
  pruned: {prints: other}
- name: a ban of an earlier release stays if the move would lift it
  before: |
    apply "pkg_source: [{name: it, url: '$SERVER/maker', suites: stable, key_file: $WWW/maker.asc}]"
    pin other web 'version 2*' 700; pin 00-mgmt-it.pref web 'origin "127.0.0.1"' -1
    sed -i '1i # Written by mgmt, which undoes changes to this file.' /etc/apt/preferences.d/00-mgmt-it.pref
  declare: {url: 'http://127.0.0.1:8000/maker', key_file: /srv/www/maker.asc, pin_priority: '-1', pin_packages: web}
  expect: failure
  plan_says: its pin is overridden
  run_says: its pin is overridden
  judge: ls /etc/apt/preferences.d; candidate web
  prints: 00-mgmt-it.pref other (none)
- name: two pins of an earlier release cover the distribution
  before: |
    apply "pkg_source:
    - {name: a, url: '$SERVER/maker', suites: stable, key_file: $WWW/maker.asc}
    - {name: b, url: '$SERVER/debian', suites: backports, key_file: $WWW/debian.asc}"
    for name in a b; do pin 00-mgmt-$name.pref '*' 'origin "127.0.0.1"' 100; done
    sed -i '1i # Written by mgmt, which undoes changes to this file.' /etc/apt/preferences.d/00-*
  declare:
  - {name: a, url: 'http://127.0.0.1:8000/maker', suites: stable, key_file: /srv/www/maker.asc, pin_priority: 100}
  - {name: b, url: 'http://127.0.0.1:8000/debian', suites: backports, key_file: /srv/www/debian.asc, pin_priority: 100}
  prints: debian/backports/main=100 debian/stable/main=500 maker/stable/main=100
  obstacle: mount --bind -o ro /etc/apt/preferences.d /etc/apt/preferences.d
  recovery: umount /etc/apt/preferences.d
  pruned: {prints: debian/stable/main=500}
- name: two further components keep the key of their suite
  declare:
  - {name: contrib, url: 'http://127.0.0.1:8000/debian', suites: stable, components: contrib}
  - {name: non-free, url: 'http://127.0.0.1:8000/debian', suites: stable, components: non-free}
  prints: debian/stable/contrib=500 debian/stable/main=500 debian/stable/non-free=500
  kept: cat /etc/apt/sources.list
  pruned: {prints: debian/stable/main=500}
- name: a suite of the host is not made trusted
  declare: {components: contrib, trusted: true}
  expect: failure
  run_says: /etc/apt/sources.list has an entry for this suite
  prints: debian/stable/main=500
- name: a line is taken over and given back
  before: sed -i 'p; s/^deb/deb-src/' /etc/apt/sources.list
  declare: {components: [main, contrib]}
  prints: debian/stable/contrib=500 debian/stable/main=500
  kept: grep ^deb-src /etc/apt/sources.list
  states:
  - {declare: {components: contrib}, prints: debian/stable/contrib=500 debian/stable/main=500}
  absent: {prints: debian/stable/main=500, plan_says: wanted restored}
  pruned: {prints: debian/stable/main=500}
- name: two resources take parts of one stanza
  before: |
    printf '%s\n' 'Types: deb deb-src' "URIs: $SERVER/debian/" '# both' 'Suites: stable backports' 'Components: main' Signed-By: >/srv/before
    sed 's/^$/./; s/^/ /' $WWW/debian.asc >>/srv/before
    rm /etc/apt/sources.list; cp /srv/before /etc/apt/sources.list.d/debian.sources; apt-get update -qq
  declare:
  - {name: a, url: 'http://127.0.0.1:8000/debian', suites: stable, components: [main, contrib], key_file: /srv/www/debian.asc}
  - {name: b, url: 'http://127.0.0.1:8000/debian', suites: stable, types: deb-src, key_file: /srv/www/debian.asc}
  judge: priorities; verification
  prints: debian/backports/main=500 debian/stable/contrib=500 debian/stable/main=500 verified
  absent:
    declare: [{name: a, state: absent}, {name: b, state: absent}]
    judge: diff /srv/before /etc/apt/sources.list.d/*; ls /etc/apt/keyrings; verification
    prints: verified
  pruned: {prints: debian/backports/main=500 debian/stable/main=500 verified}
- name: a source that was added by hand is absent
  before: echo "deb [signed-by=$WWW/maker.asc] $SERVER/maker stable main" >/etc/apt/sources.list.d/maker.list; apt-get update -qq
  declare: {url: 'http://127.0.0.1:8000/maker', state: absent}
  spellings: [{url: null}]
  judge: apt-get update --print-uris | grep -c InRelease
  prints: '1'
- name: a renewed key
  before: |
    apply "pkg_source: [{name: it, url: '$SERVER/maker', suites: stable, key_url: '$SERVER/maker.asc', fingerprint: '$(fingerprint maker)'}]"
    manage_key --quick-add-key "$(fingerprint maker)" ed25519 sign; SOURCE=maker publish stable 'Origin: Maker'
  declare: {url: 'http://127.0.0.1:8000/maker', key_url: 'http://127.0.0.1:8000/maker.asc', fingerprint: "{{ file('/srv/fingerprint') }}"}
  judge: verification
  prints: verified
  damages:
  - |
    manage_key --quick-add-key "$(fingerprint maker)" ed25519 sign; SOURCE=maker publish stable 'Origin: Maker'
    apt-get update || true
  obstacle: mount --bind -o ro /etc/apt/keyrings /etc/apt/keyrings
  recovery: umount /etc/apt/keyrings
  pruned: {judge: priorities; ls /etc/apt/keyrings, prints: debian/stable/main=500}
- name: an expired key blocks no package
  before: |
    apply "pkg_source: [{name: it, url: '$SERVER/maker', suites: stable, key_file: $WWW/maker.asc}]"
    manage_key --faked-system-time 20200102T000000 --quick-set-expire "$(fingerprint maker)" 1d
    gpg --export maker >/etc/apt/keyrings/mgmt-it.gpg
  declare: {url: 'http://127.0.0.1:8000/maker', key_file: /srv/www/maker.asc}
  beside: {pkg: [{name: db}]}
  expect: failure
  run_says: apt cannot verify this source
  judge: verification; version db
  prints: refused 1
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked; cp /srv/www/maker.asc /srv/linked
  declare: {url: 'http://127.0.0.1:8000/maker', key_file: /srv/linked/maker.asc}
  prints: debian/stable/main=500 maker/stable/main=500
