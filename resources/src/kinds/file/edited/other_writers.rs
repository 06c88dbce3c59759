//! Delays an edit while another program writes the file. After the rename, its further output would go to the old file.

use std::path::Path;
use std::time::Duration;

use mgmt_engine::Clock;
use mgmt_engine::resource::{Fault, StopSignal, Urgency};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::files::writers::find_writers;
use tokio::time::{Instant, sleep};

/// A program that has written nothing for this long only keeps the file open, as some daemons do for good.
const SILENCE_TIME: Duration = Duration::from_secs(30);
const WAIT_TIME_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Most writers are done sooner, and are not worth a line in the log.
const NAMED_AFTER: Duration = Duration::from_secs(1);

fn was_just_written(path: &Path) -> bool {
    let age = |time| Clock::wall().duration_since(time).unwrap_or_else(|ahead| ahead.duration());
    path.metadata().and_then(|file| file.modified()).is_ok_and(|time| age(time) < SILENCE_TIME)
}

pub(super) async fn wait_for_writer(path: &Path, stop: &StopSignal) -> Result<(), Fault> {
    let file = path.to_owned();
    let writers = run_blocking(move || find_writers(was_just_written(&file).then_some(&file))).await?;
    let (start, mut is_named) = (Instant::now(), false);
    // A program that has started mgmt waits for it.
    for writer in writers.iter().filter(|writer| !writer.process.is_ancestor()) {
        while writer.is_open() && was_just_written(path) {
            if start.elapsed() >= WAIT_TIME_MAX || stop.urgency() >= Urgency::Cancel {
                return Err(Fault::new(format!("{writer}, whose output an edit would lose: let it finish first")));
            } else if start.elapsed() >= NAMED_AFTER && !std::mem::replace(&mut is_named, true) {
                tracing::warn!("{writer}; the edit waits for its end");
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}
