//! Resources of the real kinds that contradict each other on one path.

use std::fs;
use std::os::unix::fs::symlink;

use super::*;

/// The problems of a graph with these resources, whose relative paths start in `directory`.
fn problems(directory: &Path, resources: &str) -> String {
    let options = AssembleOptions { directory: directory.to_owned(), ..options() };
    let text = format!("graph: g\nresources:\n{resources}");
    let known = KnownExports::default();
    let assembled = parse_and_assemble(text.as_bytes(), &options, &known, mgmt_resources::KINDS, &host());
    assert_eq!(assembled.graph.is_some(), assembled.problems.errors() == 0);
    assembled.problems.to_string().replace(&format!("{}/", directory.display()), "")
}

#[test]
fn two_ways_to_one_file_have_one_owner() {
    let scratch = tempfile::tempdir().unwrap();
    fs::create_dir(scratch.path().join("usr")).unwrap();
    symlink("usr", scratch.path().join("lib")).unwrap();
    let both = |first: &str, second: &str| {
        problems(scratch.path(), &format!("  file:\n  - {{name: a, {first}}}\n  - {{name: b, {second}}}\n"))
    };
    let found = both("path: usr/x, content: one, state: exists", "path: lib/x, content: two, state: exists");
    assert_eq!(
        found,
        "g:5:5: file[b]: its path lib/x is the same as usr/x, which already belongs to file[a] (also at g:4:5)\n"
    );
    assert!(both("path: usr/d/, state: exists", "path: lib/d, state: absent").contains("is the same as"));
    // Both can be right at the same time.
    assert_eq!(both("path: usr/, state: exists", "path: lib/, state: exists, mode: '0755'"), "");
    assert_eq!(both("path: usr/x, content: one, state: exists", "path: lib/x, mode: '0644'"), "");
    // The graph itself creates the link.
    let link = "path: soon, source: usr, symlink: true, state: exists";
    let files = "  - {name: c, path: soon/x, content: one, state: exists}\n  - {name: d, path: usr/x, state: absent}\n";
    let found = problems(scratch.path(), &format!("  file:\n  - {{name: a, {link}}}\n{files}"));
    assert!(found.contains("file[d]: its path usr/x is the same as soon/x"), "{found}");
}

#[test]
fn contents_and_lines_of_a_file_have_to_agree() {
    let scratch = tempfile::tempdir().unwrap();
    fs::write(scratch.path().join("source"), "port=2\n").unwrap();
    let found = |file: &str, line: &str| {
        problems(
            scratch.path(),
            &format!("  file:\n  - {{name: a, path: f, {file}}}\n  line:\n  - {{name: b, path: f, {line}}}\n"),
        )
    };
    let contents = "content: \"port=1\\n\", state: exists";
    assert_eq!(found(contents, "line: port=1"), "");
    assert_eq!(found("mode: '0600'", "line: port=2"), "");
    assert_eq!(
        found(contents, "line: port=2"),
        "g:6:5: line[b]: contradicts file[a], which manages all of f (also at g:4:5)\n"
    );
    assert!(found("state: absent", "line: port=2, create: true").contains("contradicts file[a]"));
    assert!(found("source: source, state: exists", "line: port=1").contains("contradicts file[a]"));
    let edited_source = "line: port=1}\n  - {name: c, path: source, line: port=1";
    assert_eq!(found("source: source, state: exists", edited_source), "");
}

#[test]
fn the_target_of_a_link_is_its_text() {
    let scratch = tempfile::tempdir().unwrap();
    fs::write(scratch.path().join("beside"), "").unwrap();
    let found = |source: &str| {
        problems(
            scratch.path(),
            &format!("  file:\n  - {{name: a, path: d/link, symlink: true, source: {source}, state: exists}}\n"),
        )
    };
    assert_eq!(found("../available/site"), "");
    assert_eq!(found("/absolute"), "");
    let warning = found("beside");
    assert!(warning.contains("is relative to the link's directory"), "{warning}");
}

#[test]
fn a_path_in_a_home_directory_is_written_out() {
    let scratch = tempfile::tempdir().unwrap();
    let found =
        |path: &str| problems(scratch.path(), &format!("  exec:\n  - {{name: a, cmd: date, creates: '{path}'}}\n"));
    for path in ["~", "~/x", "~deploy/x", "$HOME/x", "${HOME}"] {
        let problem = found(path);
        assert!(problem.contains("does not expand to a home directory") && problem.contains("'./"), "{problem}");
    }
    for path in ["./~", "x~", "~x.txt", "/srv/~", "$HOMES/x"] {
        assert_eq!(found(path), "", "{path}");
    }
}

#[test]
fn homes_are_neither_removed_nor_replaced() {
    let scratch = tempfile::tempdir().unwrap();
    let found = |resources: &str| {
        problems(scratch.path(), &format!("  user:\n  - {{name: bob, homedir: /srv/app/home}}\n{resources}"))
    };
    assert_eq!(
        found("  archive:\n  - {name: a, path: /srv/app, source: /a.tgz}\n"),
        "g:6:5: archive[a]: replaces all of /srv/app, including /srv/app/home, the home directory of user[bob] (also at g:4:5)\n"
    );
    let removed = "path: /srv/, state: absent, recurse: true, force: true";
    assert!(found(&format!("  file:\n  - {{name: a, {removed}}}\n")).contains("removes /srv, including"));
    assert_eq!(found("  archive:\n  - {name: a, path: /srv/apple, source: /a.tgz}\n"), "");
    assert_eq!(found("  archive:\n  - {name: a, path: /srv/app/home, source: /a.tgz}\n"), "");
}

#[test]
fn all_editors_of_a_file_write_in_place_or_none_does() {
    let scratch = tempfile::tempdir().unwrap();
    let found = |second: &str| {
        let first = "{name: a, path: /f, line: a, unsafe_writes: true}";
        problems(scratch.path(), &format!("  line:\n  - {first}\n  - {{name: b, line: b, {second}}}\n"))
    };
    assert!(found("path: /f").contains("line[b]: would replace /f, which line[a] writes in place"));
    assert_eq!(found("path: /f, unsafe_writes: true"), "");
    assert_eq!(found("path: /g"), "");
}
