//! The requests that this agent works on for other hosts, so that a repeated question gets the same answer and causes
//! no work.

use std::collections::BTreeMap;
use std::time::Duration;

use mgmt_base::time::unix_ms;
use mgmt_consensus::PeerId;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::content_hash::ContentHash;
use crate::deploy::messages::FleetAnswer;
use crate::deploy::signed::command::COMMAND_LIFE_MS;

/// The most requests in the time that one counts.
pub(crate) const COMMANDS_MAX: usize = 200;
/// How long a question waits for its result, before the answer is "pending".
const RESULT_WAIT: Duration = Duration::from_millis(400);

pub(crate) fn still_counts(time_ms: u64) -> bool {
    unix_ms() <= time_ms.saturating_add(COMMAND_LIFE_MS)
}

struct CommandResult {
    time_ms: u64,
    relay: PeerId,
    answer: watch::Receiver<FleetAnswer>,
    task: AbortHandle,
}

impl Drop for CommandResult {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The requests that still count, with their answers.
#[derive(Default)]
pub(crate) struct CommandResults(Mutex<BTreeMap<ContentHash, CommandResult>>);

impl CommandResults {
    /// Starts the work, unless it was started under this key. `None` if there are too many requests.
    pub(crate) async fn answer(
        &self,
        key: ContentHash,
        time_ms: u64,
        from: PeerId,
        work: impl Future<Output = Result<Value, String>> + Send + 'static,
    ) -> Option<FleetAnswer> {
        let mut answer = {
            let mut results = self.0.lock();
            results.retain(|_, result| still_counts(result.time_ms));
            if results.len() >= COMMANDS_MAX && !results.contains_key(&key) {
                return None;
            }
            let result = results.entry(key).or_insert_with(|| {
                let (sender, answer) = watch::channel(FleetAnswer::Pending);
                let work = async move {
                    sender.send_replace(work.await.map_or_else(FleetAnswer::Refused, FleetAnswer::Answer))
                };
                CommandResult { time_ms, relay: from, answer, task: tokio::spawn(work).abort_handle() }
            });
            result.answer.clone()
        };
        let _done_or_pending =
            tokio::time::timeout(RESULT_WAIT, answer.wait_for(|answer| *answer != FleetAnswer::Pending)).await.is_ok();
        Some(answer.borrow().clone())
    }

    /// The member that made this request first.
    pub(crate) fn relay(&self, key: ContentHash) -> Option<PeerId> {
        self.0.lock().get(&key).map(|result| result.relay)
    }

    pub(crate) fn forget(&self, key: ContentHash) {
        self.0.lock().remove(&key);
    }
}
