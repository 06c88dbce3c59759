//! One watch for all parts of a file. After an event it reads the file once, and raises the parts that
//! [`sleep`](super::sleep) names. It needs no details of the event, so an overflow or a poll is an event like any other.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use mgmt_engine::resource::{CheckContext, Fault, Purpose, ResourceWatch, Signal, SignalReceiver, VertexTicket};
use mgmt_host::safety::file_records::FileAccess;
use mgmt_host::system::paths::remote_mounts;

use super::by_path::{SharedByPath, locked};
use super::read::{EDITED_BYTES_MAX, read_bounded};
use super::sleep::{FileText, PartId, PartScope, WatchId, WatchedParts};

/// Sleeping parts need a copy of their file in memory. Beyond this size for each part, they stay awake instead.
const COPY_BYTES_PER_PART: u64 = 64 << 10;

static FILES: SharedByPath<WatchedFile> = SharedByPath::new();
static NEXT_PART: AtomicU64 = AtomicU64::new(0);

struct WatchedFile {
    path: PathBuf,
    parts: Mutex<WatchedParts<Signal>>,
    /// The watches of the parts own it together.
    subscription: Mutex<Weak<Mutex<ResourceWatch>>>,
    /// Device and inode of the directory. After a mount or an unmount, the gates have to see each part.
    directory: Mutex<Option<(u64, u64)>>,
    /// The checks record the file's mode and owner, and tell whether all users can read a secret.
    access: Mutex<Option<FileAccess>>,
    events: AtomicU64,
}

impl WatchedFile {
    fn copy_bytes_max(&self) -> u64 {
        (locked(&self.parts).count() as u64 * COPY_BYTES_PER_PART).min(EDITED_BYTES_MAX)
    }

    /// `None` if there is no text to compare. The checks then find out why, and report it.
    fn read(&self) -> Option<FileText> {
        read_bounded(&self.path, self.copy_bytes_max()).ok()??.map(Arc::new)
    }

    /// Returns whether the directory is the same as last time, and local: a server must not block all watches.
    fn update_directory(&self) -> bool {
        let directory = self.path.parent().filter(|_| !self.is_remote()).and_then(|path| path.metadata().ok());
        let present = directory.map(|directory| (directory.dev(), directory.ino()));
        std::mem::replace(&mut *locked(&self.directory), present) == present && present.is_some()
    }

    /// Returns whether the file has the same mode and owner as last time.
    fn update_access(&self) -> bool {
        let present = rustix::fs::lstat(&self.path).ok().as_ref().map(FileAccess::from);
        std::mem::replace(&mut *locked(&self.access), present) == present
    }

    fn is_remote(&self) -> bool {
        remote_mounts::is_remote(&self.path)
    }

    fn signals_for_event(&self) -> Vec<Signal> {
        self.events.fetch_add(1, Ordering::SeqCst);
        let compares = self.update_directory()
            && self.update_access()
            && !self.parts.is_poisoned()
            && locked(&self.parts).has_sleepers();
        let present = if compares { self.read() } else { None };
        locked(&self.parts).wake(present)
    }
}

impl SignalReceiver for WatchedFile {
    fn raised(&self, _: &[VertexTicket]) {
        self.signals_for_event().iter().for_each(Signal::raise);
    }

    fn ticked(&self, _: VertexTicket) {}

    fn relay(&self) -> Option<Vec<Signal>> {
        Some(self.signals_for_event())
    }
}

struct PartWatchGuard {
    file: Arc<WatchedFile>,
    id: WatchId,
    _subscription: Arc<Mutex<ResourceWatch>>,
}

impl Drop for PartWatchGuard {
    fn drop(&mut self) {
        // Dropped after the lock, because dropping the last signal can run other code.
        let _signal = locked(&self.file.parts).remove(self.id);
    }
}

/// The share of one part in the watch of its file. Always equal, because it is no parameter.
#[derive(Clone)]
pub(crate) struct PartWatch {
    file: Arc<WatchedFile>,
    part: PartId,
}

impl PartialEq for PartWatch {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl std::fmt::Debug for PartWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PartWatch")
    }
}

impl PartWatch {
    pub(crate) fn new(path: &Path) -> Self {
        let file = FILES.get_or_insert(path, || WatchedFile {
            path: path.into(),
            parts: Mutex::new(WatchedParts::new()),
            subscription: Mutex::default(),
            directory: Mutex::default(),
            access: Mutex::default(),
            events: AtomicU64::new(0),
        });
        Self { file, part: NEXT_PART.fetch_add(1, Ordering::Relaxed) }
    }

    /// Arms the watch. `subscribe` returns a guard that watches the file, and is called only for the first part.
    pub(crate) fn arm(
        &self,
        scope: Arc<dyn PartScope>,
        signal: &Signal,
        subscribe: impl FnOnce(&Signal) -> Result<ResourceWatch, Fault>,
    ) -> Result<ResourceWatch, Fault> {
        let file = Arc::clone(&self.file);
        let mut known = locked(&self.file.subscription);
        let subscription = match known.upgrade() {
            Some(subscription) => subscription,
            None => {
                file.update_directory();
                if !file.is_remote() {
                    file.update_access();
                }
                Arc::new(Mutex::new(subscribe(&Signal::without_vertex(Arc::<WatchedFile>::clone(&file), 0))?))
            }
        };
        *known = Arc::downgrade(&subscription);
        let id = locked(&file.parts).add(self.part, scope, signal.clone());
        Ok(ResourceWatch::Guard(Box::new(PartWatchGuard { file, id, _subscription: subscription })))
    }

    /// From now on each event wakes the part. A check calls this before it reads the file. The engine never learns the
    /// result of a plan, so a plan changes nothing here.
    pub(crate) fn keep_awake(&self, context: &CheckContext) {
        if context.purpose == Purpose::Converge {
            locked(&self.file.parts).keep_awake(self.part);
        }
    }

    /// The check has found the part right in this text.
    pub(super) fn sleep(&self, context: &CheckContext, text: FileText) {
        let is_final = context.purpose == Purpose::Converge && !context.is_unfinished && !context.has_failed;
        if is_final && (text.len() as u64) < self.file.copy_bytes_max() {
            locked(&self.file.parts).sleep(self.part, text);
        }
    }

    /// For a check that has asked a program: the part sleeps if the file agrees that it is right.
    pub(crate) fn sleep_if(&self, context: &CheckContext, is_right: impl FnOnce(&[u8]) -> bool) {
        if !self.file.is_remote()
            && let Some(text) = self.file.read().filter(|text| is_right(text))
        {
            self.sleep(context, text);
        }
    }

    /// Does what the event of a write will do, without waiting for it.
    pub(super) fn report_write(&self) {
        self.file.raised(&[]);
    }

    /// The number of events for the file so far.
    pub(super) fn events(&self) -> u64 {
        self.file.events.load(Ordering::SeqCst)
    }
}
