//! Decides whether the files of a graph or of the settings are complete, or have to be read again later.
//!
//! Half of a graph is often a valid graph, and an empty one always is. A purge would then remove what the rest declares.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use mgmt_base::failure::{Exit, Failure};
use mgmt_host::system::files::writers::{FileWriter, IgnoredWriters, find_writers, writers_at_start};
use mgmt_site::assemble::GraphSite;
use tokio::time::{Instant, sleep, sleep_until};

/// A file that has vanished or become empty counts as such after this time. It may be in the hands of an editor or of git.
const GONE_TIME: Duration = Duration::from_secs(3);
/// The first delay before a writer is checked again. After [`NAMED_AFTER`], that time is the delay.
const WRITER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A writer that takes longer is named in the status.
const NAMED_AFTER: Duration = Duration::from_secs(1);
/// A file that is replaced during this many reads in a row is taken as it was read.
const CHANGED_READS_MAX: u32 = 10;
/// How long a run waits for a writer at its start.
const START_PATIENCE: Duration = Duration::from_secs(30);

/// Tracks the writers and the missing files of a graph or of the settings, from one read to the next.
#[derive(Default)]
pub(super) struct InputGate {
    /// The files that had contents when they were last used, and when those had been written.
    filled: BTreeMap<PathBuf, SystemTime>,
    gone_since: BTreeMap<PathBuf, Instant>,
    writer: Option<(FileWriter, Instant)>,
    /// After this time, a writer no longer counts. For files that a daemon may keep open.
    patience: Option<Duration>,
    is_named: bool,
    changed_reads: u32,
    retry_at: Option<Instant>,
}

/// `None` for a file that is missing or empty.
fn written_at(path: &Path) -> Option<SystemTime> {
    path.metadata().ok().filter(|file| file.len() > 0)?.modified().ok()
}

impl InputGate {
    pub(super) fn with_patience(patience: Duration) -> Self {
        Self { patience: Some(patience), ..Self::default() }
    }

    /// Notes that these files are in use.
    pub(super) fn accept(&mut self, paths: &BTreeSet<PathBuf>) {
        self.filled = paths.iter().filter_map(|path| Some((path.clone(), written_at(path)?))).collect();
        (self.retry_at, self.changed_reads) = (None, 0);
        self.gone_since.clear();
    }

    /// Notes that an earlier process has used these files.
    pub(super) fn expect(&mut self, paths: Vec<PathBuf>) {
        self.filled = paths.into_iter().map(|path| (path, SystemTime::UNIX_EPOCH)).collect();
    }

    /// Whether files that were just read may be used. If not, [`InputGate::due`] tells when to read them again.
    pub(super) fn is_whole(&mut self, paths: &BTreeSet<PathBuf>, have_changed: impl FnOnce() -> bool) -> bool {
        let now = Instant::now();
        // The file was not watched while its writer was awaited. It may have been filled, and be gone again.
        if self.writer.as_ref().is_some_and(|(writer, _)| !writer.is_open()) {
            self.gone_since.clear();
        }
        self.update_writer(paths, now);
        let gone = self.filled.keys().filter(|path| written_at(path).is_none());
        self.gone_since = gone.map(|path| (path.clone(), self.gone_since.get(path).copied().unwrap_or(now))).collect();
        let gone_until = self.gone_since.values().max().map(|since| *since + GONE_TIME).filter(|until| *until > now);
        self.retry_at = if self.writer.is_some() && !self.is_out_of_patience() {
            Some(now + WRITER_POLL_INTERVAL)
        } else if gone_until.is_some() {
            gone_until
        // Asked last: a writer may have ended after the read, and before the search for it.
        } else if self.changed_reads < CHANGED_READS_MAX && have_changed() {
            self.changed_reads += 1;
            Some(now + WRITER_POLL_INTERVAL)
        } else {
            self.accept(paths);
            None
        };
        self.retry_at.is_none()
    }

    fn update_writer(&mut self, paths: &BTreeSet<PathBuf>, now: Instant) {
        let (known, since) = self.writer.take().unzip();
        let since = since.unwrap_or(now);
        let known = known.filter(|writer| paths.contains(&writer.path) && writer.is_open());
        let mut writer = known.or_else(|| find_writers(paths, IgnoredWriters::ThisProcess).into_iter().next());
        self.is_named = writer.is_some() && now >= since + NAMED_AFTER;
        // There is no warning about a file that a daemon may keep open.
        if let Some(writer) = writer.as_mut().filter(|_| self.is_named && self.patience.is_none()) {
            writer.find_name();
        }
        self.writer = writer.map(|writer| (writer, since));
    }

    /// For files whose watch tells of a writer only when it closes them: lets one that never does be found.
    pub(super) fn notice_writes(&mut self) {
        if self.retry_at.is_none() && self.filled.iter().any(|(path, time)| written_at(path) != Some(*time)) {
            self.retry_at = Some(Instant::now());
        }
    }

    /// For files that are complete as far as this gate can tell, but may not be used yet.
    pub(super) fn read_again_in(&mut self, delay: Duration) {
        (self.retry_at, self.writer) = (Some(Instant::now() + delay), None);
    }

    /// Whether files were read, and are not in use yet.
    pub(super) const fn is_waiting(&self) -> bool {
        self.retry_at.is_some()
    }

    fn is_out_of_patience(&self) -> bool {
        self.writer.as_ref().zip(self.patience).is_some_and(|((_, since), patience)| since.elapsed() >= patience)
    }

    /// Waits until the files should be read again. Never returns while they are complete. Cancel safe.
    pub(super) async fn due(&mut self) {
        loop {
            let Some(moment) = self.retry_at else { return std::future::pending().await };
            sleep_until(moment).await;
            match &self.writer {
                Some((writer, since))
                    if writer.is_open()
                        && (self.is_named || since.elapsed() < NAMED_AFTER)
                        && !self.is_out_of_patience() =>
                {
                    self.retry_at =
                        Some(Instant::now() + if self.is_named { NAMED_AFTER } else { WRITER_POLL_INTERVAL });
                }
                _ => return self.retry_at = None,
            }
        }
    }

    /// The warning about a writer that takes long. `subject` is what waits for it.
    pub(super) fn warning(&self, subject: &str) -> Option<String> {
        let (writer, _) = self.writer.as_ref().filter(|_| self.is_named && self.retry_at.is_some())?;
        Some(format!("{writer}; changes to {subject} take effect when the file is closed"))
    }
}

/// For the start of a run: waits for the writer of a site that was just read. Returns whether to read it again.
///
/// # Errors
/// The writer does not end.
pub(super) async fn wait_for_writer(site: &GraphSite) -> Result<bool, Failure> {
    let paths = site.paths();
    let Some(writer) = writers_at_start(&paths).into_iter().next() else {
        // A pipe cannot be read twice.
        let is_pipe = |path: &PathBuf| path.exists() && !path.is_file();
        return Ok(!paths.is_empty() && !paths.iter().any(is_pipe) && site.is_outdated());
    };
    tracing::warn!("{writer}; waiting for it to finish");
    let deadline = Instant::now() + START_PATIENCE;
    while writer.delays_start() {
        if Instant::now() >= deadline {
            return Err(Failure::new(Exit::TryAgain, format!("{writer}: try again when it has finished")));
        }
        sleep(WRITER_POLL_INTERVAL).await;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::Stdio;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_file_counts_as_gone_only_after_a_while() {
        let folder = tempfile::tempdir().unwrap();
        let (path, mut gate, start) = (folder.path().join("a"), InputGate::default(), Instant::now());
        std::fs::write(&path, "x").unwrap();
        assert!(gate.is_whole(&[path.clone()].into(), || false));
        std::fs::write(&path, "").unwrap();
        assert!(!gate.is_whole(&[path.clone()].into(), || false));
        std::fs::remove_file(&path).unwrap();
        assert!(!gate.is_whole(&BTreeSet::new(), || false));
        gate.due().await;
        assert_eq!(start.elapsed(), GONE_TIME);
        assert!(!gate.is_whole(&BTreeSet::new(), || true), "it has changed since it was read");
        assert!(gate.is_whole(&BTreeSet::new(), || false));
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_of_a_slow_writer_does_not_count_for_a_file_that_is_then_moved_away() {
        let folder = tempfile::tempdir().unwrap();
        let (path, mut gate) = (folder.path().join("a"), InputGate::default());
        std::fs::write(&path, "x").unwrap();
        assert!(gate.is_whole(&[path.clone()].into(), || false));
        let output = std::fs::File::create(&path).unwrap();
        let mut writer = std::process::Command::new("cat").stdin(Stdio::piped()).stdout(output).spawn().unwrap();
        assert!(!gate.is_whole(&[path.clone()].into(), || false));
        sleep(GONE_TIME * 2).await;
        writer.stdin.take().unwrap().write_all(b"x").unwrap();
        writer.wait().unwrap();
        std::fs::remove_file(&path).unwrap();
        assert!(!gate.is_whole(&BTreeSet::new(), || false));
    }
}
