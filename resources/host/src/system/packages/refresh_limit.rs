//! Limits how often the package lists are refreshed, to spare the servers of the distribution. A changed package source
//! lifts the limit.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::system::packages::file_cache::FileSetVersion;

/// The delay after a refresh, and after a failed one.
const REFRESH_DELAY: Duration = Duration::from_secs(3_600);
const RETRY_DELAY: Duration = Duration::from_secs(45);

/// How many files of package sources are examined.
const SOURCES_MAX: usize = 1_000;

/// The last refresh, and the files that describe the package sources.
#[derive(Debug, Default)]
pub(super) struct ListRefreshLimit {
    /// Files, and directories with files.
    sources: &'static [&'static str],
    last: Mutex<Option<LastRefresh>>,
}

#[derive(Debug)]
struct LastRefresh {
    time: Instant,
    error: Option<String>,
    /// The sources before the refresh.
    sources: FileSetVersion,
}

impl ListRefreshLimit {
    /// Creates the limit for package sources that these files and directories describe.
    pub(super) fn new(sources: &'static [&'static str]) -> Self {
        Self { sources, last: Mutex::default() }
    }

    /// The result of the last refresh, if it is too recent to refresh again.
    pub(super) fn recent_result(&self) -> Option<Option<String>> {
        let last = self.last.lock();
        let is_recent = |last: &&LastRefresh| {
            let delay = if last.error.is_some() { RETRY_DELAY } else { REFRESH_DELAY };
            last.time.elapsed() < delay && last.sources == self.sources_version()
        };
        last.as_ref().filter(is_recent).map(|last| last.error.clone())
    }

    /// Allows a new refresh because the lists turned out to be outdated. Returns `false` if the last one was just now.
    pub(super) fn allow_refresh(&self) -> bool {
        let mut last = self.last.lock();
        let is_recent = last.as_ref().is_some_and(|last| last.time.elapsed() < RETRY_DELAY);
        if !is_recent {
            *last = None;
        }
        !is_recent
    }

    /// Allows a new refresh, however recent the last one is.
    pub(super) fn lift(&self) {
        *self.last.lock() = None;
    }

    /// The sources at this moment, for [`record`](Self::record).
    pub(super) fn sources_version(&self) -> FileSetVersion {
        let files = |path: &&str| {
            let entries = fs::read_dir(path).map(|entries| entries.flatten().map(|entry| entry.path()).collect());
            entries.unwrap_or_else(|_| vec![Path::new(path).to_path_buf()])
        };
        let mut paths: Vec<PathBuf> = self.sources.iter().flat_map(files).take(SOURCES_MAX).collect();
        paths.sort();
        FileSetVersion::of(&paths)
    }

    /// Records a refresh with its error, and returns the error. `sources` is their version before the refresh.
    pub(super) fn record(&self, sources: FileSetVersion, error: Option<String>) -> Option<String> {
        let last = LastRefresh { time: Instant::now(), error: error.clone(), sources };
        *self.last.lock() = Some(last);
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_refresh_is_allowed_once_an_hour_and_sooner_after_a_failure() {
        let limit = ListRefreshLimit::default();
        let record = |error| limit.record(limit.sources_version(), error);
        assert_eq!(limit.recent_result(), None);
        record(Some("no network".to_owned()));
        assert_eq!(limit.recent_result(), Some(Some("no network".to_owned())));
        assert!(!limit.allow_refresh());
        tokio::time::advance(RETRY_DELAY).await;
        assert_eq!(limit.recent_result(), None);
        record(None);
        tokio::time::advance(RETRY_DELAY).await;
        assert_eq!(limit.recent_result(), Some(None));
        assert!(limit.allow_refresh());
        assert_eq!(limit.recent_result(), None);
    }

    #[test]
    fn a_changed_source_lifts_the_limit() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("one.list");
        let sources = Box::leak(directory.path().display().to_string().into_boxed_str());
        let limit = ListRefreshLimit::new(Box::leak(Box::new([&*sources])));
        limit.record(limit.sources_version(), None);
        assert_eq!(limit.recent_result(), Some(None));
        fs::write(&file, "deb").unwrap();
        assert_eq!(limit.recent_result(), None, "a new source");
        limit.record(limit.sources_version(), None);
        assert_eq!(limit.recent_result(), Some(None));
        fs::write(&file, "deb other").unwrap();
        assert_eq!(limit.recent_result(), None, "an edited source");
    }
}
