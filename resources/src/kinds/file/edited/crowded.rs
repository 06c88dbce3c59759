//! What the parts of one file share when there are many, such as the SSH keys of a thousand hosts: one reader, whose
//! copy serves all checks, and one queue of edits, which are written together.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use mgmt_engine::resource::{Applied, Fault};

use super::by_path::{SharedByPath, locked};
use super::order::{EditSeries, RankedEdit};
use super::sleep::FileText;

/// With fewer parts, each reads and writes for itself, without any delay.
const CROWD: usize = 32;
/// After a file has been unchanged for this long, which is more than a tick of the kernel's clock, each write changes its
/// time stamp. An earlier copy serves only the checks whose event came before it was read.
const SETTLE_TIME: Duration = Duration::from_millis(15);
/// A copy is used no longer than this, because a write through a memory map may leave the time stamp as it is.
const COPY_AGE_MAX: Duration = Duration::from_secs(1);
/// A writer waits for more edits while one arrives in each of these intervals, up to the number of rounds.
const GATHER_INTERVAL: Duration = Duration::from_millis(10);
const GATHER_ROUNDS_MAX: usize = 30;

static FILES: SharedByPath<SharedFile> = SharedByPath::new();

/// Tells two versions of a file apart: device, inode, size, and the time of the last change.
type Stamp = (u64, u64, u64, SystemTime);

fn stamp_of(path: &Path) -> Option<Stamp> {
    // A file system with whole seconds cannot tell two writes apart.
    let metadata = std::fs::symlink_metadata(path).ok().filter(|it: &Metadata| it.is_file() && it.ctime_nsec() != 0)?;
    let changed = Duration::new(metadata.ctime().try_into().ok()?, metadata.ctime_nsec().try_into().ok()?);
    Some((metadata.dev(), metadata.ino(), metadata.size(), SystemTime::UNIX_EPOCH + changed))
}

/// An edit that waits for the next write, and where its result goes.
pub(super) type QueuedEdit = (RankedEdit, oneshot::Sender<Result<Applied, Fault>>);

struct LastRead {
    text: Option<FileText>,
    /// The number of events before the read. A sleeping part may not have been told of a later one.
    events: u64,
    began: Instant,
    /// The stamp of the file before and after the read, if they were equal.
    stamp: Option<Stamp>,
    /// Whether each later write changes the stamp.
    was_settled: bool,
}

struct SharedFile {
    path: PathBuf,
    last_read: tokio::sync::Mutex<Option<LastRead>>,
    queue: Mutex<Vec<QueuedEdit>>,
    recent_edits: Mutex<EditSeries>,
}

/// The share of one part.
pub(super) struct FileShare {
    file: Arc<SharedFile>,
}

impl std::fmt::Debug for FileShare {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FileShare")
    }
}

impl FileShare {
    pub(super) fn new(path: &Path) -> Self {
        let make = || SharedFile {
            path: path.into(),
            last_read: None.into(),
            queue: Mutex::default(),
            recent_edits: Mutex::default(),
        };
        Self { file: FILES.get_or_insert(path, make) }
    }

    /// Whether the file has many parts.
    pub(super) fn is_crowded(&self) -> bool {
        Arc::strong_count(&self.file) >= CROWD
    }

    /// The present text. `read` is used only if the file may have changed since another part has read it.
    /// `event_age` is that of the check, and `events` counts those of the file.
    pub(super) async fn present_text(
        &self,
        event_age: Option<Duration>,
        events: u64,
        read: impl Future<Output = Result<Option<Vec<u8>>, Fault>>,
    ) -> Result<Option<FileText>, Fault> {
        let asked_at = Instant::now();
        let event_at = event_age.and_then(|age| asked_at.checked_sub(age));
        let mut last_read = self.file.last_read.lock().await;
        // All who queue behind a reader get its text, so a file that changes all the time delays them only once.
        if let Some(last) = last_read.as_ref().filter(|last| asked_at < last.began) {
            return Ok(last.text.clone());
        }
        let stamp = stamp_of(&self.file.path);
        if let Some(last) = last_read.as_ref().filter(|last| stamp.is_some() && last.stamp == stamp)
            && (last.was_settled || event_at.is_some_and(|event_at| event_at < last.began && events <= last.events))
            && last.began.elapsed() < COPY_AGE_MAX
        {
            return Ok(last.text.clone());
        }
        let unsettled = |(.., changed): &Stamp| changed.elapsed().map(|age| SETTLE_TIME.saturating_sub(age)).ok();
        if let Some(wait) = stamp.as_ref().and_then(unsettled).filter(|wait| event_at.is_none() && !wait.is_zero()) {
            sleep(wait).await;
        }
        let (began, was_settled) = (Instant::now(), stamp.as_ref().and_then(unsettled) == Some(Duration::ZERO));
        let text = read.await?.map(Arc::new);
        let stamp = stamp.filter(|_| stamp == stamp_of(&self.file.path));
        *last_read = Some(LastRead { text: text.clone(), events, began, stamp, was_settled });
        Ok(text)
    }

    /// Offers an edit to the next writer. The receiver gets no result if that writer has left it out.
    pub(super) fn queue(&self, edit: RankedEdit) -> oneshot::Receiver<Result<Applied, Fault>> {
        let (sender, receiver) = oneshot::channel();
        locked(&self.file.queue).push((edit, sender));
        receiver
    }

    /// Takes all edits, in the order of their ranks, once no more arrive.
    pub(super) async fn gather(&self) -> Vec<QueuedEdit> {
        for _ in 0..GATHER_ROUNDS_MAX {
            let count = locked(&self.file.queue).len();
            sleep(GATHER_INTERVAL).await;
            if locked(&self.file.queue).len() == count {
                break;
            }
        }
        let mut queued = std::mem::take(&mut *locked(&self.file.queue));
        queued.sort_by_key(|(edit, _)| edit.rank);
        queued
    }

    /// See [`EditSeries::extended`].
    pub(super) fn series_with(&self, before: Option<&[u8]>, new: &[RankedEdit], after: Vec<u8>) -> EditSeries {
        locked(&self.file.recent_edits).extended(before, new, after)
    }

    /// Call it when the series' result is in the file.
    pub(super) fn remember(&self, series: EditSeries) {
        *locked(&self.file.recent_edits) = if series.is_worth_keeping() { series } else { EditSeries::default() };
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn checks_that_wait_together_share_a_read_however_fresh_the_file_is() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (share, reads) = (FileShare::new(file.path()), Cell::new(0));
        let read_beside_writer = || async {
            reads.set(reads.get() + 1);
            let text = std::fs::read(&file).unwrap();
            std::fs::write(&file, "x".repeat(reads.get())).unwrap();
            sleep(Duration::from_millis(1)).await;
            Ok(Some(text))
        };
        share.present_text(Some(Duration::ZERO), 0, read_beside_writer()).await.unwrap();
        let texts = join_all((0..20).map(|_| share.present_text(None, 0, read_beside_writer()))).await;
        assert!(texts.into_iter().all(|text| !text.unwrap().unwrap().is_empty()), "a text is older than its check");
        assert!(reads.get() <= 3, "{} reads", reads.get());
    }
}
