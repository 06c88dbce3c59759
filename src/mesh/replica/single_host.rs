//! A replicated log of one host, for tests of code that uses the store.
//!
//! All its times follow tokio's clock, which tests stop and advance.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use mgmt_consensus::{PeerId, StateMachine as _};
use mgmt_store::command::{Command, Origin};
use mgmt_store::{
    AttemptError, HostName, LeaseId, PeerRole, Proposer, ReplicatedStoreClient, Revision, StoreHandle, StoreMachine,
    StoreWatches,
};

/// Applies every proposal at once, unless it has no leader. Clones share the log.
#[derive(Clone)]
pub(crate) struct SingleHostLog(Arc<Inner>);

struct Inner {
    /// The only member, which is an admin.
    member: Origin,
    /// The state machine, and the index of its last command.
    machine: Mutex<(StoreMachine, u64)>,
    state: Arc<StoreHandle>,
    /// How many more requests succeed before the log has no leader.
    requests_left: AtomicU64,
    start: Instant,
    /// The time of day at `start`.
    start_unix_ms: u64,
}

impl SingleHostLog {
    pub(crate) fn new(host: &str, peer: PeerId, start_unix_ms: u64) -> Self {
        let state = Arc::<StoreHandle>::default();
        let machine = StoreMachine::restart(state.clone(), crate::members::versions::SUPPORTED_LEVELS);
        Self(Arc::new(Inner {
            member: Origin {
                host: HostName::parse(host).expect("tests use valid host names"),
                peer,
                role: PeerRole::Admin,
            },
            machine: Mutex::new((machine, 0)),
            state,
            requests_left: AtomicU64::new(u64::MAX),
            start: Instant::now(),
            start_unix_ms,
        }))
    }

    pub(crate) fn state(&self) -> &Arc<StoreHandle> {
        &self.0.state
    }

    /// A client on the only host. `timeout` is the time limit of a publish.
    pub(crate) fn client(&self, timeout: Duration) -> ReplicatedStoreClient<Self> {
        let watches = StoreWatches::new(self.0.state.clone());
        ReplicatedStoreClient::new(self.clone(), self.0.state.clone(), watches, self.0.member.host.clone(), timeout)
    }

    /// Without a leader, every request fails.
    pub(crate) fn set_leader(&self, has_leader: bool) {
        self.lose_leader_after(if has_leader { u64::MAX } else { 0 });
    }

    /// The log has no leader after this many more requests.
    pub(crate) fn lose_leader_after(&self, requests: u64) {
        self.0.requests_left.store(requests, Ordering::Relaxed);
    }

    /// Milliseconds since 1970.
    pub(crate) fn unix_ms(&self) -> u64 {
        self.0.start_unix_ms + self.now_ms()
    }

    fn find_leader(&self) -> Result<(), AttemptError> {
        let left = self.0.requests_left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        left.map(drop).map_err(|_| AttemptError::NoLeader)
    }
}

impl Proposer for SingleHostLog {
    async fn propose(&self, request: Bytes, _: Duration) -> Result<(Revision, Bytes), AttemptError> {
        self.find_leader()?;
        let command = Command::attest(&request, &self.0.member, self.unix_ms()).expect("the client has encoded it");
        let mut log = self.0.machine.lock().expect("no command panics");
        log.1 += 1;
        let index = log.1;
        let outcome = log.0.apply(index, &command).expect("the command is valid");
        log.0.batch_applied(index);
        Ok((Revision(index), outcome))
    }

    async fn barrier(&self, _: Duration) -> Result<Revision, AttemptError> {
        self.find_leader().map(|()| self.0.state.revision())
    }

    async fn renew(&self, _: LeaseId, _: Duration) -> Result<bool, AttemptError> {
        Ok(true)
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.0.start.elapsed().as_millis()).expect("tests simulate only years")
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }
}
