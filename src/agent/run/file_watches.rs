//! Watches single files with the watches that resources use, and reports changes once they have settled.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mgmt_host::system::watches::FileWatches;
use tokio::sync::Notify;

use mgmt_engine::resource::{Signal, SignalReceiver, VertexTicket};
use mgmt_host::HostServices;
use mgmt_host::system::watches::FileWatchGuard;

/// Delay after the last event before the file is read, because editors write in several steps.
const SETTLE_TIME: Duration = Duration::from_millis(50);
/// Number of such delays after which a file that keeps changing is read anyway.
const SETTLE_ROUNDS_MAX: usize = 10;

/// Longest wait for an event. On some file systems there are none.
const EVENT_DELAY_MAX: Duration = Duration::from_millis(200);

/// Collects events until the agent has time for them.
#[derive(Debug, Default)]
pub(super) struct ChangeSignal {
    notify: Notify,
    pending: AtomicBool,
}

impl SignalReceiver for ChangeSignal {
    fn raised(&self, _: &[VertexTicket]) {
        self.raise();
    }

    fn ticked(&self, _: VertexTicket) {}
}

impl ChangeSignal {
    pub(super) fn raise(&self) {
        self.pending.store(true, Ordering::Release);
        self.notify.notify_one();
    }

    /// Waits for the next event. Cancel safe.
    pub(super) async fn raised(&self) {
        self.notify.notified().await;
    }

    /// Waits until there has been no event for a moment.
    pub(super) async fn settled(&self) {
        for _ in 0..SETTLE_ROUNDS_MAX {
            if !self.pending.swap(false, Ordering::AcqRel) {
                break;
            }
            tokio::time::sleep(SETTLE_TIME).await;
        }
        // The files are read after this, which also covers the events of the delay.
        std::pin::pin!(self.notify.notified()).enable();
    }
}

/// Waits until all events of earlier changes to watched files have arrived. The kernel reports events in their order,
/// so that of a new file in `directory` comes after them.
pub(super) async fn wait_for_earlier_events(host: &HostServices, directory: &Path) {
    let changes = Arc::<ChangeSignal>::default();
    let receiver: Arc<dyn SignalReceiver> = Arc::<ChangeSignal>::clone(&changes);
    let path = directory.join("events");
    let Ok(_watch) = host.watches.watch_path(&path, &Signal::without_vertex(receiver, 0)) else { return };
    // Without the file there is no event, and nothing to wait for.
    if std::fs::write(&path, "").is_ok() {
        drop(tokio::time::timeout(EVENT_DELAY_MAX, changes.notify.notified()).await);
        std::fs::remove_file(&path).ok();
    }
}

/// Watches some files: the sources of this host's exports, or a graph file that uses no others.
#[derive(Default)]
pub(super) struct FileSetWatch {
    pub(super) changes: Arc<ChangeSignal>,
    paths: BTreeSet<PathBuf>,
    watches: Vec<FileWatchGuard>,
    with_members: bool,
}

impl FileSetWatch {
    /// Watches these files, and the members of those that are directories.
    pub(super) fn of_paths(host: &HostServices, paths: impl IntoIterator<Item = PathBuf>) -> Self {
        let mut watch = Self { with_members: true, ..Self::default() };
        watch.set_paths(host, paths.into_iter().collect());
        watch
    }

    pub(super) fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// Watches exactly these files from now on.
    pub(super) fn set_paths(&mut self, host: &HostServices, paths: BTreeSet<PathBuf>) {
        if paths == self.paths {
            return;
        }
        self.watches.clear();
        for path in &paths {
            let receiver: Arc<dyn SignalReceiver> = Arc::<ChangeSignal>::clone(&self.changes);
            let watch = if self.with_members { FileWatches::watch_parts } else { FileWatches::watch_target };
            match watch(&host.watches, path, &Signal::without_vertex(receiver, 0)) {
                Ok(guard) => self.watches.push(guard),
                Err(fault) => tracing::warn!("cannot watch {}: {fault}; send HUP after an edit", path.display()),
            }
        }
        self.paths = paths;
    }

    /// Waits until the files can be published. If all exist and are not empty, that is now. Otherwise a file is
    /// probably being rewritten, and the final contents should be published. Later changes are published together.
    pub(super) async fn settled(&self) {
        let is_complete = |path: &PathBuf| std::fs::metadata(path).is_ok_and(|file| file.len() > 0);
        if !self.paths.iter().all(is_complete) {
            self.changes.settled().await;
        }
    }

    /// Waits for the next change. Cancel safe.
    pub(super) async fn changed(&self) {
        self.changes.notify.notified().await;
    }
}
