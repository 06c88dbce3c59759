//! A simulation of many hosts in one thread, driven by a seed. The network delays and loses messages and is
//! partitioned; hosts crash at any step and restart from their disks. There must never be two clusters, and one soon
//! after the faults.

use std::assert_matches;
use std::collections::BTreeMap;

use mgmt_testkit::random::{Random, first_seed};

use super::*;

/// The latest time of a fault.
const FAULTS_MS_MAX: u64 = 20_000;
/// Within this time after the last fault, all hosts must be members.
const HEALED_MS_MAX: u64 = 45_000;
const TICK_MS: u64 = 100;
const REQUEST_TIMEOUT_MS: u64 = 1000;
/// Members announce their mesh to the seeds at these intervals.
const ANNOUNCE_MS_MIN: u64 = 1000;
const ANNOUNCE_MS_MAX: u64 = 30_000;

#[derive(Default)]
struct Host {
    identity: Option<BootstrapHost>,
    /// Survives a crash: the vote and the membership.
    promised: Option<BootstrapHost>,
    member: Option<u64>,
    is_running: bool,
    /// Counts restarts: events of an earlier process are dropped.
    restarts: u64,
    election: Option<BootstrapElection>,
    /// A vote that is being written to disk.
    unsaved_vote: Option<BootstrapHost>,
    /// A cluster that is being written to disk.
    unsaved_cluster: Option<u64>,
    is_joining: bool,
}

/// An event of the simulation.
enum SimulatedEvent {
    Tick(usize),
    Announce { host: usize, restarts: u64, interval: u64 },
    Fault,
    Start(usize),
    VoteSaved { host: usize, restarts: u64 },
    Founded { host: usize, restarts: u64 },
    Joined { host: usize, restarts: u64, cluster: u64 },
    Request { from: usize, to: usize, request: BootstrapRequest, request_id: u64 },
    Answer { from: usize, to: usize, restarts: u64, answer: BootstrapAnswer, request_id: u64 },
    Timeout { host: usize, restarts: u64, address: SocketAddr, request_id: u64 },
}

struct Simulation {
    random: Random,
    now_ms: u64,
    events: BTreeMap<(u64, u64), SimulatedEvent>,
    last_id: u64,
    hosts: Vec<Host>,
    seeds: Vec<SocketAddr>,
    /// The first this many hosts bootstrap the mesh.
    expect: u16,
    /// Set if the seeds are exactly those hosts.
    fingerprint: Option<HexId>,
    /// Behind NAT, a host may be unable to reach its own address.
    has_hairpin: bool,
    blocked: BTreeSet<(usize, usize)>,
    loses_messages: bool,
    contested: bool,
    last_fault_ms: u64,
    /// Requests that are neither answered nor timed out, with their sender.
    pending_requests: BTreeMap<u64, (usize, u64)>,
    clusters: Vec<u64>,
}

fn address(host: usize) -> SocketAddr {
    ([10, 0, 0, u8::try_from(host).unwrap() + 1], 6468).into()
}

fn host_at(address: SocketAddr) -> usize {
    let SocketAddr::V4(address) = address else { panic!("{address}") };
    usize::from(address.ip().octets()[3]) - 1
}

impl Simulation {
    fn new(seed: u64, contested: bool) -> Self {
        let mut random = Random::new(seed);
        let count = usize::try_from(2 + random.below(6)).unwrap();
        let seeds: Vec<_> = match random.below(3) {
            0 => (0..count).map(address).collect(),
            1 => vec![address(usize::try_from(random.below(count as u64)).unwrap())],
            _ => vec![address(0), address(count - 1)],
        };
        let expect = u16::try_from(count).unwrap();
        let fingerprint = (seeds.len() == count).then_some(HexId(1));
        let count = if fingerprint.is_some() { count + random.below(8_usize) } else { count };
        let mut simulation = Self {
            expect,
            fingerprint,
            has_hairpin: random.chance(50),
            last_fault_ms: random.below(FAULTS_MS_MAX),
            loses_messages: random.chance(50),
            contested,
            random,
            now_ms: 0,
            events: BTreeMap::new(),
            last_id: 0,
            hosts: (0..count).map(|_| Host::default()).collect(),
            seeds,
            blocked: BTreeSet::new(),
            pending_requests: BTreeMap::new(),
            clusters: Vec::new(),
        };
        for host in 0..count {
            let peer = HexId(u128::from(simulation.random.next_u64()));
            let identity = BootstrapHost { peer, host: format!("h{host}") };
            if contested && simulation.random.chance(50) {
                simulation.hosts[host].promised = Some(identity.clone());
            }
            simulation.hosts[host].identity = Some(identity);
            let first = if simulation.random.chance(50) { 0 } else { simulation.random.below(5000) };
            simulation.schedule(first, SimulatedEvent::Start(host));
        }
        simulation.schedule(1, SimulatedEvent::Fault);
        simulation
    }

    fn schedule(&mut self, ms: u64, event: SimulatedEvent) {
        self.last_id += 1;
        self.events.insert((self.now_ms + ms, self.last_id), event);
    }

    fn has_faults(&self) -> bool {
        self.now_ms < self.last_fault_ms
    }

    fn is_delivered(&mut self, from: usize, to: usize) -> bool {
        if from == to && !self.has_hairpin {
            return false;
        }
        !(self.has_faults() && (self.blocked.contains(&(from, to)) || (self.loses_messages && self.random.chance(20))))
    }

    fn delay(&mut self) -> u64 {
        if self.has_faults() && self.random.chance(10) { 1 + self.random.below(900) } else { 1 + self.random.below(20) }
    }

    fn start(&mut self, host: usize) {
        let state = &mut self.hosts[host];
        let was_running = std::mem::replace(&mut state.is_running, true);
        if state.member.is_some() {
            if !was_running {
                self.announce_soon(host);
            }
            return;
        }
        if state.election.is_some() || state.unsaved_cluster.is_some() || state.is_joining {
            return;
        }
        let (identity, promised) = (state.identity.clone().unwrap(), state.promised.clone());
        let now = Moment::from_millis(self.now_ms);
        let mut election =
            BootstrapElection::new(identity, self.expect, promised, self.fingerprint, "FILE".to_owned(), now);
        election.set_seed_addresses(&Vec::from_iter(self.seeds.iter().map(|seed| vec![*seed])), now);
        self.hosts[host].election = Some(election);
        self.step(host, ElectionEvent::Tick);
    }

    fn crash(&mut self, host: usize) {
        let state = &mut self.hosts[host];
        state.restarts += 1;
        (state.is_running, state.is_joining, state.election) = (false, false, None);
        // A write in progress may or may not have reached the disk.
        if let Some(candidate) = state.unsaved_vote.take()
            && self.random.chance(50)
        {
            state.promised = Some(candidate);
        }
        if let Some(cluster) = self.hosts[host].unsaved_cluster.take()
            && self.random.chance(50)
        {
            self.found_cluster(host, cluster);
        }
    }

    fn found_cluster(&mut self, host: usize, cluster: u64) {
        self.hosts[host].member = Some(cluster);
        self.announce_soon(host);
        self.clusters.push(cluster);
        assert!(self.clusters.len() < 2, "two clusters at {} ms", self.now_ms);
    }

    fn mesh(&self, host: usize) -> Option<MeshInvitation> {
        let cluster = HexId(u128::from(self.hosts[host].member?));
        Some(MeshInvitation {
            cluster,
            token: Some("token".to_owned()),
            addresses: vec![address(host)],
            seeds: self.fingerprint,
            agent_token: None,
        })
    }

    fn announce_soon(&mut self, host: usize) {
        let restarts = self.hosts[host].restarts;
        self.schedule(0, SimulatedEvent::Announce { host, restarts, interval: ANNOUNCE_MS_MIN });
    }

    fn is_bootstrap_host(&self, host: usize) -> bool {
        host < usize::from(self.expect)
    }

    fn announce(&mut self, host: usize) {
        if !self.is_bootstrap_host(host) {
            return;
        }
        let (Some(mesh), from) = (self.mesh(host), self.hosts[host].identity.clone().unwrap()) else { return };
        let request = BootstrapRequest {
            from,
            expect: self.expect,
            seeds: self.fingerprint,
            what: BootstrapRequestKind::Come(mesh),
            seen: vec![],
        };
        for seed in self.seeds.clone() {
            let to = host_at(seed);
            if to != host && self.is_delivered(host, to) {
                let delay = self.delay();
                self.schedule(
                    delay,
                    SimulatedEvent::Request { from: host, to, request: request.clone(), request_id: 0 },
                );
            }
        }
    }

    fn step(&mut self, host: usize, event: ElectionEvent) {
        let Some(election) = &mut self.hosts[host].election else { return };
        let mut actions = Vec::new();
        election.step(event, Moment::from_millis(self.now_ms), &mut actions);
        let restarts = self.hosts[host].restarts;
        for action in actions {
            if let ElectionAction::Finish(result) = &action {
                let is_agent = matches!(result, ElectionResult::JoinAsAgent(_));
                assert_eq!(is_agent, !self.is_bootstrap_host(host), "h{host}: {result:?}");
            }
            match action {
                ElectionAction::Report(_) => {}
                ElectionAction::Ask { address, request } => {
                    self.last_id += 1;
                    let (to, request_id) = (host_at(address), self.last_id);
                    self.pending_requests.insert(request_id, (host, restarts));
                    self.schedule(REQUEST_TIMEOUT_MS, SimulatedEvent::Timeout { host, restarts, address, request_id });
                    if self.is_delivered(host, to) {
                        let delay = self.delay();
                        self.schedule(delay, SimulatedEvent::Request { from: host, to, request, request_id });
                    }
                }
                ElectionAction::Answer { request_id, answer } => self.reply(host, request_id, answer),
                ElectionAction::SaveVote(candidate) => {
                    self.hosts[host].unsaved_vote = Some(candidate);
                    // Slow writes are frequent, so that crashes hit unfinished ones.
                    let duration =
                        1 + if self.random.chance(33) { self.random.below(900) } else { self.random.below(30) };
                    self.schedule(duration, SimulatedEvent::VoteSaved { host, restarts });
                }
                ElectionAction::Finish(ElectionResult::CreateMesh) => {
                    let (duration, cluster) = (10 + self.random.below(200), self.random.next_u64());
                    (self.hosts[host].election, self.hosts[host].unsaved_cluster) = (None, Some(cluster));
                    self.schedule(duration, SimulatedEvent::Founded { host, restarts });
                }
                ElectionAction::Finish(ElectionResult::Join(mesh) | ElectionResult::JoinAsAgent(mesh)) => {
                    let duration = 20 + self.random.below(300);
                    (self.hosts[host].election, self.hosts[host].is_joining) = (None, true);
                    let cluster = u64::try_from(mesh.cluster.0).unwrap();
                    self.schedule(duration, SimulatedEvent::Joined { host, restarts, cluster });
                }
            }
        }
    }

    fn reply(&mut self, host: usize, request_id: u64, answer: BootstrapAnswer) {
        let Some((to, restarts)) = self.pending_requests.get(&request_id).copied() else { return };
        if self.is_delivered(host, to) {
            let delay = self.delay();
            self.schedule(delay, SimulatedEvent::Answer { from: host, to, restarts, answer, request_id });
        }
    }

    fn cause_fault(&mut self) {
        if !self.has_faults() {
            for host in 0..self.hosts.len() {
                self.schedule(1, SimulatedEvent::Start(host));
            }
            return;
        }
        let count = self.hosts.len() as u64;
        let host = usize::try_from(self.random.below(count)).unwrap();
        match self.random.below(6) {
            0 | 1 => {
                self.crash(host);
                let delay = self.random.below(3000);
                self.schedule(delay, SimulatedEvent::Start(host));
            }
            2 => self.blocked.clear(),
            3 => {
                // Partition the hosts into two sides.
                let side: Vec<_> = (0..self.hosts.len()).map(|_| self.random.chance(50)).collect();
                let all = 0..self.hosts.len();
                self.blocked = all
                    .flat_map(|a| (0..side.len()).map(move |b| (a, b)))
                    .filter(|(a, b)| side[*a] != side[*b])
                    .collect();
            }
            _ => {
                // Cut one direction only.
                let other = usize::try_from(self.random.below(count)).unwrap();
                if host != other {
                    self.blocked.insert((host, other));
                }
            }
        }
        let delay = 1 + self.random.below(if self.contested { 300 } else { 1500 });
        self.schedule(delay, SimulatedEvent::Fault);
    }

    fn handle(&mut self, event: SimulatedEvent) {
        match event {
            SimulatedEvent::Fault => self.cause_fault(),
            SimulatedEvent::Start(host) => {
                self.start(host);
                self.schedule(TICK_MS, SimulatedEvent::Tick(host));
            }
            SimulatedEvent::Tick(host) => {
                // A host that was started twice ticks twice as often. That is harmless.
                if self.hosts[host].election.is_some() {
                    self.step(host, ElectionEvent::Tick);
                    self.schedule(TICK_MS, SimulatedEvent::Tick(host));
                }
            }
            SimulatedEvent::Announce { host, restarts, interval } => {
                if self.hosts[host].restarts == restarts {
                    self.announce(host);
                    self.schedule(
                        interval,
                        SimulatedEvent::Announce { host, restarts, interval: (interval * 2).min(ANNOUNCE_MS_MAX) },
                    );
                }
            }
            SimulatedEvent::VoteSaved { host, restarts } if self.hosts[host].restarts == restarts => {
                if let Some(candidate) = self.hosts[host].unsaved_vote.take() {
                    self.hosts[host].promised = Some(candidate);
                    self.step(host, ElectionEvent::VoteSaved);
                }
            }
            SimulatedEvent::Founded { host, restarts } if self.hosts[host].restarts == restarts => {
                if let Some(cluster) = self.hosts[host].unsaved_cluster.take() {
                    self.found_cluster(host, cluster);
                }
            }
            SimulatedEvent::Joined { host, restarts, cluster } if self.hosts[host].restarts == restarts => {
                assert_eq!(self.clusters, [cluster]);
                (self.hosts[host].member, self.hosts[host].is_joining) = (Some(cluster), false);
                self.announce_soon(host);
            }
            SimulatedEvent::Request { from, to, request, request_id } => {
                if !self.hosts[to].is_running {
                } else if let Some(mesh) = self.mesh(to) {
                    self.reply(to, request_id, BootstrapAnswer::Member(mesh));
                } else {
                    self.step(to, ElectionEvent::Request { from: address(from), request, request_id });
                }
            }
            SimulatedEvent::Answer { from, to, restarts, answer, request_id } => {
                if self.pending_requests.remove(&request_id).is_some() && self.hosts[to].restarts == restarts {
                    self.step(to, ElectionEvent::Answer { address: address(from), answer });
                }
            }
            SimulatedEvent::Timeout { host, restarts, address, request_id } => {
                if self.pending_requests.remove(&request_id).is_some() && self.hosts[host].restarts == restarts {
                    self.step(host, ElectionEvent::NoAnswer { address });
                }
            }
            SimulatedEvent::VoteSaved { .. } | SimulatedEvent::Founded { .. } | SimulatedEvent::Joined { .. } => {}
        }
    }

    /// Returns how long after the last fault all hosts were members; `None` if that took too long.
    fn run(mut self) -> Option<u64> {
        while let Some(((time_ms, _), event)) = self.events.pop_first() {
            self.now_ms = time_ms;
            self.handle(event);
            let after_faults = self.now_ms.saturating_sub(self.last_fault_ms);
            if !self.has_faults() && self.hosts.iter().all(|host| host.member.is_some()) {
                assert_eq!(self.clusters.len(), 1, "one cluster must be founded");
                assert!(self.hosts.iter().all(|host| host.member == Some(self.clusters[0])));
                return Some(after_faults);
            }
            // With many candidates the election may never end.
            if after_faults > if self.contested { 1000 } else { HEALED_MS_MAX } {
                return None;
            }
        }
        None
    }
}

/// The seeds to run, from `MGMT_SEED` on.
fn seeds() -> std::ops::Range<u64> {
    first_seed()..first_seed().saturating_add(if mgmt_testkit::is_slow_run() { 5_000 } else { 300 })
}

fn run(seed: u64, contested: bool) -> Option<u64> {
    let run = std::panic::catch_unwind(|| Simulation::new(seed, contested).run());
    run.unwrap_or_else(|_| panic!("MGMT_SEED={seed} cargo test --lib bootstrap"))
}

#[test]
fn hosts_found_exactly_one_cluster_after_faults() {
    let mut longest = 0;
    for seed in seeds() {
        let duration_ms = run(seed, false).unwrap_or_else(|| panic!("MGMT_SEED={seed}: not all are in a mesh"));
        longest = longest.max(duration_ms);
    }
    println!("all were members at most {longest} ms after the last fault");
}

/// Which host asks for votes must only matter for speed, not for safety. Here half of the hosts have already voted for
/// themselves, which the protocol normally avoids, and all of them ask. There may be no mesh, but never two.
#[test]
fn many_candidates_never_found_two_clusters() {
    let all = seeds();
    let settled = all.clone().filter(|seed| run(*seed, true).is_some()).count();
    println!("{settled} of {} ended in a mesh", all.end - all.start);
    assert!(settled > 0, "some runs must end in a mesh");
}

fn host(peer: u128) -> BootstrapHost {
    BootstrapHost { peer: HexId(peer), host: format!("h{peer}") }
}

fn step(election: &mut BootstrapElection, event: ElectionEvent) -> Vec<ElectionAction> {
    let mut actions = Vec::new();
    election.step(event, Moment::START, &mut actions);
    actions.retain(|action| {
        matches!(action, ElectionAction::Answer { .. } | ElectionAction::SaveVote(_) | ElectionAction::Finish(_))
    });
    actions
}

fn request(peer: u128, what: BootstrapRequestKind, request_id: u64) -> ElectionEvent {
    let request = BootstrapRequest { from: host(peer), expect: 3, what, seen: vec![], seeds: None };
    ElectionEvent::Request { from: address(usize::try_from(peer).unwrap()), request, request_id }
}

fn sent_votes(actions: &[ElectionAction]) -> Vec<(u64, Option<u128>)> {
    let answers = actions.iter().filter_map(|action| match action {
        ElectionAction::Answer { request_id, answer: BootstrapAnswer::Pristine { promised, .. } } => {
            Some((*request_id, promised.as_ref().map(|candidate| candidate.peer.0)))
        }
        _ => None,
    });
    answers.collect()
}

#[test]
fn a_vote_is_saved_before_it_is_sent_and_never_changes() {
    let mut election = BootstrapElection::new(host(9), 3, None, None, "FILE".to_owned(), Moment::START);
    assert_eq!(
        step(&mut election, request(2, BootstrapRequestKind::Promise, 1)),
        [ElectionAction::SaveVote(host(2))],
        "the vote must be saved before it is sent"
    );
    assert_eq!(
        step(&mut election, request(2, BootstrapRequestKind::Promise, 2)),
        [],
        "a repeated request must wait, too"
    );
    assert_eq!(
        sent_votes(&step(&mut election, request(3, BootstrapRequestKind::Promise, 3))),
        [(3, None)],
        "no second vote"
    );
    assert_eq!(sent_votes(&step(&mut election, ElectionEvent::VoteSaved)), [(1, Some(2)), (2, Some(2))]);
    assert_eq!(sent_votes(&step(&mut election, request(3, BootstrapRequestKind::Promise, 4))), [(4, Some(2))]);
    // The vote also binds after a restart.
    let mut election = BootstrapElection::new(host(9), 3, Some(host(2)), None, "FILE".to_owned(), Moment::START);
    assert_eq!(sent_votes(&step(&mut election, request(3, BootstrapRequestKind::Promise, 5))), [(5, Some(2))]);
}

#[test]
fn a_candidate_founds_the_mesh_with_a_majority_and_its_own_saved_vote() {
    let mut election = BootstrapElection::new(host(1), 3, None, None, "FILE".to_owned(), Moment::START);
    assert_eq!(sent_votes(&step(&mut election, request(2, BootstrapRequestKind::Hello, 1))), [(1, None)]);
    let actions = step(&mut election, request(3, BootstrapRequestKind::Hello, 2));
    assert!(
        actions.contains(&ElectionAction::SaveVote(host(1))),
        "all are present, and this one has the lowest id: {actions:?}"
    );
    let answer = |promised| BootstrapAnswer::Pristine { from: host(2), expect: 3, promised, seen: vec![], seeds: None };
    let vote_event = |promised| ElectionEvent::Answer { address: address(2), answer: answer(promised) };
    assert_eq!(step(&mut election, vote_event(Some(host(1)))), [], "its own vote is not saved yet");
    assert_eq!(step(&mut election, vote_event(Some(host(3)))), []);
    assert_eq!(step(&mut election, ElectionEvent::VoteSaved), [], "the other host has voted for a third one");
    assert_eq!(step(&mut election, vote_event(Some(host(1)))), [ElectionAction::Finish(ElectionResult::CreateMesh)]);
    assert_eq!(
        step(&mut election, request(3, BootstrapRequestKind::Promise, 3)),
        [],
        "no action may follow the result"
    );
}

#[test]
fn a_seed_that_is_this_host_itself_is_asked_once() {
    let mut election = BootstrapElection::new(host(1), 3, None, None, "FILE".to_owned(), Moment::START);
    election.set_seed_addresses(&[vec![address(1)]], Moment::START);
    let mut actions = Vec::new();
    election.step(ElectionEvent::Tick, Moment::START, &mut actions);
    assert_matches!(actions[..], [ElectionAction::Report(_), ElectionAction::Ask { .. }]);
    let actions = step(&mut election, request(1, BootstrapRequestKind::Hello, 1));
    let [ElectionAction::Answer { answer, .. }] = &actions[..] else { panic!("{actions:?}") };
    let mut actions = Vec::new();
    for second in 0..10 {
        let event = ElectionEvent::Answer { address: address(1), answer: answer.clone() };
        election.step(event, Moment::from_millis(second * 1000), &mut actions);
    }
    assert_eq!(actions, [], "this host must not ask or report itself again");
}

#[test]
fn another_expected_number_and_a_used_name_are_refused_and_reported_once() {
    let mut election = BootstrapElection::new(host(1), 3, None, None, "FILE".to_owned(), Moment::START);
    let mut messages = Vec::new();
    for _ in 0..3 {
        for (from, expect) in [(host(2), 5), (BootstrapHost { peer: HexId(4), host: "h1".to_owned() }, 3)] {
            let mut actions = Vec::new();
            let request =
                BootstrapRequest { from, expect, what: BootstrapRequestKind::Hello, seen: vec![], seeds: None };
            election.step(
                ElectionEvent::Request { from: address(2), request, request_id: 1 },
                Moment::START,
                &mut actions,
            );
            let is_refusal = |action: &ElectionAction| {
                matches!(action, ElectionAction::Answer { answer: BootstrapAnswer::Refused { .. }, .. })
            };
            assert!(actions.iter().any(is_refusal), "{actions:?}");
            messages.extend(
                actions
                    .into_iter()
                    .filter_map(|a| if let ElectionAction::Report(message) = a { Some(message) } else { None }),
            );
        }
        let mut actions = Vec::new();
        election.step(ElectionEvent::WrongSecret { address: address(3) }, Moment::START, &mut actions);
        messages.extend(
            actions
                .into_iter()
                .filter_map(|a| if let ElectionAction::Report(message) = a { Some(message) } else { None }),
        );
    }
    expect_test::expect![[r#"
        h2 was started with --expect 5, this host with 3: use the same number on all hosts
        bootstrapping a mesh: 1 of 3 hosts are present: this host
        another host at 10.0.0.3 is also named h1: start one of them with another --hostname
        10.0.0.4 uses a different secret: use the same --token-file on all hosts, and restart their agents"#]]
    .assert_eq(&messages.join("\n"));
}

#[test]
fn other_hosts_count_unless_all_have_the_same_seeds() {
    for (other_seeds, asks_for_votes) in [(Some(HexId(1)), false), (Some(HexId(2)), true), (None, true)] {
        let mut election = BootstrapElection::new(host(1), 2, None, Some(HexId(1)), "FILE".to_owned(), Moment::START);
        election.set_seed_addresses(&[vec![address(1)], vec![address(2)]], Moment::START);
        let answer = election.status_answer(Moment::START);
        step(&mut election, ElectionEvent::Answer { address: address(1), answer });
        let what = BootstrapRequestKind::Hello;
        let request = BootstrapRequest { from: host(7), expect: 2, what, seen: vec![], seeds: other_seeds };
        let actions = step(&mut election, ElectionEvent::Request { from: address(7), request, request_id: 1 });
        assert_eq!(actions.contains(&ElectionAction::SaveVote(host(1))), asks_for_votes, "{other_seeds:?}");
    }
}

#[test]
fn seeds_that_name_one_host_twice_do_not_select_the_bootstrap_hosts() {
    let mut election = BootstrapElection::new(host(1), 2, None, Some(HexId(1)), "FILE".to_owned(), Moment::START);
    election.set_seed_addresses(&[vec![address(1)], vec![address(2)]], Moment::START);
    for seed in [1, 2] {
        assert!(election.counts_only_seeds(Moment::START));
        let answer = election.status_answer(Moment::START);
        step(&mut election, ElectionEvent::Answer { address: address(seed), answer });
    }
    assert!(!election.counts_only_seeds(Moment::START));
}
