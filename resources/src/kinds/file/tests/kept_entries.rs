//! Tests of the parameters that keep an existing entry: `replace`, `any_type`, and `keep_directories` with
//! `state: absent`.

use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixListener;

use super::*;

const EXISTS: (&str, &str) = ("state", "exists");
const KEEP: (&str, &str) = ("replace", "false");
const ANY_TYPE: (&str, &str) = ("any_type", "true");

/// A bench with a `file` of mode 0600, a `directory` with a member, a `link` to the file, and a `socket`.
fn bench_with_all_types() -> Bench {
    let bench = Bench::new();
    bench.write("file", "old");
    bench.set_mode("file", 0o600);
    bench.write("directory/member", "x");
    symlink("file", bench.path("link")).unwrap();
    drop(UnixListener::bind(bench.path("socket")).unwrap());
    bench
}

fn metadata(bench: &Bench, name: &str) -> fs::Metadata {
    fs::symlink_metadata(bench.path(name)).unwrap()
}

#[test]
fn without_replace_contents_are_only_a_first_version() {
    let bench = Bench::new();
    let file = [("path", "a"), ("content", "first"), ("mode", "0640"), EXISTS, KEEP];
    assert_eq!(bench.converge(&file), ok("missing", "created, 5 bytes"));
    bench.write("a", "edited");
    assert_eq!(bench.check(&file), "converged");
    bench.set_mode("a", 0o666);
    assert_eq!(bench.converge(&file), ok("mode is 0666, wanted 0640", "mode set to 0640"));
    assert_eq!(bench.read("a"), "edited");
    assert!(bench.built(&file).unwrap().relations.writes.is_none(), "other resources may edit it");
    let copy = [("path", "a"), ("source", "script"), EXISTS, KEEP];
    assert_eq!(bench.check(&copy), "converged", "the source is not needed");
    bench.write("script", "x");
    bench.set_mode("script", 0o755);
    assert_eq!(bench.check(&copy), "converged", "the file does not become executable");
}

#[test]
fn without_replace_every_type_and_target_stays() {
    let bench = bench_with_all_types();
    for name in ["file", "directory", "link", "socket"] {
        assert_eq!(bench.check(&[("path", name), ("content", "new"), EXISTS, KEEP]), "converged");
        assert_eq!(bench.check(&[("path", name), ("source", "b"), ("symlink", "true"), EXISTS, KEEP]), "converged");
        let directory = format!("{name}/");
        let tree = [("path", &*directory), ("recurse", "true"), ("force", "true"), EXISTS, KEEP];
        assert_eq!(bench.check(&tree), "converged");
    }
    let link = |path| [("path", path), ("source", "b"), ("symlink", "true"), ("mode", "0640"), EXISTS, KEEP];
    assert_eq!(bench.converge(&link("new")).1, "linked to b, which does not exist");
    assert_eq!(bench.converge(&link("file")).1, "mode set to 0640");
}

#[test]
fn an_entry_that_appears_after_the_check_is_not_replaced() {
    let link = [("path", "a"), ("source", "b"), ("symlink", "true"), EXISTS, KEEP];
    let tree = [("path", "d/"), ("source", "from/"), ("recurse", "true"), KEEP];
    let file = |option| [("path", "a"), ("content", "x"), EXISTS, option];
    for (pairs, name) in [(&file(KEEP)[..], "a"), (&file(ANY_TYPE)[..], "a"), (&link[..], "a"), (&tree[..], "d/a")] {
        let bench = Bench::new();
        bench.write("from/a", "x");
        fs::create_dir(bench.path("d")).unwrap();
        let repair = bench.pending_repair(pairs);
        bench.write(name, "precious");
        runtime().block_on(repair.apply(ApplyContext::for_cause(Cause::First))).unwrap();
        assert_eq!(bench.read(name), "precious");
        assert!(bench.temporaries().is_empty());
    }
}

#[test]
fn without_replace_existing_members_keep_their_contents() {
    let bench = Bench::new();
    for name in ["from/a", "from/sub/b", "from/sub/new", "from/was_directory", "from/was_file/c"] {
        bench.write(name, "source");
    }
    for name in ["to/a", "to/sub/b", "to/was_directory/d", "to/was_file", "to/other"] {
        bench.write(name, "edited");
    }
    symlink("a", bench.path("from/link")).unwrap();
    symlink("elsewhere", bench.path("to/link")).unwrap();
    bench.converge(&[
        ("path", "to/"),
        ("source", "from/"),
        ("recurse", "true"),
        ("purge", "true"),
        ("mode", "o="),
        KEEP,
    ]);
    assert_eq!(bench.tree("to"), "a link sub sub/b sub/new was_directory was_directory/d was_file");
    assert_eq!(["to/a", "to/sub/b", "to/sub/new"].map(|name| bench.read(name)), ["edited", "edited", "source"]);
    assert_eq!(fs::read_link(bench.path("to/link")).unwrap(), Path::new("elsewhere"));
    assert_eq!(bench.mode("to/a") & 0o007, 0);
}

#[test]
fn any_type_syncs_contents_only_in_a_regular_file() {
    let bench = bench_with_all_types();
    let any =
        |path| [("path", path), ("content", "new"), ("mode", "0640"), ("directory_mode", "0710"), EXISTS, ANY_TYPE];
    assert_eq!(bench.converge(&any("link")).0, "converged");
    assert_eq!((bench.read("file"), bench.mode("file")), ("old".to_owned(), 0o600));
    assert_eq!(bench.converge(&any("directory")).1, "mode set to 0710");
    assert_eq!(bench.converge(&any("socket")).1, "mode set to 0640");
    assert!(metadata(&bench, "socket").file_type().is_socket() && bench.exists("directory/member"));
    assert_eq!(bench.converge(&any("file")).1, "content replaced, 3 bytes");
    assert_eq!(bench.converge(&any("new")).1, "created, 3 bytes");
    assert_eq!((bench.mode("file"), bench.mode("new")), (0o640, 0o640));
}

#[test]
fn any_type_creates_nothing_without_state() {
    for original_format in [false, true] {
        let bench = Bench { original_format, ..Bench::new() };
        assert_eq!(bench.check(&[("path", "a"), ("mode", "0600"), ANY_TYPE]), "converged");
        assert_eq!(bench.converge(&[("path", "a"), EXISTS, ANY_TYPE]).1, "created, 0 bytes");
    }
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_link_gets_the_owner_and_group_itself_as_root() {
    let bench = bench_with_all_types();
    let ids = |name| (metadata(&bench, name).uid(), metadata(&bench, name).gid());
    bench.converge(&[("path", "link"), ("owner", "12"), ("group", "34"), ("mode", "0644"), ANY_TYPE]);
    assert_eq!(ids("link"), (12, 34));
    let link =
        |target, id| [("path", "new"), ("source", target), ("symlink", "true"), ("owner", id), ("group", id), EXISTS];
    for (target, id) in [("file", "56"), ("file", "78"), ("missing", "90"), ("missing", "12")] {
        bench.converge(&link(target, id));
        assert_eq!(ids("new"), (id.parse().unwrap(), id.parse().unwrap()));
    }
    assert_eq!((ids("file"), bench.mode("file")), ((0, 0), 0o600));
}

#[test]
fn keeping_an_entry_opens_no_way_out_of_a_confining_directory() {
    let bench = Bench { confining_dir: Some("directory"), ..bench_with_all_types() };
    symlink("../file", bench.path("directory/link")).unwrap();
    symlink("..", bench.path("directory/up")).unwrap();
    fs::hard_link(bench.path("file"), bench.path("directory/hard")).unwrap();
    let open = |path, option| [("path", path), ("mode", "0666"), ("directory_mode", "0777"), EXISTS, option];
    for option in [KEEP, ANY_TYPE] {
        assert_eq!(bench.check(&open("directory/link", option)), "converged");
        assert_eq!(bench.check(&open("directory/up", option)), "converged");
        assert!(bench.check(&open("directory/up/file", option)).contains("could lead out of"));
        assert!(bench.check(&open("directory/hard", option)).contains("it has other hard links"));
    }
}

#[test]
fn absent_with_keep_directories_removes_all_but_a_directory() {
    let bench = bench_with_all_types();
    let absent = |path| [("path", path), ("state", "absent"), ("keep_directories", "true")];
    symlink("directory", bench.path("directory_link")).unwrap();
    for name in ["directory_link", "link", "socket", "file"] {
        assert_eq!(bench.converge(&absent(name)).1, "removed");
    }
    assert_eq!(bench.converge(&absent("directory")).0, "converged");
    bench.write("late", "x");
    let repair = bench.pending_repair(&absent("late"));
    fs::remove_file(bench.path("late")).unwrap();
    fs::create_dir(bench.path("late")).unwrap();
    runtime().block_on(repair.apply(ApplyContext::for_cause(Cause::First))).unwrap();
    assert_eq!(bench.tree(""), "directory directory/member late");
}

#[test]
fn absent_with_recurse_and_force_removes_every_type() {
    let bench = bench_with_all_types();
    let remove =
        |path| bench.converge(&[("path", path), ("state", "absent"), ("recurse", "true"), ("force", "true")]).1;
    symlink("directory", bench.path("directory_link")).unwrap();
    assert_eq!(remove("directory_link"), "removed");
    assert!(bench.exists("directory/member"), "the link is not followed");
    assert_eq!(["link", "socket", "file", "directory"].map(remove), ["removed"; 4]);
    assert_eq!(bench.tree(""), "");
}
