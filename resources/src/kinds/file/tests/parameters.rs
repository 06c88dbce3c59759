//! Tests of parameters: which are errors, which are ignored with a warning, and what other resources learn from them.

use super::*;

fn problems(bench: &Bench, pairs: &[(&'static str, &str)]) -> String {
    let problems = bench.built(pairs).map(|_| ()).unwrap_err();
    problems.iter().map(|problem| format!("{}: {}", problem.field, problem.message)).collect::<Vec<_>>().join("; ")
}

fn warned(bench: &Bench, pairs: &[(&'static str, &str)]) -> Vec<&'static str> {
    bench.built(pairs).unwrap().warnings.iter().map(|warning| warning.field).collect()
}

#[test]
fn contradictory_parameters_are_refused() {
    let bench = Bench::new();
    assert_eq!(problems(&bench, &[]), "path: is missing");
    assert!(
        problems(&bench, &[("path", "a"), ("content", "x"), ("source", "b")]).starts_with("content: give only one")
    );
    assert!(
        problems(&bench, &[("path", "a"), ("source", "x"), ("fragments", "b")]).starts_with("content: give only one")
    );
    assert!(problems(&bench, &[("path", "a"), ("dirname", "b"), ("basename", "c")]).starts_with("path: give either"));
    assert!(problems(&bench, &[("dirname", "b")]).starts_with("basename: is missing"));
    assert!(problems(&bench, &[("basename", "b")]).starts_with("dirname: is missing"));
    assert!(problems(&bench, &[("dirname", "b"), ("basename", "c/d")]).starts_with("basename: must be one name"));
    assert!(problems(&bench, &[("path", "/")]).starts_with("path: the root directory"));
    assert!(problems(&bench, &[("path", "/a/../")]).starts_with("path: the root directory"));
    assert!(problems(&bench, &[("path", "a"), ("mode", "u+q")]).starts_with("mode: u+q is not a mode"));
    assert!(problems(&bench, &[("path", "a"), ("symlink", "true")]).starts_with("source: is missing"));
    assert!(problems(&bench, &[("path", "a"), ("source", "b/")]).starts_with("source: is a directory"));
    for tree in [[("path", "a/"), ("source", "a/")], [("path", "a/b/"), ("source", "a/")]] {
        let tree = [tree[0], tree[1], ("recurse", "true")];
        assert!(problems(&bench, &tree).starts_with("source: is the path itself"));
    }
    let inside = [("path", "a/"), ("source", "a/b/"), ("recurse", "true"), ("purge", "true")];
    assert!(problems(&bench, &inside).starts_with("source: is the path itself"));
    assert!(problems(&bench, &[("path", "a"), ("source", "a")]).starts_with("source: is the path itself"));
    assert!(
        problems(&bench, &[("path", "a"), ("source", "a"), ("symlink", "true")]).starts_with("source: is the path")
    );
    let both = problems(&bench, &[("path", "a"), ("mode", "9"), ("content", "x"), ("source", "b")]);
    assert!(both.contains("mode: ") && both.contains("content: "), "all problems are reported at once: {both}");
}

#[test]
fn useless_parameters_are_ignored_with_a_warning() {
    let bench = Bench::new();
    bench.write("file", "x");
    assert_eq!(warned(&bench, &[("path", "a/"), ("content", "x")]), ["content"]);
    assert_eq!(warned(&bench, &[("path", "a/"), ("source", "file"), ("recurse", "true")]), ["source"]);
    assert_eq!(warned(&bench, &[("path", "a/"), ("purge", "true")]), ["purge"]);
    assert_eq!(warned(&bench, &[("path", "a/"), ("source", "b/")]), ["source"]);
    assert_eq!(warned(&bench, &[("path", "a"), ("source", "b"), ("symlink", "true"), ("mode", "0644")]), ["mode"]);
    assert!(warned(&bench, &[("path", "a"), ("state", "absent"), ("content", "x")]).is_empty());
    let directory = [("path", "a/"), ("content", "x"), ("state", "exists")];
    assert_eq!(bench.converge(&directory).1, "created");
}

#[test]
fn options_that_contradict_other_parameters_are_refused() {
    let bench = Bench::new();
    let (any_type, keep, absent) = (("any_type", "true"), ("keep_directories", "true"), ("state", "absent"));
    assert!(problems(&bench, &[("path", "a/"), any_type]).starts_with("any_type: contradicts the slash"));
    let link = [("path", "a"), ("source", "b"), ("symlink", "true"), any_type];
    assert!(problems(&bench, &link).starts_with("any_type: contradicts symlink"));
    assert!(problems(&bench, &[("path", "a/"), absent, keep]).starts_with("keep_directories: contradicts"));
    assert!(problems(&bench, &[("path", "a"), absent, keep, ("force", "true")]).starts_with("keep_directories: "));
    assert!(problems(&bench, &[("path", "a/"), ("directory_mode", "9")]).starts_with("directory_mode: 9 is not"));
    let ignoring = |item: &str| problems(&bench, &[("path", "a/"), ("recurse", "true"), ("ignore", item)]);
    assert!(ignoring("b/c").starts_with("ignore: 'b/c' can never match"));
    assert!(ignoring("[a").contains("has a [ without a ]"));
    assert!(ignoring(&bench.text("a")).contains("covers the whole directory"));
}

#[test]
fn useless_options_are_ignored_with_a_warning() {
    let bench = Bench::new();
    let options = [
        ("directory_mode", "0755"),
        ("keep_directories", "true"),
        ("ignore", "x"),
        ("depth", "1"),
        ("source_modes", "false"),
    ];
    for option in options {
        assert_eq!(warned(&bench, &[("path", "a"), ("content", "x"), option]), [option.0]);
        assert!(warned(&bench, &[("path", "a"), ("state", "absent"), option]).is_empty());
        let tree = [("path", "a/"), ("source", "b/"), ("recurse", "true"), ("purge", "true"), option];
        assert!(warned(&bench, &tree).is_empty());
    }
    assert_eq!(warned(&bench, &[("path", "a"), ("replace", "false"), ("force", "true")]), ["force"]);
    assert_eq!(warned(&bench, &[("path", "a/"), ("recurse", "true"), ("ignore", &bench.text("b/c"))]), ["ignore"]);
}

#[test]
fn dirname_and_basename_make_a_path() {
    let bench = Bench::new();
    bench.converge(&[("dirname", ""), ("basename", "a"), ("content", "x"), ("state", "exists")]);
    bench.converge(&[("dirname", ""), ("basename", "d/"), ("state", "exists")]);
    assert_eq!(bench.tree(""), "a d");
}

#[test]
fn relations_name_the_owned_and_needed_paths_and_accounts() {
    let bench = Bench::new();
    let pairs = [("path", "x/../d//e"), ("source", "s"), ("owner", "www-data"), ("group", "33"), ("state", "exists")];
    let relations = bench.built(&pairs).unwrap().relations;
    let (path, source) = (bench.path("d/e"), bench.path("s"));
    let accounts = [DependencyKey::User("www-data".to_owned()), DependencyKey::Group("33".to_owned())];
    let wants =
        [DependencyKey::NearestParent(path.clone()), DependencyKey::Path(source)].into_iter().chain(accounts).collect();
    let provides = vec![DependencyKey::Path(path.clone())];
    assert_eq!((relations.owns, relations.provides, relations.wants), (Some(path), provides, wants));
    let purging = bench.built(&[("path", "d/"), ("recurse", "true"), ("purge", "true")]).unwrap().relations;
    assert_eq!(purging.purges, Some(bench.path("d")));
}

#[test]
fn equal_parameters_make_equal_resources() {
    let bench = Bench::new();
    let one = bench.resource(&[("path", "a"), ("content", "x")]);
    assert!(one.equals(&*bench.resource(&[("path", "a"), ("content", "x")])));
    assert!(!one.equals(&*bench.resource(&[("path", "a"), ("content", "y")])));
}

#[test]
fn the_table_describes_every_field() {
    assert!(INFO.fields.iter().all(|field| field.doc.ends_with('.')));
}
