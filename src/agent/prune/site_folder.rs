//! Tells whether the site on disk may be only half copied. Half of a site is often a valid site that lacks resources.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_base::time::unix_ms;
use mgmt_base::timer_divisor::TimerDivisor;
use mgmt_host::system::files::paths_in;
use mgmt_host::system::paths::{is_shared_directory, normalize_path, remote_mounts};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::decide::Postponement;
use super::described::PruneInput;

/// The time without a write after which a site counts as complete.
const QUIET_TIME: Duration = Duration::from_secs(5);
pub(crate) const QUIET_SITE_NOTE: &str =
    "the edited site removes resources, so it takes effect once its files have not changed for 5 seconds";
/// After this wait, a graph runs without its removals, and mgmt warns.
const PATIENCE: Duration = Duration::from_secs(30);
/// The entries of a site's directory that are looked at, nearest first.
const ENTRIES_MAX: usize = 20_000;

pub(super) struct SiteFolder {
    /// Sites in the state directory are mgmt's own copies, which arrive whole.
    host_directory: PathBuf,
    timers: TimerDivisor,
    state: Mutex<FolderState>,
}

#[derive(Default)]
struct FolderState {
    /// The site was known to be complete at this time.
    complete_ms: u64,
    /// The start of the present wait, and the path that had changed last then.
    waiting: Option<(Instant, PathBuf)>,
}

impl SiteFolder {
    pub(super) fn new(host_directory: &Path, timers: TimerDivisor) -> Self {
        Self { host_directory: normalize_path(host_directory), timers, state: Mutex::default() }
    }

    pub(super) fn note_complete(&self) {
        self.state.lock().complete_ms = unix_ms();
    }

    /// Why nothing may be pruned now. Blocks.
    pub(super) fn postponement(&self, input: &PruneInput<'_>, is_refused: bool) -> Option<Postponement> {
        input
            .site
            .path()
            .filter(|path| path.exists() || is_refused)
            .filter(|it| !it.starts_with(&self.host_directory))?;
        if is_refused {
            return Some(Postponement::Invalid);
        }
        let complete_ms = self.state.lock().complete_ms;
        let last = self.last_write(input).filter(|(time_ms, _)| *time_ms > complete_ms);
        let due = last.map(|(time_ms, path)| (time_ms + self.timers.shorten(QUIET_TIME).as_millis() as u64, path));
        match due.filter(|(due_ms, _)| *due_ms > unix_ms()) {
            Some((due_ms, path)) => Some(Postponement::Changing { due_ms, path }),
            None => input.site.is_outdated().then_some(Postponement::Invalid),
        }
    }

    /// Notes whether removals wait for this path to stop changing. Returns a warning once the wait is long.
    pub(super) fn note_wait(&self, changing: Option<&Path>) -> Option<String> {
        let waiting = &mut self.state.lock().waiting;
        *waiting = changing.map(|path| waiting.take().unwrap_or_else(|| (Instant::now(), path.to_owned())));
        let (_, path) = waiting.as_ref().filter(|(since, _)| since.elapsed() >= self.timers.shorten(PATIENCE))?;
        Some(format!(
            "nothing is pruned while files in the site's directory keep changing, such as {}: finish the copy, or move \
             files that are not part of the site elsewhere",
            path.display()
        ))
    }

    /// The time and path of the latest change. rsync keeps the time of the contents, so that of the inode counts.
    fn last_write(&self, input: &PruneInput<'_>) -> Option<(u64, PathBuf)> {
        let top = normalize_path(&input.options.directory);
        let mut skipped: foldhash::HashSet<&Path> = input.relations.iter().flat_map(|it| it.written_paths()).collect();
        skipped.extend([Some(&*self.host_directory), self.host_directory.parent()].into_iter().flatten());
        // mgmt's own log may be in the directory.
        let outputs = ["/proc/self/fd/1", "/proc/self/fd/2"].map(|fd| Path::new(fd).metadata().ok());
        let outputs = outputs.map(|file| file.map(|file| (file.dev(), file.ino())));
        let is_own_directory = !is_shared_directory(top.as_os_str().as_encoded_bytes());
        let mut unvisited = std::collections::VecDeque::from_iter(input.site.paths());
        unvisited.extend(is_own_directory.then_some(top));
        let (mut last, now_ms) = (None, unix_ms());
        for _ in 0..ENTRIES_MAX {
            let Some(path) = unvisited.pop_front() else { break };
            let entry = if path == input.options.directory { path.metadata() } else { path.symlink_metadata() };
            let Some(entry) = entry.ok().filter(|it| !outputs.contains(&Some((it.dev(), it.ino())))) else { continue };
            // The graph has already read what it needs, and reports what it cannot read.
            let members = if entry.is_dir() { paths_in(&path).unwrap_or_default() } else { Vec::new() };
            let (managed, others): (Vec<_>, Vec<_>) = members.into_iter().partition(|it| skipped.contains(&**it));
            unvisited.extend(others.into_iter().filter(|it| !it.ends_with(".git") && !remote_mounts::is_remote(it)));
            let time_ms = entry.ctime().unsigned_abs() * 1000 + entry.ctime_nsec().unsigned_abs() / 1_000_000;
            // Each repair changes the directory of its file. A time far ahead is from before the clock was set back.
            if managed.is_empty() && time_ms < now_ms + QUIET_TIME.as_millis() as u64 {
                last = last.max(Some((time_ms, path)));
            }
        }
        last
    }
}
