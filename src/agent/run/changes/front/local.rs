//! The front end that `mgmt apply --agent` and `--ssh` share: it saves their state, and relays the operator's answers.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::Failure;
use mgmt_base::plural::some_of;
use mgmt_engine::Id;
use mgmt_engine::reason::Reason;
use mgmt_engine::runner::PendingRefreshStore as _;
use mgmt_resources::remnants::administrators::grants::GrantChanges;
use mgmt_resources::traits::Subject;
use tokio::task::block_in_place;
use tokio::time::Instant;

use crate::change::checks::CheckFailure;
use crate::change::machine::{
    ChangeAction, ChangeEvent, ChangeMachine, ChangeStage, FailureDecision, OpenChange, Transition, VerificationSample,
};
use crate::change::notes::{LoginState, VerificationNotes};
use crate::change::verification::{CHECK_PATIENCE, VerificationPolicy};
use crate::handover::answers::{AnswerFile, Answers};
use crate::handover::applies::{ApplyFindings, LocalApplies};
use crate::handover::history::ApplyHistory;
use crate::handover::open_apply::{LOGIN_TIME, OpenApply, QUESTION_TIME};
use crate::handover::store::ApplyRoute;
use crate::handover::version::{ApplyOutcome, VersionResult};
use crate::kinds::subject_of;
use crate::run::changes::executor::{ChangeExecutor, ChangeFront, ChangeTerms, ChangedGraph};
use crate::run::changes::sampler::ChangeSampler;
use crate::run::running_graph::RunningGraph;
use crate::run::site_switch::SiteSwitch;
use crate::run_result::RunEnding;
use crate::service::index::StoredId;
use crate::service::pauses::BootMoment;
use crate::service::pending_refreshes::{PendingRefreshFile, RefreshOwner};

pub(in crate::run) struct LocalFront {
    pub(in crate::run) applies: Arc<LocalApplies>,
    /// `None` without an engine.
    running: Option<Arc<RunningGraph>>,
    /// The latest state. It stays after the apply has ended.
    open: OpenApply,
    notes: VerificationNotes,
    /// What is left of the soak when the last resource has finished.
    soak: Duration,
}

/// What a crash forgets.
pub(in crate::run::changes) struct MachineRun {
    machine: ChangeMachine,
    start: Instant,
    event: ChangeEvent,
    actions: VecDeque<ChangeAction>,
}

impl MachineRun {
    pub(in crate::run::changes) fn new() -> Self {
        Self {
            machine: ChangeMachine::default(),
            start: Instant::now(),
            event: ChangeEvent::Done,
            actions: VecDeque::new(),
        }
    }
}

/// The pending refreshes of the graph that `mgmt apply --ssh` runs.
pub(super) fn pending_refreshes(applies: &LocalApplies, graph: &std::path::Path) -> (PendingRefreshFile, BTreeSet<Id>) {
    let file = PendingRefreshFile::in_directory(applies.store.directory.host_directory());
    let pending = file.load(RefreshOwner::new(None, Some(graph)), |_| true);
    (file, pending)
}

impl LocalFront {
    pub(in crate::run) fn new(
        applies: &Arc<LocalApplies>,
        running: Option<&Arc<RunningGraph>>,
        open: OpenApply,
    ) -> Self {
        let notes = VerificationNotes { login: open.login, ..VerificationNotes::default() };
        Self { applies: Arc::clone(applies), running: running.cloned(), open, notes, soak: Duration::ZERO }
    }

    /// Makes the change ready to be rolled back, and saves `history`, in which it is open.
    pub(in crate::run) async fn prepare(
        &mut self,
        executor: &mut ChangeExecutor<impl ChangedGraph>,
        history: ApplyHistory,
    ) -> Result<(), Failure> {
        let mut protected = Ok(());
        for step in ChangeMachine::prepare(self.open.terms.protection()) {
            if protected.is_ok() {
                protected = executor.perform(step, self).await.map(drop);
            }
        }
        // The history has to know the staged copy in any case, so that it is cleaned up.
        match protected.and(self.applies.replace(history)) {
            Err(failure) if !self.open.terms.can_roll_back() => {
                tracing::warn!("{failure}; mgmt may not know this version after a restart");
                Ok(())
            }
            result => result.map_err(|it| it.with_hint("To apply the site without a rollback, add --no-rollback")),
        }
    }

    /// Ends a prepared change whose site did not become the active one.
    pub(in crate::run) async fn abandon(&mut self, executor: &mut ChangeExecutor<impl ChangedGraph>) {
        self.applies.abandon();
        for step in ChangeMachine::abandon() {
            executor.perform(step, self).await.err().inspect(|failure| tracing::error!("{failure}"));
        }
    }

    /// Runs the machine until the change has ended, or `continues` is false.
    pub(in crate::run) async fn run(
        &mut self,
        executor: &mut ChangeExecutor<impl ChangedGraph>,
        continues: fn(&OpenApply) -> bool,
    ) {
        let mut run = MachineRun::new();
        while self.perform_next(&mut run, executor, continues).await {}
    }

    /// Performs one action. Returns false if there is none.
    pub(in crate::run::changes) async fn perform_next(
        &mut self,
        run: &mut MachineRun,
        executor: &mut ChangeExecutor<impl ChangedGraph>,
        continues: fn(&OpenApply) -> bool,
    ) -> bool {
        if run.actions.is_empty() {
            let Some(open) = self.applies.open_apply().filter(continues) else { return false };
            self.open = open;
            let OpenApply { stage, starts, .. } = self.open;
            let change = OpenChange { stage, policy: self.terms().policy, starts, notes: self.notes.clone() };
            let event = std::mem::replace(&mut run.event, ChangeEvent::Done);
            run.actions = run.machine.handle(event, &change, run.start.elapsed()).into();
        }
        match run.actions.pop_front() {
            Some(ChangeAction::Save(transition)) => self.save(transition),
            Some(ChangeAction::Host(step)) => match Box::pin(executor.perform(step, self)).await {
                Ok(ChangeEvent::Done) => {}
                Ok(event) => {
                    run.event = event;
                    run.actions.clear();
                }
                Err(failure) => tracing::error!("{failure}"),
            },
            None => {}
        }
        true
    }

    /// The reason, if the operator has asked to roll back before verification ended.
    pub(super) fn objection(&self) -> Option<String> {
        match &self.applies.execution.lock().decision {
            Some((FailureDecision::RollBack, by)) => Some(format!("{by} asked for a rollback")),
            _ => None,
        }
    }

    /// Call it when the last resource has finished. The soak began with the last change that concerns a service.
    pub(super) fn start_verification(&mut self, running: &RunningGraph) {
        running.engine.flush();
        running.records.new_graph.close();
        let index = running.records.index();
        let has_checks = !self.open.policy.checks.is_empty();
        let concerns_service =
            |id: &Id| subject_of(id) == Subject::Unit || (has_checks && !index.traits(id).writes_contents());
        let log = &running.records.change_log;
        let last_change =
            log.read(|log| log.changed.iter().filter(|(id, _)| concerns_service(id)).map(|(_, at)| *at).max());
        let soak_start = (self.open.starts > 0).then(Instant::now).or(last_change);
        let soak = soak_start.map_or(Duration::ZERO, |_| self.applies.shorten(self.open.terms.soak));
        self.soak = soak_start.map_or(Duration::ZERO, |start| soak.saturating_sub(start.elapsed()));
        let mut unloaded = block_in_place(|| ChangeSampler::unloaded_files(running));
        let mut earlier = self.applies.history().unloaded;
        let changed = log.changed();
        earlier.retain(|old| {
            old.outlasts(&changed, &running.host.machine) && unloaded.iter().all(|new| new.reader != old.reader)
        });
        unloaded.append(&mut earlier);
        self.findings(|findings| findings.unloaded = Some(unloaded));
        let update = |open: &mut OpenApply| {
            open.applied.get_or_insert_with(BootMoment::now);
            open.soak = Some(soak);
        };
        // A login that is newer than `applied` must stay valid after a restart.
        if self.open.login.is_some() {
            self.applies.update_or_warn(update)
        } else {
            self.applies.update_in_memory(update)
        }
    }

    fn findings<T>(&self, access: impl FnOnce(&mut ApplyFindings) -> T) -> T {
        access(&mut self.applies.execution.lock().findings)
    }

    pub(super) fn save(&mut self, transition: Transition) {
        let applies = Arc::clone(&self.applies);
        if let Transition::Pass(_) | Transition::Fail(_) | Transition::LoseLogin(_) = transition
            && let Some(running) = self.running.as_ref().filter(|_| applies.store.route == ApplyRoute::Agent)
        {
            let report = block_in_place(|| running.final_report(RunEnding::Finished));
            applies.execution.lock().report = Some(report);
        }
        match transition {
            Transition::StartSoak => applies.update_in_memory(|open| open.stage = ChangeStage::Soaking),
            Transition::Note(notes) => {
                if notes.login != self.notes.login {
                    let is_due = notes.login == Some(LoginState::Due);
                    applies.update_or_warn(|open| {
                        open.login = notes.login;
                        open.deadline = is_due.then(|| (BootMoment::now(), applies.shorten(LOGIN_TIME)));
                    });
                }
                self.notes = notes;
            }
            Transition::Pass(_) => {
                let held_back = self.running.as_deref().and_then(held_back_corrections);
                self.close(self.findings(|findings| findings.pass(held_back, self.open.policy.has_skipped_checks)));
            }
            Transition::Fail(reason) => {
                applies.update_or_warn(|open| open.fail(reason, applies.shorten(QUESTION_TIME)))
            }
            Transition::LoseLogin(reason) => applies.update_or_warn(|open| open.start_rollback(Some(reason))),
            Transition::KeepFailed => self.close(VersionResult::Failed),
            Transition::StartRollback => applies.update_or_warn(|open| open.start_rollback(None)),
            Transition::FinishRollback => self.close(VersionResult::RolledBack),
        }
    }

    fn close(&self, result: VersionResult) {
        self.running.iter().for_each(|running| block_in_place(|| running.pruner.record_creations()));
        let outcome = self.applies.close(result, self.findings(std::mem::take));
        let running = self.running.as_ref().filter(|_| self.applies.store.route == ApplyRoute::Agent);
        let Some((ApplyOutcome { version, result, reason, remarks, .. }, running)) = outcome.zip(running) else {
            return;
        };
        let details: String = reason.iter().chain(&remarks).map(|text| format!("; {text}")).collect();
        match result {
            VersionResult::Verified => tracing::info!("version {version} of the site is verified"),
            VersionResult::Unverified => {
                tracing::info!("version {version} of the site is active, but not fully verified{}", Escaped(&details));
            }
            VersionResult::Failed | VersionResult::RolledBack => {
                let ending = if result == VersionResult::Failed { "stays active" } else { "was rolled back" };
                let text = format!("version {version} failed verification, and {ending}{details}");
                tracing::error!("{}", Escaped(&text));
                running.records.note_refusal("site", &text);
            }
        }
    }

    /// Gets the operator's answers, and returns the latest state. A run over SSH has no control socket.
    pub(super) fn reread(&mut self) -> &OpenApply {
        let applies = &self.applies;
        if applies.store.route == ApplyRoute::Ssh {
            let Answers { login, decision, .. } =
                block_in_place(|| AnswerFile::of(&applies.store).read(applies.latest().0));
            match login {
                Some(Ok(())) if !self.open.is_login_confirmed => {
                    applies.update_or_warn(|it| it.is_login_confirmed = true)
                }
                Some(Err(why)) => applies.update_in_memory(|open| open.login_failure = Some(why)),
                _ => {}
            }
            applies.execution.lock().decision = decision.map(|decision| (decision, self.open.by.clone()));
        }
        if let Some(open) = applies.open_apply() {
            self.open = open;
        }
        &self.open
    }
}

/// Why the apply fails if an `undo` or `edit` pause keeps a changed declaration from taking effect.
fn held_back_corrections(running: &RunningGraph) -> Option<String> {
    let corrected = running.pauses.in_force().into_iter().flat_map(|pause| pause.corrected);
    let corrected: BTreeSet<_> = corrected.map(|id| id.0.to_string()).collect();
    let mut held = if corrected.is_empty() { Vec::new() } else { running.health().resources };
    held.retain(|it| corrected.contains(&it.name) && it.reason == Some(Reason::Pause) && it.has_kept_drift);
    let names = some_of(held.iter().map(|resource| &resource.name));
    (!held.is_empty()).then(|| {
        format!(
            "the new declaration of {names} is not in effect, because `mgmt undo` or `mgmt edit` paused it. To apply \
             it, run `mgmt resume`, or run this command at a terminal without --yes"
        )
    })
}

impl ChangeFront for LocalFront {
    fn restore_point(&self) -> (&'static str, GrantChanges) {
        (self.applies.store.restore_point(), self.open.terms.access.grants.clone())
    }

    fn terms(&self) -> ChangeTerms {
        let OpenApply { terms, policy, baseline, .. } = &self.open;
        let service_soak = self.applies.shorten(terms.soak);
        let limit = policy.limit.saturating_add(service_soak).saturating_add(LOGIN_TIME);
        ChangeTerms {
            policy: VerificationPolicy::for_apply(self.soak, service_soak, limit, self.applies.shorten(CHECK_PATIENCE)),
            baseline: baseline.clone(),
            checks: policy.checks.clone(),
            removals: Vec::new(),
        }
    }

    fn complete_sample(&mut self, sample: &mut VerificationSample) {
        sample.login = self.reread().login_verdict(&BootMoment::now());
        sample.failure = self.objection().or(sample.failure.take());
        if let Some(health) = &sample.health {
            self.findings(|findings| findings.unverified.clone_from(&health.remainder.with_causes));
        }
    }

    fn record_checks(&mut self, failure: Option<(CheckFailure, bool)>) {
        let why = if self.open.terms.only_revokes() {
            "This apply only revokes access, so the check causes no rollback"
        } else {
            "It already failed before this apply, so it causes no rollback unless it has `before: false`"
        };
        self.findings(|findings| {
            let excused = failure.iter().find(|(_, is_excused)| *is_excused);
            findings.reason = excused.map(|(it, _)| format!("{}. {why}", it.with_output().trim_end_matches('.')));
            findings.failed_check = failure.map(|(failure, _)| failure.command);
        });
    }

    fn decision(&mut self) -> Option<FailureDecision> {
        let is_asking = self.reread().time_left(&BootMoment::now()).is_some_and(|left| !left.is_zero());
        let answer = self.applies.execution.lock().decision.as_ref().map(|(decision, _)| *decision);
        let unasked = (!self.open.terms.can_roll_back()).then_some(FailureDecision::Keep);
        unasked.or(answer).or((!is_asking).then_some(FailureDecision::RollBack))
    }

    async fn restore(&mut self) -> Result<(), Failure> {
        let OpenApply { version, reason, terms, starts, site, previous, .. } = &self.open;
        if let Some(running) = &self.running {
            let reason = Escaped(reason.as_deref().unwrap_or_default());
            tracing::error!("rolling back from version {} of the site: {reason}", version.number);
            // After a restart, only the plan is known.
            let attempted = running
                .records
                .change_log
                .read(|log| log.changed.keys().chain(&log.failed).map(Id::to_string).collect());
            self.findings(|findings| findings.attempted = (*starts == 0).then_some(attempted));
        } else {
            // The rollback refreshes the services itself. A command that the change has notified must not run later.
            let (file, mut refreshes) = pending_refreshes(&self.applies, &site.path.join(&version.graph));
            refreshes.retain(|id| previous.refreshes.contains(&StoredId(id.clone())));
            file.persist(&Vec::from_iter(refreshes), true).unwrap_or_else(|error| file.persist_failed(&error));
        }
        self.findings(|findings| {
            let was_attempted = |name: &String| findings.attempted.as_ref().is_none_or(|all| all.contains(name));
            let not_undone = terms.irreversible.iter().map(|id| id.0.to_string()).filter(was_attempted).collect();
            *findings = ApplyFindings { not_undone, ..ApplyFindings::default() };
        });
        self.applies.restore().await;
        self.running.iter().for_each(|running| block_in_place(|| running.pauses.review_and_announce()));
        Ok(())
    }

    fn previous_graph(&self) -> (SiteSwitch, bool) {
        (SiteSwitch::LoadPrevious, true)
    }

    fn add_remarks(&mut self, remarks: Vec<String>) -> Result<(), Failure> {
        self.applies.add_remarks(remarks);
        Ok(())
    }
}
