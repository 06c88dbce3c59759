packages: [busybox-static]
shell: . /usr/lib/laws/packages.sh
prepare: |
  serve_packages
  for v in 1 2; do
    deb stable/main db $v; deb files/main client $v "Depends: server (= $v)"; deb files/main server $v "Depends: client (= $v)" '[ ! -e /run/busy ]'
  done
  deb stable/main manual 1; deb stable/main shop 1 $'Depends: db\nRecommends: manual'
  deb stable/main ask 1 '' '. /usr/share/debconf/confmodule; db_get ask/name || RET=old; [ ! -e /run/busy ]; echo "$RET" >/srv/answer'
  publish stable; apt-get update -qq; ln -s $WWW/debian/pool/files/main /srv/files
defaults:
  not_on: {red-hat-9: The cases use apt.}
  judge: version db; apt-mark showhold
  obstacle: touch /run/busy; echo 'post-invoke=test ! -e /run/busy' >/etc/dpkg/dpkg.cfg.d/lab
  recovery: rm /run/busy
  not_restored: pkg[
cases:
- name: a dependency that is declared outlasts autoremove
  before: apt-get install -qq shop; apt-get remove -qq shop
  declare: {name: db}
  # The mark notifies nothing.
  beside: {noop: [{name: beside}]}
  judge: apt-get -s autoremove | grep -c 'Remv db'; version db
  prints: 0 2
  except: {interruption: One write sets the mark., going_back: The mark stays.}
- name: a version on hold
  before: apt-get install -qq manual
  declare: {name: db, state: '1', hold: true}
  prints: 1 db
  kept: version manual
  spellings: [{state: installed, provider: apt}]
  states: [{declare: {state: newest, hold: false}, prints: '2'}]
  damages: [apt-mark unhold db, dpkg --force-hold -r db]
  absent: {declare: {state: absent, hold: false}, judge: version db; ls /etc/db, prints: none /etc/db}
- name: a purge spares the files of other packages
  declare: {name: shop, recommends: false}
  judge: version shop db manual
  prints: 1 2 none
  absent:
    declare: {name: db, state: purged}
    plan_says: would be purged; would also remove shop
    judge: version shop db; ls /etc/{shop,db} 2>/dev/null
    prints: none none /etc/shop
- name: a new answer
  before: apt-get install -qq ask
  declare: {name: ask, reconfigure: true, debconf: {ask/name: string new}}
  judge: cat /srv/answer
  prints: new
  obstacle: touch /run/busy
- name: files that need each other, of which one is slow
  before: printf '#!/bin/sh\ncase $* in --show*server_*) sleep 1.5; esac\nexec /usr/bin/dpkg-deb "$@"\n' | install /dev/stdin /usr/local/bin/dpkg-deb
  declare: [{name: client, source: /srv/files/client_1.deb}, {name: server, source: /srv/files/server_1.deb}]
  judge: version client server
  prints: 1 1
  states: [{declare: [{name: client, source: /srv/files/client_2.deb}, {name: server, source: /srv/files/server_2.deb}], prints: 2 2}]
  obstacle: touch /run/busy
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked; cp "$(find $WWW -name 'manual_1*.deb' | head -1)" /srv/linked/manual.deb
  declare: {name: manual, source: /srv/linked/manual.deb}
  judge: version manual
  prints: 1
