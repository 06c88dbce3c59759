//! The state machine that takes one host through a deploy: plan, apply, verify, and keep or roll back. Pure: events in,
//! actions out.
//!
//! It chooses the version and the moment, and leaves the verification and the rollback to a [`ChangeMachine`].
//!
//! `run/deploys/runner.rs` and the simulation both run it. They execute each list of actions in order. The first
//! action that yields an event ends the list, and a list without such an action yields [`DeployEvent::Done`].
//!
//! The host may crash between any two actions, and the machine then restarts from the saved state alone. So a restore
//! point is deleted only when the saved state no longer needs it, or the host stops obeying the site.

mod actions;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::change::machine::{ChangeEvent, ChangeMachine, HostStep, Protection};
use crate::content_hash::ContentHash;
use crate::deploy::records::{HostStage, OfferReport};
use crate::deploy::signed::manifest::{BundleId, DeployManifest};
use crate::deploy::signed::text::Signed;
use crate::obeyed_site::ObeyedSite;

use super::choice::{OfferedVersion, SiteOffer, time_to_wait};
use super::state::{HostDeployState, StateChange, VerificationBaseline};

pub use actions::{DeployAction, DeployEvent, DeployMoment};

/// The shortest delay before a waiting host plans a version again.
pub const WAIT_DELAY: Duration = Duration::from_secs(3);
/// The delay is this multiple of the planning time, up to 20 times [`WAIT_DELAY`].
const REPLAN_DELAY_FACTOR: u32 = 50;
/// An older plan is recomputed before the version is applied.
const PLAN_AGE_MAX: Duration = Duration::from_secs(1);
/// If a version failed on this host although its rollout completed, and the host has no other version, it retries after
/// this delay. The delay doubles up to the limit, because each attempt runs commands that a rollback does not undo.
const RETRY_DELAY: Duration = Duration::from_secs(15);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3600);

/// A version that this host has planned.
#[derive(Debug)]
struct PreparedVersion {
    known_since: Duration,
    planned_at: Duration,
    retry_at: Duration,
    report: OfferReport,
}

/// One pass over the versions that the store offers.
#[derive(Debug)]
struct OfferRound {
    offer: SiteOffer,
    /// The files of the host's last verified version of this site.
    running: Option<BundleId>,
    /// The versions that are left.
    versions: VecDeque<OfferedVersion>,
    /// The report on the last one that was dealt with.
    last: Option<OfferReport>,
    /// When to deal with the offer again if it does not change.
    delay: Option<Duration>,
}

/// The version that the host is currently considering.
#[derive(Debug)]
struct Candidate {
    round: OfferRound,
    manifest: Signed<DeployManifest>,
    is_permitted: bool,
    since: Duration,
}

#[derive(Debug, Default)]
enum Phase {
    /// The saved state determines the next step.
    #[default]
    Idle,
    Planning(Box<Candidate>),
    /// From claiming the permit to loading the version.
    Starting(Box<Candidate>),
    /// From loading the version until verification passes or fails: the stages `Applying` and `Verifying`.
    Verifying(ChangeMachine),
}

/// The deploys of one agent, from its start.
#[derive(Debug)]
pub struct DeployMachine {
    host: String,
    phase: Phase,
    prepared: BTreeMap<ContentHash, PreparedVersion>,
    /// The last report on a version that the host has not begun to apply.
    reported: Option<OfferReport>,
    /// When the host retries the completed version.
    retry_at: Option<Duration>,
}

impl DeployMachine {
    /// What an agent does before its engine starts, when it has saved [`StateChange::CountStart`].
    pub fn before_start(state: &HostDeployState) -> Option<HostStep> {
        ChangeMachine::before_start(state.stage()?)
    }

    /// The machine of this host. Its first event is [`DeployEvent::Done`].
    pub fn new(host: &str) -> Self {
        Self { host: host.to_owned(), phase: Phase::Idle, prepared: BTreeMap::new(), reported: None, retry_at: None }
    }

    /// Returns the next actions. `state` has all changes that earlier actions have saved.
    pub fn handle(&mut self, event: DeployEvent, state: &HostDeployState, now: DeployMoment) -> Vec<DeployAction> {
        match (std::mem::take(&mut self.phase), event) {
            (Phase::Verifying(change), DeployEvent::Sampled(sampled)) => {
                let (sample, offer) = *sampled;
                match offer.and_then(|offer| offer.aborted_by(state)) {
                    Some(by) => vec![DeployAction::Save(StateChange::Abort(by))],
                    None => self.follow_change(change, ChangeEvent::Sampled(Box::new(sample)), state, now),
                }
            }
            (Phase::Verifying(change), DeployEvent::Change(event)) => self.follow_change(change, event, state, now),
            (Phase::Verifying(change), _) => self.follow_change(change, ChangeEvent::Done, state, now),
            (Phase::Planning(candidate), DeployEvent::Planned(report)) => self.planned(candidate, report, now),
            (Phase::Starting(candidate), DeployEvent::Claimed(Some(baseline))) => {
                self.begin(candidate, baseline, state)
            }
            (Phase::Starting(candidate), DeployEvent::Claimed(None)) => self.skip_candidate(*candidate, now),
            (Phase::Starting(candidate), DeployEvent::Failed(why)) => {
                if let Some(prepared) = self.prepared.get_mut(&candidate.manifest.hash()) {
                    prepared.report = OfferReport::waiting(candidate.manifest.number, &why);
                    prepared.retry_at = now.elapsed + 3 * WAIT_DELAY;
                }
                ChangeMachine::abandon()
                    .map(DeployAction::Host)
                    .into_iter()
                    .chain(self.skip_candidate(*candidate, now))
                    .collect()
            }
            (Phase::Starting(_), DeployEvent::Loaded { changed, problem }) => {
                let changes = [Some(StateChange::RemoveFromBaseline(changed)), problem.map(StateChange::RollBack)];
                changes.into_iter().flatten().map(DeployAction::Save).collect()
            }
            (_, DeployEvent::Offer(offered)) => self.open_round(&offered.0, offered.1, state, now),
            (_, DeployEvent::Recheck) => {
                self.retry_at = Some(now.elapsed);
                self.prepared.values_mut().for_each(|prepared| prepared.retry_at = now.elapsed);
                self.resume(state, now)
            }
            (_, DeployEvent::NoSite) => {
                self.reported = None;
                let forget = [DeployAction::Save(StateChange::Forget), DeployAction::DiscardRestorePoints];
                forget.into_iter().chain(state.runs.is_some().then_some(DeployAction::LoadOwnGraph)).collect()
            }
            (_, DeployEvent::Failed(why)) => vec![DeployAction::Warn(why), DeployAction::AwaitOffer(Some(WAIT_DELAY))],
            _ => self.resume(state, now),
        }
    }

    fn resume(&mut self, state: &HostDeployState, now: DeployMoment) -> Vec<DeployAction> {
        if state.verification.is_some() {
            self.reported = None;
            self.retry_at = None;
        }
        self.follow_change(ChangeMachine::default(), ChangeEvent::Done, state, now)
    }

    fn follow_change(
        &mut self,
        mut change: ChangeMachine,
        event: ChangeEvent,
        state: &HostDeployState,
        now: DeployMoment,
    ) -> Vec<DeployAction> {
        let Some(open) = state.open_change(&self.host) else {
            return vec![DeployAction::AwaitOffer(Some(Duration::ZERO))];
        };
        let actions = change.handle(event, &open, now.elapsed);
        if change.is_verifying() {
            self.phase = Phase::Verifying(change);
        }
        actions.into_iter().map(DeployAction::from).collect()
    }

    fn open_round(
        &mut self,
        site: &ObeyedSite,
        offer: SiteOffer,
        state: &HostDeployState,
        now: DeployMoment,
    ) -> Vec<DeployAction> {
        if let Some(by) = offer.aborted_by(state) {
            return vec![DeployAction::Save(StateChange::Abort(by))];
        } else if state.rollback_targets.is_some() && offer.rollout.done == state.runs.as_ref().map(|runs| runs.number)
        {
            return vec![
                DeployAction::Save(StateChange::DropRollbackTargets),
                DeployAction::DiscardRestorePoints,
                DeployAction::DiscardFiles,
            ];
        }
        let mut versions = offer.versions(state, site, now.unix_ms);
        let failed = offer.failed_version(state, site, now.unix_ms);
        // Only a host without a verified version retries automatically. Any other host waits for `mgmt recheck`.
        let backoff = RETRY_DELAY.saturating_mul(2_u32.saturating_pow(state.retries.unwrap_or(0))).min(RETRY_DELAY_MAX);
        let automatic_retry = (!state.has_version()).then_some(now.elapsed + backoff);
        self.retry_at = self.retry_at.or(automatic_retry).filter(|_| failed.is_some());
        let mut delay = self.retry_at.map(|at| at.saturating_sub(now.elapsed));
        versions.extend(delay.take_if(|delay| delay.is_zero()).and(failed));
        // Retrying version 4 replaces the report that the host rolled back version 5, and the leader still needs one.
        let last = (offer.rollout.state.is_under_way() && state.refuses(offer.rollout.number))
            .then(|| OfferReport::waiting(offer.rollout.number, "the host already rolled back this version"));
        let last = last
            .filter(|last| state.last_applied.as_ref().is_some_and(|last_applied| last_applied.number != last.number));
        self.prepared.retain(|hash, _| {
            versions.iter().any(|version| version.manifest.as_ref().is_ok_and(|manifest| manifest.hash() == *hash))
        });
        let running = state.runs.as_ref().filter(|runs| runs.site == site.id).map(|runs| runs.files);
        self.continue_round(OfferRound { offer, running, versions: versions.into(), last, delay }, now)
    }

    fn continue_round(&mut self, mut round: OfferRound, now: DeployMoment) -> Vec<DeployAction> {
        while let Some(OfferedVersion { number, manifest, is_permitted }) = round.versions.pop_front() {
            match manifest {
                Ok(manifest) => {
                    return self
                        .consider(Box::new(Candidate { round, manifest, is_permitted, since: now.elapsed }), now);
                }
                Err(why) => round.last = Some(OfferReport::waiting(number, &format!("refused: {why}"))),
            }
        }
        // Keep the last `Waiting` report for the newest version, so that its reason stays visible after a stop.
        let is_still_relevant =
            |report: &OfferReport| report.number == round.offer.rollout.number && report.stage == HostStage::Waiting;
        self.reported = round.last.or(self.reported.take().filter(is_still_relevant));
        vec![DeployAction::Report(self.reported.clone()), DeployAction::AwaitOffer(round.delay)]
    }

    /// How long the host must still wait for a version; `None` without a permit.
    fn remaining_wait(&self, candidate: &Candidate, now: DeployMoment) -> Option<Duration> {
        let known_since = self.prepared.get(&candidate.manifest.hash()).map_or(now.elapsed, |known| known.known_since);
        let known_for = now.elapsed.saturating_sub(known_since);
        candidate
            .is_permitted
            .then(|| time_to_wait(&candidate.manifest, &self.host, candidate.round.running, known_for, now.unix_ms))
    }

    fn consider(&mut self, candidate: Box<Candidate>, now: DeployMoment) -> Vec<DeployAction> {
        let is_due = self.remaining_wait(&candidate, now) == Some(Duration::ZERO);
        let is_current = |known: &PreparedVersion| match known.report.stage {
            HostStage::Waiting => now.elapsed < known.retry_at,
            _ => !is_due || now.elapsed < known.planned_at + PLAN_AGE_MAX,
        };
        if self.prepared.get(&candidate.manifest.hash()).is_some_and(is_current) {
            return self.claim(candidate, now);
        }
        let plan = DeployAction::Plan(Box::new(candidate.manifest.clone()));
        self.phase = Phase::Planning(candidate);
        vec![plan]
    }

    fn planned(&mut self, candidate: Box<Candidate>, report: OfferReport, now: DeployMoment) -> Vec<DeployAction> {
        let (hash, since) = (candidate.manifest.hash(), candidate.since);
        let replan_delay = (now.elapsed.saturating_sub(since) * REPLAN_DELAY_FACTOR).clamp(WAIT_DELAY, 20 * WAIT_DELAY);
        let known_since = self.prepared.get(&hash).map_or(since, |known| known.known_since);
        self.prepared.insert(
            hash,
            PreparedVersion { known_since, planned_at: now.elapsed, retry_at: since + replan_delay, report },
        );
        self.claim(candidate, now)
    }

    /// Claims the permit for a version that is planned, if it is due.
    fn claim(&mut self, candidate: Box<Candidate>, now: DeployMoment) -> Vec<DeployAction> {
        let report = &self.prepared[&candidate.manifest.hash()].report;
        if report.stage != HostStage::Planned || self.remaining_wait(&candidate, now) != Some(Duration::ZERO) {
            return self.skip_candidate(*candidate, now);
        }
        let claim = Box::new((candidate.manifest.clone(), report.clone(), candidate.round.offer.clone()));
        self.phase = Phase::Starting(candidate);
        vec![DeployAction::Claim(claim)]
    }

    /// Continues with the next version of the round.
    fn skip_candidate(&mut self, candidate: Candidate, now: DeployMoment) -> Vec<DeployAction> {
        let prepared = &self.prepared[&candidate.manifest.hash()];
        let delay = match prepared.report.stage {
            HostStage::Waiting => Some(prepared.retry_at.saturating_sub(now.elapsed)),
            _ => self.remaining_wait(&candidate, now).map(|wait| if wait.is_zero() { WAIT_DELAY / 3 } else { wait }),
        };
        let delay = candidate.round.delay.into_iter().chain(delay).min();
        self.continue_round(OfferRound { last: Some(prepared.report.clone()), delay, ..candidate.round }, now)
    }

    fn begin(
        &mut self,
        candidate: Box<Candidate>,
        baseline: VerificationBaseline,
        state: &HostDeployState,
    ) -> Vec<DeployAction> {
        let (manifest, report) = (candidate.manifest.clone(), self.prepared[&candidate.manifest.hash()].report.clone());
        let permit = candidate.round.offer.permit.as_ref();
        let has_short_soak = permit.is_some_and(|permit| permit.number == manifest.number && permit.has_short_soak);
        let baseline = VerificationBaseline { has_short_soak, ..baseline };
        self.phase = Phase::Starting(candidate);
        let make_room = match state.runs.as_ref().filter(|_| state.rollback_targets.is_some()) {
            Some(runs) => DeployAction::ShelveRestorePoint(runs.hash()),
            None => DeployAction::DiscardRestorePoints,
        };
        let protection = if report.changes > 0 { Protection::Rescue } else { Protection::RestorePoint };
        let begin = DeployAction::Save(StateChange::Begin(Box::new((manifest, report, baseline))));
        [make_room]
            .into_iter()
            .chain(ChangeMachine::prepare(protection).into_iter().map(DeployAction::Host))
            .chain([begin, DeployAction::LoadNewVersion])
            .collect()
    }
}
