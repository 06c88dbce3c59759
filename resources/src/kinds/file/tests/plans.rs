//! Tests of plans: checks that take the effects of earlier repairs into account, and the effects that a repair
//! announces.

use super::*;

#[test]
fn in_a_plan_files_of_a_new_directory_are_missing() {
    let bench = Bench::new();
    let file = [("path", "d/a"), ("content", "x"), ("state", "exists")];
    assert_eq!(bench.plan(&[("d", PlannedEffect::Directory)], &file), "missing");
    let deep = [("path", "d/e/a"), ("content", "x"), ("state", "exists")];
    assert_eq!(bench.plan(&[("d", PlannedEffect::Directory), ("d/e", PlannedEffect::Directory)], &deep), "missing");
    assert!(bench.plan(&[("d", PlannedEffect::Directory)], &deep).contains("its directory d/e does not exist"));
    assert_eq!(bench.plan(&[("d", PlannedEffect::Directory)], &[("path", "d/a"), ("state", "absent")]), "converged");
}

#[test]
fn in_a_plan_paths_that_others_change_are_unknown() {
    let bench = Bench::new();
    bench.write("d/a", "x");
    let file = [("path", "d/a"), ("content", "x"), ("state", "exists")];
    let unknown = "unknown exec[x] would change first";
    assert_eq!(bench.plan(&[("/", PlannedEffect::Anything)], &file), unknown);
    assert_eq!(bench.plan(&[("d", PlannedEffect::Anything)], &file), unknown);
    assert_eq!(bench.plan(&[("d", PlannedEffect::Absent)], &file), unknown);
    assert_eq!(bench.plan(&[("other", PlannedEffect::Anything)], &file), "converged");
    let copy = [("path", "to"), ("source", "d/a"), ("state", "exists")];
    assert_eq!(bench.plan(&[("d/a", PlannedEffect::File)], &copy), unknown);
    let tree = [("path", "to/"), ("source", "d/"), ("state", "exists"), ("recurse", "true")];
    assert_eq!(bench.plan(&[("d/a", PlannedEffect::File)], &tree), unknown);
    let absent = [("path", "d/"), ("state", "absent"), ("recurse", "true"), ("force", "true")];
    assert_eq!(bench.plan(&[("d/b", PlannedEffect::File)], &absent), unknown);
}

#[test]
fn repairs_announce_their_effects() {
    let bench = Bench::new();
    bench.write("old", "x");
    bench.write("from/x", "x");
    let effects_of = |pairs: &[(&'static str, &str)]| {
        let effects = bench.pending_repair(pairs).planned_effects().into_iter();
        effects
            .map(|(path, effect)| (path.strip_prefix(bench.root.path()).unwrap().to_owned(), effect))
            .collect::<Vec<_>>()
    };
    let effect_on = |path: &str, effect| vec![(PathBuf::from(path), effect)];
    assert_eq!(effects_of(&[("path", "old"), ("content", "y")]), effect_on("old", PlannedEffect::File));
    // What is below a path may change when its type changes.
    assert_eq!(effects_of(&[("path", "a"), ("state", "exists")]), effect_on("a", PlannedEffect::Anything));
    let link = [("path", "old"), ("source", "from"), ("symlink", "true"), ("state", "exists")];
    assert_eq!(effects_of(&link), effect_on("old", PlannedEffect::Anything));
    assert_eq!(effects_of(&[("path", "d/"), ("state", "exists")]), effect_on("d", PlannedEffect::Directory));
    assert_eq!(effects_of(&[("path", "old"), ("state", "absent")]), effect_on("old", PlannedEffect::Absent));
    let with_parent = effects_of(&[("path", "d/e/"), ("state", "exists"), ("recurse", "true")]);
    assert_eq!(
        with_parent,
        [effect_on("d/e", PlannedEffect::Directory), effect_on("d", PlannedEffect::Directory)].concat()
    );
    let tree = effects_of(&[("path", "to/"), ("source", "from/"), ("state", "exists"), ("recurse", "true")]);
    assert_eq!(tree, effect_on("to", PlannedEffect::Anything));
}

#[test]
fn the_check_finds_directories_that_cannot_be_written() {
    let bench = Bench::new();
    fs::create_dir(bench.path("d")).unwrap();
    bench.write("d/a", "x");
    bench.set_mode("d", 0o555);
    let file = [("path", "d/a"), ("content", "y"), ("state", "exists")];
    let result = without_privileges(|| bench.check(&file));
    bench.set_mode("d", 0o755);
    assert!(result.starts_with("fault: cannot write into d: Permission denied"), "{result}");
    let unknown = [("path", "a"), ("owner", "nobody-of-this-name")];
    assert_eq!(bench.check(&unknown), "fault: user nobody-of-this-name does not exist");
}

#[test]
fn a_directory_below_a_dangling_link_is_refused() {
    let bench = Bench::new();
    std::os::unix::fs::symlink("nowhere", bench.path("l")).unwrap();
    let below = [("path", "l/d/"), ("state", "exists"), ("recurse", "true")];
    assert!(bench.plan(&[], &below).contains("l is a dangling symbolic link"));
}
