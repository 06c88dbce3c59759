//! Tests of owners and groups. Most of them need root.

use super::*;

fn owner(bench: &Bench, name: &str) -> (u32, u32) {
    let metadata = fs::symlink_metadata(bench.path(name)).unwrap();
    (metadata.uid(), metadata.gid())
}

#[test]
#[ignore = "needs root: .ci/run"]
fn owners_are_set_and_kept_as_root() {
    let bench = Bench::new();
    let file = [("path", "a"), ("content", "x"), ("state", "exists"), ("owner", "12"), ("group", "34")];
    assert_eq!(bench.converge(&file).0, "missing");
    assert_eq!(owner(&bench, "a"), (12, 34));
    let root = [("path", "a"), ("owner", "root")];
    let result = bench.converge(&root);
    assert!(result.0.starts_with("owner is ") && result.0.ends_with(", wanted root"), "{}", result.0);
    assert_eq!(result.1, "owner set to root");
    assert_eq!(owner(&bench, "a"), (0, 34));
    std::os::unix::fs::chown(bench.path("a"), Some(56), Some(78)).unwrap();
    bench.converge(&[("path", "a"), ("content", "y")]);
    assert_eq!(owner(&bench, "a"), (56, 78), "a new version keeps its owner");
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_new_owner_gets_the_set_uid_bit_only_by_mode_as_root() {
    let bench = Bench::new();
    bench.write("a", "x");
    bench.set_mode("a", 0o4755);
    bench.converge(&[("path", "a"), ("owner", "12")]);
    assert_eq!((owner(&bench, "a").0, bench.mode("a")), (12, 0o755));
    bench.set_mode("a", 0o4755);
    bench.converge(&[("path", "a"), ("owner", "13"), ("mode", "4755")]);
    assert_eq!((owner(&bench, "a").0, bench.mode("a")), (13, 0o4755));
}

#[test]
#[ignore = "needs root: .ci/run"]
fn directories_links_and_members_get_owners_as_root() {
    let bench = Bench::new();
    bench.write("from/x/y", "x");
    let tree = [("path", "to/"), ("source", "from/"), ("state", "exists"), ("recurse", "true"), ("owner", "12")];
    bench.converge(&tree);
    assert_eq!((owner(&bench, "to").0, owner(&bench, "to/x").0, owner(&bench, "to/x/y").0), (12, 12, 12));
    std::os::unix::fs::chown(bench.path("to/x/y"), Some(0), None).unwrap();
    assert_eq!(bench.converge(&tree).0, "x/y has a different owner, group or mode");
    symlink("from", bench.path("link")).unwrap();
    bench.converge(&[("path", "link"), ("source", "from"), ("symlink", "true"), ("owner", "12")]);
    assert_eq!((owner(&bench, "link").0, owner(&bench, "from").0), (12, 0), "the link itself, not its target");
}

#[test]
fn the_check_reports_missing_privileges() {
    let bench = Bench::new();
    let other = (rustix::process::geteuid().as_raw() + 1).to_string();
    bench.write("a", "x");
    without_privileges(|| {
        assert!(bench.check(&[("path", "a"), ("owner", &other)]).contains("only root"));
        assert!(bench.check(&[("path", "b"), ("owner", &other), ("state", "exists")]).contains("only root"));
    });
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_set_uid_bit_that_another_user_has_set_is_dropped_as_root() {
    let bench = Bench::new();
    for (name, content) in [("in place", None), ("new version", Some("new"))] {
        bench.write(name, "theirs");
        std::os::unix::fs::chown(bench.path(name), Some(12), Some(12)).unwrap();
        bench.set_mode(name, 0o6755);
        let mut pairs = vec![("path", name), ("owner", "root"), ("group", "root")];
        pairs.extend(content.map(|content| ("content", content)));
        bench.converge(&pairs);
        assert_eq!((owner(&bench, name), bench.mode(name)), ((0, 0), 0o755), "{name}");
    }
    bench.write("from/x", "x");
    let tree = [("path", "to/"), ("source", "from/"), ("state", "exists"), ("recurse", "true"), ("owner", "root")];
    bench.converge(&tree);
    std::os::unix::fs::chown(bench.path("to/x"), Some(12), None).unwrap();
    bench.set_mode("to/x", 0o4755);
    bench.converge(&tree);
    assert_eq!((owner(&bench, "to/x").0, bench.mode("to/x")), (0, 0o755));
}

#[test]
fn recurse_applies_the_mode_to_all_members() {
    let bench = Bench::new();
    for (name, mode) in [("d/file", 0o644), ("d/sub/run", 0o755), ("d/key", 0o600), ("d/theirs", 0o644)] {
        bench.write(name, "x");
        bench.set_mode(name, mode);
    }
    symlink("file", bench.path("d/link")).unwrap();
    let mode = |mode| [("path", "d/"), ("recurse", "true"), ("mode", mode)];
    bench.converge(&mode("0750"));
    let modes = |bench: &Bench| ["d", "d/file", "d/sub", "d/sub/run", "d/key"].map(|name| bench.mode(name));
    assert_eq!(modes(&bench), [0o750, 0o640, 0o750, 0o750, 0o600]);
    bench.converge(&mode("u=rwX,go=rX"));
    assert_eq!(modes(&bench), [0o755, 0o644, 0o755, 0o755, 0o644]);
    let mut bench = bench;
    bench.graph_paths.owned.insert(bench.path("d/file"));
    bench.graph_paths.homes.insert(bench.path("d/sub"));
    bench.converge(&mode("go="));
    assert_eq!(modes(&bench), [0o700, 0o644, 0o755, 0o755, 0o600]);
}

#[test]
#[ignore = "needs root: .ci/run"]
fn recurse_applies_the_owner_to_all_members_as_root() {
    let bench = Bench::new();
    bench.write("d/sub/file", "x");
    symlink("nowhere", bench.path("d/link")).unwrap();
    bench.converge(&[("path", "d/"), ("recurse", "true"), ("owner", "65534"), ("group", "65534")]);
    for name in ["d", "d/sub", "d/sub/file", "d/link"] {
        let metadata = fs::symlink_metadata(bench.path(name)).unwrap();
        assert_eq!((metadata.uid(), metadata.gid()), (65534, 65534), "{name}");
    }
}

#[test]
fn a_copy_is_as_private_and_executable_as_its_source() {
    let bench = Bench::new();
    bench.write("source", "secret");
    let copy = [("path", "copy"), ("source", "source"), ("state", "exists")];
    for (source_mode, copy_mode) in [(0o600, 0o600), (0o640, 0o640), (0o666, 0o644), (0o777, 0o755)] {
        bench.set_mode("source", source_mode);
        let change = bench.pending_repair(&copy).content_change().unwrap();
        assert_eq!(change.hidden, source_mode & 0o004 == 0, "{source_mode:o}");
        bench.converge(&copy);
        assert_eq!(bench.mode("copy"), copy_mode, "{source_mode:o}");
        fs::remove_file(bench.path("copy")).unwrap();
    }
    bench.set_mode("source", 0o644);
    bench.converge(&copy);
    bench.set_mode("source", 0o755);
    assert_eq!(bench.converge(&copy).0, "mode is 0644, wanted 0755");
    bench.set_mode("source", 0o600);
    assert!(bench.converge(&copy).0.contains("has the contents of a private source"));
    assert_eq!(bench.mode("copy"), 0o755, "an existing copy keeps its mode");
    bench.write("public", "x");
    let parts = [("path", "all"), ("fragments", "public source"), ("state", "exists")];
    bench.converge(&parts);
    assert_eq!(bench.mode("all"), 0o600);
    let tree = [("path", "to/"), ("source", "from/"), ("recurse", "true"), ("state", "exists")];
    bench.write("from/run", "x");
    bench.converge(&tree);
    bench.set_mode("from/run", 0o755);
    assert_eq!(bench.converge(&tree).0, "run has a different owner, group or mode");
    assert_eq!(bench.mode("to/run"), 0o755);
}
