//! The front end of `mgmt apply --agent`: [`server`] talks to the command, and [`begin`] switches to its site.

mod begin;
pub(in crate::run) mod server;

use std::sync::Arc;

use mgmt_base::plural::some_of;
use mgmt_base::time::rough_duration;
use tokio::sync::{Notify, mpsc};

use super::local::LocalFront;
use crate::change::machine::Transition;
use crate::change::rescue::Rescue;
use crate::handover::applies::{ApplyFindings, ApplyRequest, LocalApplies};
use crate::handover::open_apply::OpenApply;
use crate::handover::version::VersionResult;
use crate::run::changes::executor::{ChangeExecutor, ChangeFront as _};
use crate::run::changes::sampler::{ChangeSampler, ChangeStart};
use crate::run::file_watches::wait_for_earlier_events;
use crate::run::running_graph::{POLL_INTERVAL, RunningGraph};
use crate::run::site_switch::SiteSwitch;
use crate::service::pauses::BootMoment;

/// Executes the applies of an agent.
pub(in crate::run) struct AgentApplies {
    pub(in crate::run) running: Arc<RunningGraph>,
    pub(in crate::run) applies: Arc<LocalApplies>,
    pub(in crate::run) rescue: Option<Rescue>,
    /// Wakes the task that retries the paths which a rollback could not restore.
    pub(in crate::run) retry_restores: Arc<Notify>,
}

type AgentChange = (LocalFront, ChangeExecutor<ChangeSampler>);

impl AgentApplies {
    /// Executes one apply after another, until it is dropped.
    pub(in crate::run) async fn run(self) {
        let Some(mut orders) = self.applies.order_queue.lock().take() else { return };
        let mut open = self.applies.open_apply().map(|open| self.change(open, ChangeStart::Restart));
        loop {
            let superseding = match open.take() {
                Some(change) => self.follow(change, &mut orders).await,
                None => None,
            };
            let request = match superseding {
                Some(request) => Some(request),
                None => orders.recv().await,
            };
            let Some((order, reply)) = request else { return };
            let result = Box::pin(begin::begin(&self, order)).await;
            // The apply continues without its command.
            drop(reply.send(result.as_ref().map(|_| self.applies.latest().0).map_err(Clone::clone)));
            open = result.ok();
        }
    }

    fn change(&self, open: OpenApply, start: ChangeStart) -> AgentChange {
        let sampler = ChangeSampler::new(&self.running, start);
        let front = LocalFront::new(&self.applies, Some(&self.running), open);
        (front, ChangeExecutor::new(sampler, &self.running.state_dir, self.rescue.clone()))
    }

    /// Runs a change to its end, or until the returned order supersedes it. Only a change without rollback gives way.
    async fn follow(&self, mut change: AgentChange, orders: &mut mpsc::Receiver<ApplyRequest>) -> Option<ApplyRequest> {
        let open = self.applies.open_apply()?;
        let run = async {
            if open.is_undecided() {
                match self.wait_until_applied(&mut change, &open).await {
                    Ok(()) => change.0.start_verification(&self.running),
                    Err(reason) => change.0.save(Transition::Fail(reason)),
                }
            }
            change.0.run(&mut change.1, |_| true).await;
        };
        let superseding = tokio::select! {
            () = Box::pin(run) => None,
            Some(request) = orders.recv(), if !open.terms.can_roll_back() => Some(request),
        };
        self.applies.close(VersionResult::Unverified, ApplyFindings::default());
        self.applies.execution.lock().is_running = false;
        self.applies.changed.notify_waiters();
        self.retry_restores.notify_one();
        superseding
    }

    /// Waits until the resources and the removals have run. Fails if the change should be rolled back instead.
    async fn wait_until_applied(&self, (front, executor): &mut AgentChange, open: &OpenApply) -> Result<(), String> {
        let running = &self.running;
        let terms = front.terms();
        let mut has_settled_ledger = false;
        loop {
            if let Some(reason) = front.objection() {
                return Err(reason);
            } else if !executor.graph.is_applying(&terms) {
                // The last repair may have undone another, or triggered a command.
                wait_for_earlier_events(&running.host, &running.state_dir).await;
                if executor.graph.is_applying(&terms) {
                    continue;
                } else if std::mem::replace(&mut has_settled_ledger, true) || !running.pruner.has_removals() {
                    return Ok(());
                }
                // The result must not list remnants that are gone.
                running.switch(SiteSwitch::Prune).await.map_err(|failure| failure.to_string())?;
            } else if open.terms.can_roll_back() && BootMoment::now().since(&open.began) > open.policy.limit {
                let limit = rough_duration(open.policy.limit.as_secs() * 1000);
                let working = some_of(running.engine.working().iter().map(|(id, _)| id));
                let cause = if working.is_empty() { working } else { format!(", and {working} had not finished") };
                return Err(format!("the site was still being applied after {limit}{cause}"));
            }
            executor.graph.rest(POLL_INTERVAL).await;
        }
    }
}
