//! A small group: a state machine that leads, and a replica behind it that clients read. A seed decides which messages
//! are lost, delayed or duplicated.

use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use mgmt_consensus::{PeerId, StateMachine};
use mgmt_testkit::random::Random;
use tokio::time::Instant;

use crate::client::tests::*;
use crate::command::{Command, Origin, StoreRequest};
use crate::leader::lease_tracker::LeaseTracker;
use crate::model::outcome::{CommandOutcome, PeerRole};
use crate::state::keyspace::Keyspace;
use crate::state::machine::StoreMachine;

/// How often each fault happens, in thousandths.
#[derive(Debug, Clone, Copy)]
pub(super) struct Faults {
    no_leader: u64,
    request_lost: u64,
    /// It arrives after the caller has stopped waiting.
    request_late: u64,
    request_twice: u64,
    answer_lost: u64,
}

impl Faults {
    pub(super) const NONE: Self =
        Self { no_leader: 0, request_lost: 0, request_late: 0, request_twice: 0, answer_lost: 0 };
    pub(super) const SOME: Self =
        Self { no_leader: 50, request_lost: 20, request_late: 30, request_twice: 50, answer_lost: 50 };
    pub(super) const HEAVY: Self =
        Self { no_leader: 150, request_lost: 100, request_late: 200, request_twice: 150, answer_lost: 200 };
    pub(super) const NO_LEADER: Self = Self { no_leader: 1000, ..Self::NONE };
}

#[derive(Clone)]
pub(super) struct FakeGroup {
    group: Arc<Mutex<Group>>,
    start: Instant,
}

struct Group {
    random: Random,
    faults: Faults,
    leader: StoreMachine,
    lease_tracker: LeaseTracker,
    index: u64,
    log: Vec<(u64, Bytes)>,
    replica: StoreMachine,
    watches: StoreWatches,
    applied_count: usize,
    delayed: Vec<(Origin, Bytes)>,
}

/// The connection of one host to the group.
pub(super) struct FakeProposer {
    fake: FakeGroup,
    origin: Origin,
}

fn origin(host: &str) -> Origin {
    Origin { host: HostName::parse(host).unwrap(), peer: PeerId(1), role: PeerRole::Admin }
}

impl Group {
    fn happens(&mut self, thousandths: u64) -> bool {
        self.random.below(1000) < thousandths
    }

    fn apply(&mut self, origin: &Origin, request: &[u8], now_ms: u64) -> (Revision, Bytes) {
        // Not every log entry is a command.
        self.index += 1 + u64::from(self.happens(100));
        let command = Command::attest(request, origin, 1_000_000 + now_ms).unwrap();
        let outcome = self.leader.apply(self.index, &command).unwrap();
        self.leader.batch_applied(self.index);
        self.log.push((self.index, command));
        self.leader.shared().read(|keyspace| {
            self.lease_tracker
                .set_leases(now_ms, keyspace.leases().map(|(id, lease)| (id, u64::from(lease.ttl_s) * 1000)));
        });
        (Revision(self.index), outcome)
    }

    /// Lets time pass: the replica catches up, delayed requests arrive, and leases expire.
    fn tick(&mut self, now_ms: u64) {
        while !self.delayed.is_empty() && self.happens(200) {
            let index = self.random.below(self.delayed.len());
            let (origin, request) = self.delayed.swap_remove(index);
            self.apply(&origin, &request, now_ms);
        }
        let expired = self.lease_tracker.expired(now_ms);
        if !expired.is_empty() {
            let request = StoreRequest::unnumbered(LeaseTracker::expire_command(expired)).encode();
            self.apply(&origin("leader"), &request, now_ms);
        }
        let unapplied = (self.log.len() - self.applied_count) as u64;
        for _ in 0..self.random.below(unapplied + 2).min(unapplied) {
            let (index, command) = self.log[self.applied_count].clone();
            self.replica.apply(index, &command).unwrap();
            self.replica.batch_applied(index);
            self.applied_count += 1;
        }
    }
}

impl FakeGroup {
    pub(super) fn new(seed: u64, faults: Faults) -> Self {
        let replica = StoreMachine::new();
        let watches = StoreWatches::new(replica.shared());
        let mut lease_tracker = LeaseTracker::new();
        lease_tracker.promote(0, []);
        let group = Group {
            random: Random::new(seed).fork(),
            faults,
            leader: StoreMachine::new(),
            lease_tracker,
            index: 0,
            log: Vec::new(),
            replica,
            watches,
            applied_count: 0,
            delayed: Vec::new(),
        };
        let fake = Self { group: Arc::new(Mutex::new(group)), start: Instant::now() };
        let (group, start) = (Arc::downgrade(&fake.group), fake.start);
        tokio::spawn(async move {
            while let Some(group) = group.upgrade() {
                let now_ms = start.elapsed().as_millis().try_into().unwrap();
                group.lock().unwrap().tick(now_ms);
                drop(group);
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
        fake
    }

    pub(super) fn client(&self, host: &str, publish_timeout: Duration) -> ReplicatedStoreClient<FakeProposer> {
        let proposer = FakeProposer { fake: self.clone(), origin: origin(host) };
        let watches = self.group().watches.clone();
        let shared = self.group().replica.shared();
        ReplicatedStoreClient::new(proposer, shared, watches, HostName::parse(host).unwrap(), publish_timeout)
    }

    /// Ends all faults, and delivers delayed requests.
    pub(super) async fn end_faults(&self) {
        self.group().faults = Faults::NONE;
        while !self.group().delayed.is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Reads the state of the leader.
    pub(super) fn state<T>(&self, reader: impl FnOnce(&Keyspace) -> T) -> T {
        self.group().leader.shared().read(reader)
    }

    pub(super) fn revision(&self) -> Revision {
        Revision(self.group().index)
    }

    fn group(&self) -> MutexGuard<'_, Group> {
        self.group.lock().unwrap()
    }

    fn now_ms(&self) -> u64 {
        self.start.elapsed().as_millis().try_into().unwrap()
    }
}

/// What happens to one request.
enum RequestFault {
    NoLeader,
    Lost,
    Answered(Revision, Bytes),
}

impl FakeProposer {
    fn deliver(&self, request: Bytes) -> RequestFault {
        let now_ms = self.fake.now_ms();
        let mut group = self.fake.group();
        let faults = group.faults;
        if group.happens(faults.no_leader) {
            return RequestFault::NoLeader;
        }
        if group.happens(faults.request_lost) {
            return RequestFault::Lost;
        }
        if group.happens(faults.request_late) {
            group.delayed.push((self.origin.clone(), request));
            return RequestFault::Lost;
        }
        let mut answer = group.apply(&self.origin, &request, now_ms);
        if group.happens(faults.request_twice) {
            answer = group.apply(&self.origin, &request, now_ms);
        }
        if group.happens(faults.answer_lost) { RequestFault::Lost } else { RequestFault::Answered(answer.0, answer.1) }
    }
}

impl Proposer for FakeProposer {
    async fn propose(&self, request: Bytes, limit: Duration) -> Result<(Revision, Bytes), AttemptError> {
        let delay = Duration::from_millis(self.fake.group().random.below(3));
        self.sleep(delay).await;
        match self.deliver(request) {
            RequestFault::NoLeader => Err(AttemptError::NoLeader),
            RequestFault::Lost => {
                self.sleep(limit.min(Duration::from_millis(100))).await;
                Err(AttemptError::Unknown)
            }
            RequestFault::Answered(revision, outcome) => {
                assert!(CommandOutcome::decode(&outcome).is_ok());
                Ok((revision, outcome))
            }
        }
    }

    async fn barrier(&self, _: Duration) -> Result<Revision, AttemptError> {
        let mut group = self.fake.group();
        let faults = group.faults;
        if group.happens(faults.no_leader) { Err(AttemptError::NoLeader) } else { Ok(Revision(group.index)) }
    }

    async fn renew(&self, lease: LeaseId, _: Duration) -> Result<bool, AttemptError> {
        let now_ms = self.fake.now_ms();
        let mut group = self.fake.group();
        let faults = group.faults;
        if group.happens(faults.request_lost) {
            Err(AttemptError::Unknown)
        } else {
            Ok(group.lease_tracker.renew(now_ms, lease))
        }
    }

    fn now_ms(&self) -> u64 {
        self.fake.now_ms()
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }
}
