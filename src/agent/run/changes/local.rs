//! Runs the [`ChangeMachine`] of one `mgmt apply --agent` or `--ssh`, and executes its actions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::plural::some_of;
use mgmt_base::time::rough_duration;
use mgmt_base::verdict::{Consumer, Grade, verdict};
use mgmt_engine::Id;
use mgmt_engine::reason::Reason;
use mgmt_resources::traits::Subject;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use super::health::{applied_health, is_existing_problem};
use super::host::ChangedHost;
use crate::change::checks::run_check;
use crate::change::failing_services::{is_failing_or_down, services_with_fix, waits_for_systemd};
use crate::change::machine::{
    ChangeAction, ChangeEvent, ChangeMachine, ChangeStage, FailureDecision, HostStep, OpenChange, Transition,
    VerificationSample,
};
use crate::change::notes::{LoginState, VerificationNotes};
use crate::change::unloaded_files::{UnloadedFile, unloaded_files};
use crate::change::verification::{CHECK_PATIENCE, ResourceHealth, VerificationPolicy};
use crate::deploy::agent_state::graph_choice::SiteSwitch;
use crate::handover::applies::{ApplyFindings, LocalApplies};
use crate::handover::open_apply::{LOGIN_TIME, OpenApply, QUESTION_TIME};
use crate::handover::steps::HandoverStep;
use crate::handover::store::ApplyRoute;
use crate::handover::version::{ApplyOutcome, VersionResult};
use crate::kinds::subject_of;
use crate::run::control_handler::AgentControlHandler;
use crate::run_result::RunEnding;
use crate::service::pauses::BootMoment;

const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Between two resources of a chain, nothing works for a moment. So the agent has to be idle this many times in a row.
const IDLE_LOOKS: u32 = 3;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const CHECK_RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) struct LocalChange {
    host: ChangedHost,
    serial: u64,
    /// The resources whose declarations the apply changed. A restarted agent no longer knows them.
    declared: BTreeSet<Id>,
    notes: VerificationNotes,
    findings: ApplyFindings,
    /// Until when a check that already failed before the change may start to pass.
    excused_until: Option<Instant>,
    /// A settings or binary problem that the agent had before the change.
    program_problem: Option<String>,
}

impl LocalChange {
    pub(super) fn new(control: &Arc<AgentControlHandler>, declared: BTreeSet<Id>) -> Self {
        let login = control.applies.open_apply().and_then(|open| open.login);
        Self {
            host: ChangedHost(Arc::clone(control)),
            serial: control.applies.latest().0,
            declared,
            notes: VerificationNotes { login, ..VerificationNotes::default() },
            findings: ApplyFindings::default(),
            excused_until: None,
            program_problem: control.warnings.lock().get("program").cloned(),
        }
    }

    /// The apply that was open when the agent started.
    pub(super) fn resume(control: &Arc<AgentControlHandler>) -> Option<Self> {
        control.applies.open_apply()?;
        control.records.change_log.open(&control.host);
        Some(Self { program_problem: None, ..Self::new(control, BTreeSet::new()) })
    }

    pub(super) const fn serial(&self) -> u64 {
        self.serial
    }

    pub(super) fn can_roll_back(&self) -> bool {
        self.applies().open_apply().is_some_and(|open| open.terms.can_roll_back())
    }

    fn applies(&self) -> &LocalApplies {
        &self.host.0.applies
    }

    /// Cancel safe for a change that cannot be rolled back.
    pub(super) async fn run(&mut self) {
        if let Some(open) = self.applies().open_apply().filter(OpenApply::is_undecided) {
            match self.wait_until_applied(&open).await {
                Ok(()) => self.start_verification(&open),
                Err(reason) => self.save(Transition::Fail(reason)),
            }
        }
        self.run_machine(|_| true).await;
    }

    /// For a run whose resources have all finished. Returns when the change is kept or has failed. Cancel safe.
    pub(super) async fn verify(&mut self) {
        if let Some(open) = self.applies().open_apply() {
            self.start_verification(&open);
            self.run_machine(OpenApply::is_undecided).await;
        }
    }

    /// Ends the part of a run over SSH. If verification has no result yet, the change fails for this reason.
    pub(super) fn hand_back(mut self, interruption: String) {
        if self.applies().open_apply().is_some_and(|open| open.is_undecided()) {
            self.save(Transition::Fail(interruption));
        }
        let findings = std::mem::take(&mut self.findings);
        self.applies().execution.lock().findings = findings;
    }

    async fn run_machine(&mut self, continues: fn(&OpenApply) -> bool) {
        let start = Instant::now();
        let mut machine = ChangeMachine::default();
        let mut event = ChangeEvent::Done;
        while let Some(open) = self.applies().open_apply().filter(continues) {
            let actions = machine.handle(event, &self.open_change(&open), start.elapsed());
            event = ChangeEvent::Done;
            for action in actions {
                match action {
                    ChangeAction::Save(transition) => self.save(transition),
                    ChangeAction::Host(step) => event = Box::pin(self.perform(step, &open)).await,
                }
                if !matches!(event, ChangeEvent::Done) {
                    break;
                }
            }
        }
    }

    /// Lets the command report the outcome. A change that is still open was superseded.
    pub(super) fn end(self) {
        let control = &self.host.0;
        control.applies.close(VersionResult::Unverified, ApplyFindings::default());
        control.records.change_log.close(&control.host);
        control.applies.execution.lock().is_running = false;
        control.applies.changed.notify_waiters();
    }

    /// Waits until the resources and the removals have run. Fails if the change should be rolled back instead.
    async fn wait_until_applied(&self, open: &OpenApply) -> Result<(), String> {
        let control = &self.host.0;
        let mut idle_looks = 0;
        let mut has_settled_ledger = false;
        loop {
            idle_looks = if control.has_work(&self.units_given_up(open)) { 0 } else { idle_looks + 1 };
            if let Some(reason) = self.operator_objection() {
                return Err(reason);
            } else if idle_looks >= IDLE_LOOKS && (has_settled_ledger || !control.pruner.has_removals()) {
                return Ok(());
            } else if idle_looks >= IDLE_LOOKS {
                // The result must not list remnants that are gone.
                control.deploys.switch(SiteSwitch::Prune).await?;
                has_settled_ledger = true;
                idle_looks = 0;
            } else if open.terms.can_roll_back() && BootMoment::now().since(&open.began) > open.policy.limit {
                let limit = rough_duration(open.policy.limit.as_secs() * 1000);
                let working = some_of(control.engine.working().iter().map(|(id, _)| id));
                let cause = if working.is_empty() { working } else { format!(", and {working} had not finished") };
                return Err(format!("the site was still being applied after {limit}{cause}"));
            }
            sleep(IDLE_POLL_INTERVAL).await;
        }
    }

    /// The units that are not worth waiting for: those that failed, and those that still wait for systemd as they did
    /// before the change.
    fn units_given_up(&self, open: &OpenApply) -> BTreeSet<Id> {
        let control = &self.host.0;
        let mut units: BTreeSet<_> = control.records.change_log.failed_units(&open.ignored).into_keys().collect();
        if !open.ignored.is_empty() {
            let mut waiting = control.health().resources;
            waiting.retain(|it| open.ignored.contains(&it.name) && waits_for_systemd(it) && !it.is_at_work());
            units.extend(waiting.iter().filter_map(|it| Id::parse(&it.name)));
        }
        units
    }

    /// The reason, if the operator has asked to roll back before verification ended.
    fn operator_objection(&self) -> Option<String> {
        match &self.applies().execution.lock().decision {
            Some((FailureDecision::RollBack, by)) => Some(format!("{by} asked for a rollback")),
            _ => None,
        }
    }

    fn start_verification(&mut self, open: &OpenApply) {
        let control = Arc::clone(&self.host.0);
        control.engine.flush();
        control.records.new_graph.close();
        let log = &control.records.change_log;
        let changed = log.changed();
        let index = control.records.index();
        let health = control.health();
        let fixed = services_with_fix(&control.engine.graph(), &health.resources, &open.ignored, &changed);
        let concerns_service = open.starts > 0
            || !fixed.is_empty()
            || changed.iter().any(|id| subject_of(id) == Subject::Unit)
            || (!open.policy.checks.is_empty() && changed.iter().any(|id| !index.traits(id).writes_contents()));
        let soak = if concerns_service { control.applies.shorten(open.terms.soak) } else { Duration::ZERO };
        let has_changes = open.starts > 0 || !changed.is_empty();
        self.excused_until = (has_changes && !open.terms.only_revokes())
            .then(|| Instant::now() + control.applies.shorten(CHECK_PATIENCE));
        // A resource that the change has cured is verified like any other.
        let remaining = health.resources.into_iter().filter(is_existing_problem);
        let remaining: BTreeSet<_> = remaining.map(|resource| resource.name).collect();
        log.start_soak(&open.ignored);
        self.findings.unloaded = Some(block_in_place(|| self.unloaded_files(&changed)));
        let update = |open: &mut OpenApply| {
            open.ignored.retain(|name| remaining.contains(name) && !fixed.contains(name));
            open.applied.get_or_insert_with(BootMoment::now);
            open.soak = Some(soak);
        };
        // A login that is newer than `applied` must stay valid after a restart.
        if open.login.is_some() {
            control.applies.update_or_warn(update)
        } else {
            control.applies.update_in_memory(update)
        }
    }

    /// Those of this apply, and those of earlier ones that are still unloaded. Blocks.
    fn unloaded_files(&self, changed: &BTreeSet<Id>) -> Vec<UnloadedFile> {
        let control = &self.host.0;
        let machine = &control.host.machine;
        let mut unloaded = unloaded_files(changed, &control.records.index(), machine);
        let mut earlier = control.applies.history().unloaded;
        earlier.retain(|old| old.outlasts(changed, machine) && unloaded.iter().all(|new| new.reader != old.reader));
        unloaded.append(&mut earlier);
        unloaded
    }

    fn open_change(&self, open: &OpenApply) -> OpenChange {
        let soak = open.soak.unwrap_or_default();
        let policy = VerificationPolicy {
            soak,
            limit: open.policy.limit.saturating_add(soak).saturating_add(LOGIN_TIME),
            failures_max: 1,
            check_patience: self.applies().shorten(CHECK_PATIENCE),
            sample_interval: SAMPLE_INTERVAL,
            has_witnesses: false,
            mesh_port: None,
        };
        OpenChange { stage: open.stage, policy, starts: open.starts, notes: self.notes.clone() }
    }

    fn save(&mut self, transition: Transition) {
        let control = Arc::clone(&self.host.0);
        let applies = &control.applies;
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
                self.take_report();
                self.findings.reason = self.findings.reason.take().or_else(|| self.held_back_corrections());
                let unloaded = self.findings.unloaded.iter().flatten();
                self.findings
                    .unverified
                    .extend(unloaded.map(|it| format!("{} (not loaded by {})", it.file, it.reader)));
                if applies.open_apply().is_some_and(|open| open.policy.has_skipped_checks) {
                    self.findings.unverified.push("the health checks (skipped)".to_owned());
                }
                let result = if self.findings.failed_check.is_some() {
                    VersionResult::Failed
                } else if self.findings.unverified.is_empty() && self.findings.reason.is_none() {
                    VersionResult::Verified
                } else {
                    VersionResult::Unverified
                };
                self.close(result);
            }
            Transition::Fail(reason) => {
                self.take_report();
                applies.update_or_warn(|open| open.fail(reason, applies.shorten(QUESTION_TIME)));
            }
            Transition::LoseLogin(reason) => {
                self.take_report();
                applies.update_or_warn(|open| open.start_rollback(Some(reason)));
            }
            Transition::KeepFailed => self.close(VersionResult::Failed),
            Transition::StartRollback => applies.update_or_warn(|open| open.start_rollback(None)),
            Transition::FinishRollback => self.close(VersionResult::RolledBack),
        }
    }

    fn take_report(&self) {
        let report = block_in_place(|| self.host.0.final_report(RunEnding::Finished));
        self.applies().execution.lock().report = Some(report);
    }

    /// Why the apply fails if an `undo` or `edit` pause keeps a changed declaration from taking effect.
    fn held_back_corrections(&self) -> Option<String> {
        let control = &self.host.0;
        let corrected = control.pauses.in_force().into_iter().flat_map(|pause| pause.corrected);
        let corrected: BTreeSet<_> = corrected.map(|id| id.0.to_string()).collect();
        let mut held = if corrected.is_empty() { Vec::new() } else { control.health().resources };
        held.retain(|it| corrected.contains(&it.name) && it.reason == Some(Reason::Pause) && it.has_kept_drift);
        let names = some_of(held.iter().map(|resource| &resource.name));
        (!held.is_empty()).then(|| {
            format!(
                "the new declaration of {names} is not in effect, because `mgmt undo` or `mgmt edit` paused it. To \
                 apply it, run `mgmt resume`, or run this command at a terminal without --yes"
            )
        })
    }

    fn close(&mut self, result: VersionResult) {
        block_in_place(|| self.host.0.pruner.record_creations());
        let Some(outcome) = self.host.0.applies.close(result, std::mem::take(&mut self.findings)) else { return };
        if self.applies().store.route == ApplyRoute::Ssh {
            return;
        }
        let ApplyOutcome { version, result, reason, remarks, .. } = outcome;
        let details: String = reason.iter().chain(&remarks).map(|text| format!("; {text}")).collect();
        let records = &self.host.0.records;
        match result {
            VersionResult::Verified => tracing::info!("version {version} of the site is verified"),
            VersionResult::Unverified => {
                tracing::info!("version {version} of the site is active, but not fully verified{}", Escaped(&details));
            }
            VersionResult::Failed | VersionResult::RolledBack => {
                let ending = if result == VersionResult::Failed { "stays active" } else { "was rolled back" };
                let text = format!("version {version} failed verification, and {ending}{details}");
                tracing::error!("{}", Escaped(&text));
                records.note_refusal("site", &text);
            }
        }
    }

    async fn perform(&mut self, step: HostStep, open: &OpenApply) -> ChangeEvent {
        match step {
            HostStep::Sample(delay) => return ChangeEvent::Sampled(Box::new(self.sample(delay).await)),
            HostStep::RunChecks => return ChangeEvent::Checked(self.run_checks(open).await),
            // No agent has to survive the change.
            HostStep::CheckProgram if self.applies().store.route == ApplyRoute::Ssh => {
                return ChangeEvent::ProgramChecked(Ok(false));
            }
            HostStep::CheckProgram => {
                let result = self.host.check_program().await;
                let is_old_problem = result.as_ref().err() == self.program_problem.as_ref();
                return ChangeEvent::ProgramChecked(if is_old_problem { result.or(Ok(false)) } else { result });
            }
            HostStep::AwaitDecision => return ChangeEvent::Decided(self.await_decision(open).await),
            HostStep::CloseRestorePoint => self.host.close_restore_point(),
            HostStep::DisarmRescue if open.terms.can_roll_back() => self.host.disarm_rescue().await,
            HostStep::StopRepairs => self.stop_repairs(open).await,
            HostStep::Restore => {
                self.applies().restore().await;
                // The follower retries the paths that could not be restored.
                self.host.0.deploys.wake_follower.notify_one();
                block_in_place(|| self.host.0.pauses.review_and_announce());
            }
            HostStep::LoadPreviousVersion => self.load_previous().await,
            HostStep::DisarmRescue => {}
            HostStep::OpenRestorePoint | HostStep::ArmRescue => unreachable!("these steps precede the change"),
            HostStep::RetryFailed | HostStep::CallMembers | HostStep::ProbeReach => {
                unreachable!("the policy allows no retries, and has no witnesses")
            }
        }
        ChangeEvent::Done
    }

    async fn sample(&mut self, delay: Duration) -> VerificationSample {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        let control = &self.host.0;
        let Some(open) = control.applies.open_apply() else { return VerificationSample::default() };
        let health = applied_health(control, &open, &self.declared);
        self.findings.unverified = health.unverified;
        let judged = verdict(&health.facts, Consumer::Verification);
        let refusal = judged.conditions_with(Grade::Critical).next().map(ToString::to_string);
        let mut stopped = control.records.change_log.take_stopped();
        stopped.retain(|(service, _)| !open.ignores(service));
        let mut sample = VerificationSample {
            refusal: self.operator_objection().or(refusal),
            health: ResourceHealth::judge(&health.facts, true),
            stopped,
            covers_more: false,
            login: open.login_verdict(&BootMoment::now()),
        };
        if let Some(opened_at) = control.records.change_log.opened_at() {
            self.host.add_crashes(&mut sample, opened_at, |service| open.ignores(service)).await;
        }
        sample
    }

    async fn run_checks(&mut self, open: &OpenApply) -> Result<(), String> {
        self.host.repeat_observations();
        let (excused, others): (Vec<_>, Vec<_>) = open.policy.checks.iter().partition(|check| check.is_excused);
        self.findings.reason = None;
        self.findings.failed_check = None;
        for check in others {
            if let Err(failure) = run_check(&check.command).await {
                self.findings.failed_check = Some(check.command.clone());
                return Err(failure.with_output());
            }
        }
        for check in excused {
            let mut result = run_check(&check.command).await;
            while result.is_err() && self.excused_until.is_some_and(|end| Instant::now() < end) {
                sleep(self.applies().shorten(CHECK_RETRY_DELAY)).await;
                result = run_check(&check.command).await;
            }
            if let Err(failure) = result {
                let why = if open.terms.only_revokes() {
                    "This apply only revokes access, so the check causes no rollback"
                } else {
                    "It already failed before this apply, so it causes no rollback unless it has `before: false`"
                };
                self.findings.failed_check = Some(check.command.clone());
                self.findings.reason = Some(format!("{}. {why}", failure.with_output().trim_end_matches('.')));
                break;
            }
        }
        Ok(())
    }

    async fn await_decision(&self, open: &OpenApply) -> FailureDecision {
        if !open.terms.can_roll_back() {
            return FailureDecision::Keep;
        }
        loop {
            if let Some((decision, _)) = &self.applies().execution.lock().decision {
                return *decision;
            }
            match open.time_left(&BootMoment::now()) {
                Some(left) if !left.is_zero() => sleep(left.min(IDLE_POLL_INTERVAL)).await,
                _ => return FailureDecision::RollBack,
            }
        }
    }

    async fn stop_repairs(&mut self, open: &OpenApply) {
        let control = Arc::clone(&self.host.0);
        let reason = open.reason.as_deref().unwrap_or_default();
        tracing::error!("rolling back from version {} of the site: {}", open.version.number, Escaped(reason));
        self.host.stop_graph(control.applies.store.restore_point()).await;
        self.host.wait_for_cancelled_work().await;
        // A failed command may have had effects too. After a restart, only the plan is known.
        let attempted = control.records.change_log.attempted();
        let irreversible = open.terms.irreversible.iter().map(|id| &id.0);
        let not_undone = irreversible.filter(|id| open.starts > 0 || attempted.contains(*id));
        self.findings =
            ApplyFindings { not_undone: not_undone.map(Id::to_string).collect(), ..ApplyFindings::default() };
    }

    async fn load_previous(&self) {
        let control = &self.host.0;
        control.host.safety.set_repeats_no_commands(true);
        let loaded = control.handovers.ask(HandoverStep::LoadPrevious).await.map_err(|failure| failure.to_string());
        // The version may have changed the settings, which stop all repairs while they are wrong.
        let checked = control.deploys.switch(SiteSwitch::CheckProgram).await;
        let problems = [loaded.err(), checked.err().filter(|why| Some(why) != self.program_problem.as_ref())];
        let mut remarks: Vec<_> = problems.into_iter().flatten().map(|why| format!("not restored: {why}")).collect();
        remarks.extend(self.host.settle_previous_graph().await);
        let deadline = Instant::now() + CHECK_PATIENCE;
        let mut idle_looks = 0;
        while idle_looks < IDLE_LOOKS && Instant::now() < deadline {
            sleep(IDLE_POLL_INTERVAL).await;
            idle_looks = if control.has_work(&BTreeSet::new()) { 0 } else { idle_looks + 1 };
        }
        let failing = control.health().resources.into_iter().filter(is_failing_or_down);
        let failing = some_of(failing.map(|resource| resource.name));
        if !failing.is_empty() {
            remarks.push(format!("still failing after the rollback: {failing}. See `mgmt status`"));
        }
        control.applies.add_remarks(remarks);
    }
}
