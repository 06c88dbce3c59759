//! Two properties of every kind that writes a file at a path of the user's choice.

use std::fs;
use std::path::{Path, PathBuf};

use mgmt_host::system::files::{is_world_readable, paths_in};
use mgmt_testkit::random::{Random, first_seed};

use crate::site::{SiteDirectory, site};

/// What the resources copy, unpack and clone. `DATA` is in all of it.
const SOURCES: &str =
    "mkdir -p from/tree/sub; echo DATA | tee from/file from/tree/a from/tree/sub/a from/t.j2 >/dev/null
    tar -cf from/tree.tar -C from/tree .
    git init -q -b main from/repository; cd from/repository; echo DATA >a; git add a
    git -c user.name=a -c user.email=a@example.com commit -qm a";

/// Each resource with the paths below `to` at which it meets foreign files. `N` is its number.
const WRITERS: [(&str, &str, &str); 15] = [
    ("file", "path: to/N, content: new", "N"),
    ("file", "path: to/N, content: new, unsafe_writes: true", "N"),
    ("file", "path: to/N, source: from/file", "N"),
    ("file", "path: to/N, fragments: [from/tree]", "N"),
    ("file", "path: to/N, source: elsewhere, symlink: true, state: exists", "N"),
    ("file", "path: to/N, content: new, force: true", "N/a N/sub/b"),
    ("file", "path: to/N/, state: exists, force: true", "N"),
    ("file", "path: to/N, state: absent", "N"),
    ("file", "path: to/N/, state: absent, recurse: true, force: true", "N/a N/sub/b"),
    ("file", "path: to/N/, source: from/tree/, recurse: true, force: true", "N/a/b N/sub"),
    ("file", "path: to/N/, source: from/tree/, recurse: true, purge: true", "N/a N/other N/uploads/b"),
    ("line", "path: to/N, match: ^key=, line: key=new", "N"),
    ("ini", "path: to/N, key: key, value: new", "N"),
    ("archive", "path: to/N, source: from/tree.tar, force: true", "N/a N/other/b"),
    ("git", "path: to/N, url: 'file://HERE/from/repository', force: true", "N/a"),
];

/// The same for private contents, which would be in `to/N` or `to/N/a`.
const PRIVATE_WRITERS: [(&str, &str, &str); 10] = [
    ("file", r#"path: to/N, content: "{{ file('from/file') }}""#, "N"),
    ("file", r#"path: to/N, content: "{{ file('from/file') }}", mode: u+x, unsafe_writes: true"#, "N"),
    ("file", "path: to/N, template: from/t.j2", "N"),
    ("file", "path: to/N, source: from/file", "N"),
    ("file", "path: to/N, fragments: [from/file, from/t.j2]", "N"),
    ("file", "path: to/N/, source: from/tree/, recurse: true", "N/a"),
    ("file", "path: to/N/, source: from/tree/, recurse: true, purge: true", "N/sub/a"),
    ("line", r#"path: to/N, line: "{{ file('from/file') }}", create: true"#, "N"),
    ("line", "path: to/N, template: from/t.j2, create: true", "N"),
    ("ini", r#"path: to/N, key: key, value: "{{ file('from/file') }}", create: true"#, "N"),
];

/// Returns the site, and the paths at which its resources meet foreign files.
fn site_of(writers: &[(&str, &str, &str)]) -> (SiteDirectory, Vec<String>) {
    let host = site("");
    host.shell(SOURCES);
    host.directory("to");
    let here = host.path("").display().to_string();
    let mut graph = String::from("resources:\n");
    let mut paths = Vec::new();
    for (number, (kind, fields, foreign)) in writers.iter().enumerate() {
        if number == 0 || writers[number - 1].0 != *kind {
            graph += &format!("  {kind}:\n");
        }
        let fields = fields.replace("to/N", &format!("to/{number}")).replace("HERE/", &here);
        graph += &format!("  - {{name: r{number}, {fields}}}\n");
        paths.extend(foreign.split(' ').map(|path| format!("to/{}", path.replace('N', &number.to_string()))));
    }
    host.write("graph.yaml", graph);
    (host, paths)
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    match path.symlink_metadata() {
        Ok(entry) if entry.is_dir() => paths_in(path).unwrap().iter().flat_map(|it| files_below(it)).collect(),
        Ok(entry) if entry.is_file() => vec![path.to_owned()],
        _ => Vec::new(),
    }
}

#[test]
fn every_byte_that_mgmt_did_not_write_can_be_restored() {
    let mut random = Random::new(first_seed());
    for large_percent in [30, 100] {
        let (host, paths) = site_of(&WRITERS);
        let mut text_of =
            |path| format!("key={path}\n#{}\n", "x".repeat(if random.chance(large_percent) { 1 << 20 } else { 9 }));
        let foreign = Vec::from_iter(paths.iter().map(|path| (path, text_of(path))));
        foreign.iter().for_each(|(path, text)| host.write(path, text));
        host.ok("apply .");
        let listed: serde_json::Value = serde_json::from_str(&host.ok("undo to --list --json")).unwrap();
        for (path, text) in &foreign {
            assert!(fs::read(host.path(path)).ok().as_deref() != Some(text.as_bytes()), "{path} was not repaired");
            let is_backup =
                |version: &&serde_json::Value| version["path"].as_str().map(Path::new) == Some(&host.path(path));
            let mut backups = listed["versions"].as_array().unwrap().iter().filter(is_backup);
            let has_text =
                |version: &serde_json::Value| fs::read(version["copy"].as_str().unwrap()).unwrap() == text.as_bytes();
            assert!(backups.any(has_text), "{path} has no backup of its {} bytes", text.len());
        }
    }
}

#[test]
fn nobody_gains_read_access_that_the_site_did_not_declare() {
    let mut random = Random::new(first_seed());
    for hide in ["chmod -R go= from/*", "chmod 700 from", "chmod 640 from/file from/t.j2 from/tree/a from/tree/sub/a"] {
        let (host, paths) = site_of(&PRIVATE_WRITERS);
        host.shell(hide);
        for round in 0..3 {
            for path in &paths {
                let mode = random.pick(&["", "600", "644"]);
                host.shell(&format!("rm -f {path}"));
                if round > 0 && !mode.is_empty() {
                    host.shell(&format!("echo old >{path}; chmod {mode} {path}"));
                }
            }
            for command in ["plan", "apply"] {
                let output = host.mgmt([command, "."]);
                assert!(output.code == 0 || round > 0, "{hide}: {}{}", output.out, output.err);
                assert!(!output.out.contains("DATA") && !output.err.contains("DATA"), "{hide}: {}", output.out);
            }
            let mut written = files_below(&host.path("to"));
            written.retain(|path| fs::read_to_string(path).unwrap().contains("DATA"));
            assert!(written.len() >= paths.len() || round > 0, "{hide}: only {written:?}");
            written.extend(
                files_below(&host.path("state")).into_iter().filter(|it| it.to_string_lossy().contains("undo")),
            );
            written.retain(|path| is_world_readable(path));
            assert_eq!(written, Vec::<PathBuf>::new(), "{hide}, round {round}");
        }
    }
}
