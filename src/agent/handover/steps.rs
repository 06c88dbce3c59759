//! The steps of a handover that the agent's loop does, and the rule that only one command prepares a copy at a time.

use std::path::PathBuf;
use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};
use tokio::sync::{Mutex, MutexGuard, mpsc, oneshot};

use super::SiteOffer;
use super::site_directory::SiteDirectory;

/// The copy of an interrupted command is removed within this time. After it, another command must be at work.
const TURN_WAIT: Duration = Duration::from_secs(3);

/// A request to the agent's loop.
pub(crate) enum HandoverStep {
    Admit(SiteOffer, oneshot::Sender<Result<Option<SiteDirectory>, Failure>>),
    /// With the path of the copy.
    Install(SiteOffer, PathBuf, oneshot::Sender<Result<(), Failure>>),
    /// Runs the graph that the settings select, after a rollback has restored them and the site.
    LoadPrevious(oneshot::Sender<Result<(), Failure>>),
}

pub(crate) struct Handovers {
    steps: mpsc::Sender<HandoverStep>,
    /// Held from the offer until the switch.
    turn: Mutex<()>,
}

impl Handovers {
    pub(crate) fn new(steps: mpsc::Sender<HandoverStep>) -> Self {
        Self { steps, turn: Mutex::default() }
    }

    pub(crate) async fn take_turn(&self) -> Result<MutexGuard<'_, ()>, Failure> {
        tokio::time::timeout(TURN_WAIT, self.turn.lock()).await.map_err(|_| {
            Failure::new(Exit::TryAgain, "another `mgmt apply --agent` is running: try again when it has finished")
        })
    }

    pub(crate) async fn ask<T>(
        &self,
        step: impl FnOnce(oneshot::Sender<Result<T, Failure>>) -> HandoverStep,
    ) -> Result<T, Failure> {
        let (reply, result) = oneshot::channel();
        // A closed queue drops the reply, which ends the wait.
        drop(self.steps.send(step(reply)).await);
        result.await.unwrap_or_else(|_| Err(Failure::new(Exit::Unavailable, "the agent is stopping")))
    }
}
