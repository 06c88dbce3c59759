//! What the parts of one file share when there are many, such as the SSH keys of a thousand hosts: one reader, whose
//! copy serves all checks, and one queue of edits, which are written together.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, SystemTime};

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use mgmt_engine::resource::{Applied, Fault};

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

static FILES: Mutex<BTreeMap<PathBuf, Weak<SharedFile>>> = Mutex::new(BTreeMap::new());

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The contents of a file at one time.
#[derive(Debug)]
pub(super) struct FileVersion {
    /// One more than that of the version before.
    number: u64,
    pub(super) contents: Option<Vec<u8>>,
    /// The lines that only this version or only the one before has, or more. `None` if they are not known.
    changed_lines: Option<Vec<Vec<u8>>>,
}

/// Tells two versions of a file apart: device, inode, size, and the time of the last change.
type Stamp = (u64, u64, u64, SystemTime);

fn stamp_of(path: &Path) -> Option<Stamp> {
    // A file system with whole seconds cannot tell two writes apart.
    let metadata = std::fs::symlink_metadata(path).ok().filter(|it: &Metadata| it.is_file() && it.ctime_nsec() != 0)?;
    let changed = Duration::new(metadata.ctime().try_into().ok()?, metadata.ctime_nsec().try_into().ok()?);
    Some((metadata.dev(), metadata.ino(), metadata.size(), SystemTime::UNIX_EPOCH + changed))
}

/// Makes the next contents of a file and the summary of the change. `Ok(None)`: the part is right.
pub(super) type NewVersion = Box<dyn Fn(Option<&[u8]>) -> Result<Option<(Vec<u8>, &'static str)>, Fault> + Send + Sync>;

/// An edit that waits for the next write, and where its result goes.
pub(super) type QueuedEdit = (NewVersion, oneshot::Sender<Result<Applied, Fault>>);

struct LastRead {
    version: Arc<FileVersion>,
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
}

impl Drop for SharedFile {
    fn drop(&mut self) {
        let mut files = locked(&FILES);
        if files.get(&self.path).is_some_and(|file| file.strong_count() == 0) {
            files.remove(&self.path);
        }
    }
}

/// The share of one part. Always equal, because it is no parameter.
pub(super) struct FileShare {
    file: Arc<SharedFile>,
    /// The last version in which the part was right; 0 for none.
    right_in: AtomicU64,
}

impl PartialEq for FileShare {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl std::fmt::Debug for FileShare {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FileShare")
    }
}

impl FileShare {
    pub(super) fn new(path: &Path) -> Self {
        let mut files = locked(&FILES);
        let file = files.get(path).and_then(Weak::upgrade).unwrap_or_else(|| {
            let file = Arc::new(SharedFile { path: path.into(), last_read: None.into(), queue: Mutex::default() });
            files.insert(path.into(), Arc::downgrade(&file));
            file
        });
        Self { file, right_in: AtomicU64::new(0) }
    }

    /// Whether the file has many parts.
    pub(super) fn is_crowded(&self) -> bool {
        Arc::strong_count(&self.file) >= CROWD
    }

    /// The present version. `read` is used only if the file may have changed since another part has read it.
    /// `event_age` is that of the check.
    pub(super) async fn present_version(
        &self,
        event_age: Option<Duration>,
        read: impl Future<Output = Result<Option<Vec<u8>>, Fault>>,
    ) -> Result<Arc<FileVersion>, Fault> {
        let event_at = event_age.and_then(|age| Instant::now().checked_sub(age));
        let mut last_read = self.file.last_read.lock().await;
        let stamp = stamp_of(&self.file.path);
        if let Some(last) = last_read.as_ref().filter(|last| stamp.is_some() && last.stamp == stamp)
            && (last.was_settled || event_at.is_some_and(|event_at| event_at < last.began))
            && last.began.elapsed() < COPY_AGE_MAX
        {
            return Ok(Arc::clone(&last.version));
        }
        let unsettled = |(.., changed): &Stamp| changed.elapsed().map(|age| SETTLE_TIME.saturating_sub(age)).ok();
        // Only one part waits: otherwise a file that changes all the time would delay them one after the other.
        let waits = event_at.is_none() && last_read.as_ref().is_none_or(|last| last.was_settled);
        if let Some(wait) = stamp.as_ref().and_then(unsettled).filter(|wait| waits && !wait.is_zero()) {
            sleep(wait).await;
        }
        let (began, was_settled) = (Instant::now(), stamp.as_ref().and_then(unsettled) == Some(Duration::ZERO));
        let contents = read.await?;
        let stamp = stamp.filter(|_| stamp == stamp_of(&self.file.path));
        let version = match last_read.take().map(|last| last.version) {
            Some(last) if last.contents == contents => last,
            last => {
                let both = last.as_ref().and_then(|last| last.contents.as_deref()).zip(contents.as_deref());
                let changed_lines = both.and_then(|(before, after)| changed_lines(before, after));
                Arc::new(FileVersion { number: last.map_or(1, |last| last.number + 1), contents, changed_lines })
            }
        };
        *last_read = Some(LastRead { version: Arc::clone(&version), began, stamp, was_settled });
        Ok(version)
    }

    /// Whether the part was right before, and no line has changed since for which `concerns` is true.
    pub(super) fn is_still_right(&self, version: &FileVersion, concerns: impl Fn(&[u8]) -> bool) -> bool {
        let right_in = self.right_in.load(Ordering::Relaxed);
        let is_unconcerned =
            |changed: &Vec<Vec<u8>>| !changed.iter().any(|line| concerns(line.strip_suffix(b"\r").unwrap_or(line)));
        right_in == version.number
            || (right_in + 1 == version.number && version.changed_lines.as_ref().is_some_and(is_unconcerned))
    }

    pub(super) fn set_right_in(&self, version: &FileVersion) {
        self.right_in.store(version.number, Ordering::Relaxed);
    }

    /// Offers an edit to the next writer. The receiver gets no result if that writer has left it out.
    pub(super) fn queue(&self, edit: NewVersion) -> oneshot::Receiver<Result<Applied, Fault>> {
        let (sender, receiver) = oneshot::channel();
        locked(&self.file.queue).push((edit, sender));
        receiver
    }

    /// Takes all edits, once no more arrive.
    pub(super) async fn gather(&self) -> Vec<QueuedEdit> {
        for _ in 0..GATHER_ROUNDS_MAX {
            let count = locked(&self.file.queue).len();
            sleep(GATHER_INTERVAL).await;
            if locked(&self.file.queue).len() == count {
                break;
            }
        }
        std::mem::take(&mut locked(&self.file.queue))
    }
}

/// The lines between the common start and the common end of two texts. `None` if lines of bytes may not be those that
/// an edit sees: with a byte-order mark, in UTF-16, or with other line ends.
fn changed_lines(before: &[u8], after: &[u8]) -> Option<Vec<Vec<u8>>> {
    let is_plain = |text: &[u8]| text.first().is_some_and(u8::is_ascii) && text.contains(&b'\n') && !text.contains(&0);
    if !is_plain(before) || !is_plain(after) {
        return None;
    }
    let [before, after] = [before, after].map(|text| Vec::from_iter(text.split(|byte| *byte == b'\n')));
    let start = before.iter().zip(&after).take_while(|(old, new)| old == new).count();
    let end = before[start..].iter().rev().zip(after[start..].iter().rev()).take_while(|(old, new)| old == new).count();
    let changed = before[start..before.len() - end].iter().chain(&after[start..after.len() - end]);
    Some(changed.map(|line| line.to_vec()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_between_the_common_start_and_end_count_as_changed() {
        let changed = |before: &str, after: &str| {
            String::from_utf8(changed_lines(before.as_bytes(), after.as_bytes())?.join(&b'\n')).ok()
        };
        assert_eq!(changed("a\nb\nc\n", "a\nB\nc\n").as_deref(), Some("b\nB"));
        assert_eq!(changed("a\na\n", "a\na\na\n").as_deref(), Some("a"));
        assert_eq!(changed("a\nb", "a\nbc\n").as_deref(), Some("b\nbc\n"));
        assert_eq!(changed("a\nb\n", "\u{feff}a\nb\n"), None);
    }
}
