//! Runs this host's [`DeployMachine`]: it follows the site, and hands the steps of a change to the [`ChangeExecutor`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;
use mgmt_base::time::unix_ms;
use mgmt_base::verdict::{Consumer, Grade, verdict};
use mgmt_engine::Id;
use mgmt_engine::graph::diff::changed_declarations;
use tokio::task::block_in_place;
use tokio::time::Instant;

use super::follower::SiteFollower;
use super::planning::restarted_service;
use crate::change::checks::{CheckFailure, run_check, run_checks};
use crate::change::login_groups::LoginGroups;
use crate::change::machine::{ChangeEvent, ChangeStage, HostStep};
use crate::change::rescue::Rescue;
use crate::change::verification::VerificationPolicy;
use crate::content_hash::ContentHash;
use crate::deploy::agent_state::{HostDeploys, RetryRequest};
use crate::deploy::host::choice::SiteOffer;
use crate::deploy::host::directory::RESTORE_POINT;
use crate::deploy::host::machine::{DeployAction, DeployEvent, DeployMachine, DeployMoment};
use crate::deploy::host::reach::{reach_before, ssh_ports};
use crate::deploy::host::state::{HostDeployState, StateChange, VerificationBaseline, VersionVerification};
use crate::deploy::records::{HostStage, OfferReport, Unverified};
use crate::deploy::signed::keys::KeyRight;
use crate::deploy::signed::manifest::{BLOCKING_CHECK_REMEDY, CheckTime, DeployManifest};
use crate::deploy::signed::text::Signed;
use crate::prune::AccessEffects;
use crate::run::changes::executor::{ChangeExecutor, ChangeTerms};
use crate::run::changes::front::deploy::DeployFront;
use crate::run::changes::sampler::{ChangeSampler, ChangeStart};
use crate::run::running_graph::RunningGraph;
use crate::run::site_switch::SiteSwitch;

/// After a report has failed, verification continues this long without one.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct DeployRunner {
    running: Arc<RunningGraph>,
    deploys: Arc<HostDeploys>,
    rescue: Option<Rescue>,
    follower: SiteFollower,
    /// Those of the version that was claimed last.
    front: DeployFront,
    executor: ChangeExecutor<ChangeSampler>,
    report_at: Instant,
    /// What witnesses have reached before this version. A claim that is repeated makes no new connections.
    reached: Option<(ContentHash, VerificationBaseline)>,
    /// What each planned version does to access, by the hash of its manifest.
    planned_access: BTreeMap<ContentHash, AccessEffects>,
    /// The last version whose rolling restart this process has begun.
    restarted_for: Option<ContentHash>,
}

/// The hash of the check that has kept the host from a version, if it still fails. A plan runs no other check, because
/// those of the planned version are not signed yet.
pub(super) async fn repeat_blocking_check(deploys: &HostDeploys) -> Option<ContentHash> {
    let check = deploys.blocking_check.lock().clone()?;
    run_check(&check).await.is_err().then(|| ContentHash::of(&check))
}

impl DeployRunner {
    pub(super) fn new(follower: SiteFollower, rescue: Option<Rescue>) -> Self {
        let running = Arc::clone(&follower.running);
        let deploys = Arc::clone(&follower.deploys);
        let sampler = ChangeSampler::new(&running, ChangeStart::Restart);
        Self {
            front: DeployFront::new(&running, &deploys, AccessEffects::default()),
            executor: ChangeExecutor::new(sampler, &running.state_dir, rescue.clone()),
            running,
            deploys,
            rescue,
            follower,
            report_at: Instant::now(),
            reached: None,
            planned_access: BTreeMap::new(),
            restarted_for: None,
        }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(mut self) {
        let start = Instant::now();
        let mut event = DeployEvent::Done;
        let mut machine = DeployMachine::new(&self.running.hostname);
        loop {
            let state = if self.deploys.applies_versions { self.deploys.state() } else { HostDeployState::default() };
            let actions = machine.handle(event, &state, DeployMoment { elapsed: start.elapsed(), unix_ms: unix_ms() });
            event = DeployEvent::Done;
            for action in actions {
                event = Box::pin(self.perform(action)).await.unwrap_or_else(|it| DeployEvent::Failed(it.to_string()));
                if !matches!(event, DeployEvent::Done) {
                    break;
                }
            }
        }
    }

    async fn perform(&mut self, action: DeployAction) -> Result<DeployEvent, Failure> {
        let running = Arc::clone(&self.running);
        let deploys = Arc::clone(&self.deploys);
        let directory = &deploys.directory;
        let on_disk = |change: &dyn Fn() -> std::io::Result<()>| {
            block_in_place(change).map_err(|error| Failure::path("write", &directory.path(RESTORE_POINT), &error))
        };
        match action {
            DeployAction::AwaitOffer(delay) => {
                running.host.safety.restarts.request(None);
                deploys.retry.lock().take_if(|it| *it == RetryRequest::Begun && delay != Some(Duration::ZERO));
                return self.follower.await_offer(delay).await;
            }
            DeployAction::Report(offer) => {
                self.judge_arrivals().await?;
                self.follower.report_offer(offer).await;
            }
            DeployAction::Warn(why) => running
                .set_warning("deploy", Some(format!("deploy: {why}. Fix the cause; the agent retries automatically"))),
            DeployAction::Plan(manifest) => {
                let (report, access) = self.follower.plan(&manifest).await;
                self.planned_access.insert(manifest.hash(), access);
                return Ok(DeployEvent::Planned(report));
            }
            DeployAction::Claim(claim) => {
                return self.claim(&claim.0, &claim.1, &claim.2).await.map(DeployEvent::Claimed);
            }
            DeployAction::Save(mut change) => {
                if let StateChange::Pass(remainder) = &mut change {
                    let unloaded = block_in_place(|| ChangeSampler::unloaded_files(&running));
                    let unloaded = Vec::from_iter(unloaded.iter().map(ToString::to_string));
                    remainder.unverified.names.extend(Unverified::from_iter(&unloaded).names);
                }
                deploys.save(&change)?;
                if matches!(change, StateChange::Pass(_)) && deploys.state().runs.is_some_and(|it| !it.is_rollback()) {
                    block_in_place(|| directory.restored_access().keep_version(&self.front.access));
                }
                self.announce(&change);
            }
            DeployAction::ShelveRestorePoint(version) => on_disk(&|| directory.shelve_restore_point(version))?,
            DeployAction::DiscardRestorePoints => on_disk(&|| directory.discard_restore_points())?,
            DeployAction::DiscardFiles if let Some(node) = deploys.mesh.node() => deploys.tidy(&node).await,
            DeployAction::DiscardFiles => {}
            DeployAction::LoadNewVersion => return Ok(self.load_for_verification().await),
            DeployAction::Host(step) => return self.perform_step(step).await,
            DeployAction::LoadOwnGraph => {
                let loaded = running.switch(SiteSwitch::Load(None)).await;
                loaded.err().iter().for_each(|why| tracing::debug!("deploy: cannot run the local graph: {why}"));
            }
        }
        Ok(DeployEvent::Done)
    }

    /// Also keeps the store informed, and reads whether the version was aborted.
    async fn perform_step(&mut self, step: HostStep) -> Result<DeployEvent, Failure> {
        if let HostStep::Sample(_) = step {
            self.begin_restart()?;
        } else if step == HostStep::StopRepairs {
            let OfferReport { number, why, .. } =
                self.deploys.state().last_applied.unwrap_or(OfferReport::waiting(0, ""));
            tracing::error!("deploy: rolling back from version {number} {}", Escaped(&why));
            *self.deploys.offer.lock() = None;
            self.exchange_with_store().await;
        }
        Ok(match self.executor.perform(step, &mut self.front).await? {
            ChangeEvent::Done => DeployEvent::Done,
            ChangeEvent::Sampled(sample) => DeployEvent::Sampled(Box::new((*sample, self.exchange_with_store().await))),
            event => DeployEvent::Change(event),
        })
    }

    async fn exchange_with_store(&mut self) -> Option<SiteOffer> {
        let node = self.deploys.mesh.node().filter(|_| Instant::now() >= self.report_at)?;
        let site = self.deploys.obedience()?;
        let offer = self.deploys.read_offer(&node, &site).ok();
        if !self.follower.report(&node, site.id).await {
            self.report_at = Instant::now() + REPORT_INTERVAL;
        }
        offer
    }

    /// Writes a step that was made into the log and the history.
    fn announce(&self, change: &StateChange) {
        let state = self.deploys.state();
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
                self.running.records.note_refusal("deploy", &format!("rolled back from version {number} {why}"));
                return tracing::info!("deploy: version {number} will not be retried unless its rollout completes");
            }
            _ => return,
        };
        tracing::info!("deploy: {}", Escaped(&text));
        self.running.records.note("deploy", text);
    }

    /// The first failure of the checks that a version has at this time.
    async fn failing_check(&self, manifest: &DeployManifest, time: CheckTime) -> Option<CheckFailure> {
        run_checks(&self.front.checks(manifest, time, false), Instant::now()).await.map(|(failure, _)| failure)
    }

    /// `None` if the permit has changed.
    async fn claim(
        &mut self,
        manifest: &Signed<DeployManifest>,
        report: &OfferReport,
        offer: &SiteOffer,
    ) -> Result<Option<VerificationBaseline>, Failure> {
        let running = &self.running;
        let deploys = &self.deploys;
        self.front =
            DeployFront::new(running, deploys, self.planned_access.get(&manifest.hash()).cloned().unwrap_or_default());
        self.restarted_for = None;
        // A new host had nothing revoked. The warning waits until a right is in effect.
        if manifest.is_rollback() && deploys.state().has_version() {
            block_in_place(|| deploys.directory.restored_access().add_manual_rollback(&self.front.access));
        }
        let revocations = self.front.access.revocations.clone();
        if revocations.is_none() {
            let failure = self.failing_check(manifest, CheckTime::BeforeChange).await;
            *deploys.blocking_check.lock() = failure.as_ref().map(|failure| failure.command.clone());
            if let Some(why) = failure {
                return Err(Failure::new(
                    Exit::Failed,
                    format!("{why} before any change was made: {BLOCKING_CHECK_REMEDY}"),
                ));
            }
        }
        let Some(node) = deploys.mesh.node() else { return Ok(None) };
        if self.reached.as_ref().is_none_or(|(hash, _)| *hash != manifest.hash()) {
            let accepts_lockout = offer.rollout.number == manifest.number && offer.rollout.logins.accepts_lockout;
            let mut ports = if accepts_lockout { BTreeSet::new() } else { ssh_ports().await };
            ports.extend(&manifest.policy.reach);
            self.reached = Some((manifest.hash(), reach_before(&node, ports).await));
        }
        let account = deploys.logins.account(manifest.hash());
        let login_groups = LoginGroups::of_operator(&running.host.accounts, account.as_deref())?;
        *deploys.offer.lock() = Some(OfferReport { stage: HostStage::Applying, ..report.clone() });
        let is_claimed = self.follower.claim(&node, manifest.site, offer).await;
        *deploys.offer.lock() = None;
        let Some((_, reached)) = self.reached.take_if(|_| is_claimed) else { return Ok(None) };
        let mut resources = deploys.state().baseline(running.health().resources.iter());
        resources.revocations = revocations;
        resources.host = ChangeSampler::host_before(running);
        let sampler = ChangeSampler::new(running, ChangeStart::Switch);
        self.executor = ChangeExecutor::new(sampler, &running.state_dir, self.rescue.clone());
        let has_login = deploys.logins.is_present(manifest.hash());
        Ok(Some(VerificationBaseline { resources, has_login, login_groups, ..reached }))
    }

    /// Ends the wait for secrets and files when they have come, and the host would pass its trial with them.
    async fn judge_arrivals(&mut self) -> Result<(), Failure> {
        let running = &self.running;
        let state = self.deploys.state();
        self.follower.late_failure = None;
        let has_all =
            !state.lacking.is_empty() && running.exchange_report.graph_exchange().lack(&state.lacking).is_none();
        let Some(manifest) = state.runs.filter(|_| has_all) else { return Ok(()) };
        let policy = VerificationPolicy::for_deploy(Duration::ZERO, Duration::ZERO, None);
        let baseline = state.last_baseline.unwrap_or_default().resources;
        let terms = ChangeTerms { policy, baseline, checks: Vec::new(), removals: Vec::new() };
        let facts = self.executor.graph.judge(&terms).facts;
        let verdict = verdict(&facts, Consumer::Verification);
        if verdict.grade() > Grade::Unverified {
            let stuck =
                verdict.resources.first().filter(|(grade, it)| *grade > Grade::Unverified && it.reason.is_some());
            let refusal = verdict.conditions.first().map(|(_, it)| it.to_string());
            self.follower.late_failure = refusal.or(stuck.map(|(_, it)| it.to_string()));
        } else if let Some(failure) = self.failing_check(&manifest, CheckTime::AfterChange).await {
            self.follower.late_failure = Some(failure.to_string());
        } else {
            let unverified = verdict.resources_with(Grade::Unverified).map(|it| &it.name).collect();
            self.deploys.save(&StateChange::InputsArrived(unverified))?;
            running.records.note("deploy", format!("version {} is now healthy", manifest.number));
        }
        Ok(())
    }

    async fn load_for_verification(&mut self) -> DeployEvent {
        let running = &self.running;
        let manifest = self.front.verification().manifest;
        let old_graph = running.engine.graph();
        // The machine plans each version again right before it claims the permit.
        self.planned_access.clear();
        let loaded = running.switch(SiteSwitch::Load(Some((manifest.files, manifest.number)))).await;
        let sampler = &mut self.executor.graph;
        sampler.redeclared = changed_declarations(&old_graph, &running.engine.graph());
        let files = || block_in_place(|| self.deploys.changed_files(manifest.files));
        let readers = running.records.index().inputs.readers_of(&self.deploys.directory.path("site"), files);
        sampler.with_new_sources = &readers - &sampler.redeclared;
        let changed = sampler.redeclared.iter().map(Id::to_string).collect();
        DeployEvent::Loaded { changed, problem: loaded.err().map(|failure| failure.to_string()) }
    }

    /// Begins the version's rolling restart. An agent that crashed while applying the version begins it again.
    fn begin_restart(&mut self) -> Result<(), Failure> {
        let running = &self.running;
        let state = self.deploys.state();
        let Some(VersionVerification { manifest, .. }) = &state.verification else { return Ok(()) };
        let is_due = state.stage() == Some(ChangeStage::Applying) && self.restarted_for != Some(manifest.hash());
        let (Some(restart), true) = (&manifest.restart, is_due) else { return Ok(()) };
        self.restarted_for = Some(manifest.hash());
        let index = running.records.index();
        let Some(service) = restarted_service(running, restart, &index) else { return Ok(()) };
        // A rollback cannot undo a restart. It would only restart the service again.
        if state.runs.as_ref().is_some_and(|runs| runs.files == manifest.files) {
            running.host.safety.restore_point.close();
        }
        running.host.safety.restarts.request(service.object.as_deref().map(str::to_owned));
        running.engine.refresh(|id| *id == service.id.0);
        self.executor.graph.redeclared.insert(service.id.0.clone());
        self.deploys.save(&StateChange::RemoveFromBaseline([service.id.0.to_string()].into()))
    }
}
