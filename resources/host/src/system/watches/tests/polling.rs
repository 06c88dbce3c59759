//! Mounts, and directories that are polled because the kernel reports no events for them.

use mgmt_testkit::mount::TestMount;

use super::*;

#[test]
fn without_kernel_watches_signals_are_raised_at_intervals() {
    let mut s = TestWatches::polling_every(1);
    s.mkdir("a/b");
    s.watches.0.0.registry().kernel_mut().fake.limit = 0;
    let f = s.path("a/b/f");
    assert_eq!(s.watches.counts().polled, 1);
    s.wait_for(f);
    s.wait_for(f);
    s.watches.0.0.registry().kernel_mut().fake.limit = usize::MAX;
    s.wait_for(f);
    s.write("a/b/f");
    s.wait_for(f);
    assert_eq!(s.watches.counts().polled, 0);
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_mount_over_a_directory_is_noticed_as_root() {
    let mut s = TestWatches::new();
    s.mkdir("m/d");
    symlink("m", s.at("link")).expect("linked");
    let (f, g, t) = (s.path("m/d/f"), s.path("link/d/f"), s.tree("m"));
    let mounted = TestMount::at(s.at("m/d"));
    for probe in [f, g, t] {
        s.wait_for(probe);
    }
    s.wait_for_earlier_events();
    s.reset();
    s.write("m/d/f");
    for probe in [f, g, t] {
        s.wait_for(probe);
    }
    s.wait_for_earlier_events();
    s.reset();
    drop(mounted);
    for probe in [f, g, t] {
        s.wait_for(probe);
    }
    s.wait_for_earlier_events();
    s.reset();
    s.write("m/d/f");
    s.wait_for(f);
    s.wait_for(g);
}

#[test]
fn an_unreadable_directory_is_polled_only_where_its_entries_matter() {
    let mut s = TestWatches::polling_every(1);
    s.mkdir("closed/open");
    let closed = s.at("closed");
    s.watches.0.0.registry().kernel_mut().fake.denied = Some(closed);
    let f = s.path("closed/open/f");
    assert_eq!(s.watches.counts().polled, 0);
    s.write("closed/open/f");
    s.wait_for(f);
    // A name that does not exist yet raises no event there.
    let g = s.path("closed/missing/f");
    assert_eq!(s.watches.counts().polled, 2);
    s.wait_for_earlier_events();
    s.reset();
    s.wait_for(g);
    s.guards.pop();
    assert_eq!(s.watches.counts().polled, 0);
    s.path("closed/entry");
    assert_eq!(s.watches.counts().polled, 2);
}

#[test]
fn a_network_file_system_is_polled_and_watched() {
    let mut s = TestWatches::polling_every(1);
    s.mkdir("share/d");
    s.watches.0.0.registry().kernel_mut().fake.remote = Some(s.at("share"));
    let (local, f, missing) = (s.path("local"), s.path("share/d/f"), s.path("share/missing/f"));
    assert_eq!(s.watches.counts().polled, 2);
    s.wait_for(f);
    s.wait_for(missing);
    s.write("share/d/f");
    s.wait_for(f);
    s.assert_not_raised(local);
}

#[test]
fn without_an_inotify_instance_paths_are_polled_until_there_is_one() {
    static IS_AVAILABLE: AtomicBool = AtomicBool::new(false);
    fn open() -> io::Result<Inotify> {
        if IS_AVAILABLE.load(Ordering::Relaxed) { Inotify::init() } else { Err(io::ErrorKind::QuotaExceeded.into()) }
    }
    let mut s = TestWatches::new();
    s.watches = FileWatches::start_with(1, open).expect("it starts");
    s.mkdir("a/b");
    symlink("a", s.at("link")).expect("linked");
    let f = s.path("link/b/f");
    s.wait_for(f);
    s.wait_for(f);
    let counts = s.watches.counts();
    assert_eq!((counts.watches, counts.polled), (0, 1));
    assert!(counts.shortage.expect("a reason").contains("max_user_instances"));
    IS_AVAILABLE.store(true, Ordering::Relaxed);
    let start = Instant::now();
    while s.watches.counts().polled > 0 {
        assert!(start.elapsed() < WAIT_MAX, "it never watches");
        s.wait_for(f);
    }
    assert_eq!(s.watches.counts().shortage, None);
    s.wait_for_earlier_events();
    s.reset();
    s.write("a/b/f");
    s.wait_for(f);
}

#[test]
fn everything_counts_as_touched_while_a_directory_has_no_watch() {
    let mut s = TestWatches::new();
    s.mkdir("t");
    let signal = s.signal();
    let recorder = s.watches.record_trees([&*s.at("t")], &signal).expect("a good path");
    s.write("t/f");
    assert_eq!(recorder.take().names_in(Path::new("")).expect("it is watched"), ["f"]);
    s.watches.0.0.registry().kernel_mut().fake.limit = 0;
    s.mkdir("t/d");
    (0..2).for_each(|_| assert!(recorder.take().is_everything()));
}
