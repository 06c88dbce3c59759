//! Finds the program that is writing a file. After an edit has replaced the file, its further output would be lost.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use mgmt_engine::Clock;
use mgmt_engine::resource::Fault;
use tokio::time::Instant;

use crate::system::blocking::run_blocking;
use crate::system::files::writers::{FileWriter, find_writers};

/// A program that has written nothing for this long only keeps the file open, as some daemons do for good.
const SILENCE_TIME: Duration = Duration::from_secs(30);
/// A search reads all descriptors of the machine. The edits of an unchanged file share its result for this long.
const SEARCH_REUSE_TIME: Duration = Duration::from_millis(50);

#[derive(Debug, Clone)]
pub struct OpenWriter {
    pub writer: FileWriter,
    /// When it was first found.
    pub since: Instant,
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

/// The last search for each edited file.
#[derive(Debug, Default)]
pub struct OpenWriters(Mutex<BTreeMap<PathBuf, Arc<tokio::sync::Mutex<Option<Search>>>>>);

fn recent_write(path: &Path) -> Option<SystemTime> {
    let age = |time| Clock::wall().duration_since(time).unwrap_or_else(|ahead| ahead.duration());
    path.metadata().and_then(|file| file.modified()).ok().filter(|time| age(*time) < SILENCE_TIME)
}

impl OpenWriters {
    pub async fn find(&self, path: &Path) -> Result<Option<OpenWriter>, Fault> {
        let path = path.to_owned();
        let last = Arc::clone(self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(path.clone()).or_default());
        let mut last = last.lock_owned().await;
        let is_remote = crate::system::paths::remote_mounts::any_remote(std::iter::once(&*path));
        if !is_remote && is_known_free(last.as_ref(), &path) {
            return Ok(None);
        }
        run_blocking(move || {
            let known = last.take().and_then(|search| search.found);
            let written_at = recent_write(&path)?;
            let found = known.filter(OpenWriter::is_at_work).or_else(|| {
                // A program that has started mgmt waits for it.
                let writer = find_writers([&path]).into_iter().find(|writer| !writer.process.is_ancestor())?;
                Some(OpenWriter { writer, since: Instant::now() })
            });
            *last = Some(Search { written_at, ended_at: Instant::now(), found: found.clone() });
            found
        })
        .await
    }
}

fn is_known_free(last: Option<&Search>, path: &Path) -> bool {
    let Some(written_at) = recent_write(path) else { return last.is_none_or(|search| search.found.is_none()) };
    last.is_some_and(|search| {
        search.found.is_none() && search.written_at == written_at && search.ended_at.elapsed() < SEARCH_REUSE_TIME
    })
}
