packages: [busybox-static]
shell: . /usr/lib/laws/packages.sh
prepare: |
  serve_packages
  for name in linux db held web rival; do deb stable/main $name 1; done
  deb stable/main linux 2; deb stable/main held 2; deb stable/main db 2 '' '[ ! -e /run/busy ]'; deb stable/main web 2 'Conflicts: rival'
  publish stable; apt-get update -qq; apt-get install -qq linux=1 db=1 held=1; apt-mark hold held
defaults:
  not_on: {red-hat-9: The cases use apt.}
  judge: version linux db
  prints: 2 2
  obstacle: touch /run/busy
  recovery: rm /run/busy
  not_restored: pkg_upgrade[it]
  except: {absent: &no_thing An upgrade is no thing that could be removed., pruning: *no_thing}
cases:
- name: all but the held package
  before: echo ours >/etc/db
  kept: version held; cat /etc/db
  spellings: [{upgrade: safe, provider: apt}]
  states: [{declare: {upgrade: full, autoremove: true}, prints: 2 2}]
  damages: [{run: dpkg -i $WWW/debian/pool/stable/main/db_1.deb, noticed_by: recheck}]
- name: a package is kept back
  before: apt-get install -qq linux db web=1 rival
  expect: same
  plan_says: 'kept back: web.'
  run_says: 'kept back: web.'
  judge: version web rival
  prints: 1 1
- name: a phased update has not arrived
  before: |
    apt-get install -qq linux db
    # Even at 0 %, apt gives the update to about one machine ID in a hundred. This is not one of them.
    echo 'APT::Machine-ID "00000000000000000000000000000001";' >/etc/apt/apt.conf.d/machine-id
    deb stable/main db 3 'Phased-Update-Percentage: 0'; publish stable; apt-get update -qq
  expect: same
  run_says: 'deferred due to phasing: db.'
- name: a full upgrade names what it removes, and spares a version of the graph
  before: apt-get install -qq web=1 rival
  declare: {upgrade: full}
  beside: {pkg: [{name: linux, state: '1'}]}
  plan_says: 'to remove: rival'
  judge: version linux db web rival
  prints: 1 2 2 none
  recovery: rm /run/busy; dpkg --configure -a
