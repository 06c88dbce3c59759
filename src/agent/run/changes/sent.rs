//! Verifies the change of `mgmt apply --ssh`, after the run has converged and before its engine stops.

use std::sync::Arc;

use mgmt_base::time::rough_duration;
use tokio::task::block_in_place;
use tokio::time::sleep;

use super::local::LocalChange;
use crate::handover::sent::{ANSWER_POLL_INTERVAL, SentApply};
use crate::run::control_handler::AgentControlHandler;
use crate::run::signals::{ProcessSignals, SignalRequest};
use crate::run_result::RunEnding;

const INTERRUPTED: &str = "the apply was interrupted";

pub(in crate::run) struct SentChange {
    apply: SentApply,
    change: LocalChange,
}

impl SentChange {
    /// Call it before the engine gets the graph.
    pub(in crate::run) fn open(apply: SentApply, control: &Arc<AgentControlHandler>) -> Option<Self> {
        Some(Self { apply, change: LocalChange::resume(control)? })
    }

    /// Returns when the change is kept or has failed. A failed change stays open, for [`SentApply::finish`].
    pub(in crate::run) async fn verify(mut self, ending: RunEnding, signals: &mut ProcessSignals) {
        let mut interruption = INTERRUPTED.to_owned();
        match ending {
            RunEnding::Finished => {
                let stop = async { while matches!(signals.next().await, SignalRequest::Reload) {} };
                let answers = async {
                    loop {
                        sleep(ANSWER_POLL_INTERVAL).await;
                        block_in_place(|| self.apply.read_answers());
                    }
                };
                tokio::select! {
                    () = Box::pin(self.change.verify()) => {}
                    () = stop => {}
                    () = answers => {}
                }
            }
            RunEnding::TimedOut => {
                let time = rough_duration(self.apply.elapsed().as_secs() * 1000);
                interruption = format!("the site was still being applied after {time}");
            }
            RunEnding::Stopped => {}
        }
        self.change.hand_back(interruption);
    }
}
