//! The agent's end of the connection of `mgmt apply --agent`. [`crate::handover`] describes the exchange.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::control::ControlConnection;
use mgmt_base::event_log::EventRecord;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use tokio::sync::mpsc;
use tokio::task::block_in_place;
use tokio::time::{Instant, timeout};

use crate::change::machine::{ChangeStage, FailureDecision};
use crate::handover::applies::{ApplyOrder, FinalReport, LocalApplies};
use crate::handover::open_apply::ApplyProgress;
use crate::handover::terms::ApplyTerms;
use crate::handover::{CopyDestination, HandoverReply, HandoverRequest, ResultWait, SiteOffer};
use crate::progress::{PROGRESS_LOG_INTERVAL, progress_text};
use crate::run::running_graph::{POLL_INTERVAL, RunningGraph};
use crate::run::site_switch::SiteSwitch;
use crate::run_result::RunEnding;
use crate::service::pauses::BootMoment;

async fn send(connection: &mut ControlConnection, reply: HandoverReply) -> Result<(), Failure> {
    connection.reply(Ok(to_json(reply))).await.map_err(|error| Failure::new(Exit::Unavailable, error))
}

fn other_release(error: &serde_json::Error) -> Failure {
    Failure::new(Exit::Usage, format!("the agent runs another mgmt release: {error}"))
}

fn superseded() -> Failure {
    Failure::new(Exit::TryAgain, "another `mgmt apply --agent` replaced this site")
}

pub(in crate::run) struct HandoverServer {
    pub(in crate::run) running: Arc<RunningGraph>,
    pub(in crate::run) applies: Arc<LocalApplies>,
    /// Held from the operator's answer until the switch.
    pub(in crate::run) turn: tokio::sync::Mutex<()>,
}

impl HandoverServer {
    pub(in crate::run) async fn serve(
        &self,
        question: serde_json::Value,
        connection: &mut ControlConnection,
    ) -> Result<(), Failure> {
        match serde_json::from_value(question).map_err(|error| other_release(&error))? {
            HandoverRequest::Offer(offer, wait) => self.receive_site(offer, &wait, connection).await,
            HandoverRequest::Follow(wait) => {
                let latest = self.applies.latest().0;
                if wait.serial.is_some_and(|serial| serial < latest) {
                    return Err(superseded());
                }
                let events = self.running.records.attend(&wait.by, &self.running.events.follow(usize::MAX).0);
                self.report_apply(latest, events, &wait, connection).await
            }
            HandoverRequest::History => {
                send(connection, HandoverReply::History(Box::new(block_in_place(|| self.applies.history())))).await
            }
            HandoverRequest::Decide { serial, decision, by } => {
                self.decide(serial, decision, by)?;
                send(connection, HandoverReply::Accepted).await
            }
            HandoverRequest::ConfirmLogin { by, connected_at } => {
                let open = self.applies.open_apply();
                let open = open.ok_or_else(|| Failure::new(Exit::Failed, "no change is waiting for a login"))?;
                open.check_login(&by, connected_at)?;
                self.applies.update_or_warn(|open| open.is_login_confirmed = true);
                self.running
                    .records
                    .note("graph", format!("{by} confirmed a new login with version {}", open.version.number));
                send(connection, HandoverReply::Accepted).await
            }
        }
    }

    fn decide(&self, serial: u64, decision: FailureDecision, by: String) -> Result<(), Failure> {
        let stage = self.applies.open_apply().filter(|_| self.applies.latest().0 == serial).map(|open| open.stage);
        match (stage, decision) {
            (Some(ChangeStage::Failed), _) | (Some(_), FailureDecision::RollBack) => {
                self.applies.execution.lock().decision.get_or_insert((decision, by));
                Ok(())
            }
            _ => Err(Failure::new(Exit::Failed, "the answer came too late: the agent has already decided")),
        }
    }

    async fn receive_site(
        &self,
        offer: SiteOffer,
        wait: &ResultWait,
        connection: &mut ControlConnection,
    ) -> Result<(), Failure> {
        self.applies.check_unlocked()?;
        if self.running.switch(SiteSwitch::Admit(Box::new(offer.clone()))).await? {
            return send(connection, HandoverReply::Restarting).await;
        }
        let site = self.applies.site.clone().expect("only the host's agent admits a site");
        let history = block_in_place(|| self.applies.history());
        let scratch = block_in_place(|| site.scratch())?;
        let copy = scratch.path().join("site");
        let managed = self.running.managed_paths_in(&site.path);
        let destination = block_in_place(|| CopyDestination {
            hostname: self.running.hostname.clone(),
            copy: copy.clone(),
            site: site.path.clone(),
            managed: managed.clone(),
            history: Box::new(history.clone()),
            running_graph: self.running.running_graph_in(&site.path),
            hand_edits: self.applies.hand_edits(&managed),
        });
        send(connection, HandoverReply::Ready(destination)).await?;
        let Some(line) = connection.read_line().await else {
            block_in_place(|| drop(scratch));
            return Ok(());
        };
        let terms: ApplyTerms = serde_json::from_str(&line).map_err(|error| other_release(&error))?;
        let turn = self.turn.lock().await;
        self.applies.check_unlocked()?;
        block_in_place(|| self.applies.history()).check_installed(history.installed())?;
        let events = self.running.records.attend(&wait.by, &[]);
        let order = ApplyOrder { offer, terms, by: wait.by.clone(), site, scratch, copy, managed };
        let serial = self.applies.order(order).await?;
        drop(turn);
        send(connection, HandoverReply::Installed { serial }).await?;
        self.report_apply(serial, events, wait, connection).await
    }

    /// Sends events and progress until the apply has ended, and then its result.
    async fn report_apply(
        &self,
        serial: u64,
        mut events: mpsc::Receiver<EventRecord>,
        wait: &ResultWait,
        connection: &mut ControlConnection,
    ) -> Result<(), Failure> {
        let start = Instant::now();
        let mut working_at = start + PROGRESS_LOG_INTERVAL;
        let mut shown = HashSet::from([ApplyProgress::Applying.word()]);
        let report = loop {
            timeout(POLL_INTERVAL, self.applies.changed.notified()).await.ok();
            let progress = self.applies.open_apply().map(|open| open.progress(&BootMoment::now()));
            self.forward_events(&mut events, connection).await?;
            let is_applying = progress.as_ref().is_none_or(|progress| *progress == ApplyProgress::Applying);
            if let Some(report) = self.ended_apply(serial) {
                break report;
            } else if wait.limit.is_some_and(|limit| start.elapsed() >= limit) {
                break block_in_place(|| self.running.final_report(RunEnding::TimedOut));
            } else if let Some(new) = progress.filter(|it| shown.insert(it.word())) {
                send(connection, HandoverReply::Progress(new)).await?;
            } else if is_applying && Instant::now() >= working_at {
                working_at = Instant::now() + PROGRESS_LOG_INTERVAL;
                let text = progress_text(&self.running.snapshot(), Duration::ZERO).unwrap_or_default();
                send(connection, HandoverReply::Working(text)).await?;
            }
        };
        self.forward_events(&mut events, connection).await?;
        let FinalReport { mut result, obstacles } = report;
        let outcome = self.applies.latest().1;
        if let Some(outcome) = outcome.filter(|it| it.serial == serial && result.ending == RunEnding::Finished) {
            result.is_stuck |= outcome.reason.is_some();
            send(connection, HandoverReply::Outcome(Box::new(outcome))).await?;
        }
        send(connection, HandoverReply::Finished { result, obstacles }).await
    }

    /// `None` while the apply continues.
    fn ended_apply(&self, serial: u64) -> Option<FinalReport> {
        let execution = self.applies.execution.lock();
        if execution.is_running {
            return None;
        }
        let report = execution.report.clone().filter(|_| execution.serial == serial);
        drop(execution);
        // Verification ended before this agent started.
        let now = || block_in_place(|| self.running.final_report(RunEnding::Finished));
        report.or_else(|| (!self.running.has_work(|_| true)).then(now))
    }

    async fn forward_events(
        &self,
        events: &mut mpsc::Receiver<EventRecord>,
        connection: &mut ControlConnection,
    ) -> Result<(), Failure> {
        self.running.engine.flush();
        while let Ok(event) = events.try_recv() {
            send(connection, HandoverReply::Event(event)).await?;
        }
        if events.is_closed() { Err(superseded()) } else { Ok(()) }
    }
}
