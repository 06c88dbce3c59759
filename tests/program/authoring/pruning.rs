//! What leaves a graph of files and lines is pruned or named. Units, jobs and accounts are in the lab.

use mgmt_testkit::process::{MACHINE_ROOT, MGMT, TestProcess};
use mgmt_testkit::wait::wait_until;

use crate::site::{SiteDirectory, assert_has, site};

/// Each paragraph is a story on a new host. `= FILES; KINDS` writes and applies a site with a name, `~` one without,
/// and `:` only writes one. A word in `FILES` is a file. `$` is a command that succeeds, in which `m` is mgmt.
/// `>` is in the last output, and `!>` is not. `HERE` is the site's directory, and `ROOT` the machine's, outside of it.
const STORIES: &str = r#"
# a made file is planned, pruned once, and can be brought back
= a
:
$ m plan graph.yaml; test -e a
> - file[
=
!> remnant
$ test ! -e a; m undo $PWD/a --yes; m resume --yes
!> will be reverted
=
$ test -e a

# without a name it is only named, also when the name comes later
~ a, b
~ b
> note: remnant
= b
=
$ test -e a; test ! -e b; m prune; test -e a
> add --yes
$ m prune --yes; test ! -e a; m prune
> no remnants

# another name, spelling or kind for one path
$ mkdir real; ln -s real link
= {name: one, path: a, content: x}, link/b, c
= {name: two, path: a, content: x}, real/b; line: [{name: l, path: c, line: x}]
> 4 ok
$ test -e a; test -e real/b; test -e c

# found and changed files go only by their names
$ echo old >a
= a, b, {path: c, content: hunter2, sensitive: true}
$ echo more >>b; echo more >>c
=
> it existed before mgmt managed it
> it has changed
$ m prune '*' --yes; test -e a; test -e b; test -e c
$ m prune $PWD/a $PWD/b --yes; test ! -e a; test ! -e b; m prune --keep --yes; test -e c
=
!> remnant

# the note for a pre-existing file offers the original, and never its removal
$ echo original >a; touch -d 2020-01-01 a; touch b; mkdir d; ln -s b l
= {path: a, content: one}, {path: b, mode: '0600'}, {path: d/, state: exists}
= {path: a, content: two}, {path: b, mode: '0600'}, {path: d/, state: exists}, {path: l, content: x, force: true}
=
> run `mgmt prune --keep HERE/a`. To restore the original, run `mgmt undo HERE/a --to 2
> run `mgmt prune --keep HERE/b`
> run `mgmt prune --keep HERE/d`
!> mgmt undo HERE/b
!> remove
$ m prune | grep -o 'undo [^`]*' | while read -r advice; do m $advice --yes; done; test "$(cat a)" = original; test -L l
=
!> mgmt undo

# a later version is not offered as the original
$ echo original >a
= {path: a, content: one}
$ m undo HERE/a --forget --yes
= {path: a, content: two}
=
> mgmt prune --keep
!> mgmt undo

# the original may arrive during the run
= {path: a, content: x, after: ['exec[e]']}; exec: [{name: e, cmd: touch HERE/a}]
=
> To restore the original

# the prompt for a pre-existing file says so, and has its package
$ mkdir -p ROOT/var/lib/dpkg/info ROOT/var/lib/ucf; touch a b
$ cd ROOT/var/lib; printf 'HERE/a\nHERE/c\n' >dpkg/info/web:amd64.list; printf 'ssh \t HERE/b\n' >ucf/registry
= a, b, c, d
$ echo edited | tee -a c d
=
> To remove it, run `mgmt prune HERE/d`
!> `mgmt prune HERE/c`
$ m prune HERE/a HERE/b HERE/c --yes; test ! -e a; test ! -e b; test ! -e c
> HERE/a is no longer declared, but it existed before mgmt managed it, and it belongs to the package web
> HERE/b is no longer declared, but it existed before mgmt managed it, and it belongs to the package ssh
> HERE/c is no longer declared, but it belongs to the package web

# a line in a private file is never identified by its text
$ mkdir -m 700 closed; touch f g h closed/f; chmod 600 f; chmod 644 g h closed/f
= ; line: [{name: a, path: f, line: hunter1, notify: ['exec[e]']}, {name: b, path: closed/f, line: hunter2}, {name: c, path: g, line: hunter3}, {name: d, path: h, line: hunter4}], exec: [{name: e, cmd: 'true'}]
: {path: g, mode: '0600'}; line: [{name: a, path: f, line: hunter5}, {name: b, path: closed/f, line: hunter6}, {name: s, path: h, line: x, sensitive: true}]
$ m plan graph.yaml; m plan graph.yaml --json; m apply graph.yaml; m prune; ! grep -r hunter state/*/history
> - line[the part line[a] in HERE/f]: would be removed
> the part line[c] in HERE/g is no longer declared
> the removal of a part of HERE/f
!> hunter
$ test "$(cat f closed/f g h | xargs)" = 'hunter5 hunter6 x'

# private lines of one resource are told apart, and keep their names
$ install -m 600 /dev/null f
~ ; line: [{name: a, path: f, line: hunter3}]
~ ; line: [{name: a, path: f, line: hunter1}]
~ ; line: [{name: a, path: f, line: hunter2}]
~
> the part line[a] in HERE/f (2), at line 2, is kept
!> hunter
$ m prune '*hunter*' && exit 9; m prune 'the part line[a] in HERE/f' --yes; m prune 'the part line[a] in HERE/f (2)' --yes
!> is still present
$ test "$(cat f)" = hunter2; m prune --keep --yes --json; ! grep -r hunter state/*/history
!> hunter

# a private line that keeps a file, or that a check rejects, is not quoted
$ echo 'hunter2 HERE/a' >f; chmod 600 f
= a; line: [{name: l, path: f, line: hunter2 HERE/a}]
=
> the part line[l] in HERE/f is kept and may need it
!> hunter
: ; line: [{name: m, path: f, line: key=hunter3, check: "sh -c 'echo bad line; cat %; false'"}]
$ ! m apply graph.yaml
> bad line; *** ***; key=***
!> hunter

# a sensitive file is pruned without a copy, and the plan says so
= {path: a, content: hunter2, sensitive: true}, {path: b, content: hunter2, sensitive: true, replace: false}
:
$ m plan graph.yaml
> is no longer declared
> sensitive contents are never kept
!> hunter2
=
$ test ! -e a; test -e b; ! grep -r hunter2 state

# without `prune:`, a sensitive file goes only by its name
~ {path: a, content: hunter2, sensitive: true}
~
$ m prune --yes; test -e a
> it is sensitive

# a secret stays hidden until it has been overwritten, also after a failure
= {path: a, content: hunter2, sensitive: true, mode: '0644'}, {path: b, content: hunter2, sensitive: true, mode: '0644'}
: {path: a, content: new, check: 'false %'}, {path: b, content: new, check: 'false %'}
$ m plan graph.yaml || true; ! m apply graph.yaml
!> hunter2
: {path: a, content: new}, {path: b, state: absent}
$ m plan graph.yaml; m apply graph.yaml; ! grep -r hunter2 state
> sensitive contents are never kept
!> hunter2
: {path: a, content: newer}
$ m plan graph.yaml
> +newer

# a removal by name that is refused fails
= {path: d/, state: exists}
$ touch d/data
=
$ m prune $PWD/d --yes && exit 9; m prune $PWD/d/ --yes && exit 9; test -e d/data
> was not removed

# a found file among new ones stays
$ mkdir new old; printf x >old/b
= new/a, new/b, old/a, {path: old/b, content: x}, old/c
=
$ test "$(find new old -type f)" = old/b

# a file that a command of the same run has brought is found
= {path: a, content: x, after: ['exec[e]']}; exec: [{name: e, cmd: touch HERE/a}]
=
> it existed before mgmt managed it

# a file that a person has made after a failure is found
: {path: d/a, content: x}
$ ! m apply graph.yaml
$ mkdir d; printf x >d/a
= {path: d/a, content: x}
=
> it existed before mgmt managed it

# a crash does not turn made into found
$ echo s >source
: {name: a, path: a, content: x}, {name: b, path: b, source: source}; exec: [{name: e, cmd: 'kill -9 $(cat $(find HERE -path "*/apply/lock"))', shell: /bin/sh, after: ['file[a]', 'file[b]']}]
$ m apply graph.yaml || test $? = 137; test -e b
= {name: b, path: b, source: source}
=
$ test ! -e a; test ! -e b

# after a lost or damaged ledger all is found
= a
$ truncate -s -9 $(find . -name ledger)
= a
> it is truncated
=
> it existed before mgmt managed it

# an unwritable ledger stops no repair
= a
$ lock=$(find . -name ledger.lock); rm $lock; mkdir $lock
= b
> nothing is pruned
$ test -e a; test -e b

# made directories go if they are empty
= {path: d/, state: exists}, d/a, {path: e/, state: exists}, e/a, {path: f/g/a, content: x, parents: true}
$ echo data >e/data
=
> it is not empty
$ test ! -e d; test ! -e f; test "$(ls e)" = data

# added lines and blocks go, also after a change of their value
$ printf 'Port 1\nfound\n' >f; printf '[s]\n' >i
= ; line: [{name: a, path: f, line: added}, {name: b, path: f, line: found}, {name: c, path: f, line: Port 2, starts: Port}, {name: d, path: f, block: b}, {name: e, path: f, line: V 1, starts: V}, {name: n, path: new, line: x, create: true}], ini: [{name: i, path: i, section: s, key: k, value: v}]
= ; line: [{name: e, path: f, line: V 2, starts: V}]
=
> line[b]
> line[c]
$ test "$(xargs <f)" = 'Port 2 found'; test ! -e new; test "$(cat i)" = '[s]'

# a line that has replaced only a comment goes
$ printf '#Port 22\nMode 1\n' >f
= ; line: [{name: a, path: f, line: Port 2, match: '^#?Port'}, {name: b, path: f, line: Mode 2, starts: Mode}]
=
> run `mgmt prune --keep 'line[b]'`
!> To remove it
$ test "$(cat f)" = 'Mode 2'; m prune 'line[b]' --yes; test ! -s f

# a line stays created by mgmt when its selector changes, with or without its value
$ printf '#Port 22\n' >f
= ; line: [{name: a, path: f, line: Port 2, match: '^#?Port'}]
: ; line: [{name: a, path: f, line: Port 3, starts: Port}]
$ m plan graph.yaml
!> would be removed
= ; line: [{name: a, path: f, line: Port 3, starts: Port}]
= ; line: [{name: a, path: f, line: Port 3}]
= ; line: [{name: a, path: f, line: Port 4, starts: Po}]
=
!> remnant
$ test ! -s f

# a new selector that failed, missed the old line, or replaced a pre-existing line
$ touch f g; echo 'Port 1' >h
= ; line: [{name: f, path: f, line: Port 2}, {name: g, path: g, line: Port 2}, {name: h, path: h, line: Port 2}]
: ; line: [{name: f, path: f, line: Port 3, starts: Port, check: 'false %'}, {name: g, path: g, line: Port 2}, {name: h, path: h, line: Port 2}]
$ ! m apply graph.yaml
= ; line: [{name: g, path: g, line: Mode 3, starts: Mode}, {name: h, path: h, line: Port 3, starts: Port}]
$ test ! -s f; test "$(cat g)" = 'Mode 3'
=
> run `mgmt prune --keep 'line[h]'`
$ test ! -s g; test "$(cat h)" = 'Port 3'

# a renamed block keeps its position, and is never there twice
$ echo top >f; printf '#!/bin/sh\ntest $(grep -c one "$1") = 1\n' >once; chmod +x once
= ; line: [{name: old, path: f, block: one}, {name: other, path: f, block: two, after: ['line[old]']}]
$ echo bottom >>f
= ; line: [{name: new, path: f, block: one, check: HERE/once %}, {name: unrelated, path: f, block: three}]
> block renamed
$ test "$(grep -v '#' f | xargs)" = 'top one bottom three'; ! grep old f

# a line that the graph still wants stays
$ touch f g
= ; line: [{name: a, path: f, line: x}, {name: b, path: g, line: x}]
= f; line: [{name: b, path: g, line: x, starts: x}]
!> remnant
$ grep x f; grep x g

# the ledger has no secret
$ touch f
= ; line: [{name: a, path: f, line: hunter2, sensitive: true}]
= ; line: [{name: a, path: f, line: hunter3, sensitive: true}]
> an earlier sensitive line
$ ! grep hunter $(find . -name ledger)
$ sed -i /hunter2/d f; m apply graph.yaml
!> remnant

# a block that shrinks to one of its lines
$ touch f
= ; line: [{name: a, path: f, block: "x\ny"}]
= ; line: [{name: a, path: f, line: y}]
$ test "$(cat f)" = y

# a file that a managed text names is still used
= a, b, {path: c, content: "include HERE/a;\n# HERE/b"}
= {path: c, content: "include HERE/a;\n# HERE/b"}
> uses it
$ test -e a; test ! -e b

# a found file keeps what it names, and no more
$ touch c
= a, b, {path: www/index, content: x, parents: true}, {path: c, content: "include HERE/a;root HERE/www;"}
=
> and may need it
$ test ! -e b; m prune --keep $PWD/c --yes
=
$ test -e a; test -e www/index

# the members of a tree are pruned like single files
$ mkdir -p s/sub d; touch s/a s/b s/found s/edited s/sub/c d/found
= {path: d/, source: s/, recurse: true}
$ rm s/a; m apply graph.yaml; test ! -e d/a
!> remnant
$ echo data >d/edited
=
> d/edited is kept: it has changed
!> d/found
$ test "$(ls d | xargs)" = 'edited found'

# each member of a tree counts toward the limit, and holds up nothing else
$ mkdir s; cd s; touch $(seq 21)
= a, {path: d/, source: s/, recurse: true}
=
> `removals` limit allows
$ test ! -e a; test -e d/1; m prune --yes; test ! -e d

# a source that is missing, or empty outside the site, removes nothing
$ mkdir s ROOT/s; touch s/a ROOT/s/a
= {path: d/, source: s/, recurse: true}, {path: e/, source: ROOT/s/, recurse: true}
: b, {path: d/, source: s/, recurse: true}, {path: e/, source: ROOT/s/, recurse: true}
$ rm -r s ROOT/s/a; m apply graph.yaml || true; test -e b; test -e d/a; test -e e/a

# without `prune:`, a file that has left the source of a tree is named
$ mkdir s; touch s/a s/b
~ {path: d/, source: s/, recurse: true}
$ rm s/a; m apply graph.yaml
> d/a is kept
~
> it is not empty
!> d/b

# a path stays while a file, link or crontab of the host refers to it
= a, b, c, d, e
$ mkdir -p ROOT/etc/.git ROOT/etc/x.wants ROOT/var/spool/cron; cd ROOT/etc; echo "secret HERE/a" >app.conf; ln -s HERE/b link
$ cd ROOT; echo "@daily HERE/c" >var/spool/cron/ann; cd etc; ln -s HERE/d x.wants/d; echo HERE/d | tee .git/x app.conf.bak
$ printf '# HERE/d\nHERE/d2\n' >>ROOT/etc/app.conf; echo HERE/e >ROOT/etc/other
=
> etc/app.conf uses it
> etc/link uses it
> cron/ann uses it
!> secret
$ test "$(ls ? | xargs)" = 'a b c e'; m prune --yes; m prune HERE/a --yes; rm ROOT/etc/other; m apply graph.yaml
$ test "$(ls ? | xargs)" = 'b c'

# a plain `mgmt prune` keeps a used file, also without `prune:`
$ mkdir ROOT/etc ROOT/opt; echo '//nas/a /a cifs credentials=HERE/a' >ROOT/opt/mounts; ln -s ../opt/mounts ROOT/etc/fstab
~ a, b
~
$ m prune --yes; test -e a; test ! -e b
> opt/mounts uses it
!> To remove it

# nothing is pruned while a file is too large to search
$ mkdir ROOT/etc; seq 1000 >ROOT/etc/large; truncate -s 65M ROOT/etc/large
= a
=
> etc is too large to search
$ test -e a; rm ROOT/etc/large; m apply graph.yaml; test ! -e a

# nothing is pruned while a link leads to a disk that is not mounted
$ mkdir ROOT/etc ROOT/data; echo '/dev/data ROOT/data ext4 defaults 0 0' >ROOT/etc/fstab; ln -s ROOT/data/conf ROOT/etc/conf
= a
=
> data/conf is on a disk that is not mounted
$ test -e a; rm ROOT/etc/fstab; m apply graph.yaml; test ! -e a

# a reference that goes in the same change keeps nothing, unless that change fails
$ mkdir ROOT/etc; touch ROOT/etc/lines
= a, b, c, {path: ROOT/etc/goes, content: HERE/a}, {path: ROOT/etc/stays, content: HERE/b}; line: [{name: l, path: ROOT/etc/lines, line: use HERE/c, starts: use}]
: {path: ROOT/etc/stays, content: none}; line: [{name: l, path: ROOT/etc/lines, line: use none, starts: use, check: 'false %'}]
$ ! m apply graph.yaml; test "$(ls ? | xargs)" = c
= {path: ROOT/etc/stays, content: none}; line: [{name: l, path: ROOT/etc/lines, line: use none, starts: use}]
$ test ! -e c

# a release goes when the link to it moves on
= {path: v1/run, content: x, parents: true}, {path: current, source: v1, symlink: true}, {path: unit, content: HERE/current/run}
= {path: v2/run, content: x, parents: true}, {path: current, source: v2, symlink: true}, {path: unit, content: HERE/current/run}
!> remnant
$ test ! -e v1

# a release keeps its files without a warning when the application switches its own link, with or without an edit
$ mkdir -p r/1 r/2 r/3; ln -s r/1 current
= current/a; line: [{name: l, path: current/env, line: x, create: true}]
$ ln -sfn r/2 current; m apply graph.yaml
> a symbolic link in its path now leads elsewhere
!> warning: remnant
$ ln -sfn r/3 current
= current/a, b; line: [{name: l, path: current/env, line: x, create: true}]
!> warning: remnant
$ m prune --yes; cat r/1/a r/2/a r/3/a; grep x r/1/env; grep x r/2/env
$ ln -sfn r/1 current; rm -r r/2 r/3; m apply graph.yaml
!> remnant
= b
$ test ! -e r/1/a; test ! -e r/1/env

# a path that an edit moves behind a link is pruned
$ mkdir -p old r/1; ln -s r/1 current
= {name: a, path: old/a, content: x}
= {name: a, path: current/a, content: x}
$ test ! -e old/a; test -e r/1/a

# a link that serves as a directory is named
$ mkdir d
= {path: l, source: d, symlink: true}
= {path: l/, state: exists}
> keeps its symlink

# a used file stays until its use ends
= a
= {path: copy, source: a}
> uses it
=
$ test ! -e a; test ! -e copy

# a refused successor keeps the old file
= a
: {path: b, content: x, check: 'false %'}
$ ! m apply graph.yaml && ! m apply graph.yaml && test -e a
> blocked by a new resource
= b
$ test ! -e a

# the old notify counts
= {path: a, content: x, notify: ['exec[e]', 'exec[gone]']}; exec: [{name: e, cmd: touch HERE/told, refreshonly: true}, {name: gone, cmd: 'true'}]
$ rm told
= ; exec: [{name: e, cmd: touch HERE/told, refreshonly: true}]
> exec[gone] is not notified
$ test -e told; m apply graph.yaml
> the notification of exec[gone] was not delivered
= {path: a, content: x, notify: ['exec[gone]']}; exec: [{name: gone, cmd: 'true'}]
!> remnant

# pauses, noop and partial runs prune nothing
= {name: a, path: a, content: x}, b
= {name: a, path: a, content: x}, {path: b, content: x, meta: {noop: true}}
:
$ m pause 'file[a]'; m apply graph.yaml; m resume --yes; m apply graph.yaml --noop; m apply graph.yaml --only 'file[base]'; test -e a
=
$ test ! -e a; test -e b

# a graph that waits prunes later
= a
: {path: b, content: "{{ file('HERE/value') }}"}
$ m apply graph.yaml || true; test -e a
> the graph is incomplete
$ touch value; m apply graph.yaml; test ! -e a

# a forgotten label is a warning until the next right run
: {path: a, content: x, hosts: [role=web]}
$ m apply graph.yaml --label role=web
= {path: a, content: x, hosts: [role=web]}, b
= {path: a, content: x, hosts: [role=web]}, c
> warning: remnant
$ test -e a; test ! -e b; m apply graph.yaml --label role=web
!> remnant

# a flapping value is no edit, but any file of the site is
$ echo 1 >ROOT/value; echo 1 >value; touch flag
= {path: a, content: x, when: "'1' in file('ROOT/value')"}, {path: b, content: x, when: "'1' in file('value')"}, {path: c, content: x, when: "exists('HERE/flag')"}
$ : >ROOT/value; m apply graph.yaml; test -e a
> not by an edit
$ : >value; m apply graph.yaml; test ! -e b; rm flag; m apply graph.yaml; test ! -e c

# a clone reports what it has inherited
: {path: a, content: x, hosts: [original]}
$ m apply graph.yaml --hostname original; printf 'original\nanother-id\n' >state/.name; m plan graph.yaml
> changed host name
$ m apply graph.yaml; test -e a; m prune --yes; test ! -e a

# too many, and all
= {for: 'n in range(21)', path: 'f{{ n }}', content: x}
=
> `removals` limit allows
$ printf 'prune: site\nresources: {}' >graph.yaml; m apply graph.yaml; test -e base; test -e f1; m prune --yes; test ! -e f1

# a moved checkout prunes, and a copy does not
= a, b
: a
$ mv graph.yaml moved.yaml; m apply moved.yaml; test ! -e b
$ printf 'prune: site\nresources: {file: [{path: z, content: z}]}' >copy.yaml; m apply copy.yaml; test -e a
> at another path

# a second clone prunes one resource, however many entries that has
$ mkdir s; touch s/1 s/2 s/3 s/4 s/5
= a, b, {path: d/, source: s/, recurse: true}
: a, b, c
$ mv graph.yaml clone.yaml; m apply clone.yaml; test ! -e d/1
!> at another path
:
$ rm clone.yaml; m apply graph.yaml; test ! -e a
!> at another path

# the site's limit also holds with modules that wait for each other
$ mkdir -p modules/one modules/two; echo 'resources: {file: [{path: HERE/1, content: x}]}' >modules/one/graph.yaml
$ echo 'resources: {file: [{path: HERE/2, content: x}]}' >modules/two/graph.yaml
$ printf 'prune: site\nmeta: {removals: 1}\nuse: [{module: one}, {module: two, after: [one]}]\n' >head
$ (cat head; echo 'resources: {file: [{path: a, content: x}, {path: b, content: x}]}') >graph.yaml; m apply graph.yaml
$ cp head graph.yaml; m apply graph.yaml; test -e a
> `removals` limit allows

# a line that moves out of its former scope leaves a remnant
$ echo 'Match x' >f
= ; line: [{name: n, path: f, line: Port 1, starts: Port}]
= ; line: [{name: n, path: f, line: Port 1, starts: Port, above: Match}]
= ; line: [{name: n, path: f, line: Port 2, starts: Port, above: Match}]
> remnant line[n]

# two graphs keep each other's work
= a, b
: a
$ sed s/site/other/ graph.yaml >other.yaml; m apply other.yaml; test -e b
=
> the graph other also declares it

# a dropped parameter is named until it is back
= {path: a, content: x, mode: '0600'}
= a
> keeps its mode
= {path: a, content: x, mode: '0644'}
= a
!> remnant

# a written absence ends the entry
= a
= {path: a, state: absent}
$ echo x >a
=
!> remnant
$ test -e a
"#;

/// The wait for a quiet site takes half a second with it.
const SHORT_WAITS: (&str, &str) = ("MGMT_TEST_TIMER_DIVISOR", "10");

fn with_paths(text: &str, site: &SiteDirectory) -> String {
    text.replace("HERE/", "HERE").replace("HERE", &site.path("").display().to_string())
}

fn write_graph(site: &SiteDirectory, switch: &str, resources: &str) {
    let (files, kinds) = resources.split_once("; ").unwrap_or((resources, ""));
    let file = |item: &str| {
        if item.contains([':', ']']) { item.to_owned() } else { format!("{{path: {item}, content: \"x\\n\"}}") }
    };
    let files: Vec<_> = files.split(", ").map(str::trim).filter(|item| !item.is_empty()).map(file).collect();
    let graph = format!(
        "{switch}\nresources: {{file: [{{name: base, path: base, content: x}}, {}], {kinds}}}",
        files.join(", ")
    );
    site.replace("graph.yaml", with_paths(&graph, site));
}

fn run_story(story: &str) {
    let (site, machine, mut output) = (site(""), tempfile::tempdir().unwrap(), String::new());
    let root = machine.path().display().to_string();
    let mgmt = format!("{}={} {MACHINE_ROOT}={root} {:?}", SHORT_WAITS.0, SHORT_WAITS.1, *MGMT);
    let shell = |line: &str| {
        site.shell(&with_paths(&format!("m() {{ {mgmt} \"$@\" --prefix HERE/state 2>&1; }}; {line}"), &site))
    };
    for line in story.replace("ROOT", &root).lines() {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("#", _) => {}
            (":", resources) => write_graph(&site, "prune: site", resources),
            (sign @ ("=" | "~"), resources) => {
                write_graph(&site, if sign == "=" { "prune: site" } else { "" }, resources);
                output = shell("m apply graph.yaml");
            }
            ("$", command) => output = shell(command),
            (">", text) => assert_has(&output, &[&with_paths(text, &site)]),
            ("!>", text) => assert!(!output.contains(&with_paths(text, &site)), "{output}"),
            _ => panic!("unknown step"),
        }
    }
}

#[test]
fn what_leaves_the_graph_is_pruned_or_named() {
    let stories = Vec::from_iter(STORIES.trim().split("\n\n"));
    // Most of their time is spent waiting for a quiet site.
    std::thread::scope(|scope| {
        for some in stories.chunks(stories.len().div_ceil(4)) {
            scope.spawn(move || some.iter().copied().for_each(run_story));
        }
    });
}

fn start_agent(site: &SiteDirectory) -> TestProcess {
    let mut command = site.command(["run", "-v", "graph.yaml"]);
    let agent = TestProcess::spawn_logged(command.env(SHORT_WAITS.0, SHORT_WAITS.1));
    agent.wait_for_log("converged after", 1);
    agent
}

#[test]
#[ignore = "slow: .ci/run"]
fn an_agent_prunes_nothing_while_the_site_keeps_changing_or_is_invalid() {
    let site = site("");
    write_graph(&site, "prune: site", "a, b");
    // With the real five seconds, no busy machine makes the copy look finished.
    let _agent = site.start("graph.yaml");
    write_graph(&site, "prune: site", "a, c");
    wait_until("the wait is long", || {
        site.write("upload", "");
        site.mgmt(["status", "--check"]).code == 1
    });
    assert_has(&site.ok("status"), &["keep changing"]);
    site.replace("graph.yaml", "prune: site\nresources: {file: [{pth: x}]}");
    site.wait_for_output("status", "until the site on disk is valid");
    assert!(site.path("b").exists() && site.path("c").exists());
    write_graph(&site, "prune: site", "a, c");
    wait_until("b is pruned", || !site.path("b").exists());
}

#[test]
fn an_agent_follows_the_members_of_a_tree_in_its_site() {
    let site = site("\n== s/a");
    write_graph(&site, "prune: site", "{path: d/, source: s/, recurse: true}");
    let agent = start_agent(&site);
    std::fs::remove_file(site.path("s/a")).unwrap();
    wait_until("d/a is pruned", || !site.path("d/a").exists());
    agent.wait_for_log("d/a", 1);
}

#[test]
fn an_agent_prunes_a_rename_at_once_and_a_mere_removal_on_request() {
    let site = site("");
    write_graph(&site, "prune: site", "a, b");
    let _agent = start_agent(&site);
    write_graph(&site, "prune: site", "a, c");
    wait_until("b is pruned", || !site.path("b").exists());
    site.wait_for_output("status", "3 resources");
    write_graph(&site, "", "a");
    site.wait_for_output("status", "c is kept until you confirm");
    site.ok("status --check");
    assert_has(&site.ok("prune --yes"), &["pruned: 1 of 1"]);
    assert!(!site.path("c").exists() && !site.ok("status").contains("remnant"));
}

/// Two files of SSH keys, so that neither is the last one.
fn site_with_key_files() -> (SiteDirectory, [String; 2]) {
    let site = site("");
    site.generate_key("key");
    let key = site.read("key.pub");
    let file =
        |name| format!("{{name: {name}, path: {name}/authorized_keys, parents: true, content: '{}'}}", key.trim());
    let files = ["anna", "bob"].map(file);
    (site, files)
}

#[test]
fn access_warns_while_its_removal_is_paused() {
    let (site, [anna, bob]) = site_with_key_files();
    write_graph(&site, "prune: site", &format!("{anna}, {bob}"));
    let _agent = start_agent(&site);
    site.ok("pause file[bob]");
    write_graph(&site, "prune: site", &format!("{anna}, new"));
    site.wait_for_output("status", "still grants access: its removal is paused");
    site.ends(1, "status --check");
    site.ok("resume --yes");
    wait_until("the warning ends", || site.mgmt(["status", "--check"]).code == 0);
    assert!(!site.path("bob/authorized_keys").exists());
}

#[test]
fn remaining_access_is_accepted_only_by_its_exact_name() {
    let (site, [anna, bob]) = site_with_key_files();
    site.shell("mkdir bob; touch bob/authorized_keys other");
    write_graph(&site, "prune: site", &format!("{anna}, {bob}, other"));
    let _agent = start_agent(&site);
    write_graph(&site, "prune: site", &format!("{anna}, new"));
    site.wait_for_output("status", "still grants access");
    assert_has(&site.ok("prune --keep --yes"), &["1 remnant skipped", "no longer tracked: 1 of 1"]);
    assert_has(&site.ok("prune * --keep --yes"), &["1 remnant skipped"]);
    site.ends(1, "status --check");
    site.ok("prune file[bob] --keep --yes");
    site.ok("status --check");
}

#[test]
fn a_pre_existing_key_file_may_be_removed_unless_a_package_owns_it() {
    let (site, [anna, bob]) = site_with_key_files();
    let machine = tempfile::tempdir().unwrap();
    let variables = format!("{}={} {MACHINE_ROOT}={:?}", SHORT_WAITS.0, SHORT_WAITS.1, machine.path());
    let apply = || site.shell(&format!("{variables} {:?} apply graph.yaml --prefix $PWD/state 2>&1", *MGMT));
    site.shell("mkdir bob; touch bob/authorized_keys");
    for files in [format!("{anna}, {bob}"), anna] {
        write_graph(&site, "prune: site", &files);
        apply();
    }
    assert_has(&apply(), &["still grants access", "To remove it, run", "mgmt prune --keep"]);
    let lists = machine.path().join("var/lib/dpkg/info");
    std::fs::create_dir_all(&lists).unwrap();
    std::fs::write(lists.join("keys.list"), site.path("bob/authorized_keys").to_str().unwrap()).unwrap();
    let output = apply();
    assert!(output.contains("To revoke the access, edit the file") && !output.contains("To remove it"), "{output}");
}

#[test]
fn private_lines_in_a_ledger_of_an_earlier_release_are_not_quoted() {
    let site = site("");
    site.shell("install -m 600 /dev/null f");
    for line in ["hunter1", "hunter2"] {
        write_graph(&site, "", &format!("; line: [{{name: a, path: f, line: {line}}}]"));
        site.ok("apply graph.yaml");
    }
    write_graph(&site, "", "");
    site.ok("apply graph.yaml");
    // An unknown field is ignored, and the lengths in the ledger stay valid.
    site.shell("ledger=$(find . -name ledger); grep -q ordinal $ledger; sed -i s/ordinal/unknown/g $ledger");
    let output = site.ok("prune");
    assert_has(&output, &["f, at line 1, is", "f (2), at line 2, is"]);
    assert!(!output.contains("hunter"), "{output}");
    assert_has(&site.ok("prune *(2) --yes"), &["pruned: 1 of 1"]);
    assert_eq!(site.read("f"), "hunter1\n");
}

#[test]
fn an_edit_of_contents_alone_reaches_the_ledger() {
    let (site, host) = (site(""), site(""));
    let write = |files: &str| {
        let optional = format!("{{path: c, content: x, when: \"'1' in file('{}')\"}}", host.path("value").display());
        write_graph(&site, "prune: site", &format!("{optional}, {files}"));
    };
    host.replace("value", "1");
    write("{path: a, content: one}");
    let _agent = start_agent(&site);
    write("{path: a, content: two}");
    site.wait_for_file("a", "two");
    // That edit is no reason for what leaves later.
    host.replace("value", "0");
    site.wait_for_output("status", "not by an edit");
    write("{path: a, content: three}");
    site.wait_for_file("a", "three");
    write("b");
    wait_until("a is pruned", || !site.path("a").exists());
    write("{path: b, content: include HERE/c}");
    site.wait_for_output("status", "uses it");
}

#[test]
fn an_edit_of_contents_prunes_a_remnant_that_nothing_keeps_any_longer() {
    let site = site("");
    let write = |files: &str| write_graph(&site, "prune: site", files);
    write("{path: d/, state: exists}, {path: a, content: one}");
    let _agent = start_agent(&site);
    site.replace("d/foreign", "");
    write("{path: a, content: two}");
    site.wait_for_file("a", "two");
    std::fs::remove_file(site.path("d/foreign")).unwrap();
    write("{path: a, content: three}");
    wait_until("d is pruned", || !site.path("d").exists());
}

#[test]
fn the_switch_takes_one_name() {
    for (files, message) in [
        ("prune: true\nresources: {}", "has to be a name"),
        ("prune:\nresources: {}", "has to be a name"),
        ("prune: '{{ host }}'\nresources: {}", "has to be a name"),
        ("use: [{module: m.yaml}]\n== m.yaml\nprune: m\nresources: {}", "a module cannot"),
    ] {
        assert_has(&site(files).ends(65, "validate graph.yaml").err, &[message]);
    }
}
