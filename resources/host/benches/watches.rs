//! What file watches cost: subscribing, dropping, and the time from a change to the thread that waits for it.
//!
//! `cargo bench --bench watches`

#![allow(clippy::disallowed_methods, clippy::print_stdout, clippy::unwrap_used, reason = "a bench measures and prints")]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use mgmt_engine::resource::{Signal, SignalReceiver, VertexTicket};
use mgmt_host::system::watches::FileWatches;
use mgmt_testkit::wait::{WAIT_MAX, delay_for};

const CHANGES: usize = 3_000;
/// Lets the reader thread fall asleep between two changes, as it does on a real host.
const CHANGE_DELAY: Duration = Duration::from_micros(200);

struct Raises(mpsc::Sender<()>);

impl SignalReceiver for Raises {
    fn raised(&self, _: &[VertexTicket]) {
        self.0.send(()).unwrap();
    }

    fn ticked(&self, _: VertexTicket) {}
}

fn timed<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = work();
    println!("{what:<40} {:>8.1} ms", start.elapsed().as_secs_f64() * 1e3);
    result
}

fn subscriptions(watches: &FileWatches, signal: &Signal, what: &str, paths: &[PathBuf]) {
    let guards: Vec<_> = timed(what, || paths.iter().map(|path| watches.watch_path(path, signal).unwrap()).collect());
    timed("  dropping them", || drop(guards));
}

fn latency(watches: &FileWatches, signal: &Signal, raises: &mpsc::Receiver<()>, file: &Path) {
    fs::write(file, "").unwrap();
    let _guard = watches.watch_path(file, signal).unwrap();
    let mut times = Vec::new();
    for mode in [0o600, 0o640].into_iter().cycle().take(CHANGES) {
        delay_for(CHANGE_DELAY);
        while raises.try_recv().is_ok() {}
        let start = Instant::now();
        fs::set_permissions(file, fs::Permissions::from_mode(mode)).unwrap();
        raises.recv_timeout(WAIT_MAX).unwrap();
        times.push(start.elapsed());
    }
    times.sort_unstable();
    println!("change to waiting thread: p50 {:?}, p99 {:?}", times[CHANGES / 2], times[CHANGES * 99 / 100]);
}

fn main() {
    let directory = tempfile::tempdir().unwrap();
    let (sender, raises) = mpsc::channel();
    let signal = Signal::without_vertex(Arc::new(Raises(sender)), 0);
    let watches = FileWatches::start().unwrap();
    let many = directory.path().join("many");
    let spread: Vec<_> = (0..10_000).map(|number| many.join(format!("{number}/f"))).collect();
    for file in &spread {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
    }
    let together: Vec<_> = (0..20_000).map(|number| many.join(format!("0/{number}"))).collect();
    subscriptions(&watches, &signal, "20,000 files in one directory", &together);
    subscriptions(&watches, &signal, "10,000 files in 10,000 directories", &spread);
    drop(timed("a tree of 10,000 directories", || watches.watch_tree(&many, &signal).unwrap()));
    latency(&watches, &signal, &raises, &directory.path().join("f"));
}
