//! Tests of directory trees that are copied from a source, and purged.

use super::*;

const TREE: [(&str, &str); 4] = [("path", "to/"), ("source", "from/"), ("state", "exists"), ("recurse", "true")];

fn with<'a>(extra: &[(&'static str, &'a str)]) -> Vec<(&'static str, &'a str)> {
    TREE.iter().chain(extra).copied().collect()
}

#[test]
fn a_tree_is_copied() {
    let bench = Bench::new();
    bench.write("from/a", "a");
    bench.write("from/d/b", "b");
    bench.set_mode("from/d/b", 0o750);
    bench.set_mode("from/d", 0o700);
    symlink("../nowhere", bench.path("from/d/link")).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, bench.path("from/pipe"), rustix::fs::Mode::RWXU).unwrap();
    assert_eq!(bench.converge(&TREE), ok("missing", "created, 4 entries repaired"));
    assert_eq!(bench.tree("to"), "a d d/b d/link");
    assert_eq!((bench.mode("to/d/b"), bench.mode("to/d")), (0o750, 0o700));
    assert_eq!(fs::read_link(bench.path("to/d/link")).unwrap(), Path::new("../nowhere"));
    bench.write("to/d/b", "B");
    bench.set_mode("to/d/b", 0o600);
    fs::remove_file(bench.path("to/a")).unwrap();
    bench.write("to/extra", "x");
    assert_eq!(bench.converge(&TREE), ok("a missing, d/b differs", "2 entries repaired"));
    assert_eq!(bench.mode("to/d/b"), 0o700, "an existing copy only becomes executable with its source");
    assert!(bench.exists("to/extra"), "nothing is removed without purge");
}

#[test]
fn without_recurse_only_the_directory_is_created() {
    let bench = Bench::new();
    bench.write("from/a", "a");
    bench.converge(&[("path", "to/"), ("source", "from/"), ("state", "exists")]);
    assert_eq!(bench.tree("to"), "");
}

#[test]
fn links_in_the_target_are_not_followed() {
    let bench = Bench::new();
    bench.write("from/d/a", "new");
    bench.write("from/f", "new");
    bench.write("outside/a", "precious");
    fs::create_dir(bench.path("to")).unwrap();
    symlink("../outside", bench.path("to/d")).unwrap();
    symlink("../outside/a", bench.path("to/f")).unwrap();
    assert!(bench.check(&TREE).contains("cannot replace to/d: an entry of a different type"));
    bench.converge(&with(&[("force", "true")]));
    assert_eq!(bench.read("outside/a"), "precious");
    assert!(fs::symlink_metadata(bench.path("to/d")).unwrap().is_dir());
    assert!(fs::symlink_metadata(bench.path("to/f")).unwrap().is_file());
}

#[test]
fn members_of_another_type_take_force() {
    let bench = Bench::new();
    bench.write("from/a", "file");
    bench.write("to/a/b/c", "x");
    assert!(bench.check(&TREE).contains("an entry of a different type exists there; set force to replace it"));
    assert_eq!(bench.converge(&with(&[("force", "true")])).0, "a has a different file type");
    assert_eq!(bench.read("to/a"), "file");
}

#[test]
fn purge_removes_members_that_neither_source_nor_graph_has() {
    let mut bench = Bench::new();
    bench.write("from/a", "a");
    bench.write("to/b", "b");
    bench.write("to/deep/kept", "mine");
    bench.write("to/deep/lost", "x");
    bench.write("to/gone/x/y", "x");
    bench.graph_paths.owned.insert(bench.path("to/deep/kept"));
    let result = bench.converge(&with(&[("purge", "true")]));
    assert_eq!(
        result.0,
        "a missing, b will be deleted, deep/lost will be deleted and 1 more, of which 1 will be deleted"
    );
    assert_eq!(bench.tree("to"), "a deep deep/kept");
}

#[test]
fn purge_without_source_keeps_only_managed_members() {
    let mut bench = Bench::new();
    bench.write("d/mine", "x");
    bench.write("d/other", "x");
    bench.write("outside/x", "x");
    symlink("../outside", bench.path("d/link")).unwrap();
    bench.graph_paths.owned.insert(bench.path("d/mine"));
    bench.graph_paths.owned.insert(bench.path("d/not/yet"));
    bench.converge(&[("path", "d/"), ("recurse", "true"), ("purge", "true")]);
    assert_eq!((bench.tree("d"), bench.tree("outside")), ("mine".to_owned(), "x".to_owned()));
}

#[test]
fn members_that_another_resource_manages_are_not_changed() {
    let mut bench = Bench::new();
    bench.write("from/a", "theirs");
    bench.write("to/a", "mine");
    bench.graph_paths.owned.insert(bench.path("to/a"));
    assert_eq!(bench.converge(&with(&[("purge", "true")])).0, "converged");
}

#[test]
fn a_tree_that_cannot_be_read_is_a_fault() {
    let bench = Bench::new();
    assert!(bench.check(&TREE).starts_with("fault: cannot read source from: No such file"));
}

#[test]
fn a_member_directory_that_cannot_be_written_is_found_by_the_check() {
    let bench = Bench::new();
    bench.write("from/d/a", "a");
    fs::create_dir_all(bench.path("to/d")).unwrap();
    bench.set_mode("to/d", 0o555);
    let result = without_privileges(|| bench.check(&TREE));
    bench.set_mode("to/d", 0o755);
    assert_eq!(result, "fault: cannot write into to/d: Permission denied (os error 13)");
}

#[test]
fn nothing_is_purged_for_a_source_that_is_no_directory() {
    let bench = Bench::new();
    bench.write("from", "a file by mistake");
    bench.write("to/a", "x");
    let pairs = [("path", "to/"), ("source", "from"), ("recurse", "true"), ("purge", "true")];
    let warnings = bench.built(&pairs).unwrap().warnings;
    assert!(warnings.iter().any(|warning| warning.field == "purge"), "{warnings:?}");
    assert_eq!(bench.converge(&pairs).0, "converged");
    assert_eq!(bench.tree("to"), "a");
}

#[test]
fn members_that_another_resource_copies_are_not_purged() {
    let mut bench = Bench::new();
    bench.write("from/both/a", "a");
    bench.write("to/both/theirs", "x");
    bench.write("to/only/theirs", "x");
    bench.write("to/lost", "x");
    for tree in ["to/both", "to/only"] {
        bench.graph_paths.owned.insert(bench.path(tree));
        bench.add_tree(tree, "elsewhere", true);
    }
    assert_eq!(bench.converge(&with(&[("purge", "true")])).0, "lost will be deleted");
    assert_eq!(bench.tree("to"), "both both/theirs only only/theirs");
    let inner = bench.built(&[("path", "to/only/"), ("source", "from/"), ("recurse", "true")]).unwrap();
    assert_eq!(inner.relations.copies_from(), Some(&bench.path("from")));
}

const PURGED: [(&str, &str); 3] = [("path", "d/"), ("recurse", "true"), ("purge", "true")];

#[test]
fn purge_keeps_what_other_resources_use_or_provide() {
    let mut bench = Bench::new();
    for name in ["d/edited", "d/home/work/x", "d/lost", "d/deep/lost", "d/deep/marker", "d/app/a/b"] {
        bench.write(name, "x");
    }
    let relations = ResourceRelations {
        owns: Some(bench.path("elsewhere")),
        uses: vec![bench.path("d/deep/marker")],
        home: Some(bench.path("d/home")),
        wants: vec![DependencyKey::Path(bench.path("d/edited"))],
        provides: vec![DependencyKey::Path(bench.path("d/app"))],
        ..ResourceRelations::default()
    };
    bench.graph_paths.add(&relations);
    assert_eq!(bench.converge(&PURGED).0, "deep/lost will be deleted, lost will be deleted");
    assert_eq!(bench.tree("d"), "app app/a app/a/b deep deep/marker edited home home/work home/work/x");
}

#[test]
fn purge_recognises_paths_behind_links() {
    let mut bench = Bench::new();
    for name in ["d/v1/conf", "d/v1/lost", "d/v2/lost", "d/real"] {
        bench.write(name, "x");
    }
    symlink("d", bench.path("short")).unwrap();
    symlink("v1", bench.path("d/current")).unwrap();
    symlink("real", bench.path("d/link")).unwrap();
    bench.graph_paths.owned.insert(bench.path("short/current/conf"));
    bench.graph_paths.used.insert(bench.path("short/link"));
    bench.graph_paths.links.insert(bench.path("soon"), "d/v3".into());
    bench.graph_paths.owned.insert(bench.path("soon/conf"));
    bench.write("d/v3/conf", "x");
    assert_eq!(bench.converge(&PURGED).0, "v1/lost will be deleted, v2 will be deleted");
    assert_eq!(bench.tree("d"), "current link real v1 v1/conf v3 v3/conf");
}

#[test]
fn a_purge_inside_of_a_used_directory_still_removes() {
    let mut bench = Bench::new();
    bench.write("d/lost", "x");
    bench.graph_paths.used.extend([bench.path("d"), bench.path("")]);
    assert_eq!(bench.converge(&PURGED).0, "lost will be deleted");
}

#[test]
fn purge_keeps_what_enables_a_used_unit() {
    let mut bench = Bench::new();
    for name in ["job.timer", "web.service.d/limits.conf", "old.service.d/x", "old.service"] {
        bench.write(&format!("systemd/system/{name}"), "x");
    }
    bench.write("lib/systemd/system/web.service", "[Install]\nAlso=web.socket\n");
    for name in ["multi.target.wants", "timers.target.wants", "old.target.wants"] {
        fs::create_dir_all(bench.path("systemd/system").join(name)).unwrap();
    }
    for (link, target) in [
        ("multi.target.wants/web.service", "/lib/web.service"),
        ("multi.target.wants/web.socket", "/lib/web.socket"),
        ("multi.target.wants/old.service", "/lib/old.service"),
        ("old.target.wants/old.service", "/lib/old.service"),
        ("timers.target.wants/job.timer", "../job.timer"),
        ("www.service", "/lib/web.service"),
    ] {
        symlink(target, bench.path("systemd/system").join(link)).unwrap();
    }
    bench.graph_paths.owned.insert(bench.path("systemd/system/job.timer"));
    bench.graph_paths.used.insert(bench.path("lib/systemd/system/web.service"));
    bench.converge(&[("path", "systemd/system/"), ("recurse", "true"), ("purge", "true")]);
    assert_eq!(
        bench.tree("systemd/system"),
        "job.timer multi.target.wants multi.target.wants/web.service multi.target.wants/web.socket old.target.wants \
         timers.target.wants timers.target.wants/job.timer web.service.d web.service.d/limits.conf www.service"
    );
}

#[test]
fn a_purge_inside_of_a_copied_tree_keeps_the_copies() {
    let mut bench = Bench::new();
    for name in ["from/d/deep/a", "to/d/deep/a", "to/d/deep/lost", "to/d/lost"] {
        bench.write(name, "x");
    }
    bench.add_tree("to", "from", false);
    bench.converge(&[("path", "to/d/"), ("recurse", "true"), ("purge", "true")]);
    assert_eq!(bench.tree("to/d"), "deep deep/a");
}
