//! Tests of when a new version becomes visible, and when it is on stable storage.

use super::*;

/// Polls a repair once, as a worker thread does, and returns whether that finished it. No sync starts until
/// `after_poll` has returned.
fn first_poll(bench: &Bench, cause: Cause, pairs: &[(&'static str, &str)], after_poll: impl FnOnce()) -> bool {
    let pending = bench.pending_repair(pairs);
    let runtime = runtime();
    let _entered = runtime.enter();
    let mut repair = pin!(pending.apply(ApplyContext::for_cause(cause)));
    let held_syncs = bench.fsync.hold_for_tests();
    let finished = match repair.as_mut().poll(&mut TaskContext::from_waker(Waker::noop())) {
        Poll::Ready(result) => {
            result.unwrap();
            true
        }
        Poll::Pending => false,
    };
    after_poll();
    drop(held_syncs);
    if !finished {
        runtime.block_on(repair).unwrap();
    }
    finished
}

#[test]
fn drift_is_repaired_before_the_sync() {
    let bench = Bench::new();
    bench.write("a", "wrong");
    first_poll(&bench, Cause::Drift, &[("path", "a"), ("content", "right")], || assert_eq!(bench.read("a"), "right"));
}

#[test]
fn drift_of_a_small_copy_is_repaired_before_the_sync() {
    let bench = Bench::new();
    bench.write("from", "right");
    bench.write("a", "wrong");
    let file = [("path", "a"), ("source", "from")];
    let finished = first_poll(&bench, Cause::Drift, &file, || assert_eq!(bench.read("a"), "right"));
    assert!(!finished, "the repair waits for the sync");
}

#[test]
fn a_new_file_gets_its_name_only_after_the_sync() {
    let bench = Bench::new();
    // A read-only file needs a temporary name.
    for (name, mode, cause) in [("a", "0644", Cause::First), ("b", "0644", Cause::Drift), ("c", "0444", Cause::Drift)] {
        let file = [("path", name), ("content", "right"), ("mode", mode), ("state", "exists")];
        first_poll(&bench, cause, &file, || assert!(!bench.exists(name)));
        assert_eq!(bench.read(name), "right");
    }
}

#[test]
fn a_good_version_is_replaced_only_after_the_sync() {
    let bench = Bench::new();
    bench.write("a", "good");
    let file = [("path", "a"), ("content", "better")];
    let finished = first_poll(&bench, Cause::First, &file, || assert_eq!(bench.read("a"), "good"));
    assert!(!finished, "the repair waits for the sync");
    assert_eq!(bench.read("a"), "better");
}

#[test]
fn without_durable_a_repair_does_not_wait() {
    let bench = Bench::new();
    bench.write("a", "good");
    let file = [("path", "a"), ("content", "better"), ("durable", "false")];
    assert!(first_poll(&bench, Cause::First, &file, || assert_eq!(bench.read("a"), "better")));
}

#[test]
fn a_check_without_drift_ends_in_its_first_poll() {
    let bench = Bench::new();
    bench.write("a", "x");
    let resource = bench.resource(&[("path", "a"), ("content", "x"), ("mode", "0644"), ("owner", "0")]);
    let mut check = pin!(resource.check(CheckContext::for_cause(Cause::Poll)));
    assert!(check.as_mut().poll(&mut TaskContext::from_waker(Waker::noop())).is_ready());
}

#[test]
fn a_file_that_could_not_be_synced_is_not_converged() {
    let bench = Bench::new();
    bench.write("d/a", "wrong");
    let file = [("path", "d/a"), ("content", "right"), ("state", "exists")];
    let resource = bench.resource(&file);
    let Ok(CheckResult::Drifted(pending)) = check(&resource, &CheckContext::for_cause(Cause::Drift)) else {
        panic!("no drift")
    };
    let runtime = runtime();
    let guard = runtime.enter();
    let mut repair = Box::pin(pending.apply(ApplyContext::for_cause(Cause::Drift)));
    // The repair ends between the write and the sync.
    let held_syncs = bench.fsync.hold_for_tests();
    assert!(repair.as_mut().poll(&mut TaskContext::from_waker(Waker::noop())).is_pending());
    drop(repair);
    drop(held_syncs);
    drop(guard);
    let state = outcome_text(check(&resource, &CheckContext::for_cause(Cause::Drift)));
    assert_eq!(state, "may not be synced to disk");
}

#[test]
fn a_failed_sync_is_repeated() {
    let bench = Bench::new();
    bench.write("a", "right");
    let resource = bench.resource(&[("path", "a"), ("content", "right")]);
    let any: &dyn std::any::Any = &*resource;
    any.downcast_ref::<crate::kinds::file::FileResource>().unwrap().flags.sync_pending.store(true, Ordering::Relaxed);
    let plan = CheckContext { purpose: Purpose::Plan, ..CheckContext::for_cause(Cause::First) };
    assert_eq!(outcome_text(check(&resource, &plan)), "converged", "a plan ignores a missing sync");
    let Ok(CheckResult::Drifted(repair)) = check(&resource, &CheckContext::for_cause(Cause::Drift)) else {
        panic!("no drift")
    };
    assert_eq!(runtime().block_on(repair.apply(ApplyContext::for_cause(Cause::Drift))), Ok(Applied::changed("synced")));
    assert_eq!(outcome_text(check(&resource, &CheckContext::for_cause(Cause::Drift))), "converged");
}

#[test]
fn programs_that_wait_for_closed_or_renamed_files_see_a_new_one() {
    use rustix::fs::inotify::{CreateFlags, Reader, WatchFlags, add_watch, init};
    let bench = Bench::new();
    for (name, mode) in [("a", "0644"), ("b", "0444")] {
        let events = init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
        add_watch(&events, bench.path(name).parent().unwrap(), WatchFlags::CLOSE_WRITE | WatchFlags::MOVED_TO).unwrap();
        first_poll(
            &bench,
            Cause::First,
            &[("path", name), ("content", "x"), ("mode", mode), ("state", "exists")],
            || {},
        );
        let mut buffer = [std::mem::MaybeUninit::uninit(); 4096];
        let mut reader = Reader::new(&events, &mut buffer);
        // Reading fails when no event is left.
        while reader.next().unwrap().file_name().unwrap().to_bytes() != name.as_bytes() {}
    }
}

#[test]
fn a_file_that_appears_after_the_check_is_replaced() {
    let bench = Bench::new();
    let pending = bench.pending_repair(&[("path", "a"), ("content", "right"), ("state", "exists")]);
    bench.write("a", "wrong");
    runtime().block_on(pending.apply(ApplyContext::for_cause(Cause::First))).unwrap();
    assert_eq!(bench.read("a"), "right");
}
