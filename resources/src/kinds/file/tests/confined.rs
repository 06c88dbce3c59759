//! A path that another host has chosen stays below its directory, whatever its text and whatever is on the way.

use std::os::unix::fs::chown;

use super::*;

/// A directory outside of the confining one, with files that a resource would want to change. Nothing may touch it.
const OUTSIDE: [(&str, &str); 4] =
    [("out/f", "outside"), ("out/d/f", "outside"), ("out/d/e/f", "outside"), ("out/t/f", "outside")];

/// A scratch directory with `p`, to which paths are confined, and `out`, which nothing may touch.
fn bench() -> Bench {
    let mut bench = Bench::new();
    bench.confining_dir = Some("p");
    for (name, content) in OUTSIDE {
        bench.write(name, content);
        bench.set_mode(name, 0o640);
    }
    bench.write("from/f", "copied");
    bench.write("from/d/f", "copied");
    fs::create_dir_all(bench.path("p/a")).unwrap();
    bench
}

fn outside(bench: &Bench) -> Vec<(PathBuf, EntryMetadata)> {
    bench.snapshot().into_iter().filter(|(path, _)| path.starts_with(bench.path("out"))).collect()
}

/// Resources that each try another way to change something at `p/a/…`, where everything looks like in `out`.
const RESOURCES: [&[(&str, &str)]; 12] = [
    &[("path", "p/a/f"), ("content", "x")],
    &[("path", "p/a/f"), ("content", "outside"), ("mode", "0600")],
    &[("path", "p/a/new"), ("content", "x"), ("state", "exists")],
    &[("path", "p/a/new"), ("state", "exists")],
    &[("path", "p/a/f"), ("mode", "0600")],
    &[("path", "p/a/f"), ("source", "/x"), ("symlink", "true"), ("state", "exists")],
    &[("path", "p/a/f"), ("state", "absent")],
    &[("path", "p/a/d/"), ("state", "absent"), ("recurse", "true"), ("force", "true")],
    &[("path", "p/a/d/"), ("mode", "0700"), ("state", "exists")],
    &[("path", "p/a/new/"), ("state", "exists")],
    &[("path", "p/a/new/deeper/"), ("state", "exists"), ("recurse", "true")],
    &[("path", "p/a/t/"), ("source", "from/"), ("recurse", "true"), ("purge", "true"), ("state", "exists")],
];

fn problems(bench: &Bench, path: &str) -> Vec<ParamProblem> {
    bench.built(&[("path", path), ("content", "x")]).map(|_| ()).unwrap_err()
}

#[test]
fn the_path_has_to_be_below_the_confining_directory() {
    let bench = bench();
    for path in ["p", "p/", "q", "p/../q", "p/a/..", "p/a/../b", "p/./a", "p/a//", "/etc/passwd", "out/f"] {
        let problems = problems(&bench, path);
        assert!(problems.iter().all(|problem| problem.field == "path"), "{path}: {problems:?}");
    }
    let long = format!("p/{}", "x".repeat(256));
    assert!(problems(&bench, &long)[0].message.contains("longer than 255"));
    assert!(problems(&bench, "p/a\0b")[0].message.contains("a zero byte"));
    let split = [("dirname", "p/"), ("basename", "../"), ("content", "x")];
    assert!(bench.built(&split).is_err());
    bench.resource(&[("dirname", "p/"), ("basename", "b"), ("content", "x")]);
}

#[test]
fn paths_that_mgmt_needs_are_never_changed() {
    let mut bench = bench();
    bench.write("p/state/peer", "x");
    bench.protected = vec![bench.path("p/state"), bench.path("p/graph.yaml")];
    for path in ["p/state/peer", "p/state", "p/graph.yaml"] {
        assert!(problems(&bench, path)[0].message.contains("mgmt needs"), "{path}");
    }
    // The same through another name of the directory, which only the check can find out.
    symlink(bench.path("p"), bench.path("alias")).unwrap();
    bench.confining_dir = Some("alias");
    let result = bench.check(&[("path", "alias/graph.yaml"), ("content", "x"), ("state", "exists")]);
    assert!(result.contains("mgmt needs"), "{result}");
    let result = bench.check(&[("path", "alias/state/peer"), ("mode", "0600")]);
    assert!(result.contains("mgmt needs"), "{result}");
    assert_eq!(bench.converge(&[("path", "alias/b"), ("content", "x"), ("state", "exists")]).1, "created, 1 bytes");
}

#[test]
fn confined_paths_support_all_repairs() {
    let bench = bench();
    let file = [("path", "p/a/f"), ("content", "x"), ("state", "exists"), ("mode", "0640")];
    assert_eq!(bench.converge(&file), ok("missing", "created, 1 bytes"));
    assert_eq!(bench.converge(&file).0, "converged");
    assert_eq!(bench.converge(&[("path", "p/a/f"), ("content", "yy")]).1, "content replaced, 2 bytes");
    assert_eq!((bench.read("p/a/f"), bench.mode("p/a/f")), ("yy".to_owned(), 0o640));
    assert_eq!(bench.converge(&[("path", "p/a/f"), ("mode", "0600")]).1, "mode set to 0600");
    assert_eq!(bench.converge_because(Cause::Drift, &[("path", "p/a/f"), ("content", "z")]).0, "content differs");
    let link = [("path", "p/a/l"), ("source", "/x"), ("symlink", "true"), ("state", "exists")];
    assert_eq!(bench.converge(&link).1, "linked to /x, which does not exist");
    assert_eq!(bench.converge(&[("path", "p/n/m/"), ("state", "exists"), ("recurse", "true")]).1, "created");
    let tree = [("path", "p/n/"), ("source", "from/"), ("recurse", "true"), ("purge", "true")];
    assert_eq!(bench.converge(&tree).1, "4 entries repaired");
    assert_eq!(bench.tree("p"), "a a/f a/l n n/d n/d/f n/f");
    assert_eq!(bench.converge(&[("path", "p/a/f"), ("state", "absent")]).1, "removed");
    let all = [("path", "p/n/"), ("state", "absent"), ("recurse", "true"), ("force", "true")];
    assert_eq!(bench.converge(&all).1, "removed");
    let in_place = [("path", "p/a"), ("content", "x"), ("force", "true")];
    assert_eq!(bench.converge(&in_place).0, "is a directory, wanted a file");
    assert_eq!(bench.tree("p"), "a");
}

#[test]
fn a_link_in_the_path_is_always_refused() {
    let bench = bench();
    fs::remove_dir(bench.path("p/a")).unwrap();
    symlink("../out", bench.path("p/a")).unwrap();
    let before = outside(&bench);
    for pairs in RESOURCES {
        let result = bench.check(pairs);
        assert!(result.contains("p/a is a symbolic link, which could lead out of p"), "{pairs:?}: {result}");
        assert!(result.contains("put a directory in its place"), "{result}");
    }
    assert_eq!(outside(&bench), before);
    // The same for a link to nothing, and for one that stays below the directory.
    for target in ["nowhere", "b", "/p/a"] {
        fs::create_dir_all(bench.path("p/b")).unwrap();
        fs::remove_file(bench.path("p/a")).unwrap();
        symlink(target, bench.path("p/a")).unwrap();
        assert!(bench.check(RESOURCES[0]).contains("is a symbolic link"));
        assert!(bench.check(RESOURCES[10]).contains("is a symbolic link"));
    }
}

#[test]
fn a_link_that_appears_after_the_check_is_refused() {
    for pairs in RESOURCES {
        let bench = bench();
        bench.write("p/a/f", "inside");
        bench.write("p/a/d/e/f", "inside");
        let before = outside(&bench);
        let repair = bench.pending_repair(pairs);
        fs::rename(bench.path("p/a"), bench.path("p/b")).unwrap();
        symlink("../out", bench.path("p/a")).unwrap();
        let applied = runtime().block_on(repair.apply(ApplyContext::for_cause(Cause::First)));
        let fault = applied.unwrap_err().to_string();
        assert!(fault.contains("is a symbolic link"), "{pairs:?}: {fault}");
        assert_eq!(outside(&bench), before, "{pairs:?}");
        assert_eq!(bench.temporaries(), Vec::<PathBuf>::new());
    }
}

#[test]
fn a_diff_shows_no_contents_from_outside() {
    let bench = bench();
    bench.write("p/a/f", "inside");
    let repair = bench.pending_repair(&[("path", "p/a/f"), ("content", "x")]);
    assert_eq!(repair.content_change().unwrap().before.unwrap(), b"inside");
    fs::rename(bench.path("p/a"), bench.path("p/b")).unwrap();
    symlink("../out", bench.path("p/a")).unwrap();
    assert!(repair.content_change().is_none());
}

#[test]
fn the_confining_directory_itself_may_be_reached_by_links() {
    let mut bench = bench();
    symlink("p", bench.path("alias")).unwrap();
    bench.confining_dir = Some("alias");
    assert_eq!(bench.converge(&[("path", "alias/a/f"), ("content", "x"), ("state", "exists")]).1, "created, 1 bytes");
    assert_eq!(bench.read("p/a/f"), "x");
}

#[test]
fn a_missing_confining_directory_is_reported_until_it_exists() {
    let mut bench = bench();
    bench.confining_dir = Some("later");
    let file = [("path", "later/f"), ("content", "x"), ("state", "exists")];
    let deep = [("path", "later/a/b/"), ("state", "exists"), ("recurse", "true")];
    let missing = "its directory later does not exist";
    assert_eq!(bench.check(&file), format!("fault: cannot create later/f: {missing}"));
    assert_eq!(bench.check(&deep), format!("fault: cannot create later/a/b: {missing}"), "recurse does not create it");
    assert_eq!(bench.check(&[("path", "later/f"), ("content", "x")]), "converged", "a missing file is not corrected");
    assert_eq!(bench.check(&[("path", "later/a/f"), ("state", "absent")]), "converged");
    let resource = bench.resource(&file);
    fs::create_dir(bench.path("later")).unwrap();
    assert_eq!(outcome_text(check(&resource, &CheckContext::for_cause(Cause::Drift))), "missing");
    assert_eq!(bench.converge(&file).1, "created, 1 bytes");
    assert_eq!(bench.converge(&deep).1, "created");
    let below = [("path", "later/none/f"), ("content", "x"), ("state", "exists")];
    assert_eq!(bench.check(&below), "fault: cannot create later/none/f: its directory later/none does not exist");
    let through = [("path", "later/f/g"), ("content", "x"), ("state", "exists")];
    assert!(bench.check(&through).starts_with("fault: cannot create later/f/g: "));
    assert!(
        bench.check(&[("path", "later/f/g/"), ("state", "exists"), ("recurse", "true")]).contains("not a directory")
    );
}

/// Sends a message for each signal.
struct SignalSender(std::sync::mpsc::Sender<()>);

impl SignalReceiver for SignalSender {
    fn raised(&self, _: &[VertexTicket]) {
        let _nobody_waits_any_more = self.0.send(());
    }

    fn ticked(&self, _: VertexTicket) {}
}

#[test]
fn a_directory_that_appears_or_is_repaired_raises_a_signal() {
    let mut bench = bench();
    bench.confining_dir = Some("later");
    let resource = bench.resource(&[("path", "later/a/f"), ("content", "x"), ("state", "exists")]);
    let (sender, signals) = std::sync::mpsc::channel();
    let signal = Signal::without_vertex(Arc::new(SignalSender(sender)), 0);
    let _watch = resource.watch(&signal).unwrap();
    let check_now = || outcome_text(check(&resource, &CheckContext::for_cause(Cause::Drift)));
    let wait_until = |wanted: &str| {
        while !check_now().contains(wanted) {
            signals.recv_timeout(mgmt_testkit::wait::WAIT_MAX).unwrap();
        }
    };
    assert!(check_now().contains("does not exist"));
    fs::create_dir(bench.path("later")).unwrap();
    symlink("../out", bench.path("later/a")).unwrap();
    wait_until("is a symbolic link");
    fs::remove_file(bench.path("later/a")).unwrap();
    fs::create_dir(bench.path("later/a")).unwrap();
    wait_until("missing");
}

#[test]
fn a_plan_considers_that_the_directory_will_exist() {
    let mut bench = bench();
    bench.confining_dir = Some("later");
    let file = [("path", "later/f"), ("content", "x"), ("state", "exists")];
    assert_eq!(bench.plan(&[("later", PlannedEffect::Directory)], &file), "missing");
}

#[test]
fn a_link_at_the_path_is_replaced_or_refused() {
    let bench = bench();
    let before = outside(&bench);
    symlink("../../out/f", bench.path("p/a/f")).unwrap();
    assert!(bench.check(&[("path", "p/a/f"), ("mode", "0600")]).contains("never followed"));
    assert_eq!(bench.converge(&[("path", "p/a/f"), ("content", "x")]).0, "is a symbolic link, wanted a file");
    symlink("../../out/d", bench.path("p/a/d")).unwrap();
    let directory = [("path", "p/a/d/"), ("state", "exists"), ("mode", "0700")];
    assert!(bench.check(&directory).contains("it is a symbolic link, but should be a directory"));
    let removal = [("path", "p/a/d/"), ("state", "absent"), ("recurse", "true"), ("force", "true")];
    assert_eq!(bench.converge(&removal).1, "removed");
    assert_eq!(outside(&bench), before);
}

#[test]
fn links_in_a_removed_tree_are_not_followed() {
    let bench = bench();
    let before = outside(&bench);
    bench.write("p/a/d/e/f", "x");
    symlink(bench.path("out/d"), bench.path("p/a/d/link")).unwrap();
    symlink(bench.path("out/f"), bench.path("p/a/d/e/link")).unwrap();
    bench.converge(&[("path", "p/a/d/"), ("state", "absent"), ("recurse", "true"), ("force", "true")]);
    symlink(bench.path("out/t"), bench.path("p/a/d")).unwrap();
    let tree = [("path", "p/a/"), ("source", "from/"), ("recurse", "true"), ("purge", "true"), ("force", "true")];
    bench.converge(&tree);
    assert_eq!(bench.tree("p"), "a a/d a/d/f a/f");
    assert_eq!(outside(&bench), before);
}

#[test]
fn other_hard_links_of_a_file_are_not_changed() {
    let bench = bench();
    let link = || {
        let _may_be_missing = fs::remove_file(bench.path("p/a/f"));
        fs::hard_link(bench.path("out/f"), bench.path("p/a/f")).unwrap();
        bench.mode("out/f")
    };
    link();
    let result = bench.check(&[("path", "p/a/f"), ("mode", "0600")]);
    assert!(result.contains("hard links") && result.contains("remove it"), "{result}");
    let with_mode = [("path", "p/a/f"), ("content", "outside"), ("mode", "0600")];
    assert_eq!(bench.converge(&with_mode).0, "mode is 0640, wanted 0600");
    assert_eq!((bench.mode("p/a/f"), bench.mode("out/f")), (0o600, 0o640));
    link();
    assert_eq!(bench.converge(&[("path", "p/a/f"), ("content", "outside")]).0, "converged");
    bench.converge(&[("path", "p/a/f"), ("content", "x")]);
    assert_eq!((bench.read("p/a/f"), bench.read("out/f")), ("x".to_owned(), "outside".to_owned()));
    // Between the check and the repair.
    bench.write("p/a/g", "x");
    let repair = bench.pending_repair(&[("path", "p/a/g"), ("mode", "0600")]);
    fs::remove_file(bench.path("p/a/g")).unwrap();
    fs::hard_link(bench.path("out/f"), bench.path("p/a/g")).unwrap();
    let applied = runtime().block_on(repair.apply(ApplyContext::for_cause(Cause::First)));
    assert!(applied.unwrap_err().to_string().contains("hard links"));
    assert_eq!(bench.mode("out/f"), 0o640);
}

#[test]
fn new_contents_lose_the_set_uid_bit_of_another_user() {
    let bench = bench();
    bench.write("p/a/f", "x");
    // The test needs no other owner: the set-user-id bit is dropped for any owner, and changing the owner needs root.
    if rustix::process::geteuid().is_root() {
        chown(bench.path("p/a/f"), Some(1), Some(1)).unwrap();
    }
    bench.set_mode("p/a/f", 0o6755);
    assert_eq!(bench.converge(&[("path", "p/a/f"), ("content", "y")]).0, "content differs");
    assert_eq!(bench.mode("p/a/f"), 0o755);
    let setuid = [("path", "p/a/f"), ("content", "z"), ("mode", "4755")];
    bench.converge(&setuid);
    assert_eq!(bench.mode("p/a/f"), 0o4755, "a requested set-uid bit is set");
}

#[test]
fn a_failed_sync_of_a_confined_file_is_repeated() {
    let bench = bench();
    bench.write("p/a/f", "x");
    let resource = bench.resource(&[("path", "p/a/f"), ("content", "x")]);
    let any: &dyn std::any::Any = &*resource;
    any.downcast_ref::<crate::kinds::file::FileResource>().unwrap().flags.sync_pending.store(true, Ordering::Relaxed);
    let Ok(CheckResult::Drifted(repair)) = check(&resource, &CheckContext::for_cause(Cause::Drift)) else {
        panic!("no drift")
    };
    assert_eq!(runtime().block_on(repair.apply(ApplyContext::for_cause(Cause::Drift))), Ok(Applied::changed("synced")));
    assert_eq!(outcome_text(check(&resource, &CheckContext::for_cause(Cause::Drift))), "converged");
}

#[test]
fn a_parent_that_disappears_after_the_check_is_a_fault() {
    for pairs in RESOURCES {
        let bench = bench();
        bench.write("p/a/f", "inside");
        bench.write("p/a/d/e/f", "inside");
        let repair = bench.pending_repair(pairs);
        fs::rename(bench.path("p/a"), bench.path("p/b")).unwrap();
        let before = bench.snapshot();
        let applied = runtime().block_on(repair.apply(ApplyContext::for_cause(Cause::First)));
        let recurse = pairs.contains(&("path", "p/a/new/deeper/"));
        let fault = applied.unwrap_err().to_string();
        let why = if recurse { "No such file" } else { "p/a does not exist" };
        assert!(fault.contains(why), "{pairs:?}: {fault}");
        assert_eq!(bench.snapshot(), before, "{pairs:?}");
    }
    assert!(names_here().iter().all(|name| !name.starts_with(".mgmt~")));
}

/// The names in the working directory of the tests. A file that is accessed without its directory would end up here.
fn names_here() -> Vec<String> {
    fs::read_dir(".").unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[test]
#[ignore = "needs root: .ci/run"]
fn mounts_below_the_confining_directory_are_accessible_as_root() {
    let bench = bench();
    let _mounted = TestMount::at(bench.path("p/mount"));
    let file = [("path", "p/mount/d/f"), ("content", "x"), ("state", "exists")];
    assert_eq!(bench.converge(&[("path", "p/mount/d/"), ("state", "exists"), ("recurse", "true")]).1, "created");
    assert_eq!(bench.converge(&file).1, "created, 1 bytes");
    let removal = [("path", "p/mount/"), ("state", "absent"), ("recurse", "true"), ("force", "true")];
    assert_eq!(bench.check(&removal), "fault: cannot remove p/mount: it is a mount point");
}

/// Functions that change something by its absolute name are not used anywhere, except where parent directories are
/// reached.
#[test]
fn only_parent_directories_are_found_by_name() {
    let by_name = ["CWD", "fs::write", "fs::rename", "fs::remove", "fs::create", "fs::set_p", "fs::hard", "symlink("];
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/kinds/file");
    let mut read = 0;
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let may_use_names = path.ends_with("entry_ref.rs") || path.ends_with("parent_dir.rs");
        if path.is_dir() || path.ends_with("tests.rs") || may_use_names {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        let program = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let found: Vec<_> = by_name.into_iter().filter(|name| program.contains(name)).collect();
        assert!(found.is_empty(), "{} uses {found:?}", path.display());
        read += 1;
    }
    assert!(read > 10, "the source files have moved");
}
