shell: |
  up() { git -C /srv/up "$@"; }
  app() { git -c safe.directory='*' --no-optional-locks -C /srv/app "$@"; }
  release() { echo $1 | tee /srv/up/lib/code >/srv/up/VERSION; up add -A; up commit -qm $1; up tag -am $1 $1; }
  clone() { git clone -q file:///srv/up /srv/app "$@"; }
prepare: |
  useradd -m shop; git config --system user.name lab; git config --system user.email lab@localhost
  git config --system maintenance.auto false
  git init -qb main /srv/up; cd /srv/up; mkdir lib storage; echo port=1 >conf; echo .env >.gitignore; echo '*.jpg' >storage/.gitignore
  export GIT_AUTHOR_DATE='1700000000 +0000' GIT_COMMITTER_DATE='1700000000 +0000'; release v1; release v2
defaults:
  declare: {path: /srv/app, url: /srv/up, ref: main}
  judge: cat /srv/app/VERSION /srv/app/lib/code
  tools: [git]
  not_restored: git[
  except: {absent: The kind has no such state; a `file` removes a clone.}
cases:
- name: a clone moves between a tag, a commit and a branch
  before: 'clone -b v1; echo mine >/srv/app/.env; chown -R shop: /srv/app; release v3'
  declare: {ref: v2, owner: shop, mode: '0750'}
  prints: v2 v2
  probes: [{run: stat -c %a /srv/app; find /srv/app ! -user shop; app status -s, prints: 750}]
  kept: cat /srv/app/.env
  spellings: [{url: 'file:///srv/up/.git', ref: refs/tags/v2, path: /srv/app/, owner: null}]
  states:
  - {declare: {ref: 1a5351343a62cbff33b7b5df87407182598847c5}, prints: v1 v1}
  - {declare: {ref: null}, prints: v3 v3}
  damages:
  - runuser -u shop -- git -C /srv/app checkout -q v1
  - chmod 755 /srv/app
  - {run: rm -r /srv/app/*, noticed_by: recheck}
  - mv /srv/app /srv/old
- name: a new tag on the present commit
  before: clone; up tag -am x v2.0
  declare: {ref: v2.0}
  judge: app tag -l v2.0
  prints: v2.0
- name: a new branch on the present commit
  before: clone; up branch production; echo mine >/srv/app/conf
  declare: {ref: production}
  judge: app branch --show-current
  prints: production
  kept: cat /srv/app/conf
  damages: [app checkout -q --detach, app reset -q --keep v1; app checkout -q main]
- name: the graph edits tracked files, and brings files back before the clone
  before: clone; echo port=2 >/srv/app/conf; echo new=1 >>/srv/up/conf; release v3
  beside: &edits
    ini: [{name: port, path: /srv/app/conf, key: port, value: 2}]
    file: [{path: /srv/app/.env, content: "x\n"}, {path: /srv/app/lib/code, content: "own\n"}]
  judge: cd /srv/app && cat VERSION conf .env lib/code
  prints: v3 port=2 new=1 x own
  states: [{declare: {ref: v1, force: true}, prints: v1 port=2 x own}]
  damages: ['cd /srv/app; rm -r .git* VERSION conf storage', rm -r /srv/app]
- name: an edit by hand beside that of the graph is local work
  before: clone; printf 'port=2\nmine=1\n' >/srv/app/conf; release v3
  beside: *edits
  expect: failure
  run_says: local changes in conf
  kept: cat /srv/app/conf
- name: carried are the files that no resource would write again
  before: |
    echo a | tee /srv/up/{old,key,list}; release v3; clone; cd /srv/app
    echo hotfix | tee lib/code old; echo port=9 >conf; echo hand >>list; chmod 600 lib/code key
    up rm -q old; echo new=1 | tee -a /srv/up/{conf,key,list}; release v4
    apply 'git: [{path: /srv/app, url: /srv/up, ref: main}]
    ini: [{name: port, path: /srv/app/conf, key: port, value: 2, meta: {noop: true}}]
    line: [{name: hand, path: /srv/app/list, line: hand, meta: {noop: true}}]
    file:
    - {path: /srv/app/lib/code, content: own, meta: {noop: true}}
    - {path: /srv/app/old, content: own, meta: {noop: true}}
    - {path: /srv/app/key, mode: "0600", meta: {noop: true}}'
  expect: same
  judge: cd /srv/app; cat VERSION lib/code old conf list key; stat -c %a lib/code key; app ls-files -v | grep -v ^H
  prints: v4 hotfix hotfix port=9 new=1 a new=1 hand a new=1 600 600
- name: carried files are right for what is notified
  before: clone; echo port=2 >/srv/app/conf; echo own >/srv/app/lib/code; echo new=1 >>/srv/up/conf; release v3
  declare: {force: true, notify: ['exec[r]']}
  beside:
    exec: [{name: r, cmd: cp /srv/app/conf /srv/app/lib/code /srv, refreshonly: true}]
    ini: [{name: port, path: /srv/app/conf, key: port, value: 2, after: ['exec[r]']}]
    file: [{path: /srv/app/lib/code, content: "own\n", after: ['exec[r]']}]
  judge: cat /srv/app/VERSION /srv/conf /srv/code
  prints: v3 port=2 new=1 own
- name: a paused file outlasts a new clone and a sparse checkout
  before: |
    at() { apply "{git: [{path: /srv/app, url: /srv/up, ref: $1}], file: [{path: /srv/app/VERSION, content: own}]}"; }
    at v1; mgmt pause /srv/app/VERSION; echo hotfix >/srv/app/VERSION
    at v2; rm -r /srv/app/{.git*,conf,lib,storage}; at v1; app sparse-checkout set lib; at v2
    mgmt resume /srv/app/VERSION
  declare: {ref: v2}
  expect: same
  prints: hotfix v2
- name: carried files do not yield to a link
  before: clone; echo hotfix >/srv/app/storage/.gitignore; up rm -rq storage; ln -s /var/tmp /srv/up/storage; release v3
  beside: {file: [{path: /srv/app/storage/.gitignore, content: own}]}
  expect: failure
  run_says: changes in storage that conflict with
  kept: cat /srv/app/storage/.gitignore
- name: a directory with uploads becomes a link
  before: &link clone; echo mine >/srv/app/storage/a.jpg; up rm -rq storage; ln -s /var/tmp /srv/up/storage; release v3
  expect: failure
  run_says: storage/a.jpg in the way
  kept: cat /srv/app/storage/a.jpg
- name: force names the uploads that it discards
  before: *link
  declare: {force: true}
  prints: v3 v3
  plan_says: storage/a.jpg
  run_says: discards the untracked file storage/a.jpg
- name: a single deleted file stays deleted, and a known tag needs no source
  before: clone; rm /srv/app/conf; mv /srv/up /srv/away
  declare: {ref: v2}
  expect: same
  judge: ls /srv/app
  prints: VERSION lib storage
  run_says: local changes in conf are kept
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked
  declare: {path: /srv/linked/app}
  judge: cat /srv/linked/app/VERSION
  prints: v2
