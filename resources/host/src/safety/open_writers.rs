//! Finds the program that is writing a file. After an edit has replaced the file, its further output would be lost.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use mgmt_engine::resource::Fault;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::system::blocking::run_blocking;
use crate::system::files::writers::{
    FileWriter, IgnoredWriters, find_writers, has_lasting_writer, has_no_writer, is_written_by_this_process, link_to,
    recent_write,
};

/// Most writers are done sooner, and are worth neither the search for their name nor a line in the log.
pub const NAMED_AFTER: Duration = Duration::from_secs(1);
/// Where the kernel's answer does not help, the edits of an unchanged file share a search of `/proc` for this long.
const SEARCH_REUSE_TIME: Duration = Duration::from_millis(50);
const REPLACED_FILES_MAX: usize = 256;

#[derive(Debug, Clone)]
pub struct OpenWriter {
    pub writer: FileWriter,
    /// When it was first found.
    pub since: Instant,
    /// Whether it had stayed for [`NAMED_AFTER`] when it was last found.
    pub is_named: bool,
}

impl OpenWriter {
    pub fn fault(&self) -> Fault {
        Fault::new(format!("{}, whose output an edit would lose: let it finish first", self.writer))
    }

    /// May block.
    pub fn is_at_work(&self) -> bool {
        self.writer.is_open() && recent_write(&self.writer.path).is_some()
    }
}

#[derive(Debug)]
struct Search {
    written_at: SystemTime,
    ended_at: Instant,
    found: Option<OpenWriter>,
}

#[derive(Debug, Default)]
pub struct OpenWriters {
    /// The last search for each edited file.
    searches: Mutex<BTreeMap<PathBuf, Arc<tokio::sync::Mutex<Option<Search>>>>>,
    /// The latest files that a repair of drift has replaced while a program had them open for writing.
    replaced: Mutex<VecDeque<(PathBuf, Instant)>>,
}

/// When an edit asks for a writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EditStep {
    /// An earlier edit may still be syncing the file. A writer beside that one is left to the next step.
    Gate,
    Replacement,
}

impl OpenWriters {
    /// For an edit that is about to replace the file.
    pub async fn find(&self, path: &Path) -> Result<Option<OpenWriter>, Fault> {
        self.find_at(EditStep::Replacement, path).await
    }

    pub(crate) async fn find_at_gate(&self, path: &Path) -> Result<Option<OpenWriter>, Fault> {
        self.find_at(EditStep::Gate, path).await
    }

    /// Records whether the file that was at `path` still has a writer.
    ///
    /// The rare wait for a closing writer happens on this thread. The repair may hold one of the blocking threads
    /// already, and waiting for a second one could deadlock.
    pub(super) fn note_replaced(&self, path: PathBuf, old: &File) {
        if has_lasting_writer(Path::new(&link_to(old))) {
            let mut replaced = self.replaced.lock();
            replaced.truncate(REPLACED_FILES_MAX - 1);
            replaced.push_front((path, Instant::now()));
        }
    }

    pub fn was_replaced_while_open(&self, path: &Path, since: Instant) -> bool {
        self.replaced.lock().iter().any(|(replaced, at)| replaced == path && *at >= since)
    }

    async fn find_at(&self, step: EditStep, path: &Path) -> Result<Option<OpenWriter>, Fault> {
        let path = path.to_owned();
        let last = Arc::clone(self.searches.lock().entry(path.clone()).or_default());
        let mut last = last.lock_owned().await;
        let is_remote = crate::system::paths::remote_mounts::is_remote(&path);
        if !is_remote && (recent_write(&path).is_none() || has_no_writer(&path)) {
            *last = None;
            return Ok(None);
        } else if !is_remote && is_known_free(last.as_ref(), &path) {
            return Ok(None);
        }
        run_blocking(move || {
            let known = last.take().and_then(|search| search.found).filter(OpenWriter::is_at_work);
            let written_at = recent_write(&path)?;
            if known.is_none() && step == EditStep::Gate && is_written_by_this_process(&path) {
                return None;
            }
            let mut found = known.or_else(|| {
                let writer = find_writers([&path], IgnoredWriters::AncestorsToo).pop()?;
                Some(OpenWriter { writer, since: Instant::now(), is_named: false })
            });
            if let Some(open) = found.as_mut().filter(|open| !open.is_named && open.since.elapsed() >= NAMED_AFTER) {
                open.writer.find_name();
                open.is_named = true;
                tracing::warn!("{}; the edit waits for that program to finish", open.writer);
            }
            *last = Some(Search { written_at, ended_at: Instant::now(), found: found.clone() });
            found
        })
        .await
    }
}

fn is_known_free(last: Option<&Search>, path: &Path) -> bool {
    last.is_some_and(|search| {
        search.found.is_none()
            && Some(search.written_at) == recent_write(path)
            && search.ended_at.elapsed() < SEARCH_REUSE_TIME
    })
}
