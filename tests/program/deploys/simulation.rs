//! The decisions of the leader and the machines of hosts, a second at a time, with crashes, partitions and lies.
//!
//! The laws: a host takes only newer versions that were signed for its site; never more than a quarter of a group is on
//! trial, nor two masters; a version that breaks every host reaches no more than may fail; every deploy ends; going back
//! is exact and loses no line; no host is good without its secret; `deploy abort` leaves no version that is not done; and
//! when the faults are over, every host has its labels and the newest version that is done. A good host names what it
//! has not tried, and only a version that is done is tried twice.

use std::panic::catch_unwind;
use std::time::Duration;

use mgmt_agent::deploy::host::choice::{SiteOffer, time_to_wait};
use mgmt_agent::deploy::host::labels::change_labels;
use mgmt_agent::deploy::host::state::HostDeployState;
use mgmt_agent::deploy::leader::estimate::estimate_rollout;
use mgmt_agent::deploy::leader::rollout::{RolloutHost, apply_decision, decide_rollout};
use mgmt_agent::deploy::records::{HostReport, HostStage, LoginTerms, Rollout, RolloutState};
use mgmt_agent::deploy::signed::command::{DeployDecision, LabelChanges, OperatorAction, OperatorCommand};
use mgmt_agent::deploy::signed::manifest::{DeployManifest, DeployPolicy, LATER_SOAK_MS};
use mgmt_agent::deploy::signed::text::{Signed, SignedText};
use mgmt_agent::deploy::signed::trust::SiteTrust;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_engine::reason::Reason;
use mgmt_site::host_choice::HostLabels;
use mgmt_testkit::is_slow_run;
use mgmt_testkit::random::Random;

use super::seeds::for_each_seed;
use super::signers::{START_MS, manifest, new_site, sign};
use super::simulated_disk::SimulatedDisk;
use super::simulated_host::{HostSurroundings, SimulatedHost, SimulatedVersion};

/// Every seed that has ever broken a law.
const FAILED_SEEDS: &[u64] = &[89];
/// No deploy may take more seconds than this for each host.
const SECONDS_PER_HOST_MAX: u64 = 400;
const STAGES: [HostStage; 7] = [
    HostStage::Waiting,
    HostStage::Planned,
    HostStage::Applying,
    HostStage::Verifying,
    HostStage::Verified,
    HostStage::RollingBack,
    HostStage::RolledBack,
];

struct SimulatedFleet {
    random: Random,
    now: u64,
    site: ObeyedSite,
    trust: SiteTrust,
    hosts: Vec<SimulatedHost>,
    rollout: Rollout,
    /// When this leader first saw the turn.
    rollout_since: u64,
    versions: Vec<SimulatedVersion>,
    /// What the store has instead, for a while.
    forged: Option<(SignedText, u64)>,
    has_faults: bool,
}

impl SimulatedFleet {
    /// The first host has files.
    fn new(seed: u64, count: usize) -> Self {
        let (mut random, (site, trust)) = (Random::new(seed), new_site("prod"));
        let (groups, has_faults) = (1 + random.below(4), !seed.is_multiple_of(5));
        let host = |number: usize| {
            // Drawing these would change the stories of the seeds that have failed.
            let rollout = (number + usize::try_from(seed % 12).unwrap()) % 12;
            let mut host = SimulatedHost {
                name: format!("h{number:02}"),
                group: random.below(groups),
                is_master: number < 3,
                lies: has_faults && seed.is_multiple_of(3) && random.below(8) == 0,
                lacks_secret: has_faults && random.below(20) == 0,
                job: [Reason::Window, Reason::Period, Reason::Value, Reason::ReportedOnlyWarning].get(rollout).copied(),
                passing: [Reason::Mount, Reason::PackageTool, Reason::Program].get(rollout.wrapping_sub(3)).copied(),
                disk: (number == 0).then(SimulatedDisk::new),
                given_labels: [("role".to_owned(), "web".to_owned())].into(),
                ..SimulatedHost::default()
            };
            host.state.trust = Some(trust.clone());
            host.pinned.join("first".to_owned(), host.given_labels.clone(), None);
            host
        };
        let (hosts, rollout) = ((0..count).map(host).collect(), Rollout::default());
        Self {
            random,
            now: 0,
            site,
            trust,
            hosts,
            rollout,
            rollout_since: 0,
            versions: Vec::new(),
            forged: None,
            has_faults,
        }
    }

    fn newest(&self) -> &Signed<DeployManifest> {
        &self.versions.last().unwrap().manifest
    }

    fn command(&self, hosts: &str, action: OperatorAction) -> Signed<OperatorCommand> {
        let (site, time_ms) = (self.site.id, START_MS + 1000 * self.now);
        sign(&OperatorCommand { site, time_ms, hosts: hosts.parse().unwrap(), action }, &[1])
    }

    /// Deploys a version that fails on the hosts from this number on.
    fn release(&mut self, canary: usize, failures: usize, breaks_from: Option<usize>) {
        let number = self.rollout.number + 1;
        let (canary, time_ms) = (Some(self.hosts[canary].name.clone()), START_MS + 1000 * self.now);
        let mut version = DeployManifest { canary, time_ms, ..manifest(&self.trust, number) };
        version.policy.failures = failures;
        version.policy.later_soak_ms = (number == 3).then_some(3000);
        self.roll_out(&version, breaks_from);
    }

    fn roll_out(&mut self, version: &DeployManifest, breaks_from: Option<usize>) {
        let number = version.number;
        let breaks_from = breaks_from.map(|number| self.hosts[number].name.clone());
        self.versions.push(SimulatedVersion { manifest: sign(version, &[1]), breaks_from });
        (self.rollout, self.rollout_since) = (
            Rollout { number, state: RolloutState::InProgress, done: self.rollout.done, ..Rollout::default() },
            self.now,
        );
        self.hosts.iter_mut().for_each(|host| host.permit = None);
        self.run_to_end();
    }

    /// Lets the faults end, and the hosts catch up.
    fn calm_down(&mut self, seconds: u64) {
        let had_faults = std::mem::replace(&mut self.has_faults, false);
        (0..seconds).for_each(|_| self.tick());
        self.has_faults = had_faults;
    }

    fn take_back(&mut self, seconds: u64) {
        let (decision, decisions) = (DeployDecision::RollBack, self.rollout.decisions);
        let Ok(mut step) = apply_decision(self.newest(), &self.rollout, &self.leader_view(), decision, "anna") else {
            return;
        };
        let command = self.command("*", OperatorAction::Decide { manifest: self.newest().hash(), decisions, decision });
        step.rollout.abort = Some(command.into());
        self.apply(step);
        self.calm_down(seconds);
        for host in self.hosts.iter().filter(|host| !host.lies) {
            let runs = host.state.active().map(|version| version.number);
            assert!(runs <= self.rollout.done, "{} still runs {runs:?}, which is not done", host.name);
        }
    }

    /// The operator changes the labels of a host, and one joins again: with its disk, or as a new machine.
    fn change_members(&mut self) {
        let [labelled, joining] = [(); 2].map(|()| self.random.below(self.hosts.len()));
        let value = self.random.pick(&[None, Some("db"), Some("web")]).map(str::to_owned);
        let changes: LabelChanges = [(self.random.pick(&["role", "zone"]).to_owned(), value)].into();
        change_labels(&mut self.hosts[labelled].given_labels, &changes);
        let command = self.command(&self.hosts[labelled].name, OperatorAction::Label { changes, plan: false });
        self.hosts[labelled].label_commands.push(command);
        let host = &mut self.hosts[joining];
        host.crash();
        if host.disk.is_none() && host.report.member.is_some() && self.random.below(2) == 0 {
            (host.state, host.pinned) = (HostDeployState::default(), Default::default());
            host.state.trust = Some(self.trust.clone());
        }
        host.pinned.join(self.now.to_string(), HostLabels::new(), Some(host.report.clone()));
        host.report = HostReport { runs: None, offer: None, ..host.report.clone() };
    }

    fn deploy(&mut self) {
        let (number, last) = (self.rollout.number + 1, self.hosts.len() - 1);
        let breaks_from = self.random.pick(&[Some(0), Some(0), Some(last), Some(last), None, None, None, None]);
        let (first, failures) = (self.random.below(self.hosts.len()), self.random.pick(&[0, 0, 2]));
        let is_broken = breaks_from == Some(0);
        self.release(first, failures, breaks_from);
        let is_honest = self.hosts.iter().all(|host| !host.lies);
        let last_applied = self
            .hosts
            .iter()
            .filter(|host| host.state.last_applied.as_ref().is_some_and(|offer| offer.number == number))
            .count();
        assert!(
            !is_broken || !is_honest || (last_applied <= failures + 1 && self.rollout.state == RolloutState::Stopped),
            "a broken version has reached {last_applied} hosts"
        );
        assert!(
            breaks_from.is_some() || self.has_faults || self.rollout.state == RolloutState::Done,
            "{:?}",
            self.rollout
        );
        if breaks_from.is_none()
            && let Ok(step) =
                apply_decision(self.newest(), &self.rollout, &self.leader_view(), DeployDecision::Continue, "anna")
        {
            self.rollout_since = self.now;
            self.apply(step);
            self.run_to_end();
        }
        // The next deploy begins when the hosts have ended their trials.
        while self
            .hosts
            .iter()
            .any(|host| host.state.verification.as_ref().is_some_and(|it| host.state.is_new(&it.manifest)))
        {
            self.tick();
        }
        if self.random.below(3) == 0 {
            self.take_back(250);
        }
    }

    fn run_to_end(&mut self) {
        let deadline = self.now + SECONDS_PER_HOST_MAX * (self.hosts.len() as u64 + 1);
        while self.rollout.state.is_under_way() {
            assert!(self.now < deadline, "the deploy does not end: {:?}", self.rollout);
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
            service: mgmt_agent::deploy::records::HostService::default(),
            permit: host.permit.clone().map(|(permit, since)| (permit, age(since))),
        };
        self.hosts.iter().map(view).collect()
    }

    fn apply(&mut self, mut step: mgmt_agent::deploy::leader::rollout::RolloutStep) {
        self.rollout = step.rollout;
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
        if self.rollout.state.is_under_way() {
            let age = Duration::from_secs(self.now - self.rollout_since);
            self.apply(decide_rollout(self.newest(), &self.rollout, &self.leader_view(), age));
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
                self.rollout_since = self.now;
                self.hosts.iter_mut().for_each(|host| host.heard_at = self.now);
                self.hosts.iter_mut().flat_map(|host| &mut host.permit).for_each(|(_, since)| *since = self.now);
            }
            5 => {
                let (next, old) = (
                    manifest(&self.trust, self.rollout.number.max(1)),
                    self.versions.first().map(|old| old.manifest.clone()),
                );
                let forged =
                    [sign(&next, &[]), sign(&next, &[9]), sign(&manifest(&new_site("staging").1, next.number), &[1])]
                        .into_iter()
                        .chain(old);
                self.forged = Some((self.random.pick(&forged.collect::<Vec<_>>()).into(), self.now + 3));
            }
            6 | 7 => {
                let host = &mut self.hosts[number];
                host.crashes_at.push(host.actions + 1 + self.random.below(12));
            }
            _ => {}
        }
    }

    fn offer_for(&self, host: &SimulatedHost) -> SiteOffer {
        let forged = self.forged.as_ref().filter(|(_, until)| self.now < *until).map(|(text, _)| text.clone());
        let stored = |number| self.versions.iter().map(|version| &version.manifest).find(|own| own.number == number);
        let text = |number| forged.clone().or_else(|| stored(number).map(|manifest| manifest.clone().into()));
        SiteOffer {
            rollout: self.rollout.clone(),
            permit: host.permit.clone().map(|(permit, _)| permit),
            newest: text(self.rollout.number),
            done: self.rollout.done.and_then(text),
            aborted: Vec::new(),
        }
    }

    fn step_host(&mut self, number: usize) {
        let (offer, now) = (self.offer_for(&self.hosts[number]), self.now);
        let host = &mut self.hosts[number];
        if now < host.off_until {
            return host.crash();
        } else if now >= host.cut_until {
            host.heard_at = now;
        }
        if !host.lies {
            host.step(&HostSurroundings { now, site: &self.site, offer, versions: &self.versions });
        } else if now >= host.cut_until && self.random.below(10) == 0 {
            host.report.offer = Some(host.offer_report(self.rollout.number, self.random.pick(&STAGES)));
        }
    }

    /// Hosts that the leader has given up for lost do not count, nor does what liars do.
    fn check_concurrency(&self) {
        let is_verifying = |host: &&SimulatedHost| {
            let is_counted =
                host.permit.as_ref().is_some_and(|(permit, _)| permit.is_open) && self.now - host.heard_at < 120;
            host.state.verification.as_ref().is_some_and(|verification| {
                verification.manifest.number == self.rollout.number && !verification.is_rolling_back
            }) && (is_counted || !self.has_faults)
        };
        // A lost host that is heard of again is on trial beside the one that got its place.
        let (in_verification, spare) = (
            self.hosts.iter().filter(is_verifying).collect::<Vec<_>>(),
            if self.has_faults { self.newest().policy.failures } else { 0 },
        );
        assert!(in_verification.iter().filter(|host| host.is_master).count() <= 1 + spare, "two masters at once");
        for group in in_verification.iter().map(|host| host.group) {
            let size = self.hosts.iter().filter(|host| host.group == group).count();
            assert!(
                in_verification.iter().filter(|host| host.group == group).count() <= (size / 4).max(1) + spare,
                "more than a quarter of {size}"
            );
        }
    }
}

fn run(seed: u64) -> usize {
    let mut fleet = SimulatedFleet::new(seed, 1 + Random::new(seed).below(30));
    for _ in 0..3 {
        fleet.deploy();
        fleet.change_members();
    }
    fleet.calm_down(250);
    let done =
        fleet.versions.iter().map(|version| &version.manifest).find(|own| Some(own.number) == fleet.rollout.done);
    for host in fleet.hosts.iter().filter(|host| !host.lies) {
        assert!(done.is_none_or(|done| !host.state.is_new(done)), "{} lacks the version that is done", host.name);
        assert_eq!(host.report.labels, host.given_labels, "{} has lost its labels", host.name);
        host.disk.iter().for_each(SimulatedDisk::check_nothing_is_lost);
    }
    usize::from(done.is_some())
}

/// Version 1 is done, 2 and 3 stop at the second host, 4 fails at the first, and the operator takes them back. Returns
/// the number of the actions of the first host.
fn go_back_with_crashes(crashes_at: &[usize]) -> usize {
    let mut fleet = SimulatedFleet::new(0, 2);
    (fleet.hosts[0].group, fleet.hosts[0].crashes_at) = (1, crashes_at.to_vec());
    for breaks_from in [None, Some(1), Some(1), Some(0)] {
        fleet.release(0, 0, breaks_from);
        fleet.calm_down(5);
    }
    assert_eq!(fleet.hosts[0].state.runs.as_ref().map(|runs| runs.number), Some(3));
    fleet.take_back(10);
    assert_eq!(fleet.hosts[0].state.runs.as_ref().map(|runs| runs.number), Some(1));
    fleet.hosts[0].actions
}

fn crash_before_each_action() {
    for action in 1..=go_back_with_crashes(&[]) {
        // The second crash hits the start that follows the first.
        let crashes = [action, action + 1 + action % 5];
        let result = catch_unwind(|| [1, 2].map(|count| go_back_with_crashes(&crashes[..count])));
        if let Err(panic) = result {
            panic!("with crashes before the actions {crashes:?}: {:?}", panic.downcast_ref::<String>());
        }
    }
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_crash_between_any_two_actions_loses_nothing() {
    crash_before_each_action();
}

#[test]
#[ignore = "slow: .ci/run"]
fn each_deliberate_defect_breaks_its_law() {
    let search: fn() = || (0..30).for_each(|seed| _ = run(seed));
    let defects: [(_, fn(), _); 5] = [
        (Mutant::RestorePointNotReopened, crash_before_each_action, "going back from"),
        (Mutant::RestoredWhileRepairing, crash_before_each_action, "going back from"),
        (Mutant::BackOnlyFromNewest, crash_before_each_action, "which is not done"),
        (Mutant::GoodWithoutSecret, search, "is good without its secret"),
        (Mutant::LabelsEndWithIdentity, search, "has lost its labels"),
    ];
    for (defect, search, law) in defects {
        let _active = mutant::activate(Some(defect));
        let broken = catch_unwind(search).err().and_then(|panic| panic.downcast::<String>().ok());
        assert!(broken.as_ref().is_some_and(|message| message.contains(law)), "{defect:?}: {broken:?}");
    }
}

#[test]
#[ignore = "slow: .ci/run"]
fn the_laws_of_deploys_hold() {
    let done = for_each_seed(FAILED_SEEDS, if is_slow_run() { 500 } else { 30 }, run);
    let with_a_done_version: usize = done.iter().sum();
    assert!(3 * with_a_done_version >= done.len(), "only {with_a_done_version} runs have seen a deploy through");
}

/// The second of two hosts fails the last of so many versions, which is done all the same. Returns ten minutes later.
fn with_one_host_behind(versions: usize) -> SimulatedFleet {
    let mut fleet = SimulatedFleet::new(0, 2);
    fleet.hosts[0].disk = None;
    (1..=versions).for_each(|number| fleet.release(0, 1, (number == versions).then_some(1)));
    fleet.calm_down(600);
    fleet
}

#[test]
fn a_host_without_a_version_tries_again_ever_more_slowly() {
    let mut fleet = with_one_host_behind(1);
    fleet.hosts[1].crash();
    fleet.calm_down(600);
    let delays: Vec<_> = fleet.hosts[1].retried_at.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(delays.len() > 3 && delays.is_sorted_by(|one, next| one < next), "{delays:?}");
    fleet.versions[0].breaks_from = None;
    fleet.calm_down(1200);
    assert!(fleet.hosts[1].state.has_version());
}

#[test]
fn a_host_with_an_older_version_tries_again_once_for_each_recheck() {
    let mut fleet = with_one_host_behind(2);
    for (attempts, runs) in [(1, 1), (2, 2), (2, 2)] {
        fleet.hosts[1].is_rechecked = true;
        fleet.calm_down(200);
        assert_eq!((fleet.hosts[1].retried_at.len(), fleet.hosts[1].report.runs.unwrap().0), (attempts, runs));
        fleet.versions[1].breaks_from = None;
    }
}

#[test]
fn a_version_that_was_taken_back_stays_refused_whatever_the_store_says() {
    let mut fleet = SimulatedFleet::new(0, 2);
    fleet.release(0, 0, Some(1));
    fleet.take_back(10);
    fleet.rollout = Rollout { number: 1, done: Some(1), ..Rollout::default() };
    fleet.hosts[0].is_rechecked = true;
    fleet.calm_down(60);
    assert!(fleet.hosts[0].retried_at.is_empty());
}

#[test]
fn only_the_canary_of_each_group_soaks_in_full_and_the_estimate_agrees() {
    // The number of hosts and of groups, the later soak, and the full and the short soaks in a row.
    for (count, groups, later_soak_ms, expected) in [
        (7, 1, None, (7, 0)),
        (7, 1, Some(LATER_SOAK_MS), (1, 6)),
        (7, 2, Some(LATER_SOAK_MS), (2, 5)),
        (24, 2, Some(LATER_SOAK_MS), (2, 4)),
    ] {
        let mut fleet = SimulatedFleet::new(0, count);
        for (number, host) in fleet.hosts.iter_mut().enumerate() {
            host.group = 1 + number % groups;
            host.disk = None;
            host.passing = None;
            host.report.offer = Some(host.offer_report(1, HostStage::Planned));
        }
        let policy = DeployPolicy { later_soak_ms, ..DeployPolicy::default() };
        let version = DeployManifest { canary: Some("h00".to_owned()), policy, ..manifest(&fleet.trust, 1) };
        let delay = |host: &str| time_to_wait(&version, host, None, Duration::ZERO, START_MS);
        let (estimate, _) = estimate_rollout(&version, LoginTerms::default(), fleet.leader_view(), delay);
        assert_eq!((estimate.soaks - estimate.later_soaks, estimate.later_soaks), expected, "{count} hosts");
        fleet.roll_out(&version, None);
        assert_eq!(fleet.rollout.state, RolloutState::Done);
        assert!(estimate.elapsed.as_secs().abs_diff(fleet.now) <= 10, "{estimate:?}, but it took {} s", fleet.now);
        let canaries = fleet.hosts.iter().filter(|host| !host.permit.as_ref().unwrap().0.has_short_soak).count();
        assert_eq!(canaries, if later_soak_ms.is_some() { groups } else { count });
    }
}
