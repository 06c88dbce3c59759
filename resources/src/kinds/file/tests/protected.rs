//! Tests of protected paths.

use super::*;

#[test]
fn protected_paths_and_their_parents_are_never_removed() {
    let mut bench = Bench::new();
    let state = bench.write("var/lib/state/log", "x");
    bench.write("var/lib/other", "x");
    bench.protected.push(state.parent().unwrap().to_path_buf());
    let removal = |path| [("path", path), ("state", "absent"), ("recurse", "true"), ("force", "true")];
    for path in ["var/", "var/lib/", "var/lib/state/", "var/lib/state/log"] {
        let result = bench.check(&removal(path));
        assert!(result.contains("which mgmt needs"), "{path}: {result}");
    }
    assert!(bench.check(&[("path", "var"), ("content", "x"), ("force", "true")]).contains("mgmt needs"));
    symlink("var", bench.path("alias")).unwrap();
    assert!(bench.check(&removal("alias/lib/")).contains("mgmt needs"), "another name of the path changes nothing");
    let purge = [("path", "var/"), ("recurse", "true"), ("purge", "true")];
    assert_eq!(bench.converge(&purge).0, "lib/other will be deleted");
    assert_eq!(bench.tree("var"), "lib lib/state lib/state/log");
}

#[test]
fn a_source_does_not_replace_protected_paths() {
    let mut bench = Bench::new();
    bench.write("from/state", "file");
    let state = bench.write("to/state/log", "x");
    bench.protected.push(state.parent().unwrap().to_path_buf());
    let tree = [("path", "to/"), ("source", "from/"), ("recurse", "true"), ("force", "true")];
    assert!(bench.check(&tree).contains("mgmt needs"));
}

#[test]
#[ignore = "needs root: .ci/run"]
fn mount_points_and_other_file_systems_are_never_removed_as_root() {
    let bench = Bench::new();
    bench.write("d/x", "x");
    let mounted = TestMount::at(bench.path("d/deep/mount"));
    bench.write("d/deep/mount/data", "x");
    bench.write("d/deep/y", "x");
    let removal = |path| [("path", path), ("state", "absent"), ("recurse", "true"), ("force", "true")];
    assert_eq!(bench.check(&removal("d/deep/mount/")), "fault: cannot remove d/deep/mount: it is a mount point");
    assert!(bench.check(&removal("d/")).contains("it is or contains a mount point"));
    assert!(bench.check(&[("path", "d"), ("content", "x"), ("force", "true")]).contains("a mount point"));
    bench.converge(&[("path", "d/"), ("recurse", "true"), ("purge", "true")]);
    assert_eq!(bench.tree("d"), "deep deep/mount deep/mount/data");
    bench.write("from/deep/mount/new", "x");
    let tree = [("path", "d/"), ("source", "from/"), ("recurse", "true")];
    assert!(bench.check(&tree).contains("it is on another file system"));
    drop(mounted);
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_read_only_file_system_is_found_by_the_check_as_root() {
    let bench = Bench::new();
    let mounted = TestMount::at(bench.path("mount"));
    bench.write("mount/a", "x");
    rustix::mount::mount_remount(&mounted.0, rustix::mount::MountFlags::RDONLY, "").unwrap();
    for wanted in [("content", "y"), ("mode", "0600"), ("state", "absent")] {
        let result = bench.check(&[("path", "mount/a"), wanted]);
        assert!(result.contains("Read-only file system"), "{result}");
    }
    assert_eq!(bench.check(&[("path", "mount/a"), ("content", "x")]), "converged");
}

#[test]
#[ignore = "needs root: .ci/run"]
fn an_immutable_file_is_found_by_the_check_as_root() {
    use rustix::fs::{IFlags, ioctl_setflags};
    let bench = Bench::new();
    let file = fs::File::open(bench.write("a", "x")).unwrap();
    ioctl_setflags(&file, IFlags::IMMUTABLE).unwrap();
    let result = bench.check(&[("path", "a"), ("content", "y")]);
    ioctl_setflags(&file, IFlags::empty()).unwrap();
    assert_eq!(result, "fault: cannot change a: it is immutable (see lsattr)");
}
