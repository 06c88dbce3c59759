//! The decisions of the leader and the states of hosts, a second at a time, with crashes, partitions and lies.
//!
//! The laws: a host takes only newer versions that were signed for its site; never more than a quarter of a group is on
//! trial, nor two masters; a version that breaks every host reaches no more than may fail; every deploy ends; and when
//! the faults are over, every host has the newest version that is done.

use std::collections::BTreeMap;
use std::time::Duration;

use mgmt_agent::deploy::host::choice::{OfferedVersion, SiteOffer, time_to_wait};
use mgmt_agent::deploy::host::state::{HostDeployState, TrialBaseline};
use mgmt_agent::deploy::leader::rollout::{RolloutHost, apply_decision, decide_rollout};
use mgmt_agent::deploy::records::{DeployTurn, HostPermit, HostReport, HostStage, OfferReport, TurnState};
use mgmt_agent::deploy::signed::command::DeployDecision;
use mgmt_agent::deploy::signed::manifest::DeployManifest;
use mgmt_agent::deploy::signed::text::{Signed, SignedText};
use mgmt_agent::deploy::signed::trust::SiteTrust;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_testkit::is_slow_run;
use mgmt_testkit::random::Random;

use super::seeds::for_each_seed;
use super::signers::{START_MS, manifest, new_site, sign};

/// Every seed that has ever broken a law.
const FAILED_SEEDS: &[u64] = &[89];
/// No deploy may take more seconds than this for each host.
const SECONDS_PER_HOST_MAX: u64 = 400;
const STAGES: [HostStage; 7] = [
    HostStage::Waits,
    HostStage::Has,
    HostStage::Takes,
    HostStage::Watched,
    HostStage::Good,
    HostStage::Returns,
    HostStage::Back,
];

#[derive(Default)]
struct SimulatedHost {
    name: String,
    group: usize,
    is_master: bool,
    lies: bool,
    state: HostDeployState,
    /// The last offer, and what it holds. Signatures are checked only when either side changes.
    considered: Option<(SiteOffer, Vec<OfferedVersion>)>,
    trial_ends: u64,
    off_until: u64,
    cut_until: u64,
    paused_until: u64,
    heard_at: u64,
    /// Its records in the store. The permit has the second at which this leader first saw it.
    report: HostReport,
    permit: Option<(HostPermit, u64)>,
}

struct SimulatedFleet {
    random: Random,
    now: u64,
    site: ObeyedSite,
    trust: SiteTrust,
    hosts: Vec<SimulatedHost>,
    turn: DeployTurn,
    /// When this leader first saw the turn.
    turn_since: u64,
    /// The versions of the operator, and whether each breaks every host.
    signed: BTreeMap<u64, (Signed<DeployManifest>, bool)>,
    /// What the store has instead, for a while.
    forged: Option<(SignedText, u64)>,
    has_faults: bool,
}

impl SimulatedFleet {
    fn new(seed: u64) -> Self {
        let (mut random, (site, trust)) = (Random::new(seed), new_site("prod"));
        let (count, groups, has_liars) = (1 + random.below(30), 1 + random.below(4), seed.is_multiple_of(3));
        let host = |number| {
            let mut host = SimulatedHost {
                name: format!("h{number:02}"),
                group: random.below(groups),
                is_master: number < 3,
                ..SimulatedHost::default()
            };
            (host.state.trust, host.lies) = (Some(trust.clone()), has_liars && random.below(8) == 0);
            host
        };
        let hosts = (0..count).map(host).collect();
        Self {
            random,
            now: 0,
            site,
            trust,
            hosts,
            turn: DeployTurn::default(),
            turn_since: 0,
            signed: BTreeMap::new(),
            forged: None,
            has_faults: !seed.is_multiple_of(5),
        }
    }

    fn deploy(&mut self) {
        let (number, is_broken) = (self.turn.number + 1, self.random.below(4) == 0);
        let first = self.random.below(self.hosts.len());
        let mut version = DeployManifest {
            first: Some(self.hosts[first].name.clone()),
            time_ms: START_MS + 1000 * self.now,
            ..manifest(&self.trust, number)
        };
        version.policy.failures = self.random.pick(&[0, 0, 2]);
        self.signed.insert(number, (sign(&version, &[1]), is_broken));
        (self.turn, self.turn_since) =
            (DeployTurn { number, state: TurnState::Open, done: self.turn.done, ..DeployTurn::default() }, self.now);
        self.hosts.iter_mut().for_each(|host| host.permit = None);
        self.run_to_end();
        let is_honest = self.hosts.iter().all(|host| !host.lies);
        let tried = self
            .hosts
            .iter()
            .filter(|host| host.state.tried.as_ref().is_some_and(|offer| offer.number == number))
            .count();
        assert!(
            !is_broken || !is_honest || (tried <= version.policy.failures + 1 && self.turn.state == TurnState::Stopped),
            "a broken version has reached {tried} hosts"
        );
        assert!(is_broken || !is_honest || self.has_faults || self.turn.state == TurnState::Done, "{:?}", self.turn);
        if !is_broken
            && let Ok(step) =
                apply_decision(&version, &self.turn, &self.leader_view(), DeployDecision::Continue, "anna")
        {
            self.turn_since = self.now;
            self.apply(step);
            self.run_to_end();
        }
        // The next deploy begins when the hosts have ended their trials.
        while self.hosts.iter().any(|host| host.state.trial.is_some()) {
            self.tick();
        }
    }

    fn run_to_end(&mut self) {
        let deadline = self.now + SECONDS_PER_HOST_MAX * (self.hosts.len() as u64 + 1);
        while self.turn.state.is_under_way() {
            assert!(self.now < deadline, "the deploy does not end: {:?}", self.turn);
            self.tick();
        }
    }

    fn leader_view(&self) -> Vec<RolloutHost> {
        let age = |since: u64| Duration::from_secs(self.now - since);
        let view = |host: &SimulatedHost| RolloutHost {
            name: host.name.clone(),
            is_master: host.is_master,
            silent: age(host.heard_at),
            report: host.report.clone(),
            permit: host.permit.clone().map(|(permit, since)| (permit, age(since))),
        };
        self.hosts.iter().map(view).collect()
    }

    fn apply(&mut self, mut step: mgmt_agent::deploy::leader::rollout::RolloutStep) {
        self.turn = step.turn;
        for host in &mut self.hosts {
            host.permit = step.permits.remove(&host.name).map(|permit| (permit, self.now)).or(host.permit.take());
        }
    }

    fn tick(&mut self) {
        self.now += 1;
        if self.has_faults {
            self.inject_fault();
        }
        (0..self.hosts.len()).for_each(|number| self.step_host(number));
        if self.turn.state.is_under_way() {
            let age = Duration::from_secs(self.now - self.turn_since);
            self.apply(decide_rollout(&self.signed[&self.turn.number].0, &self.turn, &self.leader_view(), age));
            self.check_concurrency();
        }
    }

    fn inject_fault(&mut self) {
        let (number, until) = (self.random.below(self.hosts.len()), self.now + self.random.pick(&[3, 20, 50, 200]));
        match self.random.below(150) {
            0 | 1 => self.hosts[number].off_until = until,
            2 => self.hosts[number].paused_until = until,
            3 => self.hosts.iter_mut().skip(number).step_by(2).for_each(|host| host.cut_until = until),
            4 if self.random.below(8) == 0 => {
                // A new leader knows no times.
                self.turn_since = self.now;
                self.hosts.iter_mut().for_each(|host| host.heard_at = self.now);
                self.hosts.iter_mut().flat_map(|host| &mut host.permit).for_each(|(_, since)| *since = self.now);
            }
            5 => {
                let (next, old) = (
                    manifest(&self.trust, self.turn.number.max(1)),
                    self.signed.values().next().map(|(old, _)| old.clone()),
                );
                let forged =
                    [sign(&next, &[]), sign(&next, &[9]), sign(&manifest(&new_site("staging").1, next.number), &[1])]
                        .into_iter()
                        .chain(old);
                self.forged = Some((self.random.pick(&forged.collect::<Vec<_>>()).into(), self.now + 3));
            }
            _ => {}
        }
    }

    fn offer_for(&self, host: &SimulatedHost) -> SiteOffer {
        let forged = self.forged.as_ref().filter(|(_, until)| self.now < *until).map(|(text, _)| text.clone());
        let text =
            |number| forged.clone().or_else(|| self.signed.get(&number).map(|(manifest, _)| manifest.clone().into()));
        SiteOffer {
            turn: self.turn.clone(),
            permit: host.permit.clone().map(|(permit, _)| permit),
            newest: text(self.turn.number),
            done: self.turn.done.and_then(text),
        }
    }

    fn step_host(&mut self, number: usize) {
        let (offer, now, now_ms) = (self.offer_for(&self.hosts[number]), self.now, START_MS + 1000 * self.now);
        let (host, random) = (&mut self.hosts[number], &mut self.random);
        if now < host.off_until {
            return;
        }
        match host
            .state
            .trial
            .as_ref()
            .filter(|_| now >= host.trial_ends)
            .map(|trial| (trial.returns, self.signed[&trial.manifest.number].1))
        {
            Some((true, _)) => host.state.finish_return(),
            Some((_, is_broken)) if is_broken || now + 60 < host.cut_until => host.state.turn_back("it fails", now_ms),
            Some(_) => host.state.confirm(),
            None => {}
        }
        if now < host.cut_until {
            return;
        }
        host.heard_at = now;
        let report = |number, stage, group: usize| OfferReport {
            number,
            stage,
            changes: group,
            group: group.to_string(),
            why: String::new(),
        };
        if host.lies {
            if random.below(10) == 0 {
                host.report.offer = Some(report(self.turn.number, random.pick(&STAGES), host.group));
            }
            return;
        }
        let mut last = None;
        if host.state.trial.is_none() {
            let considered = host.considered.take().filter(|(known, _)| *known == offer);
            let (offer, versions) =
                considered.unwrap_or_else(|| (offer.clone(), offer.versions(&host.state, &self.site, now_ms)));
            for OfferedVersion { number, manifest, is_permitted } in
                versions.iter().take_while(|_| host.state.trial.is_none()).cloned().collect::<Vec<_>>()
            {
                let manifest = manifest.ok().filter(|_| now >= host.paused_until);
                last = Some(report(
                    number,
                    if manifest.is_some() { HostStage::Has } else { HostStage::Waits },
                    host.group,
                ));
                let Some(manifest) = manifest.filter(|manifest| {
                    is_permitted && time_to_wait(manifest, &host.name, Duration::ZERO, now_ms).is_zero()
                }) else {
                    continue;
                };
                assert!(
                    self.signed.get(&number).is_some_and(|(genuine, _)| *genuine == manifest),
                    "{} takes a forged version",
                    host.name
                );
                assert!(
                    host.state.runs.as_ref().is_none_or(|runs| runs.number < number),
                    "{} takes an older version",
                    host.name
                );
                host.state.begin(manifest, last.take().unwrap(), TrialBaseline::default(), now_ms);
                host.trial_ends = now + 10 + random.below(10_u64);
                break;
            }
            host.considered = host.state.trial.is_none().then_some((offer, versions));
        }
        host.report = host.state.report(self.site.id, last, BTreeMap::new());
    }

    /// Hosts that the leader has given up for lost do not count, nor does what liars do.
    fn check_concurrency(&self) {
        let is_on_trial = |host: &&SimulatedHost| {
            let is_counted =
                host.permit.as_ref().is_some_and(|(permit, _)| permit.is_open) && self.now - host.heard_at < 120;
            host.state.trial.as_ref().is_some_and(|trial| trial.manifest.number == self.turn.number && !trial.returns)
                && (is_counted || !self.has_faults)
        };
        // A lost host that is heard of again is on trial beside the one that got its place.
        let (on_trial, spare) = (
            self.hosts.iter().filter(is_on_trial).collect::<Vec<_>>(),
            if self.has_faults { self.signed[&self.turn.number].0.policy.failures } else { 0 },
        );
        assert!(on_trial.iter().filter(|host| host.is_master).count() <= 1 + spare, "two masters at once");
        for group in on_trial.iter().map(|host| host.group) {
            let size = self.hosts.iter().filter(|host| host.group == group).count();
            assert!(
                on_trial.iter().filter(|host| host.group == group).count() <= (size / 4).max(1) + spare,
                "more than a quarter of {size}"
            );
        }
    }
}

fn run(seed: u64) -> usize {
    let mut fleet = SimulatedFleet::new(seed);
    (0..3).for_each(|_| fleet.deploy());
    fleet.has_faults = false;
    (0..250).for_each(|_| fleet.tick());
    let done = fleet.turn.done.map(|number| &fleet.signed[&number].0);
    assert!(
        fleet.hosts.iter().all(|host| host.lies || done.is_none_or(|done| !host.state.is_new(done))),
        "a host has not taken the version that is done"
    );
    usize::from(done.is_some())
}

#[test]
fn the_laws_of_deploys_hold() {
    let done = for_each_seed(FAILED_SEEDS, if is_slow_run() { 500 } else { 30 }, run);
    let with_a_done_version: usize = done.iter().sum();
    assert!(3 * with_a_done_version >= done.len(), "only {with_a_done_version} runs have seen a deploy through");
}
