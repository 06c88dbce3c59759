//! Decides which hosts may apply a version now, and when its rollout ends. Pure.
//!
//! A host gets at most one permit, and each permit expires. So every rollout ends, whatever the hosts report.

mod serving;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mgmt_base::time::rough_duration;

use crate::deploy::records::{
    DeployWave, HostPermit, HostReport, HostService, HostStage, LoginState, PlannedStop, Rollout, RolloutState,
};
use crate::deploy::signed::command::DeployDecision;
use crate::deploy::signed::manifest::{DeployManifest, StopAfter};

use serving::{ServicePools, Turn};

/// A host that is silent for this long before it starts counts as offline. The rollout skips it, unless it is the
/// canary.
pub const OFF_AFTER: Duration = Duration::from_secs(30);
/// A host that is silent for this long during verification counts as failed. By then, a host that is cut off from the
/// mesh has rolled back.
pub const LOST_AFTER: Duration = Duration::from_secs(120);
/// How long hosts may take to fetch a version and to plan it.
const REPORT_WAIT: Duration = Duration::from_secs(120);
/// The most permits in one decision, so that they fit into a transaction.
const PERMITS_MAX: usize = 200;

/// What the leader knows of a host that obeys the site.
#[derive(Debug, Clone)]
pub struct RolloutHost {
    pub name: String,
    pub is_master: bool,
    /// How long it has been silent.
    pub silent: Duration,
    pub report: HostReport,
    pub service: HostService,
    /// Its permit for this version, and for how long this leader has known it.
    pub permit: Option<(HostPermit, Duration)>,
}

/// A decision of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RolloutStep {
    /// The rollout after this decision.
    pub rollout: Rollout,
    /// The permits that are new or closed.
    pub permits: BTreeMap<String, HostPermit>,
}

/// A host's progress, as the leader judges it from the host's report, its permit and its silence.
#[derive(Debug, Clone, PartialEq, Eq)]
enum HostProgress {
    /// The host has not reported its plan yet.
    Pending,
    /// The host has planned the version, and needs a permit.
    Ready,
    /// The host has a permit, and has not finished verification.
    Active,
    Verified,
    Failed(String),
    /// The rollout does not wait for this host: it is offline, is waiting, or failed before an operator continued. The
    /// host tries the version after the rollout completes.
    Skipped(String),
}

impl RolloutHost {
    fn runs(&self, number: u64) -> bool {
        self.report.runs.is_some_and(|(runs, _)| runs == number)
    }

    /// Whether the host shows that the version works.
    fn is_proof(&self, progress: &HostProgress) -> bool {
        *progress == HostProgress::Verified && !self.service.is_out_of_service()
    }

    fn group(&self, number: u64) -> Option<&str> {
        let reported =
            self.report.offer_of(number).filter(|offer| offer.stage != HostStage::Waiting).map(|offer| &offer.group);
        self.permit.as_ref().map(|(permit, _)| &permit.group).or(reported).map(String::as_str)
    }

    fn progress(&self, manifest: &DeployManifest, rollout_age: Duration) -> HostProgress {
        let (name, offer, policy) = (&self.name, self.report.offer_of(manifest.number), &manifest.policy);
        let (stage, why) = (offer.map(|offer| offer.stage), offer.map_or("", |offer| &offer.why));
        let age = match &self.permit {
            Some(_) if stage == Some(HostStage::Verified) => return HostProgress::Verified,
            Some((permit, age)) if permit.is_open => Some(*age),
            Some(_) if stage == Some(HostStage::Waiting) => {
                return HostProgress::Skipped(format!("{name} is waiting: {why}"));
            }
            Some(_) => return HostProgress::Skipped(format!("{name} was skipped")),
            None => None,
        };
        let is_overdue = age.is_some_and(|age| age > policy.limit() + policy.soak() + LOST_AFTER);
        match (stage, age) {
            (Some(HostStage::RollingBack | HostStage::RolledBack), Some(_)) => {
                let version = self
                    .report
                    .runs
                    .map_or_else(|| "its local graph".to_owned(), |(number, _)| format!("version {number}"));
                HostProgress::Failed(format!("{name} rolled back to {version} {why}"))
            }
            (Some(HostStage::Applying | HostStage::Verifying), Some(_)) if self.silent >= LOST_AFTER => {
                HostProgress::Failed(format!(
                    "{name} started applying the version, and has not responded for {}",
                    rough_duration(self.silent.as_secs() * 1000)
                ))
            }
            (Some(HostStage::Applying | HostStage::Verifying), Some(_)) if is_overdue => {
                HostProgress::Failed(format!("{name} did not become healthy within the time limit"))
            }
            (Some(HostStage::Applying | HostStage::Verifying), Some(_)) => HostProgress::Active,
            (Some(HostStage::Waiting), _) => HostProgress::Skipped(format!("{name} is waiting: {why}")),
            _ if self.silent >= OFF_AFTER => HostProgress::Skipped(format!("{name} is offline")),
            (_, Some(_)) if is_overdue => HostProgress::Skipped(format!("{name} has not started")),
            (_, Some(_)) => HostProgress::Active,
            (Some(HostStage::Planned), None) => HostProgress::Ready,
            (None, None) if rollout_age < REPORT_WAIT => HostProgress::Pending,
            (_, None) => HostProgress::Skipped(format!("{name} has not reported that it is ready")),
        }
    }
}

struct RolloutPlanner<'r> {
    manifest: &'r DeployManifest,
    hosts: Vec<(&'r RolloutHost, HostProgress)>,
    /// The groups in which a host passed verification, and is in service. A host that gets no requests proves little.
    verified_groups: BTreeSet<&'r str>,
    pools: ServicePools<'r>,
    step: RolloutStep,
}

/// Decides the next step of a rollout that is in progress or halted. `rollout_age` is the time since this leader first
/// saw the rollout, or an operator's last decision about it.
pub fn decide_rollout(
    manifest: &DeployManifest,
    rollout: &Rollout,
    hosts: &[RolloutHost],
    rollout_age: Duration,
) -> RolloutStep {
    let mut planner = RolloutPlanner::new(manifest, rollout, hosts, rollout_age);
    (planner.step.rollout.state, planner.step.rollout.why) = planner.advance();
    let rollout = &mut planner.step.rollout;
    match rollout.state {
        RolloutState::Halted if rollout_age > manifest.policy.limit() => rollout.state = RolloutState::Stopped,
        RolloutState::Done => rollout.done = Some(rollout.number),
        RolloutState::InProgress | RolloutState::Halted | RolloutState::Stopped => {}
    }
    planner.step
}

/// Applies the decision of a person.
///
/// # Errors
/// The decision does not fit the state of the deploy.
pub fn apply_decision(
    manifest: &DeployManifest,
    rollout: &Rollout,
    hosts: &[RolloutHost],
    decision: DeployDecision,
    by: &str,
) -> Result<RolloutStep, String> {
    let (mut planner, number) = (RolloutPlanner::new(manifest, rollout, hosts, Duration::ZERO), rollout.number);
    let (state, why) = match (decision, rollout.state) {
        (_, RolloutState::Done) => {
            return Err(format!(
                "the deploy of version {number} is already complete. To redeploy an earlier version, run `mgmt \
                 deploy rollback NUMBER`"
            ));
        }
        _ if rollout.abort.is_some() => return Err(format!("version {number} was rolled back: deploy a new version")),
        (DeployDecision::Stop, RolloutState::Stopped) => {
            return Err(format!("the deploy of version {number} is already stopped: {}", rollout.why));
        }
        (DeployDecision::Continue, RolloutState::InProgress) if !rollout.awaits_operator() => {
            return Err(format!("the deploy of version {number} is already in progress"));
        }
        (DeployDecision::Stop, _) => (RolloutState::Stopped, format!("requested by {by}")),
        (DeployDecision::RollBack, _) => (RolloutState::Stopped, format!("aborted by {by}")),
        (DeployDecision::Continue, _) => {
            planner.close_permits(|progress| matches!(progress, HostProgress::Failed(_) | HostProgress::Skipped(_)));
            let is_unavailable = |(_, progress): &(_, HostProgress)| {
                matches!(progress, HostProgress::Failed(_) | HostProgress::Skipped(_))
            };
            if rollout.wave == DeployWave::Canary && planner.canary().is_none_or(is_unavailable) {
                planner.step.rollout.wave = DeployWave::Tenth;
            }
            planner.step.rollout.planned_stop = rollout.planned_stop.and(Some(PlannedStop::Passed));
            (RolloutState::InProgress, String::new())
        }
    };
    planner.step.rollout =
        Rollout { state, why, decisions: rollout.decisions.saturating_add(1), ..planner.step.rollout };
    Ok(planner.step)
}

impl<'r> RolloutPlanner<'r> {
    fn new(manifest: &'r DeployManifest, rollout: &Rollout, hosts: &'r [RolloutHost], rollout_age: Duration) -> Self {
        let hosts: Vec<_> = hosts.iter().map(|host| (host, host.progress(manifest, rollout_age))).collect();
        let verified = hosts.iter().filter(|(host, progress)| host.is_proof(progress));
        let verified_groups = verified.filter_map(|&(host, _)| host.group(manifest.number)).collect();
        let pools = ServicePools::new(
            hosts.iter().map(|(host, progress)| (&*host.name, &host.service, *progress == HostProgress::Active)),
        );
        Self {
            manifest,
            hosts,
            verified_groups,
            pools,
            step: RolloutStep { rollout: rollout.clone(), permits: BTreeMap::new() },
        }
    }

    fn canary(&self) -> Option<&(&'r RolloutHost, HostProgress)> {
        self.hosts.iter().find(|(host, _)| self.manifest.canary.as_ref() == Some(&host.name))
    }

    fn count(&self, progress: &HostProgress) -> usize {
        self.hosts.iter().filter(|(_, other)| other == progress).count()
    }

    fn close_permits(&mut self, selects: impl Fn(&HostProgress) -> bool) {
        let selected = self.hosts.iter().filter(|(_, progress)| selects(progress));
        let open = selected
            .filter_map(|(host, _)| Some((host, &host.permit.as_ref()?.0)))
            .filter(|(_, permit)| permit.is_open);
        self.step.permits.extend(
            open.take(PERMITS_MAX)
                .map(|(host, permit)| (host.name.clone(), HostPermit { is_open: false, ..permit.clone() })),
        );
    }

    fn advance(&mut self) -> (RolloutState, String) {
        let failures: Vec<_> = self
            .hosts
            .iter()
            .filter_map(|(_, progress)| if let HostProgress::Failed(why) = progress { Some(why) } else { None })
            .collect();
        if failures.len() > self.manifest.policy.failures {
            let more = (failures.len() > 1).then(|| format!(" ({} hosts failed)", failures.len()));
            return (RolloutState::Stopped, format!("{}{}", failures[0], more.unwrap_or_default()));
        }
        // Any SSH lockout stops the rollout: the group's other hosts test no login, so they would not roll back.
        for (host, progress) in &self.hosts {
            let login = host.report.offer_of(self.manifest.number).and_then(|offer| offer.notes.login);
            if let (HostProgress::Failed(why), Some(LoginState::Lost)) = (progress, login) {
                return (RolloutState::Stopped, why.clone());
            }
        }
        // Withdraw the permits of skipped hosts first, so that none starts after another host has taken its place.
        self.close_permits(|progress| matches!(progress, HostProgress::Skipped(_)));
        if !self.step.permits.is_empty() {
            return (RolloutState::InProgress, String::new());
        }
        if self.step.rollout.planned_stop == Some(PlannedStop::Reached) {
            return (RolloutState::InProgress, String::new());
        }
        if self.step.rollout.wave == DeployWave::Canary {
            match self.canary().cloned() {
                Some((host, HostProgress::Ready)) => match self.turn(host) {
                    Turn::Now => self.grant(host),
                    Turn::AfterPeers => {}
                    Turn::LastServing(why) => return self.stop_before(host, why),
                },
                Some((_, HostProgress::Pending | HostProgress::Active)) => {}
                Some((host, HostProgress::Skipped(why))) if host.permit.is_none() => {
                    return (RolloutState::Halted, why);
                }
                Some((host, HostProgress::Skipped(why))) => {
                    let own = host.report.offer_of(self.manifest.number).filter(|offer| !offer.why.is_empty());
                    let has_applied = host.runs(self.manifest.number);
                    let state = if has_applied { "applied the version, but is waiting" } else { "did not start" };
                    return (
                        RolloutState::Stopped,
                        own.map_or(why, |offer| format!("{} {state}: {}", host.name, offer.why)),
                    );
                }
                Some((_, HostProgress::Verified | HostProgress::Failed(_))) | None => {
                    self.step.rollout.wave = DeployWave::Tenth
                }
            }
        }
        while self.step.rollout.wave != DeployWave::Canary {
            self.grant_wave();
            let is_busy = |(host, progress): &(&RolloutHost, HostProgress)| {
                *progress == HostProgress::Active || (*progress == HostProgress::Pending && self.may_start(host))
            };
            if !self.step.permits.is_empty() || self.hosts.iter().any(is_busy) {
                break;
            } else if self.step.rollout.wave == DeployWave::Rest {
                return self.end_of_permits();
            }
            self.step.rollout.wave = DeployWave::Rest;
        }
        (RolloutState::InProgress, String::new())
    }

    /// Whether the manifest's `stop_after` lets a host start now.
    fn may_start(&self, host: &RolloutHost) -> bool {
        match &self.manifest.stop_after {
            _ if self.step.rollout.planned_stop.is_some() => true,
            None => true,
            Some(StopAfter::Canary) => self.verified_groups.is_empty(),
            Some(StopAfter::Hosts(hosts)) => hosts.matches(&host.name, &host.report.labels),
        }
    }

    /// Whether a host can go without taking the last instance of a service away.
    fn turn(&self, host: &RolloutHost) -> Turn {
        let Some(offer) = host.report.offer_of(self.manifest.number) else { return Turn::Now };
        match self.pools.turn(&host.name, &host.service, &offer.interrupts) {
            Turn::LastServing(_) if self.step.rollout.last_serving.contains(&host.name) => Turn::Now,
            turn => turn,
        }
    }

    fn stop_before(&mut self, host: &RolloutHost, why: String) -> (RolloutState, String) {
        self.step.rollout.last_serving.insert(host.name.clone());
        (RolloutState::Stopped, why)
    }

    /// Decides what follows when no host is active, and none can get a permit.
    fn end_of_permits(&mut self) -> (RolloutState, String) {
        for host in self.ready_hosts() {
            if let Turn::LastServing(why) = self.turn(host) {
                return self.stop_before(host, why);
            }
        }
        let conclusion = self.conclusion();
        // An offline host counts too, because it would catch up with a completed version.
        let has_later_hosts = self.hosts.iter().any(|(host, _)| host.permit.is_none() && !self.may_start(host));
        if conclusion.0 == RolloutState::Done && has_later_hosts {
            self.step.rollout.planned_stop = Some(PlannedStop::Reached);
            // The later hosts start with a small wave.
            self.step.rollout.wave = DeployWave::Tenth;
            return (RolloutState::InProgress, String::new());
        }
        conclusion
    }

    /// A rollout completes only if at least one host is verified, or if no host failed or was skipped.
    fn conclusion(&self) -> (RolloutState, String) {
        let obstacle = self.hosts.iter().find_map(|(_, progress)| match progress {
            HostProgress::Skipped(why) | HostProgress::Failed(why) => Some(why),
            _ => None,
        });
        match obstacle.filter(|_| self.count(&HostProgress::Verified) == 0) {
            Some(why) => {
                let has_host_without_permit = self.hosts.iter().any(|(host, _)| host.permit.is_none());
                let is_applied = self.hosts.iter().any(|(host, _)| host.runs(self.manifest.number));
                let what = if is_applied { "is healthy with the version" } else { "can apply the version" };
                (
                    if has_host_without_permit { RolloutState::Halted } else { RolloutState::Stopped },
                    format!("no host {what}: {why}"),
                )
            }
            None => (RolloutState::Done, String::new()),
        }
    }

    fn grant(&mut self, host: &'r RolloutHost) {
        self.pools.start(&host.name, &host.service);
        let (number, wave) = (self.manifest.number, self.step.rollout.wave);
        let group = host.group(number).unwrap_or_default().to_owned();
        let has_short_soak =
            self.manifest.policy.later_soak_ms.is_some() && self.verified_groups.contains(group.as_str());
        self.step.permits.insert(host.name.clone(), HostPermit { number, wave, group, is_open: true, has_short_soak });
    }

    /// How many hosts of a group may be active. If later hosts get a shorter soak, they wait until one host of their
    /// group is verified. Each peer of `host` that is out of service takes a place.
    fn places_in_group(&self, host: &RolloutHost, group: &str, size: usize) -> usize {
        let waits_for_first_host =
            self.manifest.policy.later_soak_ms.is_some() && !self.verified_groups.contains(group);
        if waits_for_first_host { 1 } else { (size / 4).saturating_sub(self.pools.peers_down(&host.service)).max(1) }
    }

    /// The hosts that are ready, and do not wait for the operator's login on another host of their group.
    fn ready_hosts(&self) -> Vec<&'r RolloutHost> {
        let logins = &self.step.rollout.logins.hosts;
        let unfinished = self.hosts.iter().filter(|(host, progress)| {
            matches!(progress, HostProgress::Pending | HostProgress::Ready | HostProgress::Active)
                && self.may_start(host)
        });
        let unfinished: BTreeSet<_> = unfinished.map(|(host, _)| &host.name).collect();
        let open = logins.iter().filter(|(_, host)| unfinished.contains(host));
        let waiting: BTreeSet<_> = open.filter_map(|(key, _)| key.split(' ').next()).collect();
        // Groups may have changed since the plan, and two hosts with logins must not wait for each other.
        let may_go = |host: &&RolloutHost| {
            host.group(self.manifest.number).is_none_or(|group| !waiting.contains(group))
                || logins.values().any(|name| *name == host.name)
        };
        let ready =
            self.hosts.iter().filter(|(host, progress)| *progress == HostProgress::Ready && self.may_start(host));
        ready.map(|(host, _)| *host).filter(may_go).collect()
    }

    /// Issues permits for the current wave. At most a quarter of a group, a quarter of all hosts, and one master are
    /// active at once. Each limit is at least one host, and only one host is active until a host is verified.
    fn grant_wave(&mut self) {
        let (number, is_tenth) = (self.manifest.number, self.step.rollout.wave == DeployWave::Tenth);
        let (mut sizes, mut active) = (BTreeMap::<_, usize>::new(), BTreeMap::<_, usize>::new());
        let (mut tried_groups, mut has_master, mut in_tenth) = (BTreeSet::new(), false, 0);
        for (host, progress) in &self.hosts {
            let Some(group) = host.group(number) else { continue };
            let is_active = *progress == HostProgress::Active;
            *sizes.entry(group).or_default() += 1;
            *active.entry(group).or_default() += usize::from(is_active);
            has_master |= is_active && host.is_master;
            if is_active || host.is_proof(progress) {
                tried_groups.insert(group);
                in_tenth +=
                    usize::from(host.permit.as_ref().is_some_and(|(permit, _)| permit.wave == DeployWave::Tenth));
            }
        }
        let at_once = if self.verified_groups.is_empty() { 1 } else { (self.hosts.len() / 4).max(1) };
        let mut room = at_once.saturating_sub(self.count(&HostProgress::Active)).min(PERMITS_MAX);
        let mut ready = self.ready_hosts();
        // Hosts that are out of service come first, and then those with changes. Masters come last in the tenth, but
        // first in the last wave, because they can only go one at a time.
        ready.sort_by_key(|host| {
            (
                !host.service.is_out_of_service(),
                host.report.offer_of(number).is_none_or(|offer| offer.changes == 0),
                host.is_master == is_tenth,
                &host.name,
            )
        });
        for wants_new_groups in [true, false] {
            for host in &ready {
                let group = host.group(number).unwrap_or_default();
                let is_wanted = if wants_new_groups {
                    !tried_groups.contains(group) || host.service.is_out_of_service()
                } else {
                    !is_tenth || in_tenth < self.hosts.len().div_ceil(10)
                };
                let has_place = room > 0
                    && active[group] < self.places_in_group(host, group, sizes[group])
                    && !(has_master && host.is_master);
                if is_wanted && has_place && !self.step.permits.contains_key(&host.name) && self.turn(host) == Turn::Now
                {
                    self.grant(host);
                    tried_groups.insert(group);
                    *active.entry(group).or_default() += 1;
                    (room, in_tenth, has_master) = (room - 1, in_tenth + 1, has_master || host.is_master);
                }
            }
        }
    }
}
