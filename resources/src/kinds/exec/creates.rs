//! Watches `creates`, and raises the signal when it was there and is really gone.
//!
//! The command may be expensive, or start from scratch where there were data. So a path that only seems to be gone causes
//! no event: one that is being replaced, or whose file system has gone.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::resource::{BoxedFuture, Fault, Signal, SignalReceiver, VertexTicket};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::settings::CommandSettings;

/// Losses within this time of each other may be the work of a later resource that cleans up. After this many of them in a
/// row, the wait doubles each time.
const REPEAT_TIME: Duration = Duration::from_secs(600);
const REPEATS_AT_ONCE: u32 = 5;
/// The wait is at most 1,024 times the first one.
const DOUBLINGS_MAX: u32 = 10;

#[derive(Default)]
struct PathEvents(Notify);

impl SignalReceiver for PathEvents {
    fn raised(&self, _: &[VertexTicket]) {
        self.0.notify_one();
    }

    fn ticked(&self, _: VertexTicket) {}
}

/// Arms the watch, and returns the task that follows it.
pub(super) fn watch(
    settings: Arc<CommandSettings>,
    path: PathBuf,
    signal: Signal,
) -> Result<BoxedFuture<Result<(), Fault>>, Fault> {
    let events = Arc::<PathEvents>::default();
    let guard =
        settings.host.watches.watch_path(&path, &Signal::without_vertex(Arc::<PathEvents>::clone(&events), 0))?;
    // The file system that had the path when it was last seen. Read now, because the check may come before the task.
    let mut device = device_above(&path).filter(|_| is_present(&path));
    Ok(Box::pin(async move {
        let _guard = guard;
        let (mut repeats, mut quiet_at, mut due_at) = (0_u32, Instant::now(), None);
        loop {
            let is_due = match due_at {
                Some(moment) => timeout_at(moment, events.0.notified()).await.is_err(),
                None => {
                    events.0.notified().await;
                    false
                }
            };
            if is_present(&path) {
                (device, due_at) = (device_above(&path), None);
                continue;
            }
            repeats = if due_at.is_none() && Instant::now() > quiet_at { 0 } else { repeats };
            let grace =
                settings.tuning.creates_grace * (1 << repeats.saturating_sub(REPEATS_AT_ONCE).min(DOUBLINGS_MAX));
            if device.is_none() || (due_at.is_some() && !is_due) {
                continue;
            } else if !is_due || device_above(&path) != device {
                due_at = Some(Instant::now() + grace);
            } else {
                signal.raise();
                (device, due_at, repeats, quiet_at) = (None, None, repeats + 1, Instant::now() + REPEAT_TIME);
            }
        }
    }))
}

/// Whether there is an entry at the path. A dangling symbolic link counts.
pub(crate) fn path_exists(path: &Path) -> Result<bool, Fault> {
    match std::fs::symlink_metadata(path) {
        Ok(_) => Ok(true),
        Err(error) if matches!(error.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory) => {
            Ok(false)
        }
        Err(error) => Err(Fault::path("inspect", path, error)),
    }
}

/// A path that cannot be examined is not known to be gone.
fn is_present(path: &Path) -> bool {
    path_exists(path) != Ok(false)
}

/// The device of the nearest directory above the path that exists.
fn device_above(path: &Path) -> Option<u64> {
    path.ancestors().skip(1).find_map(|directory| directory.metadata().ok()).map(|directory| directory.dev())
}
