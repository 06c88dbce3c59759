//! File watches: one inotify instance for the whole process. Watches on directories are counted and shared.
//!
//! A watch is armed when the call returns, and no later event is lost. If a directory on the way to a path does not
//! exist yet, appears, moves, is mounted over, or is a symbolic link that changes, the watch follows. After an overflow
//! of the kernel's queue, all subscriptions are raised. If events are not available (no inotify instance or watch left, no
//! permission to read, a network file system), subscriptions are raised at intervals, and a warning is logged once.
//!
//! Some changes raise no event: a write through another hard link or a bind mount of the file itself, a write to a
//! memory mapping before the file is closed, and `truncate(2)` by path. This module must not know what a resource is,
//! nor the schedule. It only stores signals and raises them, and records the paths of events for those who ask.

mod bursts;
mod kernel;
mod mounts;
pub mod origins;
pub mod polls;
pub mod procfs;
mod reader;
mod registry;
pub mod touched;
mod trie;

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{io, thread};

use inotify::Inotify;
use mgmt_engine::resource::{Fault, Signal, SignalReceiver, VertexTicket};
use rustix::event::EventfdFlags;

use crate::system::paths::{is_normalized, normalize_path, split_path};
use crate::system::watches::kernel::KernelWatches;
use crate::system::watches::mounts::MountWatch;
use crate::system::watches::origins::OriginObserver;
use crate::system::watches::reader::{EventReader, WatchShared};
use crate::system::watches::registry::{FollowedId, WatchRegistry};
use crate::system::watches::touched::TouchedPaths;
use crate::system::watches::trie::SubscriptionId;

pub use registry::WatchCounts;

/// The interval at which a subscription is raised if the kernel's events are not enough.
const POLL_SECONDS: u64 = 30;

/// Watches paths and raises signals. Cheap to clone. The reader thread ends with the last clone and the last guard.
#[derive(Debug, Clone)]
pub struct FileWatches(Arc<Handle>);

/// Ends the reader thread when its last owner drops it. The thread itself only holds the content.
#[derive(Debug)]
struct Handle(Arc<WatchShared>);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// A subscription. Dropping it ends the subscription, and releases the kernel watches that no other subscription needs.
#[derive(Debug)]
pub struct FileWatchGuard {
    handle: Arc<Handle>,
    watched: Watched,
}

/// What a guard ends.
#[derive(Debug, Clone, Copy)]
enum Watched {
    Entry(SubscriptionId),
    /// A tree, and the entry at its path, which may also be a file.
    Tree(SubscriptionId, SubscriptionId),
    Followed(FollowedId),
}

impl Drop for FileWatchGuard {
    fn drop(&mut self) {
        let shared = &self.handle.0;
        let mut registry = shared.registry();
        // Dropped after the lock, because dropping the last signal can run other code.
        let _signals = match self.watched {
            Watched::Entry(entry) => vec![registry.unsubscribe(entry)],
            Watched::Tree(tree, entry) => vec![registry.unsubscribe(tree), registry.unsubscribe(entry)],
            Watched::Followed(id) => registry.unfollow(id),
        };
        let check_due = registry.is_full_check_due();
        drop(registry);
        if check_due {
            shared.wake();
        }
    }
}

/// Subscriptions that also record the paths of their events. Dropping it ends them.
#[derive(Debug)]
pub struct PathRecorder {
    handle: Arc<Handle>,
    guards: Vec<FileWatchGuard>,
}

impl PathRecorder {
    /// What was touched between the last call and this one, relative to whichever watched path it is below. That is
    /// everything if events may be missing.
    ///
    /// Waits for the reader thread, which also runs receivers of signals and short checks. Those must not call this.
    pub fn take(&self) -> TouchedPaths {
        let mut is_complete = self.handle.0.catch_up();
        let (mut registry, mut touched) = (self.handle.0.registry(), TouchedPaths::default());
        for id in self.subscriptions() {
            touched.merge(&registry.trie.take_touched(id));
            is_complete &= !registry.is_polled(id);
        }
        if is_complete { touched } else { TouchedPaths::everything() }
    }

    fn subscriptions(&self) -> impl Iterator<Item = SubscriptionId> {
        self.guards.iter().map(|guard| match guard.watched {
            Watched::Entry(id) | Watched::Tree(id, _) => id,
            Watched::Followed(_) => unreachable!("only entries and trees are recorded"),
        })
    }
}

/// Receives the signals of subscriptions that only record.
struct NoReceiver;

impl SignalReceiver for NoReceiver {
    fn raised(&self, _: &[VertexTicket]) {}

    fn ticked(&self, _: VertexTicket) {}

    /// Otherwise its signal would split those of one turn, which have to reach the engine at once.
    fn relay(&self) -> Option<Vec<Signal>> {
        Some(Vec::new())
    }
}

impl FileWatches {
    /// One instance for all tests that only need some watches. A user may have only 128 instances, and they close with
    /// a delay.
    pub fn shared() -> Self {
        static SHARED: std::sync::OnceLock<FileWatches> = std::sync::OnceLock::new();
        SHARED.get_or_init(|| Self::start().expect("the tests need an inotify instance")).clone()
    }

    /// Opens the inotify instance and starts the reader thread. Without an instance, all paths are checked at intervals
    /// until there is one.
    ///
    /// # Errors
    /// The user's limit for threads or descriptors is reached.
    pub fn start() -> io::Result<Self> {
        Self::start_with(POLL_SECONDS, Inotify::init)
    }

    fn start_with(poll_seconds: u64, open_inotify: fn() -> io::Result<Inotify>) -> io::Result<Self> {
        let inotify = open_inotify().ok();
        // The mount table is read before the first directory is armed, so that no later mount is missed.
        let mounts = MountWatch::open().ok();
        let wake_event = rustix::event::eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let shared = Arc::new(WatchShared::new(
            WatchRegistry::new(KernelWatches::new(inotify.as_ref())),
            wake_event,
            poll_seconds,
        ));
        let reader = EventReader { shared: Arc::clone(&shared), inotify, open_inotify, mounts };
        thread::Builder::new().name("watches".into()).spawn(|| reader.run())?;
        Ok(Self(Arc::new(Handle(shared))))
    }

    /// Raises `signal` after each event that may mean a change of the entry at `path`: it was created, removed,
    /// replaced, moved, written and closed, or its attributes changed. The same holds for changes of the directories on
    /// the way to it. A symbolic link at `path` is not followed.
    ///
    /// # Errors
    /// The path is not absolute, or contains a zero byte.
    pub fn watch_path(&self, path: &Path, signal: &Signal) -> Result<FileWatchGuard, Fault> {
        let path = normalize_watched(path)?;
        Ok(self.subscribe(|registry| Watched::Entry(subscribe_entry(registry, &path, signal))))
    }

    /// Like [`watch_path`](Self::watch_path), for `path` and everything below it. New directories are included.
    /// Symbolic links below are not followed.
    ///
    /// # Errors
    /// The path is not absolute, or contains a zero byte.
    pub fn watch_tree(&self, path: &Path, signal: &Signal) -> Result<FileWatchGuard, Fault> {
        let path = normalize_watched(path)?;
        Ok(self.subscribe(|registry| {
            let entry = subscribe_entry(registry, &path, signal);
            Watched::Tree(registry.subscribe(&path, None, signal), entry)
        }))
    }

    /// Like [`watch_path`](Self::watch_path), but a symbolic link at `path` is followed, also through further links.
    ///
    /// # Errors
    /// The path is not absolute, or contains a zero byte.
    pub fn watch_target(&self, path: &Path, signal: &Signal) -> Result<FileWatchGuard, Fault> {
        let path = normalize_watched(path)?;
        Ok(self.subscribe(|registry| Watched::Followed(registry.follow(&path, false, signal))))
    }

    /// Like [`watch_target`](Self::watch_target). If `path` leads to a directory, its members are watched too, and the
    /// links among them are followed.
    ///
    /// # Errors
    /// The path is not absolute, or contains a zero byte.
    pub fn watch_parts(&self, path: &Path, signal: &Signal) -> Result<FileWatchGuard, Fault> {
        let path = normalize_watched(path)?;
        Ok(self.subscribe(|registry| Watched::Followed(registry.follow(&path, true, signal))))
    }

    /// Like [`watch_tree`](Self::watch_tree) for each of `roots`, and records which members are touched.
    ///
    /// # Errors
    /// A path is not absolute, or contains a zero byte.
    pub fn record_trees<'a>(
        &self,
        roots: impl IntoIterator<Item = &'a Path>,
        signal: &Signal,
    ) -> Result<PathRecorder, Fault> {
        Ok(self.record(roots.into_iter().map(|root| self.watch_tree(root, signal)).collect::<Result<_, _>>()?))
    }

    /// Records whether one of these files is written or replaced from now on: then everything counts as touched. Waits
    /// as [`PathRecorder::take`] does.
    ///
    /// # Errors
    /// A path is not absolute, or contains a zero byte.
    pub fn record_writes(&self, files: &[PathBuf]) -> Result<PathRecorder, Fault> {
        // Keeps earlier writes out of the record. If it fails, there are only too many.
        self.0.0.catch_up();
        let signal = Signal::without_vertex(Arc::new(NoReceiver), 0);
        Ok(self.record(files.iter().map(|file| self.watch_path(file, &signal)).collect::<Result<_, _>>()?))
    }

    fn record(&self, guards: Vec<FileWatchGuard>) -> PathRecorder {
        let recorder = PathRecorder { handle: Arc::clone(&self.0), guards };
        recorder.subscriptions().for_each(|id| self.0.0.registry().trie.start_recording(id));
        recorder
    }

    /// Ends all watches, for a process that is about to end. Closing an instance that has watches makes the kernel wait
    /// for up to 20 ms. It does not wait if they were all removed a moment earlier.
    pub fn stop_before_exit(&self) {
        self.0.0.stop();
        self.0.0.registry().remove_kernel_watches();
    }

    /// Starts or stops recording which processes change the watched paths.
    pub fn observe_origins(&self, is_wanted: bool) {
        let mut registry = self.0.0.registry();
        let mut origins = self.0.0.origins.lock();
        if origins.is_some() == is_wanted {
            return;
        }
        if let Some(Ok(observer)) = std::mem::replace(&mut *origins, is_wanted.then(OriginObserver::start)) {
            observer.stop();
        }
        drop(origins);
        registry.set_observer(self.origins());
    }

    /// `None` unless origins are being recorded.
    pub fn origins(&self) -> Option<Arc<OriginObserver>> {
        self.0.0.origins.lock().clone()?.ok()
    }

    /// Why origins are missing, for all paths or for some, as a sentence for users.
    pub fn origins_limitation(&self) -> Option<String> {
        let origins = self.0.0.origins.lock().clone();
        let (what, reason) = match origins {
            None => ("a resource".to_owned(), "the setting `origins` is off".to_owned()),
            Some(Err(reason)) => ("a resource".to_owned(), reason),
            Some(Ok(observer)) => {
                let refused = observer.marks.refused();
                let others = if refused.len() > 1 { " and other directories" } else { "" };
                let what = format!("the files in {}{others}", refused.first()?.display());
                (what, "this kernel's fanotify does not support their file system".to_owned())
            }
        };
        Some(format!("mgmt cannot tell who changes {what}: {reason}. Repairs are not affected"))
    }

    /// Counters for `mgmt status` and for tests.
    pub fn counts(&self) -> WatchCounts {
        self.0.0.registry().counts()
    }

    fn subscribe(&self, subscribe: impl FnOnce(&mut WatchRegistry) -> Watched) -> FileWatchGuard {
        let shared = &self.0.0;
        let mut registry = shared.registry();
        let had_polled = registry.has_polled();
        let watched = subscribe(&mut registry);
        registry.log_problems(shared.poll_seconds);
        let polling_starts = !had_polled && registry.has_polled();
        drop(registry);
        if polling_starts {
            shared.wake();
        }
        FileWatchGuard { handle: Arc::clone(&self.0), watched }
    }
}

fn subscribe_entry(registry: &mut WatchRegistry, path: &Path, signal: &Signal) -> SubscriptionId {
    // The root directory is no entry of another directory. An empty name stands for a directory itself.
    let (directory, name) = split_path(path);
    registry.subscribe(directory, Some(name), signal)
}

/// Checks and normalises a path.
fn normalize_watched(path: &Path) -> Result<std::borrow::Cow<'_, Path>, Fault> {
    if !path.is_absolute() {
        return Err(Fault::path("watch", path, "the path is not absolute"));
    }
    if path.as_os_str().as_encoded_bytes().contains(&0) {
        return Err(Fault::path("watch", path, "the path contains a zero byte"));
    }
    Ok(if is_normalized(path) { path.into() } else { normalize_path(path).into() })
}
