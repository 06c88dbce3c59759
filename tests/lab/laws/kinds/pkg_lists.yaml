packages: [busybox-static]
shell: . /usr/lib/laws/packages.sh
prepare: |
  serve_packages
  deb stable/main db 1; publish stable; apt-get update -qq
  sleep 1; deb stable/main db 2; publish stable
defaults:
  not_on: {red-hat-9: The cases use apt.}
  judge: candidate db
  except:
    pruning: Lists go with their source.
    absent: Lists go with their source.
    going_back: Lists are a cache of the server, which no longer has the earlier ones.
cases:
- name: old lists
  prints: '2'
  kept: cat /etc/apt/sources.list; version db
  spellings: [{max_age: 86400, provider: apt}]
  states: [{declare: {max_age: 3600}, prints: '2'}]
  damages: [{run: rm /var/lib/apt/lists/*_*, noticed_by: recheck}]
  tools: [apt-get]
- name: a source that is down blocks no package
  before: echo 'deb [trusted=yes] http://127.0.0.1:8000/gone stable main' >>/etc/apt/sources.list
  beside: {pkg: [{name: db, state: '2'}]}
  expect: failure
  run_says: cannot refresh all package lists
  judge: version db
  prints: '2'
- name: a signature that apt refuses
  before: manage_key --quick-add-key "$(fingerprint debian)" ed25519 sign; publish stable; cp $WWW/{maker,debian}.asc
  expect: failure
  run_says: cannot refresh all package lists
  prints: '1'
