//! Runs this host's [`DeployMachine`], and executes its actions on the disk and the engine. It also samples the health
//! of the graph that is being verified.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;
use mgmt_base::time::unix_ms;
use mgmt_base::verdict::{Consumer, Grade, HealthFacts, ResourceFacts, VerificationRole, verdict};
use mgmt_engine::Id;
use mgmt_engine::graph::diff::changed_declarations;
use mgmt_engine::reason::Reason;
use mgmt_engine::report::VertexState;
use mgmt_mesh::queries::server::StatusProvider as _;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use crate::change::checks::run_check;
use crate::change::failing_services::{is_failing_or_down, services_with_fix};
use crate::change::login_groups::LoginGroups;
use crate::change::machine::{ChangeEvent, ChangeStage, HostStep, VerificationSample};
use crate::change::verification::ResourceHealth;
use crate::content_hash::ContentHash;
use crate::deploy::agent_state::graph_choice::SiteSwitch;
use crate::deploy::agent_state::{HostDeploys, RetryRequest};
use crate::deploy::host::choice::SiteOffer;
use crate::deploy::host::directory::RESTORE_POINT;
use crate::deploy::host::machine::{DeployAction, DeployEvent, DeployMachine, DeployMoment};
use crate::deploy::host::reach::{call_members, closed_mesh_port, probe, reach_before, ssh_ports};
use crate::deploy::host::state::{HostDeployState, StateChange, VerificationBaseline, VersionVerification};
use crate::deploy::records::{HostStage, OfferReport, Unverified};
use crate::deploy::signed::keys::KeyRight;
use crate::deploy::signed::manifest::{BLOCKING_CHECK_REMEDY, CheckTime, DeployManifest};
use crate::deploy::signed::text::Signed;
use crate::prune::AccessEffects;
use crate::run::changes::host::ChangedHost;
use crate::run::control_handler::AgentControlHandler;
use crate::run::records::change_log::stopped_service;

use super::follower::SiteFollower;

/// A slow sample lengthens the delay before the next by this factor, up to this.
const SAMPLE_REST: (u32, Duration) = (10, Duration::from_secs(1));
/// After a report has failed, the trial continues this long without one.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// Executes the state machine's actions on this host.
struct DeployExecutor {
    control: Arc<AgentControlHandler>,
    host: ChangedHost,
    follower: SiteFollower,
    /// The number of repairs before the trial, if this process has begun it.
    changes_before: Option<u64>,
    /// When this process last loaded a version, or else started.
    loaded_at: Instant,
    /// The resources with a window or a period of which the version changes only a source file.
    with_new_sources: BTreeSet<Id>,
    /// The resources whose declaration or source file the version changes, until the soak begins.
    changed: BTreeSet<Id>,
    /// See [`VerificationSample::covers_more`].
    covers_more: bool,
    /// The events of the engine, during a trial.
    events: Option<tokio::sync::broadcast::Receiver<mgmt_base::event_log::EventRecord>>,
    report_at: Instant,
    sample_cost: Duration,
    /// What witnesses have reached before this version. A claim that is repeated makes no new connections.
    reached: Option<(ContentHash, VerificationBaseline)>,
    /// What each planned version does to access, by the hash of its manifest.
    planned_access: BTreeMap<ContentHash, AccessEffects>,
    /// The same for the version whose permit was claimed last.
    claimed_access: AccessEffects,
    /// The failure of a health check that cannot fail the version, because the version only revokes access.
    excused_check: Option<String>,
    /// The last version whose rolling restart this process has begun.
    restarted_for: Option<ContentHash>,
}

/// Runs until it is dropped.
pub(super) async fn run_machine(control: Arc<AgentControlHandler>) {
    let (start, mut event, mut machine) = (Instant::now(), DeployEvent::Done, DeployMachine::new(&control.hostname));
    let mut executor = DeployExecutor {
        control: Arc::clone(&control),
        host: ChangedHost(Arc::clone(&control)),
        follower: SiteFollower::new(Arc::clone(&control)),
        changes_before: None,
        with_new_sources: BTreeSet::new(),
        loaded_at: start,
        changed: BTreeSet::new(),
        covers_more: false,
        events: None,
        report_at: start,
        sample_cost: Duration::ZERO,
        reached: None,
        planned_access: BTreeMap::new(),
        claimed_access: AccessEffects::default(),
        excused_check: None,
        restarted_for: None,
    };
    loop {
        let state = if control.deploys.applies_versions { control.deploys.state() } else { HostDeployState::default() };
        let actions = machine.handle(event, &state, DeployMoment { elapsed: start.elapsed(), unix_ms: unix_ms() });
        event = DeployEvent::Done;
        for action in actions {
            event = Box::pin(executor.perform(action))
                .await
                .unwrap_or_else(|failure| DeployEvent::Failed(failure.to_string()));
            if !matches!(event, DeployEvent::Done) {
                break;
            }
        }
    }
}

/// The first resources that verification ignores, and that are still failing.
fn earlier_failures(facts: &HealthFacts) -> Vec<String> {
    let ignored = facts.resources.iter().filter(|it| it.role == VerificationRole::Ignored);
    let failing = ignored.filter(|it| is_failing_or_down(it));
    Unverified::from_iter(failing.map(|it| &it.name)).names
}

/// The hash of the check that has kept the host from a version, if it still fails. A plan runs no other check, because
/// those of the planned version are not signed yet.
pub(super) async fn repeat_blocking_check(deploys: &HostDeploys) -> Option<ContentHash> {
    let check = deploys.blocking_check.lock().clone()?;
    run_check(&check).await.is_err().then(|| ContentHash::of(&check))
}

impl DeployExecutor {
    async fn perform(&mut self, action: DeployAction) -> Result<DeployEvent, Failure> {
        let control = Arc::clone(&self.control);
        let deploys = &control.deploys;
        let directory = &deploys.directory;
        let on_disk = |change: &dyn Fn() -> std::io::Result<()>| {
            block_in_place(change).map_err(|error| Failure::path("write", &directory.path(RESTORE_POINT), &error))
        };
        match action {
            DeployAction::AwaitOffer(delay) => {
                self.events = None;
                control.host.safety.set_deploying(false);
                control.host.safety.restarts.request(None);
                deploys.retry.lock().take_if(|it| *it == RetryRequest::Begun && delay != Some(Duration::ZERO));
                return self.follower.await_offer(delay).await;
            }
            DeployAction::Report(offer) => {
                self.judge_arrivals().await?;
                self.follower.report_offer(offer).await;
            }
            DeployAction::Warn(why) => control
                .set_warning("deploy", Some(format!("deploy: {why}. Fix the cause; the agent retries automatically"))),
            DeployAction::Plan(manifest) => {
                let (report, access) = self.follower.plan(&manifest).await;
                self.planned_access.insert(manifest.hash(), access);
                return Ok(DeployEvent::Planned(report));
            }
            DeployAction::Claim(claim) => {
                return self.claim(&claim.0, &claim.1, &claim.2).await.map(DeployEvent::Claimed);
            }
            DeployAction::Save(change) => {
                if matches!(change, StateChange::StartSoak) {
                    self.verify_fixed_services()?;
                }
                deploys.save(&change)?;
                if matches!(change, StateChange::Pass(_)) && deploys.state().runs.is_some_and(|it| !it.is_rollback()) {
                    block_in_place(|| directory.restored_access().keep_version(&self.claimed_access));
                }
                self.announce(&change);
            }
            DeployAction::ShelveRestorePoint(version) => on_disk(&|| directory.shelve_restore_point(version))?,
            DeployAction::DiscardRestorePoints => on_disk(&|| directory.discard_restore_points())?,
            DeployAction::DiscardFiles if let Some(node) = deploys.mesh.node() => deploys.tidy(&node).await,
            DeployAction::DiscardFiles => {}
            DeployAction::LoadNewVersion => {
                control.host.safety.set_deploying(true);
                return Ok(self.load_for_verification(&self.verification().manifest).await);
            }
            DeployAction::Host(step) => return self.perform_step(step).await,
            DeployAction::LoadOwnGraph => {
                let loaded = deploys.switch(SiteSwitch::Load(None)).await;
                loaded.err().iter().for_each(|why| tracing::debug!("deploy: cannot run the local graph: {why}"));
            }
        }
        Ok(DeployEvent::Done)
    }

    fn verification(&self) -> VersionVerification {
        self.control.deploys.state().verification.expect("the machine asks for this during a verification")
    }

    async fn perform_step(&mut self, step: HostStep) -> Result<DeployEvent, Failure> {
        let control = Arc::clone(&self.control);
        let yields = |event| Ok(DeployEvent::Change(event));
        match step {
            HostStep::OpenRestorePoint => self.host.open_restore_point(RESTORE_POINT, &self.claimed_access.grants)?,
            HostStep::CloseRestorePoint => self.host.close_restore_point(),
            HostStep::ArmRescue => self.host.arm_rescue().await?,
            HostStep::DisarmRescue => self.host.disarm_rescue().await,
            HostStep::Sample(delay) => {
                self.begin_restart()?;
                return Ok(DeployEvent::Sampled(Box::new(self.sample(&self.verification(), delay).await)));
            }
            HostStep::RetryFailed => self.retry_failed(&self.verification()),
            HostStep::RunChecks => {
                self.host.repeat_observations();
                let VersionVerification { manifest, baseline, .. } = self.verification();
                let mut result = self.run_checks(&manifest, CheckTime::AfterChange).await;
                if baseline.revocations.is_some() {
                    self.excused_check = std::mem::replace(&mut result, Ok(())).err();
                }
                return yields(ChangeEvent::Checked(result));
            }
            HostStep::CallMembers => {
                let node = control.deploys.mesh.node();
                return yields(ChangeEvent::Called(call_members(node.as_deref(), &self.verification().baseline).await));
            }
            HostStep::ProbeReach => return yields(self.probe(&self.verification()).await),
            HostStep::CheckProgram => return yields(ChangeEvent::ProgramChecked(self.host.check_program().await)),
            HostStep::AwaitDecision => unreachable!("a deploy rolls back each failure immediately"),
            HostStep::StopRepairs => {
                control.host.safety.set_deploying(false);
                self.stop_repairs(&self.verification()).await;
            }
            HostStep::Restore => control.deploys.restore(&control.pauses.in_force()).await?,
            HostStep::LoadPreviousVersion => self.load_earlier().await?,
        }
        Ok(DeployEvent::Done)
    }

    /// Writes a step that was made into the log and the history.
    fn announce(&self, change: &StateChange) {
        let state = self.control.deploys.state();
        let Some(OfferReport { number, why, unverified, .. }) = &state.last_applied else { return };
        let text = match change {
            StateChange::Begin(begun) => {
                let by = state.trust.iter().flat_map(|trust| trust.list().signers(&begun.0, KeyRight::Deploy));
                let by = Some(by.collect::<Vec<_>>().join(" and ")).filter(|by| !by.is_empty());
                let by = by.map_or(String::new(), |by| format!(" by {by}"));
                format!("applying version {number}{by}: {}", begun.0.message).trim_end_matches(": ").to_owned()
            }
            StateChange::Pass(_) => match self.follower.lack() {
                Some(lack) => format!("version {number} is applied, but waiting: {lack}"),
                None if unverified.names.is_empty() => format!("version {number} passed verification"),
                None => format!("version {number} passed verification; unverified: {}", some_of(&unverified.names)),
            },
            StateChange::FinishRollback => {
                self.control.records.note_refusal("deploy", &format!("rolled back from version {number} {why}"));
                return tracing::info!("deploy: version {number} will not be retried unless its rollout completes");
            }
            _ => return,
        };
        tracing::info!("deploy: {}", Escaped(&text));
        self.control.records.note("deploy", text);
    }

    async fn run_checks(&self, manifest: &DeployManifest, time: CheckTime) -> Result<(), String> {
        let labels = self.control.options().site.facts.labels;
        let mut failure = None;
        for check in manifest.policy.checks_for(&self.control.hostname, &labels, time) {
            if let Err(why) = run_check(&check).await {
                failure = Some((check, why.to_string()));
                break;
            }
        }
        let (check, why) = failure.unzip();
        if time == CheckTime::BeforeChange {
            *self.control.deploys.blocking_check.lock() = check;
        }
        why.map_or(Ok(()), Err)
    }

    async fn probe(&self, verification: &VersionVerification) -> ChangeEvent {
        let node = self.control.deploys.mesh.node();
        let (ports, mesh) = tokio::join!(
            probe(node.as_deref(), verification),
            closed_mesh_port(node.as_deref(), &verification.baseline)
        );
        ChangeEvent::Probed(ports, mesh)
    }

    /// `None` if the permit has changed.
    async fn claim(
        &mut self,
        manifest: &Signed<DeployManifest>,
        report: &OfferReport,
        offer: &SiteOffer,
    ) -> Result<Option<VerificationBaseline>, Failure> {
        let (control, deploys) = (&self.control, &self.control.deploys);
        self.claimed_access = self.planned_access.get(&manifest.hash()).cloned().unwrap_or_default();
        self.excused_check = None;
        self.restarted_for = None;
        // A new host had nothing revoked. The warning waits until a right is in effect.
        if manifest.is_rollback() && deploys.state().has_version() {
            block_in_place(|| deploys.directory.restored_access().add_manual_rollback(&self.claimed_access));
        }
        let revocations = self.claimed_access.revocations.clone();
        if revocations.is_none() {
            self.run_checks(manifest, CheckTime::BeforeChange).await.map_err(|why| {
                Failure::new(Exit::Failed, format!("{why} before any change was made: {BLOCKING_CHECK_REMEDY}"))
            })?;
        }
        let Some(node) = deploys.mesh.node() else { return Ok(None) };
        if self.reached.as_ref().is_none_or(|(hash, _)| *hash != manifest.hash()) {
            let accepts_lockout = offer.rollout.number == manifest.number && offer.rollout.logins.accepts_lockout;
            let mut ports = if accepts_lockout { BTreeSet::new() } else { ssh_ports().await };
            ports.extend(&manifest.policy.reach);
            self.reached = Some((manifest.hash(), reach_before(&node, ports).await));
        }
        let account = deploys.logins.account(manifest.hash());
        let login_groups = account.map_or(Ok(None), |account| LoginGroups::read(&control.host.accounts, &account));
        let login_groups = login_groups.map_err(|fault| Failure::new(Exit::Failed, fault))?;
        *deploys.offer.lock() = Some(OfferReport { stage: HostStage::Applying, ..report.clone() });
        let is_claimed = self.follower.claim(&node, manifest.site, offer).await;
        *deploys.offer.lock() = None;
        let baseline = deploys.state().baseline(control.health().resources.iter());
        let has_login = deploys.logins.is_present(manifest.hash());
        let reached = self.reached.take_if(|_| is_claimed);
        Ok(reached.map(|(_, VerificationBaseline { witnesses, mesh_port, .. })| VerificationBaseline {
            witnesses,
            mesh_port,
            has_login,
            login_groups,
            revocations,
            ..baseline
        }))
    }

    /// Ends the wait for secrets and files when they have come, and the host would pass its trial with them.
    async fn judge_arrivals(&mut self) -> Result<(), Failure> {
        let (control, state) = (&self.control, self.control.deploys.state());
        self.follower.late_failure = None;
        let has_all =
            !state.lacking.is_empty() && control.exchange_report.graph_exchange().lack(&state.lacking).is_none();
        let Some(manifest) = state.runs.filter(|_| has_all) else { return Ok(()) };
        let facts = self.facts(&state.last_baseline.unwrap_or_default(), &[]);
        let verdict = verdict(&facts, Consumer::Verification);
        if verdict.grade() > Grade::Unverified {
            let stuck =
                verdict.resources.first().filter(|(grade, it)| *grade > Grade::Unverified && it.reason.is_some());
            let refusal = verdict.conditions.first().map(|(_, it)| it.to_string());
            self.follower.late_failure = refusal.or(stuck.map(|(_, it)| it.to_string()));
        } else if let Err(why) = self.run_checks(&manifest, CheckTime::AfterChange).await {
            self.follower.late_failure = Some(why);
        } else {
            let unverified = verdict.resources_with(Grade::Unverified).map(|it| &it.name).collect();
            control.deploys.save(&StateChange::InputsArrived(unverified))?;
            control.records.note("deploy", format!("version {} is now healthy", manifest.number));
        }
        Ok(())
    }

    async fn load_for_verification(&mut self, manifest: &Signed<DeployManifest>) -> DeployEvent {
        let (control, old_graph) = (&self.control, self.control.engine.graph());
        self.changes_before = Some(control.counters.changes());
        self.loaded_at = Instant::now();
        // The machine plans each version again right before it claims the permit.
        self.planned_access.clear();
        let loaded = control.deploys.switch(SiteSwitch::Load(Some((manifest.files, manifest.number)))).await;
        let changed = changed_declarations(&old_graph, &control.engine.graph());
        let files = || block_in_place(|| control.deploys.changed_files(manifest.files));
        self.with_new_sources =
            control.records.index().inputs.readers_of(&control.deploys.directory.path("site"), files);
        self.with_new_sources.retain(|id| !changed.contains(id));
        self.changed = &changed | &self.with_new_sources;
        DeployEvent::Loaded { changed: changed.iter().map(Id::to_string).collect(), problem: loaded.err() }
    }

    /// Stops excusing the services that were failing, and have now received a fix.
    fn verify_fixed_services(&mut self) -> Result<(), Failure> {
        let changed = std::mem::take(&mut self.changed);
        let graph = self.control.engine.graph();
        let health = self.control.health();
        let services = services_with_fix(&graph, &health.resources, &self.verification().baseline.ignored, &changed);
        if services.is_empty() {
            return Ok(());
        }
        self.covers_more = true;
        self.control.deploys.save(&StateChange::RemoveFromBaseline(services))
    }

    /// Begins the version's rolling restart. An agent that crashed while applying the version begins it again.
    fn begin_restart(&mut self) -> Result<(), Failure> {
        let control = &self.control;
        let state = control.deploys.state();
        let Some(VersionVerification { manifest, .. }) = &state.verification else { return Ok(()) };
        let is_due = state.stage() == Some(ChangeStage::Applying) && self.restarted_for != Some(manifest.hash());
        let (Some(restart), true) = (&manifest.restart, is_due) else { return Ok(()) };
        self.restarted_for = Some(manifest.hash());
        let index = control.records.index();
        let Some(service) = control.restarted_service(restart, &index) else { return Ok(()) };
        // A rollback cannot undo a restart. It would only restart the service again.
        if state.runs.as_ref().is_some_and(|runs| runs.files == manifest.files) {
            self.host.close_restore_point();
        }
        control.host.safety.restarts.request(service.object.as_deref().map(str::to_owned));
        control.engine.refresh(|id| *id == service.id.0);
        control.deploys.save(&StateChange::RemoveFromBaseline([service.id.0.to_string()].into()))
    }

    async fn sample(
        &mut self,
        verification: &VersionVerification,
        delay: Duration,
    ) -> (VerificationSample, Option<SiteOffer>) {
        if !delay.is_zero() {
            sleep(delay.max((self.sample_cost * SAMPLE_REST.0).min(SAMPLE_REST.1))).await;
        }
        let (control, deploys) = (&self.control, &self.control.deploys);
        let mut sample = VerificationSample {
            covers_more: std::mem::take(&mut self.covers_more),
            login: deploys.logins.verdict(verification.manifest.hash()),
            ..VerificationSample::default()
        };
        let mut offer = None;
        if let Some((node, site)) =
            deploys.mesh.node().zip(deploys.obedience()).filter(|_| Instant::now() >= self.report_at)
        {
            offer = deploys.read_offer(&node, &site).ok();
            if !self.follower.report(&node, site.id).await {
                self.report_at = Instant::now() + REPORT_INTERVAL;
            }
        }
        let (start, index) = (Instant::now(), control.records.index());
        let facts = self.facts(&verification.baseline, &verification.manifest.removals);
        let refusal =
            verdict(&facts, Consumer::Verification).conditions_with(Grade::Critical).next().map(ToString::to_string);
        sample.refusal = deploys.damage.lock().clone().or(refusal);
        sample.health = ResourceHealth::judge(&facts, self.has_changed()).filter(|_| !self.host.is_all_paused());
        // The graph may just have made a file that it reads.
        if let Some(health) = sample.health.as_mut().filter(|health| health.unsettled.is_none()) {
            health.unsettled =
                block_in_place(|| index.inputs.has_arrival()).then(|| "a new file is being read".to_owned());
        }
        if let Some(health) = &mut sample.health {
            if verification.baseline.revocations.is_some() {
                health.remainder.unverified.excused = self.excused_failures(&facts);
            } else {
                health.remainder.unverified.already_failing = earlier_failures(&facts);
            }
        }
        let events = self.events.get_or_insert_with(|| control.events().follow(0).1);
        while let Ok(event) = events.try_recv() {
            let stopped = stopped_service(&event);
            sample.stopped.extend(stopped.filter(|(service, _)| !verification.baseline.ignores(service)));
        }
        // Before the soak, a service may crash because something that it needs has not been applied yet.
        if deploys.state().stage() == Some(ChangeStage::Soaking) {
            self.host.add_crashes(&mut sample, self.loaded_at, |service| verification.baseline.ignores(service)).await;
        }
        self.sample_cost = start.elapsed();
        (sample, offer)
    }

    /// The first failures that a revocation passes over.
    fn excused_failures(&self, facts: &HealthFacts) -> Vec<String> {
        let failing = facts.resources.iter().filter(|it| it.role == VerificationRole::Ignored && it.is_failing());
        let failing: Vec<_> = failing.map(|it| format!("{} is failing", it.name)).collect();
        Unverified::from_iter(self.excused_check.iter().chain(&failing)).names
    }

    fn has_changed(&self) -> bool {
        self.changes_before != Some(self.control.counters.changes())
    }

    /// Also gives the consent to these removals.
    fn facts(&self, baseline: &VerificationBaseline, removals: &[String]) -> HealthFacts {
        let (index, mut resources) = (self.control.records.index(), Vec::new());
        for vertex in self.control.snapshot().vertices {
            let Some(mut facts) = ResourceFacts::of_vertex(&vertex) else { continue };
            let is_new = (!facts.is_tried && !baseline.unverified.contains(&facts.name))
                || (facts.has_kept_refresh && self.has_changed())
                || self.with_new_sources.contains(&vertex.id);
            facts.makers = index.inputs.makers_for(&vertex.id);
            facts.role = if is_new { VerificationRole::New } else { VerificationRole::Known };
            if baseline.excuses(&facts) {
                facts.role = VerificationRole::Ignored;
            } else if (facts.state, facts.reason) == (VertexState::Held, Some(Reason::Removals))
                && removals.contains(&facts.name)
                && self.accept_removal(&facts.name)
            {
                facts.state = VertexState::Busy;
            }
            resources.push(facts);
        }
        for mut export in self.control.exchange_report.export_problems(&resources) {
            if baseline.excuses(&export) {
                export.role = VerificationRole::Ignored;
            }
            resources.push(export);
        }
        HealthFacts { conditions: self.control.conditions(), resources }
    }

    fn retry_failed(&self, verification: &VersionVerification) {
        let facts = self.facts(&verification.baseline, &verification.manifest.removals);
        let failed: BTreeSet<_> =
            verdict(&facts, Consumer::Verification).resources_with(Grade::Critical).map(|it| &it.name).collect();
        self.control.engine.recheck(|id, _| failed.contains(&id.to_string()));
    }

    /// Returns whether the confirmation is stored.
    fn accept_removal(&self, resource: &str) -> bool {
        let Some(guard) = &self.control.host.safety.removals else { return false };
        let result = block_in_place(|| {
            guard.held()?.iter().filter(|held| held.resource == resource).try_for_each(|held| guard.accept(held))
        });
        self.control.pauses.recheck_held();
        result
            .inspect_err(|error| tracing::warn!("deploy: cannot accept the removals of {}: {error}", Escaped(resource)))
            .is_ok()
    }

    async fn stop_repairs(&self, verification: &VersionVerification) {
        let deploys = &self.control.deploys;
        let why = deploys.state().last_applied.map(|offer| offer.why).unwrap_or_default();
        tracing::error!("deploy: rolling back from version {} {}", verification.manifest.number, Escaped(&why));
        *deploys.offer.lock() = None;
        self.host.stop_graph(RESTORE_POINT).await;
        if let Some(node) = deploys.mesh.node() {
            self.follower.report(&node, verification.manifest.site).await;
        }
        self.host.wait_for_cancelled_work().await;
    }

    async fn load_earlier(&self) -> Result<(), Failure> {
        let (deploys, safety) = (&self.control.deploys, &self.control.host.safety);
        safety.set_repeats_no_commands(deploys.state().trusts_earlier_commands());
        let old = deploys.state().runs.map(|manifest| (manifest.files, manifest.number));
        // The version may have changed the settings, which stop all repairs while they are wrong.
        for switch in [SiteSwitch::Load(old), SiteSwitch::CheckProgram] {
            if let Err(problem) = deploys.switch(switch).await {
                deploys.save(&StateChange::AppendReason(format!("not restored: {problem}")))?;
            }
        }
        let remark = self.host.settle_previous_graph().await;
        remark.map_or(Ok(()), |remark| deploys.save(&StateChange::AppendReason(remark)))
    }
}
