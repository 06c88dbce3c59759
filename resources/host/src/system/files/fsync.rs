//! Groups fsync calls: requests that wait at the same time for the same file system share one `syncfs`.
//!
//! When a sync succeeds, the file (if one was given) and its directory entry are on stable storage. An error reaches
//! every request that it concerns. Waiting requests hold only a small number of file descriptors. This module must not
//! know who writes what.
//!
//! One thread, started by the first request, serves all waiting requests together, while the next batch gathers. A
//! single repair is therefore served at once. If several wait, the thread also waits while more keep coming, so 5,000 new
//! files cost a handful of `syncfs` calls.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::fs::{fstat, fsync, syncfs};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

/// Up to this many waiting requests of one file system are synced one by one. More than that share a `syncfs`, which
/// may also have to write data of other programs.
pub const SINGLE_SYNCS_MAX: usize = 16;
/// The first delay in which more requests may come. Each delay that brings some is followed by one twice as long, up to
/// the second value.
const GATHER_DELAY_FIRST: Duration = Duration::from_micros(250);
const GATHER_DELAY_MAX: Duration = Duration::from_millis(2);
/// The most delays before one batch: about 0.1 s.
const GATHER_DELAYS_MAX: usize = 50;
/// Requests that may wait at once, each a few words long. Further requests wait for a free place.
const WAITING_SYNCS_MAX: usize = 65_536;
/// New files that may stay open at once until a sync lets them get their names. Each holds up to three descriptors.
const OPEN_FILES_MAX: u64 = 8192;
/// A low limit on descriptors allows one such file for this many of them.
const DESCRIPTORS_PER_OPEN_FILE: u64 = 8;

/// Writes files and directories to stable storage, in groups where that is cheaper. Clones share one thread.
#[derive(Debug, Clone)]
pub struct FsyncBatcher(Arc<Handle>);

/// Ends the thread when the last handle and the last waiting request are gone.
#[derive(Debug)]
struct Handle {
    shared: Arc<SyncThreadState>,
    slots: Semaphore,
    open_files: Semaphore,
}

#[derive(Debug, Default)]
struct SyncThreadState {
    /// Protects the queue and the state of the thread.
    queue: Mutex<SyncQueue>,
    wake: Condvar,
}

#[derive(Debug, Default)]
struct SyncQueue {
    /// The waiting requests, by device number.
    file_systems: BTreeMap<u64, FsyncBatch>,
    /// The number of those requests.
    count: usize,
    running: bool,
    closed: bool,
}

/// The requests that wait for one file system.
#[derive(Debug, Default)]
struct FsyncBatch {
    single: Vec<FsyncRequest>,
    /// Set once there are too many requests: one descriptor on the file system, for `syncfs`. It is the oldest one, so
    /// that `syncfs` reports every write that has failed since it was opened. The other descriptors are closed by then.
    syncfs_file: Option<File>,
    waiting: Vec<oneshot::Sender<Result<(), Errno>>>,
}

#[derive(Debug)]
struct FsyncRequest {
    file: Option<File>,
    directory: Option<File>,
    reply: oneshot::Sender<Result<(), Errno>>,
}

/// What a request covers.
enum SyncExtent {
    /// The file and the directory.
    Entry(Option<File>, Option<File>),
    /// Everything on the file system of this file.
    FileSystem(File),
}

impl Default for FsyncBatcher {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.queue().closed = true;
        self.shared.wake.notify_all();
    }
}

impl FsyncBatcher {
    /// Without a thread; the first request starts it.
    pub fn new() -> Self {
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let open_files = Semaphore::new((descriptors / DESCRIPTORS_PER_OPEN_FILE).clamp(1, OPEN_FILES_MAX) as usize);
        Self(Arc::new(Handle { shared: Arc::default(), slots: Semaphore::new(WAITING_SYNCS_MAX), open_files }))
    }

    /// Waits until one more new file may stay open during a sync.
    pub async fn open_file_permit(&self) -> SemaphorePermit<'_> {
        self.0.open_files.acquire().await.expect("the semaphore is never closed")
    }

    /// The same without waiting. `None` if too many files are open.
    pub fn try_open_file_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.0.open_files.try_acquire().ok()
    }

    /// Makes a file (if given) and the entries of its directory durable. If the future is dropped, the sync still
    /// happens.
    pub fn sync(&self, file: Option<File>, directory: File) -> impl Future<Output = io::Result<()>> + Send + use<> {
        self.wait(SyncExtent::Entry(file, Some(directory)))
    }

    /// Makes the contents and attributes of a file durable, not its directory entry.
    pub fn sync_file(&self, file: File) -> impl Future<Output = io::Result<()>> + Send + use<> {
        self.wait(SyncExtent::Entry(Some(file), None))
    }

    /// Makes everything on the file system of this file or directory durable.
    pub fn sync_file_system(&self, file: File) -> impl Future<Output = io::Result<()>> + Send + use<> {
        self.wait(SyncExtent::FileSystem(file))
    }

    /// Keeps every sync from starting until the result is dropped, so that a test can inspect the state before it.
    pub fn hold_for_tests(&self) -> impl Drop + '_ {
        let all = u32::try_from(WAITING_SYNCS_MAX).expect("the limit is small");
        self.0.slots.try_acquire_many(all).expect("the test has no sync in progress")
    }

    fn wait(&self, extent: SyncExtent) -> impl Future<Output = io::Result<()>> + Send + use<> {
        let handle = Arc::clone(&self.0);
        async move {
            let _permit = handle.slots.acquire().await.map_err(io::Error::other)?;
            let result = handle.shared.enqueue(extent)?;
            result.await.map_err(|_| io::Error::other("the thread that syncs files has died"))??;
            Ok(())
        }
    }
}

impl SyncThreadState {
    fn queue(&self) -> MutexGuard<'_, SyncQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enqueue(self: &Arc<Self>, extent: SyncExtent) -> io::Result<oneshot::Receiver<Result<(), Errno>>> {
        let device = match &extent {
            SyncExtent::Entry(Some(file), _) | SyncExtent::Entry(None, Some(file)) | SyncExtent::FileSystem(file) => {
                fstat(file)?.st_dev
            }
            SyncExtent::Entry(None, None) => unreachable!("a request names a file or a directory"),
        };
        let (reply, receiver) = oneshot::channel();
        let mut queue = self.queue();
        queue.file_systems.entry(device).or_default().add(extent, reply)?;
        queue.count += 1;
        let is_first = queue.count == 1;
        if !queue.running {
            let shared = Arc::clone(self);
            std::thread::Builder::new().name("mgmt-syncs".to_owned()).spawn(move || shared.serve())?;
            queue.running = true;
        }
        drop(queue);
        if is_first {
            self.wake.notify_one();
        }
        Ok(receiver)
    }

    /// Runs the thread: serves all waiting requests at once, and ends when the last handle is gone.
    fn serve(&self) {
        loop {
            let mut queue = self.queue();
            while queue.file_systems.is_empty() {
                if queue.closed {
                    return;
                }
                queue = self.wake.wait(queue).unwrap_or_else(PoisonError::into_inner);
            }
            queue = self.gather(queue);
            let batches = std::mem::take(&mut queue.file_systems);
            queue.count = 0;
            drop(queue);
            batches.into_values().for_each(FsyncBatch::serve);
        }
    }

    /// Waits while requests keep coming. A single request does not wait: the next one may depend on it.
    fn gather<'q>(&'q self, mut queue: MutexGuard<'q, SyncQueue>) -> MutexGuard<'q, SyncQueue> {
        let (mut known, mut delay) = (1, GATHER_DELAY_FIRST);
        for _ in 0..GATHER_DELAYS_MAX {
            if queue.count <= known {
                break;
            }
            known = queue.count;
            queue = self.wake.wait_timeout(queue, delay).unwrap_or_else(PoisonError::into_inner).0;
            delay = GATHER_DELAY_MAX.min(delay * 2);
        }
        queue
    }
}

impl FsyncBatch {
    fn add(&mut self, extent: SyncExtent, reply: oneshot::Sender<Result<(), Errno>>) -> io::Result<()> {
        let (file, directory) = match extent {
            SyncExtent::Entry(file, directory) if self.syncfs_file.is_none() => {
                self.single.push(FsyncRequest { file, directory, reply });
                if self.single.len() <= SINGLE_SYNCS_MAX {
                    return Ok(());
                }
                return self.switch_to_syncfs();
            }
            SyncExtent::Entry(file, directory) => (file, directory),
            SyncExtent::FileSystem(file) => (Some(file), None),
        };
        if self.syncfs_file.is_none() {
            self.syncfs_file = file;
            self.switch_to_syncfs()?;
        }
        drop(directory);
        self.waiting.push(reply);
        Ok(())
    }

    /// Switches from single syncs to `syncfs`: keeps one descriptor and closes the others.
    fn switch_to_syncfs(&mut self) -> io::Result<()> {
        let kept_file = self.single.iter_mut().find_map(|request| request.file.take());
        let kept_file = kept_file.or_else(|| self.syncfs_file.take());
        let kept_file = match (kept_file, self.single.first_mut().and_then(|request| request.directory.take())) {
            (Some(file), _) | (None, Some(file)) => file,
            (None, None) => unreachable!("a request names a file or a directory"),
        };
        self.syncfs_file = Some(kept_file);
        self.waiting.extend(self.single.drain(..).map(|request| request.reply));
        Ok(())
    }

    fn serve(self) {
        if let Some(file) = self.syncfs_file {
            let result = syncfs(file);
            self.waiting.into_iter().for_each(|reply| send_result(reply, result));
        }
        // Directories follow the files: after a power loss, no entry may point to a file whose contents are missing.
        let file_results: Vec<Result<(), Errno>> =
            self.single.iter().map(|request| request.file.as_ref().map_or(Ok(()), fsync)).collect();
        let mut synced = SyncedDirectories::default();
        for (request, file_result) in self.single.into_iter().zip(file_results) {
            let directory_result = request.directory.map_or(Ok(()), |directory| synced.sync(directory));
            send_result(request.reply, file_result.and(directory_result));
        }
    }
}

/// The directories of a batch. Each is synced once, and the result goes to every file in it.
#[derive(Default)]
struct SyncedDirectories {
    /// By device and inode number.
    results: BTreeMap<(u64, u64), Result<(), Errno>>,
}

impl SyncedDirectories {
    fn sync(&mut self, directory: File) -> Result<(), Errno> {
        let status = fstat(&directory)?;
        *self.results.entry((status.st_dev, status.st_ino)).or_insert_with(|| fsync(directory))
    }
}

/// Sends the result. If the request's future was dropped, there is no receiver, which is fine.
fn send_result(reply: oneshot::Sender<Result<(), Errno>>, result: Result<(), Errno>) {
    if reply.send(result).is_err() {
        tracing::trace!("the receiver of a sync result is gone");
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread().build().unwrap()
    }

    #[test]
    fn few_and_many_are_served() {
        let directory = tempfile::tempdir().unwrap();
        let syncs = FsyncBatcher::new();
        let open_directory = || File::open(directory.path()).unwrap();
        for count in [1, SINGLE_SYNCS_MAX, SINGLE_SYNCS_MAX + 1, 500] {
            runtime().block_on(async {
                let mut waiting = Vec::new();
                for number in 0..count {
                    let path = directory.path().join(number.to_string());
                    fs::write(&path, "x").unwrap();
                    waiting.push(tokio::spawn(syncs.sync(Some(File::open(&path).unwrap()), open_directory())));
                }
                for sync in waiting {
                    sync.await.unwrap().unwrap();
                }
                syncs.sync(None, open_directory()).await.unwrap();
                syncs.sync_file_system(File::open(directory.path()).unwrap()).await.unwrap();
            });
        }
    }

    #[test]
    fn many_waiting_files_hold_one_descriptor() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, "x").unwrap();
        let mut batch = FsyncBatch::default();
        for _ in 0..SINGLE_SYNCS_MAX + 10 {
            let extent =
                SyncExtent::Entry(Some(File::open(&path).unwrap()), Some(File::open(directory.path()).unwrap()));
            batch.add(extent, oneshot::channel().0).unwrap();
        }
        assert!(batch.single.is_empty() && batch.syncfs_file.is_some());
        assert_eq!(batch.waiting.len(), SINGLE_SYNCS_MAX + 10);
    }

    #[test]
    fn an_error_reaches_every_request_of_the_directory() {
        let directory = tempfile::tempdir().unwrap();
        // The kernel cannot sync this directory.
        let failing = || File::open("/proc").unwrap();
        let (first, second, third) = (oneshot::channel(), oneshot::channel(), oneshot::channel());
        let mut batch = FsyncBatch::default();
        batch.add(SyncExtent::Entry(None, Some(failing())), first.0).unwrap();
        batch.add(SyncExtent::Entry(None, Some(failing())), second.0).unwrap();
        batch.add(SyncExtent::Entry(None, Some(File::open(directory.path()).unwrap())), third.0).unwrap();
        batch.serve();
        let result = |mut receiver: oneshot::Receiver<_>| receiver.try_recv().unwrap();
        assert_eq!(result(first.1), Err(Errno::INVAL));
        assert_eq!(result(second.1), Err(Errno::INVAL));
        assert_eq!(result(third.1), Ok(()));
    }

    #[test]
    fn the_thread_ends_with_the_last_handle() {
        let directory = tempfile::tempdir().unwrap();
        let syncs = FsyncBatcher::new();
        let shared = Arc::downgrade(&syncs.0.shared);
        runtime().block_on(syncs.sync(None, File::open(directory.path()).unwrap())).unwrap();
        drop(syncs);
        // The thread holds the only other reference, and drops it when it ends.
        while shared.upgrade().is_some() {
            std::thread::yield_now();
        }
    }
}
