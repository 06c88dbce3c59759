//! The platform of a simulated host, and a state machine that reports what it applies.

use std::future::Future;
use std::io;

use bytes::Bytes;
use mgmt_consensus::disk::simulated::SimulatedDisk;
use mgmt_consensus::machine::{ApplyError, FrozenState as _};
use mgmt_consensus::testing::{SimInstant, SimRuntime};
use mgmt_consensus::transport::memory::MemoryTransport;
use mgmt_consensus::{Platform, StateMachine};
use mgmt_store::StoreMachine;
use openraft::AsyncRuntime as _;
use openraft::async_runtime::Instant as _;

use crate::checks::Violation;
use crate::checks::invariants::SimObservation;
use crate::client::EPOCH_MS;
use crate::host_runtime::SimHostRuntime;
use crate::observed_transport::ObservedTransport;
use crate::run_record::RunRecord;
use crate::trace::hash_of;

/// Virtual time, a simulated disk, and a network in memory. Disk and network outlive the host's processes.
pub(crate) struct SimHostPlatform;

/// A host's disk.
pub(crate) type Disk = SimulatedDisk<SimRuntime>;

impl Platform for SimHostPlatform {
    type Runtime = SimHostRuntime;
    type Disk = Disk;
    type Transport = ObservedTransport<MemoryTransport<SimRuntime>>;

    fn unix_ms() -> u64 {
        EPOCH_MS + SimInstant::now().elapsed_since_start().as_millis() as u64
    }

    fn run_blocking<F>(_: &'static str, work: F) -> impl Future<Output = Option<F::Output>> + Send + 'static
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let task = SimHostRuntime::spawn(work);
        async move { task.await.ok() }
    }
}

/// The states of all hosts are compared at each command whose index is a multiple of this.
const STATE_EVERY: u64 = 8;

/// The store's state machine. It reports every command and outcome to the book.
pub(crate) struct ReportingStateMachine {
    store: StoreMachine,
    host: usize,
    life: u64,
    book: RunRecord,
    /// The last index that the state contains.
    at: u64,
}

impl ReportingStateMachine {
    pub(crate) fn new(store: StoreMachine, host: usize, life: u64, book: RunRecord) -> Self {
        Self { store, host, life, book, at: 0 }
    }

    fn check_forward(&self, index: u64) {
        if index < self.at {
            self.book.report_violation(Violation {
                rule: "a host never goes back",
                evidence: format!("h{} from {} to {index}", self.host, self.at),
            });
        }
    }

    /// Reports a hash of the state, which the book compares with those of other hosts at the same index.
    fn compare(&self) {
        let digest = state_hash(&self.store);
        self.book.observe(&SimObservation::State { host: self.host, index: self.at, digest });
    }
}

/// A hash of the whole state.
pub(crate) fn state_hash(store: &StoreMachine) -> u64 {
    let mut frozen = store.freeze();
    let mut sum = 0;
    while let Some(chunk) = frozen.next_chunk() {
        sum = hash_of(&[&u64::to_le_bytes(sum)[..], &chunk].concat());
    }
    sum
}

impl StateMachine for ReportingStateMachine {
    type Frozen = <StoreMachine as StateMachine>::Frozen;

    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Bytes, ApplyError> {
        self.check_forward(index - 1);
        let outcome = self.store.apply(index, command)?;
        let (host, life) = (self.host, self.life);
        let (entry, outcome_hash) = (hash_of(command), hash_of(&outcome));
        self.at = index;
        self.book.applied(index, command, &outcome);
        self.book.trace().line(Some(host), format_args!("applied {index} {entry:016x} {outcome_hash:016x}"));
        self.book.observe(&SimObservation::Applied { host, life, index, entry, outcome: outcome_hash });
        if index.is_multiple_of(STATE_EVERY) {
            self.compare();
        }
        Ok(outcome)
    }

    fn may_wait(&self, command: &[u8]) -> bool {
        self.store.may_wait(command)
    }

    fn batch_applied(&mut self, applied: u64) {
        self.at = applied;
        self.store.batch_applied(applied);
    }

    fn bytes(&self) -> u64 {
        self.store.bytes()
    }

    fn freeze(&self) -> Self::Frozen {
        self.compare();
        self.store.freeze()
    }

    fn restore(&mut self, applied: u64, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<()> {
        self.check_forward(applied);
        self.store.restore(applied, chunks)?;
        let (host, life) = (self.host, self.life);
        self.book.trace().line(Some(host), format_args!("restored a snapshot up to {applied}"));
        self.book.observe(&SimObservation::SnapshotRestored { host, life, index: applied });
        self.at = applied;
        self.compare();
        Ok(())
    }
}
