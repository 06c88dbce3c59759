//! The agent's end of the connection of `mgmt apply --agent`. [`crate::handover`] describes the exchange.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_base::control::ControlConnection;
use mgmt_base::event_log::EventRecord;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use mgmt_base::verdict::{Consumer, Grade, HealthFacts, verdict};
use mgmt_engine::report::VertexState;
use mgmt_host::system::paths::normalize_path;
use tokio::sync::mpsc;
use tokio::task::block_in_place;
use tokio::time::Instant;

use super::AgentControlHandler;
use crate::deploy::agent_state::graph_choice::SiteSwitch;
use crate::handover::steps::HandoverStep;
use crate::handover::{CopyDestination, HandoverReply, HandoverRequest, ResultWait, SiteOffer};
use crate::progress::{PROGRESS_LOG_INTERVAL, progress_text};
use crate::run_result::{RunEnding, RunResult};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Between two resources of a chain, nothing works for a moment. So the agent has to be idle this many times in a row.
const IDLE_LOOKS: u32 = 3;

async fn send(connection: &mut ControlConnection, reply: HandoverReply) -> Result<(), Failure> {
    connection.reply(Ok(to_json(reply))).await.map_err(|error| Failure::new(Exit::Unavailable, error))
}

impl AgentControlHandler {
    pub(super) async fn answer_handover(
        &self,
        question: serde_json::Value,
        mut connection: ControlConnection,
    ) -> io::Result<()> {
        let result = match serde_json::from_value(question) {
            Ok(HandoverRequest::Offer(offer, wait)) => self.receive_site(offer, &wait, &mut connection).await,
            Ok(HandoverRequest::Follow(wait)) => {
                let events = self.records.attend(&wait.by, &self.events.follow(usize::MAX).0);
                self.report_until_idle(events, &wait, &mut connection).await
            }
            Err(error) => Err(Failure::new(Exit::Usage, format!("the agent runs another mgmt release: {error}"))),
        };
        match result {
            Ok(()) => Ok(()),
            Err(failure) => connection.reply(Err(failure)).await,
        }
    }

    async fn receive_site(
        &self,
        offer: SiteOffer,
        wait: &ResultWait,
        connection: &mut ControlConnection,
    ) -> Result<(), Failure> {
        let turn = self.handovers.take_turn().await?;
        let Some(directory) = self.handovers.ask(|reply| HandoverStep::Admit(offer.clone(), reply)).await? else {
            return send(connection, HandoverReply::Restarting).await;
        };
        let scratch = block_in_place(|| directory.scratch())?;
        let copy = scratch.path().join("site");
        let managed = self.managed_paths_in(&directory.path);
        let destination = CopyDestination {
            hostname: self.hostname.clone(),
            copy: copy.clone(),
            site: directory.path.clone(),
            managed: managed.clone(),
        };
        send(connection, HandoverReply::Ready(destination)).await?;
        if !connection.finished().await {
            block_in_place(|| drop(scratch));
            return Ok(());
        }
        let note = format!("{} applied the site {}", wait.by, offer.origin.display());
        let events = self.records.attend(&wait.by, &[]);
        let staged = block_in_place(|| directory.stage(&copy, self.pruner.file.host_directory()))?;
        let installed = self.handovers.ask(|reply| HandoverStep::Install(offer, staged.path.clone(), reply)).await;
        let kept = block_in_place(|| staged.clean_up(scratch, &managed));
        installed?;
        self.records.note("graph", note);
        drop(turn);
        send(connection, HandoverReply::Installed { kept }).await?;
        self.report_until_idle(events, wait, connection).await
    }

    fn managed_paths_in(&self, site: &Path) -> Vec<PathBuf> {
        let (index, site) = (self.records.index(), normalize_path(site));
        let paths = index.resources.iter().flat_map(|resource| &resource.paths);
        let inside: BTreeSet<_> = paths.filter_map(|path| path.strip_prefix(&site).ok()).collect();
        inside.into_iter().map(Path::to_owned).collect()
    }

    async fn report_until_idle(
        &self,
        mut events: mpsc::Receiver<EventRecord>,
        wait: &ResultWait,
        connection: &mut ControlConnection,
    ) -> Result<(), Failure> {
        let start = Instant::now();
        let mut progress_at = start + PROGRESS_LOG_INTERVAL;
        let mut idle_looks = 0;
        let mut has_settled_ledger = false;
        let ending = loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            idle_looks = if self.has_work() { 0 } else { idle_looks + 1 };
            self.forward_events(&mut events, connection).await?;
            if idle_looks >= IDLE_LOOKS && (has_settled_ledger || !self.pruner.has_removals()) {
                break RunEnding::Finished;
            } else if idle_looks >= IDLE_LOOKS {
                // The result must not list remnants that are gone.
                self.deploys.switch(SiteSwitch::Prune).await.map_err(|why| Failure::new(Exit::Unavailable, why))?;
                has_settled_ledger = true;
                idle_looks = 0;
            } else if wait.limit.is_some_and(|limit| start.elapsed() >= limit) && idle_looks == 0 {
                break RunEnding::TimedOut;
            } else if Instant::now() >= progress_at {
                progress_at += PROGRESS_LOG_INTERVAL;
                let text = progress_text(&self.snapshot(), Duration::ZERO).unwrap_or_default();
                send(connection, HandoverReply::Working(text)).await?;
            }
        };
        let finished = block_in_place(|| self.final_reply(ending, start.elapsed()));
        self.forward_events(&mut events, connection).await?;
        send(connection, finished).await
    }

    async fn forward_events(
        &self,
        events: &mut mpsc::Receiver<EventRecord>,
        connection: &mut ControlConnection,
    ) -> Result<(), Failure> {
        self.engine.flush();
        while let Ok(event) = events.try_recv() {
            send(connection, HandoverReply::Event(event)).await?;
        }
        match events.is_closed() {
            true => Err(Failure::new(Exit::TryAgain, "another `mgmt apply --agent` replaced this site")),
            false => Ok(()),
        }
    }

    /// Unlike a single run, an agent waits forever for a missing disk or a flapping resource. Waiting is not work.
    fn has_work(&self) -> bool {
        let is_awaited = || {
            let health = self.health();
            verdict(&health, Consumer::Run).resources_with(Grade::Waits).any(|it| it.waits_for.is_empty())
        };
        let is_busy = !self.engine.is_settled() && (!self.engine.working().is_empty() || is_awaited());
        // The graph may just have made a file that it reads.
        is_busy || (self.refusal().is_none() && block_in_place(|| self.records.index().inputs.has_arrival()))
    }

    fn final_reply(&self, ending: RunEnding, duration: Duration) -> HandoverReply {
        let vertices = self.snapshot().vertices;
        let health = HealthFacts::new(self.conditions(), &vertices);
        let verdict = verdict(&health, Consumer::Run);
        let of_host = verdict.conditions.iter().filter(|(grade, _)| *grade >= Grade::Unmet);
        let unmet = verdict.resources_with(Grade::Unmet).filter(|it| it.state != VertexState::Blocked);
        HandoverReply::Finished {
            obstacles: of_host.map(|(_, it)| it.to_string()).chain(unmet.map(ToString::to_string)).collect(),
            result: RunResult::new(
                &self.engine.graph_size().0,
                (ending, duration),
                &vertices,
                &health,
                self.remnants(),
            ),
        }
    }
}
