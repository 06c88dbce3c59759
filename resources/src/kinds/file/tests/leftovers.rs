//! Tests of temporary files that a killed process has left behind.

use std::assert_matches;

use super::*;

struct SignalCounter(AtomicUsize);

impl SignalReceiver for SignalCounter {
    fn raised(&self, _: &[VertexTicket]) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn ticked(&self, _: VertexTicket) {}
}

/// A process ID that is not in use: this child has ended and been waited for.
fn unused_pid() -> u32 {
    let mut child = std::process::Command::new("/bin/true").spawn().unwrap();
    let pid = child.id();
    child.wait().unwrap();
    pid
}

#[test]
fn leftover_temporary_files_are_removed_once_and_others_kept() {
    let bench = Bench::new();
    let pid = unused_pid();
    bench.write(&format!("d/.mgmt~{pid}-0"), "half");
    bench.write(&format!("d/.mgmt~{}-0", std::process::id()), "half");
    symlink("x", bench.path(&format!("d/.mgmt~{pid}-1"))).unwrap();
    symlink("x", bench.path("d/.mgmt~1-1")).unwrap();
    fs::create_dir(bench.path(&format!("d/.mgmt~{pid}-2"))).unwrap();
    for kept in [".mgmt~notes", ".mgmt~12", ".mgmt~-1", "mgmt~1-1"] {
        bench.write(&format!("d/{kept}"), "x");
    }
    let locked = fs::File::open(bench.write("d/.mgmt~1-7", "being written")).unwrap();
    rustix::fs::flock(&locked, rustix::fs::FlockOperation::NonBlockingLockExclusive).unwrap();
    let resource = bench.resource(&[("path", "d/a"), ("content", "x"), ("state", "exists")]);
    let before = bench.snapshot();
    assert_eq!(outcome_text(check(&resource, &CheckContext::for_cause(Cause::First))), "missing");
    assert_eq!(bench.snapshot(), before, "a check removes nothing");
    let watch = resource.watch(&Signal::without_vertex(Arc::new(SignalCounter(AtomicUsize::new(0))), 0)).unwrap();
    assert_matches!(watch, ResourceWatch::Guard(_));
    let own_kind = format!(".mgmt~{pid}-2");
    let mut remaining: Vec<&str> =
        vec![".mgmt~-1", ".mgmt~1-1", ".mgmt~1-7", ".mgmt~12", ".mgmt~notes", "mgmt~1-1", &own_kind];
    remaining.sort_unstable();
    assert_eq!(bench.tree("d"), remaining.join(" "));
    bench.write(&format!("d/.mgmt~{pid}-9"), "half");
    drop(resource.watch(&Signal::without_vertex(Arc::new(SignalCounter(AtomicUsize::new(0))), 0)).unwrap());
    assert!(bench.exists(&format!("d/.mgmt~{pid}-9")), "a directory is cleaned only once");
}

#[test]
fn a_failed_write_leaves_no_temporary_file() {
    let bench = Bench::new();
    bench.write("from", "x");
    let repair = bench.pending_repair(&[("path", "d"), ("source", "from"), ("state", "exists")]);
    // A directory appears between check and apply, so the rename is refused.
    fs::create_dir(bench.path("d")).unwrap();
    let fault = runtime().block_on(repair.apply(ApplyContext::for_cause(Cause::First))).unwrap_err();
    assert!(fault.to_string().contains("it is a directory"), "{fault}");
    assert_eq!(bench.tree(""), "d from");
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_full_disk_keeps_the_old_version_as_root() {
    let bench = Bench::new();
    let _mounted = TestMount::at(bench.path("small"));
    bench.write("small/a", "old");
    let result = bench.converge(&[("path", "small/a"), ("content", &"x".repeat(100_000))]);
    let (content, tree) = (bench.read("small/a"), bench.tree("small"));
    assert!(result.1.contains("No space left"), "{result:?}");
    assert_eq!((content.as_str(), tree.as_str()), ("old", "a"));
}
