//! A host whose agent runs the real machine of deploys, on a stepped clock. It can crash between any two actions.

use std::collections::VecDeque;
use std::time::Duration;

use mgmt_agent::change::machine::{ChangeEvent, HostStep, VerificationSample};
use mgmt_agent::change::verification::{ReachOutcome, ResourceHealth};
use mgmt_agent::deploy::host::choice::SiteOffer;
use mgmt_agent::deploy::host::labels::PinnedLabels;
use mgmt_agent::deploy::host::machine::{DeployAction, DeployEvent, DeployMachine, DeployMoment};
use mgmt_agent::deploy::host::state::{HostAttributes, HostDeployState, StateChange, VerificationBaseline};
use mgmt_agent::deploy::records::{HostPermit, HostReport, HostStage, OfferReport};
use mgmt_agent::deploy::signed::command::OperatorCommand;
use mgmt_agent::deploy::signed::manifest::DeployManifest;
use mgmt_agent::deploy::signed::text::Signed;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::verdict::{HealthFacts, ResourceFacts};
use mgmt_engine::reason::Reason;
use mgmt_site::host_choice::HostLabels;

use super::signers::START_MS;
use super::simulated_disk::SimulatedDisk;

/// More actions in one second mean that the machine spins.
const ACTIONS_PER_SECOND_MAX: usize = 100;

/// A version of the operator.
pub(crate) struct SimulatedVersion {
    pub(crate) manifest: Signed<DeployManifest>,
    /// It fails on the hosts whose names are not below this one.
    pub(crate) breaks_from: Option<String>,
}

/// What a host sees in one second.
pub(crate) struct HostSurroundings<'s> {
    pub(crate) now: u64,
    pub(crate) site: &'s ObeyedSite,
    pub(crate) offer: SiteOffer,
    /// All versions, from number 1.
    pub(crate) versions: &'s [SimulatedVersion],
}

/// What a crash ends.
pub(crate) struct SimulatedAgent {
    machine: DeployMachine,
    actions: VecDeque<DeployAction>,
    /// The second in which the first of them became due.
    due_since: u64,
    seen: Option<SiteOffer>,
    unverified: Option<OfferReport>,
}

#[derive(Default)]
pub(crate) struct SimulatedHost {
    pub(crate) name: String,
    pub(crate) group: usize,
    pub(crate) is_master: bool,
    pub(crate) lies: bool,
    pub(crate) lacks_secret: bool,
    /// Why `exec[job]`, which every version changes, is not repaired. `file[report]` reads a file that it makes.
    pub(crate) job: Option<Reason>,
    /// Why `file[data]` is not repaired in the first seconds of a trial.
    pub(crate) passing: Option<Reason>,
    pub(crate) is_rechecked: bool,
    /// The seconds in which it has begun a version that had failed here.
    pub(crate) retried_at: Vec<u64>,
    pub(crate) state: HostDeployState,
    pub(crate) pinned: PinnedLabels,
    pub(crate) disk: Option<SimulatedDisk>,
    pub(crate) agent: Option<SimulatedAgent>,
    pub(crate) has_rescue: bool,
    /// The number of actions so far, and the numbers before which the agent crashes.
    pub(crate) actions: usize,
    pub(crate) crashes_at: Vec<usize>,
    pub(crate) off_until: u64,
    pub(crate) cut_until: u64,
    pub(crate) paused_until: u64,
    pub(crate) heard_at: u64,
    /// Its records in the store. The permit has the second at which this leader first saw it.
    pub(crate) report: HostReport,
    pub(crate) permit: Option<(HostPermit, u64)>,
    pub(crate) label_commands: Vec<Signed<OperatorCommand>>,
    /// The labels that the operator has given it.
    pub(crate) given_labels: HostLabels,
}

impl SimulatedHost {
    pub(crate) fn crash(&mut self) {
        self.agent = None;
        self.disk.iter_mut().for_each(SimulatedDisk::crash);
    }

    pub(crate) fn offer_report(&self, number: u64, stage: HostStage) -> OfferReport {
        OfferReport { stage, changes: self.group, group: self.group.to_string(), ..OfferReport::waiting(number, "") }
    }

    fn start_agent(&mut self, now: u64) -> SimulatedAgent {
        self.state.apply(&StateChange::CountStart, START_MS + 1000 * now);
        if let Some(disk) = &mut self.disk {
            if let Some(step) = DeployMachine::before_start(&self.state) {
                disk.perform(&DeployAction::Host(step), &self.state);
            }
            disk.load(&self.state);
        }
        let machine = DeployMachine::new(&self.name);
        SimulatedAgent { machine, actions: VecDeque::new(), due_since: now, seen: None, unverified: None }
    }

    /// Runs the agent until it waits or crashes.
    pub(crate) fn step(&mut self, world: &HostSurroundings<'_>) {
        let mut agent = self.agent.take().unwrap_or_else(|| self.start_agent(world.now));
        let moment = DeployMoment { elapsed: Duration::from_secs(world.now), unix_ms: START_MS + 1000 * world.now };
        let mut event = DeployEvent::Done;
        for _ in 0..ACTIONS_PER_SECOND_MAX {
            if agent.actions.is_empty() {
                agent.actions = agent.machine.handle(event, &self.state, moment).into();
            }
            let action = agent.actions[0].clone();
            if self.must_wait(&action, &agent, world) {
                self.write_report(&agent, world);
                self.agent = Some(agent);
                return;
            }
            self.actions += 1;
            if self.crashes_at.contains(&self.actions) {
                return self.crash();
            } else if let Some(disk) = &mut self.disk {
                disk.work();
                disk.perform(&action, &self.state);
            }
            event = self.perform(action, &mut agent, world);
            agent.actions.drain(..if matches!(event, DeployEvent::Done) { 1 } else { agent.actions.len() });
            agent.due_since = world.now;
            let is_changing =
                self.state.verification.as_ref().is_some_and(|verification| !verification.is_rolling_back)
                    && self.group > 0;
            assert!(self.has_rescue || !is_changing, "{} is on trial without its rescue", self.name);
        }
        panic!("the machine of {} never waits", self.name);
    }

    fn must_wait(&self, action: &DeployAction, agent: &SimulatedAgent, world: &HostSurroundings<'_>) -> bool {
        let waited = Duration::from_secs(world.now - agent.due_since);
        match action {
            DeployAction::AwaitOffer(delay) => {
                let is_known = agent.seen.as_ref() == Some(&world.offer) && !self.is_rechecked;
                world.now < self.cut_until || (is_known && delay.is_none_or(|delay| waited < delay))
            }
            DeployAction::Host(HostStep::Sample(delay)) => waited < *delay,
            _ => false,
        }
    }

    fn write_report(&mut self, agent: &SimulatedAgent, world: &HostSurroundings<'_>) {
        if world.now < self.cut_until {
            return;
        } else if let Some(trust) = &self.state.trust {
            self.pinned.obey(&self.name, trust, &self.label_commands);
        }
        let lack = self.state.lacking.first().cloned();
        let standing = HostAttributes {
            labels: self.pinned.labels.clone(),
            pinned: self.pinned.clone(),
            lack,
            ..HostAttributes::default()
        };
        self.report = self.state.report(world.site.id, agent.unverified.clone(), standing);
        let is_verified = self.report.offer.as_ref().is_some_and(|offer| offer.stage == HostStage::Verified);
        assert!(!(is_verified && self.lacks_secret), "{} is good without its secret", self.name);
        if let Some(good) = self.report.offer.as_ref().filter(|_| is_verified) {
            let unverified = self.job.map_or(&[][..], |_| &["exec[job]", "file[report]"]);
            assert_eq!(good.unverified.names, unverified, "{} hides what it has not tried", self.name);
        }
    }

    fn perform(
        &mut self,
        action: DeployAction,
        agent: &mut SimulatedAgent,
        world: &HostSurroundings<'_>,
    ) -> DeployEvent {
        let is_cut_off = world.now < self.cut_until;
        match action {
            DeployAction::AwaitOffer(_) if std::mem::take(&mut self.is_rechecked) => return DeployEvent::Recheck,
            DeployAction::AwaitOffer(_) => {
                agent.seen = Some(world.offer.clone());
                return DeployEvent::Offer(Box::new((world.site.clone(), world.offer.clone())));
            }
            DeployAction::Report(offer) => agent.unverified = offer,
            DeployAction::Plan(manifest) => {
                let stage = if world.now < self.paused_until { HostStage::Waiting } else { HostStage::Planned };
                return DeployEvent::Planned(self.offer_report(manifest.number, stage));
            }
            DeployAction::Claim(claim) if is_cut_off || claim.2 != world.offer => return DeployEvent::Claimed(None),
            DeployAction::Claim(claim) => {
                (self.report.offer, agent.unverified) =
                    (Some(OfferReport { stage: HostStage::Applying, ..claim.1 }), None);
                return DeployEvent::Claimed(Some(VerificationBaseline::default()));
            }
            DeployAction::Save(change) => {
                if let StateChange::Begin(begun) = &change {
                    let (name, new) = (&self.name, &begun.0);
                    assert!(world.versions.iter().any(|own| own.manifest == *new), "{name} takes a forged version");
                    assert!(self.state.runs.iter().all(|runs| runs.number < new.number), "{name} takes an older one");
                    if !self.state.is_new(new) {
                        assert_eq!(
                            world.offer.rollout.done,
                            Some(new.number),
                            "{name} repeats a version that is not done"
                        );
                        self.retried_at.push(world.now);
                    }
                } else if let StateChange::Pass(_) = change {
                    assert_eq!(self.obstacles(world), [None; 2], "{} is good with a resource that is not", self.name);
                }
                self.state.apply(&change, START_MS + 1000 * world.now);
            }
            DeployAction::Host(HostStep::ArmRescue) => self.has_rescue = true,
            DeployAction::Host(HostStep::DisarmRescue) => self.has_rescue = false,
            DeployAction::LoadNewVersion => return DeployEvent::Loaded { changed: Default::default(), problem: None },
            DeployAction::Host(HostStep::Sample(_)) => return DeployEvent::Sampled(Box::new(self.sample(world))),
            DeployAction::Host(HostStep::RunChecks) => return DeployEvent::Change(ChangeEvent::Checked(Ok(()))),
            DeployAction::Host(HostStep::CallMembers) => return DeployEvent::Change(ChangeEvent::Called(!is_cut_off)),
            DeployAction::Host(HostStep::ProbeReach) if is_cut_off => {
                return DeployEvent::Change(ChangeEvent::Probed(ReachOutcome::Silent, None));
            }
            DeployAction::Host(HostStep::ProbeReach) => {
                return DeployEvent::Change(ChangeEvent::Probed(ReachOutcome::Reached, None));
            }
            DeployAction::Host(HostStep::CheckProgram) => {
                return DeployEvent::Change(ChangeEvent::ProgramChecked(Ok(false)));
            }
            _ => {}
        }
        DeployEvent::Done
    }

    /// The reasons of `svc[app]` and `file[data]`.
    fn obstacles(&self, world: &HostSurroundings<'_>) -> [Option<Reason>; 2] {
        let verification = self.state.verification.as_ref().expect("samples belong to a trial");
        let version = world.versions.iter().find(|version| version.manifest == verification.manifest).unwrap();
        let fails = version.breaks_from.as_ref().is_some_and(|first| *first <= self.name);
        let failures = [Reason::Failed, Reason::Unfinished, Reason::ReportedOnlyError, Reason::UnknownKey];
        let is_early =
            START_MS + 1000 * world.now < verification.began_ms + verification.manifest.policy.soak_ms + 5000;
        [fails.then_some(failures[self.group]), self.passing.filter(|_| is_early)]
    }

    fn sample(&self, world: &HostSurroundings<'_>) -> (VerificationSample, Option<SiteOffer>) {
        let [app, data] = self.obstacles(world);
        let reasons = [
            ("svc[app]", app),
            ("file[data]", data),
            ("exec[job]", self.job),
            ("file[key]", self.lacks_secret.then_some(Reason::Secret)),
        ];
        let resource = |name: &str, reason| ResourceFacts::new(name.to_owned(), reason);
        let mut resources: Vec<_> =
            reasons.into_iter().filter_map(|(name, reason)| Some(resource(name, Some(reason?)))).collect();
        let makers = vec!["exec[job]".to_owned()];
        resources
            .extend(self.job.map(|_| ResourceFacts { makers, ..resource("file[report]", Some(Reason::HostFile)) }));
        resources.extend(self.disk.as_ref().filter(|disk| !disk.is_settled()).map(|_| resource("file[conf]", None)));
        let health = ResourceHealth::judge(&HealthFacts { conditions: Vec::new(), resources }, true);
        let offer = (world.now >= self.cut_until).then(|| world.offer.clone());
        (VerificationSample { health, ..VerificationSample::default() }, offer)
    }
}
