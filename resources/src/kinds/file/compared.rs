//! Remembers which large files have just been found to have the right contents, so that the repair of a mode or owner
//! does not lead to a second comparison.
//!
//! A result is used again only if the file and its sources have the same inode, size and times, *and* no writer has
//! closed one of them. Times alone miss a write that was under way or went to a memory mapping; events alone miss a
//! write through a hard link. This module must not know how contents are compared.

use std::collections::HashMap;
use std::fs::File;
use std::io::Seek as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_engine::Clock;
use mgmt_engine::resource::Fault;
use mgmt_host::system::watches::{FileWatches, PathRecorder};
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{Stat, fstat};

use crate::kinds::file::contents::{CHUNK_BYTES, ContentStream};
use crate::kinds::file::entry_ref::EntryRef;

/// The most files that one resource remembers, and the most fragments of one file. Each takes a subscription.
const FILES_MAX: usize = 4096;
/// The longest wait for a program to close a file that it has just changed.
const CLOSE_WAIT_MAX: Duration = Duration::from_millis(50);

/// The files of one resource that its last check has found equal to their sources.
#[derive(Debug, Default)]
pub(super) struct ComparedContents(Mutex<HashMap<PathBuf, EqualFile>>);

#[derive(Debug)]
struct EqualFile {
    epoch: u64,
    /// That of the file, then those of its sources.
    versions: Vec<InodeVersion>,
    writes: PathRecorder,
    /// Whether the latest check has asked for it.
    is_used: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct InodeVersion {
    /// Device, inode, size, and the time of the contents.
    contents: [i128; 5],
    /// The time of any change, which no program can set.
    changed: [i128; 2],
}

impl InodeVersion {
    fn of(stat: Stat) -> Self {
        let Stat { st_dev, st_ino, st_size, st_mtime, st_mtime_nsec, st_ctime, st_ctime_nsec, .. } = stat;
        Self {
            contents: [st_dev.into(), st_ino.into(), st_size.into(), st_mtime.into(), st_mtime_nsec.into()],
            changed: [st_ctime.into(), st_ctime_nsec.into()],
        }
    }
}

/// Whether reading a file again would cost more than remembering it.
pub(super) fn is_worth_remembering(stat: &Stat) -> bool {
    stat.st_size.unsigned_abs() > CHUNK_BYTES as u64
}

impl ComparedContents {
    /// Forgets what the previous check has not asked for.
    pub(super) fn begin_check<'a>(&'a self, epoch: u64, watches: &'a FileWatches) -> ContentsMemory<'a> {
        self.files().retain(|_, file| std::mem::take(&mut file.is_used));
        ContentsMemory { compared: self, epoch, watches }
    }

    /// Runs a repair that changes only the attributes of an entry, and keeps what is known of its contents.
    pub(super) fn keep_across<T>(this: Option<&Self>, entry: EntryRef<'_>, repair: impl FnOnce() -> T) -> T {
        let Some(this) = this.filter(|this| this.files().contains_key(entry.path)) else { return repair() };
        let before = entry.stat().map(InodeVersion::of);
        let result = repair();
        if let Ok(after) = entry.stat().map(InodeVersion::of)
            && let Some(known) = this.files().get_mut(entry.path).and_then(|file| file.versions.first_mut())
            && before == Ok(*known)
        {
            known.changed = after.changed;
        }
        result
    }

    fn files(&self) -> MutexGuard<'_, HashMap<PathBuf, EqualFile>> {
        self.0.lock()
    }
}

/// The access of one check to [`ComparedContents`]. Only for a thread that may block.
#[derive(Clone, Copy)]
pub(super) struct ContentsMemory<'a> {
    compared: &'a ComparedContents,
    epoch: u64,
    watches: &'a FileWatches,
}

impl ContentsMemory<'_> {
    /// Like [`ContentStream::equals`], for a stream that reads these sources.
    pub(super) fn equals(
        self,
        stream: &ContentStream<'_>,
        sources: &[&Path],
        mut file: &File,
        path: &Path,
    ) -> Result<bool, Fault> {
        let known = self.compared.files().remove(path);
        let is_valid = |known: &EqualFile| {
            known.epoch == self.epoch
                && versions(file, stream, sources).as_ref() == Some(&known.versions)
                && !known.writes.take().is_everything()
        };
        if let Some(known) = known.filter(is_valid) {
            self.compared.files().insert(path.to_owned(), EqualFile { is_used: true, ..known });
            return Ok(true);
        }
        let Some(writes) = self.record_writes(path, sources) else { return stream.equals(file, path) };
        let before = versions(file, stream, sources);
        let is_equal = stream.equals(file, path)?;
        // The caller has compared the lengths, but they may have changed before the recording began.
        let is_read_whole = file.stream_position().is_ok_and(|end| file.metadata().is_ok_and(|it| it.len() == end));
        if is_equal
            && is_read_whole
            && before == versions(file, stream, sources)
            && let Some(versions) = before
        {
            let equal = EqualFile { epoch: self.epoch, versions, writes, is_used: true };
            self.compared.files().insert(path.to_owned(), equal);
        }
        Ok(is_equal)
    }

    /// `None` if there is no room, or a source has gone, which the comparison reports.
    fn record_writes(self, path: &Path, sources: &[&Path]) -> Option<PathRecorder> {
        if self.compared.files().len() + sources.len() >= FILES_MAX {
            return None;
        }
        let mut files = sources.iter().map(|source| source.canonicalize().ok()).collect::<Option<Vec<_>>>()?;
        files.push(path.to_owned());
        std::thread::sleep(files.iter().filter_map(|file| time_to_close(file)).max().unwrap_or_default());
        self.watches.record_writes(&files).ok()
    }
}

/// `touch` sets the times and then closes the file, which are two events. Waiting for the second one, about as long as
/// a comparison would take, spares that comparison.
fn time_to_close(path: &Path) -> Option<Duration> {
    let file = path.symlink_metadata().ok()?;
    let age = Clock::wall().duration_since(file.modified().ok()?).ok()?;
    Duration::from_nanos(file.len() / 2).min(CLOSE_WAIT_MAX).checked_sub(age)
}

fn versions(file: &File, stream: &ContentStream<'_>, sources: &[&Path]) -> Option<Vec<InodeVersion>> {
    let mut stats = vec![fstat(file)];
    match stream {
        // Another file may be at its path by now.
        ContentStream::Open(source) => stats.push(fstat(source)),
        _ => stats.extend(sources.iter().map(|source| rustix::fs::stat(*source))),
    }
    stats.into_iter().map(|stat| stat.ok().map(InodeVersion::of)).collect()
}
