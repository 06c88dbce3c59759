//! The signed commands that this agent has received, so that a repeated question gets the same answer and causes no
//! work.

use std::collections::BTreeMap;

use mgmt_consensus::PeerId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::content_hash::ContentHash;
use crate::deploy::messages::FleetAnswer;

pub(crate) struct CommandResult {
    pub(crate) time_ms: u64,
    /// The member that presented the command first.
    pub(crate) relay: PeerId,
    pub(crate) answer: watch::Receiver<FleetAnswer>,
    pub(crate) task: AbortHandle,
}

impl Drop for CommandResult {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The signed commands that still count, with their answers.
#[derive(Default)]
pub(crate) struct CommandResults(pub(crate) Mutex<BTreeMap<ContentHash, CommandResult>>);
