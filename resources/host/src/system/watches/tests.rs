//! Tests of file watches on real directories.

use std::collections::HashSet;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex};

use mgmt_testkit::wait::WAIT_MAX;
use tempfile::TempDir;
use tokio::time::Instant;

use mgmt_engine::resource::{SignalReceiver, VertexTicket};

use super::*;

mod links;
mod polling;
mod scripts;

/// Collects raised signals.
#[derive(Debug, Default)]
struct RaisedSignals {
    tickets: Mutex<HashSet<VertexTicket>>,
    changed: Condvar,
}

impl SignalReceiver for RaisedSignals {
    fn raised(&self, tickets: &[VertexTicket]) {
        self.tickets.lock().expect("no test panics while holding it").extend(tickets);
        self.changed.notify_all();
    }

    fn ticked(&self, _: VertexTicket) {}
}

/// The ticket of the test signal `number`. Tickets cannot be created here, so the signal is raised to find it out.
fn ticket(number: u32) -> VertexTicket {
    let raised = Arc::<RaisedSignals>::default();
    Signal::without_vertex(Arc::clone(&raised) as Arc<dyn SignalReceiver>, number).raise();
    let tickets = raised.tickets.lock().expect("unpoisoned");
    *tickets.iter().next().expect("it was raised just now")
}

/// A temporary directory, the watches, and the collected signals.
struct TestWatches {
    directory: TempDir,
    watches: FileWatches,
    raised: Arc<RaisedSignals>,
    guards: Vec<FileWatchGuard>,
    tickets: Vec<VertexTicket>,
}

impl TestWatches {
    fn new() -> Self {
        Self::polling_every(3600)
    }

    fn polling_every(seconds: u64) -> Self {
        let directory = TempDir::new().expect("a temporary directory");
        let watches = FileWatches::start_with(seconds, Inotify::init).expect("an inotify instance");
        Self { directory, watches, raised: Arc::default(), guards: Vec::new(), tickets: Vec::new() }
    }

    fn at(&self, path: &str) -> PathBuf {
        self.directory.path().join(path)
    }

    fn signal(&mut self) -> Signal {
        let number = u32::try_from(self.tickets.len()).expect("few");
        self.tickets.push(ticket(number));
        Signal::without_vertex(Arc::clone(&self.raised) as Arc<dyn SignalReceiver>, number)
    }

    /// Subscribes to a path, and returns the number of the subscription, from 0.
    fn path(&mut self, path: &str) -> usize {
        let signal = self.signal();
        self.guards.push(self.watches.watch_path(&self.at(path), &signal).expect("a good path"));
        self.tickets.len() - 1
    }

    fn tree(&mut self, path: &str) -> usize {
        let signal = self.signal();
        self.guards.push(self.watches.watch_tree(&self.at(path), &signal).expect("a good path"));
        self.tickets.len() - 1
    }

    fn target(&mut self, path: &str) -> usize {
        let signal = self.signal();
        self.guards.push(self.watches.watch_target(&self.at(path), &signal).expect("a good path"));
        self.tickets.len() - 1
    }

    fn parts(&mut self, path: &str) -> usize {
        let signal = self.signal();
        self.guards.push(self.watches.watch_parts(&self.at(path), &signal).expect("a good path"));
        self.tickets.len() - 1
    }

    /// Waits until the signal of this subscription is raised, and resets it.
    #[track_caller]
    fn wait_for(&self, number: usize) {
        let tickets = self.raised.tickets.lock().expect("unpoisoned");
        let ticket = self.tickets[number];
        let (mut tickets, wait) = self
            .raised
            .changed
            .wait_timeout_while(tickets, WAIT_MAX, |tickets| !tickets.contains(&ticket))
            .expect("unpoisoned");
        assert!(!wait.timed_out(), "signal {number} was not raised");
        tickets.remove(&ticket);
    }

    fn reset(&self) {
        self.raised.tickets.lock().expect("unpoisoned").clear();
    }

    /// Waits until all earlier events have been handled, by means of a marker event.
    #[track_caller]
    fn wait_for_earlier_events(&mut self) {
        fs::create_dir_all(self.at(".marker")).expect("made");
        let number = self.path(".marker/m");
        fs::write(self.at(".marker/m"), "").expect("written");
        self.wait_for(number);
        drop(self.guards.pop());
    }

    /// Asserts that no event so far has raised the signal of this subscription.
    #[track_caller]
    fn assert_not_raised(&mut self, number: usize) {
        self.wait_for_earlier_events();
        assert!(
            !self.raised.tickets.lock().expect("unpoisoned").contains(&self.tickets[number]),
            "signal {number} was raised"
        );
    }

    fn mkdir(&self, path: &str) {
        fs::create_dir_all(self.at(path)).expect("made");
    }

    fn write(&self, path: &str) {
        fs::write(self.at(path), "x").expect("written");
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.at(from), self.at(to)).expect("renamed");
    }

    fn chmod(&self, path: &str, mode: u32) {
        fs::set_permissions(self.at(path), fs::Permissions::from_mode(mode)).expect("changed");
    }

    /// The kernel's list of watches of the instance: `inotify wd:3 ino:9e7e sdev:800013 mask:800afce …`.
    fn kernel_lines(&self) -> Vec<String> {
        let fd = self.watches.0.0.registry().kernel_mut().fake.fd;
        let info = fs::read_to_string(format!("/proc/self/fdinfo/{fd}")).expect("the file is readable");
        info.lines().filter(|line| line.starts_with("inotify")).map(str::to_owned).collect()
    }

    fn kernel_watches(&self) -> usize {
        self.kernel_lines().len()
    }

    /// The events for which the kernel watches the directory at `path`.
    fn kernel_mask(&self, path: &str) -> u32 {
        let inode = format!(" ino:{:x} ", fs::metadata(self.at(path)).expect("the directory exists").ino());
        let line = self.kernel_lines().into_iter().find(|line| line.contains(&inode)).expect("watched");
        let mask = line.split("mask:").nth(1).and_then(|rest| rest.split(' ').next()).expect("a mask");
        u32::from_str_radix(mask, 16).expect("a hexadecimal number")
    }
}

#[test]
fn every_change_of_an_entry_raises_its_signal() {
    let mut s = TestWatches::new();
    s.mkdir("d");
    let f = s.path("d/f");
    s.write("d/f");
    s.wait_for(f);
    s.wait_for_earlier_events();
    s.reset();
    File::options().append(true).open(s.at("d/f")).and_then(|mut f| io::Write::write_all(&mut f, b"y")).expect("ok");
    s.wait_for(f);
    s.chmod("d/f", 0o600);
    s.wait_for(f);
    s.write("d/other");
    s.assert_not_raised(f);
    s.rename("d/other", "d/f");
    s.wait_for(f);
    s.rename("d/f", "d/away");
    s.wait_for(f);
    symlink("away", s.at("d/f")).expect("linked");
    s.wait_for(f);
    fs::remove_file(s.at("d/f")).expect("removed");
    s.wait_for(f);
    fs::hard_link(s.at("d/away"), s.at("d/f")).expect("linked");
    s.wait_for(f);
}

#[test]
fn a_directory_can_be_watched_as_an_entry() {
    let mut s = TestWatches::new();
    let d = s.path("d");
    s.mkdir("d");
    s.wait_for(d);
    s.chmod("d", 0o700);
    s.wait_for(d);
    s.write("d/inside");
    s.assert_not_raised(d);
    fs::remove_dir_all(s.at("d")).expect("removed");
    s.wait_for(d);
}

#[test]
fn a_watch_survives_removed_and_replaced_parents() {
    let mut s = TestWatches::new();
    s.mkdir("a/b/c");
    let f = s.path("a/b/c/f");
    fs::remove_dir_all(s.at("a")).expect("removed");
    s.wait_for(f);
    s.wait_for_earlier_events();
    s.reset();
    s.mkdir("a/b/c");
    s.wait_for(f);
    s.wait_for_earlier_events();
    s.reset();
    s.write("a/b/c/f");
    s.wait_for(f);
    s.mkdir("new/c");
    s.rename("a/b", "old");
    s.rename("new", "a/b");
    s.wait_for(f);
    s.wait_for_earlier_events();
    s.reset();
    s.write("old/c/f");
    s.assert_not_raised(f);
    s.write("a/b/c/f");
    s.wait_for(f);
    s.rename("a", "elsewhere");
    s.wait_for(f);
    s.wait_for_earlier_events();
    s.reset();
    s.write("elsewhere/b/c/f");
    s.assert_not_raised(f);
    s.rename("elsewhere", "a");
    s.wait_for(f);
    s.wait_for_earlier_events();
    s.reset();
    s.chmod("a/b/c/f", 0o600);
    s.wait_for(f);
}

#[test]
fn missing_parents_may_appear_at_once() {
    for round in 0..200 {
        let mut s = TestWatches::new();
        let f = s.path("x/y/z/f");
        s.mkdir("x/y/z");
        s.write("x/y/z/f");
        s.wait_for(f);
        s.wait_for_earlier_events();
        s.reset();
        s.write("x/y/z/f");
        s.wait_for(f);
        assert!(s.watches.counts().subscriptions == 1, "round {round}");
    }
}

#[test]
fn new_directories_in_a_watched_tree_are_watched() {
    let mut s = TestWatches::new();
    s.mkdir("t/old");
    let t = s.tree("t");
    s.write("t/old/f");
    s.wait_for(t);
    for round in 0..100 {
        let path = format!("t/{round}/y/z");
        s.mkdir(&path);
        s.wait_for(t);
        s.wait_for_earlier_events();
        s.reset();
        s.write(&format!("{path}/f"));
        s.wait_for(t);
        s.wait_for_earlier_events();
        s.reset();
        fs::remove_file(s.at(&format!("{path}/f"))).expect("removed");
        s.wait_for(t);
    }
    s.wait_for_earlier_events();
    s.reset();
    s.mkdir("outside");
    s.wait_for_earlier_events();
    s.rename("t/0", "outside/0");
    s.wait_for(t);
    s.wait_for_earlier_events();
    s.reset();
    s.write("outside/0/y/z/f");
    s.assert_not_raised(t);
    symlink("../outside", s.at("t/link")).expect("linked");
    s.wait_for(t);
    s.wait_for_earlier_events();
    s.reset();
    s.write("outside/g");
    s.assert_not_raised(t);
    s.chmod("t", 0o700);
    s.wait_for(t);
    s.rename("t", "u");
    s.wait_for(t);
}

#[test]
fn a_tree_that_fills_quickly_is_raised_after_the_last_file() {
    for _ in 0..100 {
        let mut s = TestWatches::new();
        let t = s.tree("t");
        s.mkdir("t/x/y/z");
        s.write("t/x/y/z/f");
        s.wait_for(t);
        s.wait_for_earlier_events();
        s.reset();
        s.chmod("t/x/y/z/f", 0o600);
        s.wait_for(t);
    }
}

#[test]
fn a_temporary_file_of_this_process_raises_a_tree_only_when_it_is_renamed() {
    let mut s = TestWatches::new();
    s.mkdir("d");
    let tree = s.tree("d");
    let draft = format!("d/{}0", *crate::system::files::OWN_TEMP_PREFIX);
    s.write(&draft);
    s.assert_not_raised(tree);
    s.rename(&draft, "d/f");
    s.wait_for(tree);
}

#[test]
fn other_names_and_reads_raise_no_signal() {
    let mut s = TestWatches::new();
    s.mkdir("d/sub");
    s.write("d/f");
    let (f, g) = (s.path("d/f"), s.path("d/sub/g"));
    for number in 0..1000 {
        s.write(&format!("d/n{number}"));
        fs::read(s.at("d/f")).expect("read");
        fs::read_dir(s.at("d")).expect("read").for_each(drop);
        fs::symlink_metadata(s.at("d/f")).expect("there");
    }
    s.assert_not_raised(f);
    s.assert_not_raised(g);
    s.write("d/f");
    s.wait_for(f);
    s.assert_not_raised(g);
}

#[test]
fn dropped_guards_release_their_kernel_watches() {
    let mut s = TestWatches::new();
    let base = s.kernel_watches();
    s.mkdir("a/b/c");
    s.mkdir("t/1/2/3");
    symlink("../a/b", s.at("t/link")).expect("linked");
    for number in 0..100 {
        s.path(&format!("a/b/c/{number}"));
    }
    s.path("t/link/c/1");
    s.tree("t");
    s.tree("a");
    s.path("missing/way/f");
    let counts = s.watches.counts();
    assert_eq!(s.kernel_watches(), counts.watches);
    assert_eq!(counts.subscriptions, 106);
    s.guards.clear();
    let counts = s.watches.counts();
    assert_eq!((counts.watches, counts.subscriptions), (base, 0));
    assert_eq!(s.kernel_watches(), base);
}

#[test]
fn many_files_of_one_directory_share_its_watch() {
    let mut s = TestWatches::new();
    s.mkdir("d");
    let signal = s.signal();
    let base = s.watches.counts().watches;
    let paths: Vec<PathBuf> = (0..2_000).map(|number| s.at(&format!("d/{number}"))).collect();
    let guards: Vec<FileWatchGuard> =
        paths.iter().map(|path| s.watches.watch_path(path, &signal).expect("good")).collect();
    let depth = s.directory.path().components().count();
    assert!(s.watches.counts().watches <= base + depth + 1);
    drop(guards);
    assert_eq!(s.watches.counts().watches, base);
}

#[test]
fn an_overflow_raises_all_signals_and_loses_no_change() {
    let mut s = TestWatches::new();
    s.mkdir("d");
    s.mkdir("t");
    let (f, t, m) = (s.path("d/f"), s.tree("t"), s.path("missing/f"));
    let signal = s.signal();
    let recorder = s.watches.record_trees([&*s.at("t")], &signal).expect("a good path");
    let queue_limit: usize = fs::read_to_string("/proc/sys/fs/inotify/max_queued_events")
        .map_or(16_384, |t| t.trim().parse().expect("a number"));
    {
        // While this test holds the registry, the reader has to wait, and the kernel's queue fills up.
        let watches = s.watches.clone();
        let _held = watches.0.0.registry();
        let file = File::create(s.at("d/noise")).expect("made");
        for number in 0..queue_limit + 2_000 {
            // The kernel merges two equal events in a row, so the names alternate.
            if number % 2 == 0 {
                file.set_permissions(fs::Permissions::from_mode(0o600)).expect("changed");
            } else {
                s.chmod("t", 0o700);
            }
        }
        s.mkdir("missing");
        s.mkdir("t/new");
        s.write("d/f");
    }
    s.wait_for(f);
    s.wait_for(t);
    s.wait_for(m);
    assert!(s.watches.counts().overflows >= 1);
    assert!(recorder.take().is_everything());
    s.wait_for_earlier_events();
    s.reset();
    s.write("t/new/f");
    s.wait_for(t);
    s.write("missing/f");
    s.wait_for(m);
}

#[test]
fn watches_work_again_after_a_panic_of_the_reader() {
    let mut s = TestWatches::new();
    s.mkdir("a");
    let (f, other) = (s.path("a/b/f"), s.path("x"));
    s.watches.0.0.registry().kernel_mut().fake.panic_on_add = true;
    s.mkdir("a/b");
    s.wait_for(f);
    s.wait_for(other);
    s.wait_for_earlier_events();
    s.reset();
    s.write("a/b/f");
    s.wait_for(f);
    s.write("x");
    s.wait_for(other);
}

#[test]
fn the_reader_ends_with_the_last_guard() {
    let s = TestWatches::new();
    let weak = Arc::downgrade(&s.watches.0.0);
    let TestWatches { watches, directory, raised, .. } = s;
    let signal = Signal::without_vertex(Arc::clone(&raised) as Arc<dyn SignalReceiver>, 0);
    let guard = watches.watch_path(&directory.path().join("f"), &signal).expect("good");
    drop(watches);
    assert!(weak.upgrade().is_some());
    drop(guard);
    let start = Instant::now();
    while weak.upgrade().is_some() {
        assert!(start.elapsed() < WAIT_MAX, "the reader thread still runs");
        thread::yield_now();
    }
}

#[test]
fn paths_are_normalized_or_rejected() {
    let mut s = TestWatches::new();
    let signal = s.signal();
    assert!(s.watches.watch_path(Path::new("relative"), &signal).is_err());
    assert!(s.watches.watch_path(Path::new("/a\0b"), &signal).is_err());
    s.guards.push(s.watches.watch_path(Path::new("/"), &signal).expect("the root is a path"));
    let long = s.path(&"n".repeat(300));
    let below = s.path(&format!("{}/f", "n".repeat(300)));
    s.mkdir("d");
    let with_dots = s.path("d/../d/./f/");
    s.write("d/f");
    s.wait_for(with_dots);
    s.assert_not_raised(long);
    s.assert_not_raised(below);
}

#[test]
fn parent_directories_are_watched_for_fewer_events() {
    let mut s = TestWatches::new();
    s.mkdir("busy/d");
    let (f, g) = (s.path("busy/d/f"), s.path("busy/g"));
    // ATTRIB and CLOSE_WRITE, as in `inotify(7)`.
    let entries = 0x4 | 0x8;
    assert_eq!(s.kernel_mask("busy") & entries, entries);
    assert_eq!(s.kernel_mask("") & entries, 0);
    s.guards.pop();
    assert_eq!(s.kernel_mask("busy") & entries, 0);
    // OPEN, ACCESS, MODIFY and CLOSE_NOWRITE, which the checks of mgmt would cause.
    assert_eq!(s.kernel_mask("busy/d") & (0x20 | 0x1 | 0x2 | 0x10), 0);
    s.write("busy/d/f");
    s.wait_for(f);
    s.write("busy/g");
    s.assert_not_raised(g);
}
