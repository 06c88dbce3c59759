prepare: |
  mkdir /srv/web /srv/cache; echo one >/srv/web/1; echo two >/srv/web/2; echo old | tee /srv/cache/tool /srv/cache/other
  keep_running web 'python3 -m http.server -b 127.0.0.1 -d /srv/web 8000'
defaults:
  before: curl -s --retry 120 --retry-delay 1 --retry-connrefused 127.0.0.1:8000
  declare:
    path: /srv/cache/tool
    url: http://127.0.0.1:8000/1
    sha256: 2c8b08da5ce60398e1f19af0e5dccc744df274b826abe585eaba68c525434806
  judge: cat /srv/cache/tool; stat -c '%U %a' /srv/cache/tool
  kept: cat /srv/cache/other; ls -A /srv/cache
  obstacle: fill_disk /srv/cache
  recovery: free_disk
  except: {absent: The kind has no such state; a `file` removes a download.}
cases:
- name: two versions replace an old file
  declare: {owner: daemon, mode: '0750'}
  prints: one daemon 750
  spellings: [{url: 'http://127.0.0.1:8000/gone', owner: 1, mode: 'u=rwx,g=rx,o='}]
  states:
  - declare: {url: 'http://127.0.0.1:8000/2', sha256: 27dd8ed44a83ff94d557f9fd0412ed5a8cbca69ea04922d88c01184a07300a5a}
    prints: two daemon 750
  damages: [echo eno >/srv/cache/tool, rm /srv/cache/tool, chmod 777 /srv/cache/tool]
- name: other bytes leave the old file
  declare: {url: 'http://127.0.0.1:8000/2'}
  expect: failure
  run_says: have the checksum
  prints: old root 644
- name: a missing page leaves the old file
  declare: {url: 'http://127.0.0.1:8000/gone'}
  expect: failure
  run_says: '404'
  prints: old root 644
- name: a new file
  declare: {path: /srv/cache/new}
  judge: cat /srv/cache/*
  prints: one old old
  kept: cat /srv/cache/other
  pruned: {prints: old old}
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked; curl -s --retry 120 --retry-delay 1 --retry-connrefused 127.0.0.1:8000
  declare: {path: /srv/linked/tool}
  judge: cat /srv/linked/tool
  prints: one
