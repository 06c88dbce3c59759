//! Tests of the parameters that limit recursion: `ignore`, `depth`, and `keep_directories` with `purge`.

use super::*;

const TO: (&str, &str) = ("path", "to/");
const FROM: (&str, &str) = ("source", "from/");
const RECURSE: (&str, &str) = ("recurse", "true");
const PURGE: (&str, &str) = ("purge", "true");

/// A bench with these files, each of mode 0644.
fn bench_with(names: &str) -> Bench {
    let bench = Bench::new();
    for name in names.split(' ') {
        bench.write(name, name);
        bench.set_mode(name, 0o644);
    }
    bench
}

#[test]
fn a_purge_with_keep_directories_removes_only_files_and_links() {
    let bench = bench_with("to/a to/d/b to/d/e/c outside/x");
    symlink("../../outside", bench.path("to/d/link")).unwrap();
    bench.converge(&[TO, RECURSE, PURGE, ("keep_directories", "true")]);
    assert_eq!(bench.tree(""), "outside outside/x to to/d to/d/e");
}

#[test]
fn ignored_names_are_not_copied_purged_changed_or_entered() {
    let bench = bench_with("from/a from/.git/x from/d/b from/d/b.bak from/c.bak to/c.bak to/.git/y to/old");
    bench.converge(&[TO, FROM, RECURSE, PURGE, ("mode", "go="), ("ignore", ".git *.ba[a-k]")]);
    assert_eq!(bench.tree("to"), ".git .git/y a c.bak d d/b");
    assert_eq!(bench.read("to/c.bak"), "to/c.bak");
    assert_eq!(["to/a", "to/c.bak", "to/.git/y"].map(|name| bench.mode(name)), [0o600, 0o644, 0o644]);
}

#[test]
fn a_purge_keeps_the_directories_above_an_ignored_name() {
    let bench = bench_with("to/d/e/x.keep to/d/e/y to/d/f/z to/g/h/i");
    let drift = bench.converge(&[TO, RECURSE, PURGE, ("ignore", "*.keep")]).0;
    assert_eq!(drift, "d/e/y will be deleted, d/f will be deleted, g will be deleted");
    assert_eq!(bench.tree("to"), "d d/e d/e/x.keep");
}

#[test]
fn an_exact_path_is_kept_with_its_members_and_parents() {
    let bench = bench_with("from/new from/skipped to/d/e/kept/x to/d/e/kept.old to/d/y to/d-2/z to/kept to/[a] to/a");
    let many = (0..5000).map(|number| format!("to/other/{number}"));
    let paths = ["to/d//e/kept/", "to/skipped", "to/[a]"].map(str::to_owned).into_iter().chain(many);
    let ignore = paths.map(|name| bench.text(&name)).collect::<Vec<_>>().join(" ");
    bench.converge(&[TO, FROM, RECURSE, PURGE, ("mode", "go="), ("ignore", &ignore)]);
    assert_eq!(bench.tree("to"), "[a] d d/e d/e/kept d/e/kept/x new");
    assert_eq!((bench.mode("to/d/e"), bench.mode("to/d/e/kept/x")), (0o700, 0o644));
}

#[test]
fn force_does_not_replace_a_directory_with_spared_members() {
    let bench = bench_with("from/d to/d/x");
    let exact = bench.text("to/d/x");
    for limit in [("ignore", "x"), ("ignore", &*exact), ("depth", "1")] {
        assert!(bench.check(&[TO, FROM, RECURSE, ("force", "true"), limit]).contains("excluded by `ignore`"));
    }
}

#[test]
fn depth_limits_copies_and_attributes() {
    let bench = bench_with("from/a from/d/b from/d/e/c");
    for (depth, tree) in [("0", ""), ("1", "a d"), ("2", "a d d/b d/e"), ("3", "a d d/b d/e d/e/c")] {
        bench.converge(&[TO, FROM, RECURSE, ("state", "exists"), ("depth", depth)]);
        assert_eq!(bench.tree("to"), tree);
    }
    bench.converge(&[TO, RECURSE, ("mode", "go="), ("depth", "1")]);
    assert_eq!(["to", "to/a", "to/d", "to/d/b"].map(|name| bench.mode(name)), [0o700, 0o600, 0o700, 0o644]);
}

#[test]
fn a_purge_removes_nothing_beyond_depth() {
    let bench = bench_with("to/a to/d/b to/d/e/c to/f/g");
    fs::create_dir(bench.path("to/empty")).unwrap();
    assert_eq!(bench.check(&[TO, RECURSE, PURGE, ("depth", "0")]), "converged");
    for (depth, tree) in [("1", "d d/b d/e d/e/c f f/g"), ("2", "d d/e d/e/c"), ("3", "")] {
        bench.converge(&[TO, RECURSE, PURGE, ("depth", depth)]);
        assert_eq!(bench.tree("to"), tree);
    }
}
