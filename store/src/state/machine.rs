//! The store as the state machine of the Raft replica, and the handle that readers on this host use.
//!
//! The replica passes one command after the other to [`StoreMachine`]. All other code holds an `Arc<Shared>`. A reader
//! sees the state between two commands, never the middle of one. Watches read the history at their own pace. A slow
//! watch costs no memory: it gets an error when the history has moved on.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use mgmt_consensus::StateMachine;
use mgmt_consensus::machine::ApplyError;
use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::Notify;

use crate::model::event::KeyEvent;
use crate::model::limits::ENTRY_BYTES;
use crate::model::record::FeatureLevels;
use crate::model::revision::Revision;
use crate::state::history::{History, HistoryCompacted, HistoryEvents};
use crate::state::keyspace::Keyspace;
use crate::state::snapshot::FrozenStore;

/// Replicas remember their digest after the first command in each stretch of this many log entries …
const DIGEST_STRIDE: u64 = 4096;
/// … for this many stretches.
const DIGESTS_KEPT: usize = 4;

/// The handle to the state, which the state machine shares with its readers.
#[derive(Debug, Default)]
pub struct StoreHandle {
    /// State and history, which change together. Locked for one command or one read, never across an await.
    state: RwLock<State>,
    /// Notifies callers that wait for a revision.
    settled: Notify,
}

#[derive(Debug, Default)]
struct State {
    keyspace: Keyspace,
    history: History,
    /// The revision that readers may know: a batch of log entries ends there.
    settled: Revision,
    /// The feature level that has stopped the replica, because this program does not support it.
    unsupported_level: Option<u32>,
    /// The data of a newer version that has stopped the replica, in words.
    unknown_data: Option<String>,
    /// Earlier revisions with their digests.
    digests: VecDeque<(u64, u64)>,
}

/// The state and its history at one moment.
#[derive(Debug, Clone, Copy)]
pub struct StoreView<'a> {
    /// The state.
    pub keyspace: &'a Keyspace,
    /// The latest events that have led to it.
    pub history: &'a History,
    /// The last log entry in both. It is later than that of the last command after an entry of Raft itself, and later
    /// than [`StoreHandle::revision`] in the middle of a batch.
    pub revision: Revision,
}

impl StoreHandle {
    /// As [`StoreHandle::read`], with the history.
    pub fn view<T>(&self, reader: impl FnOnce(StoreView<'_>) -> T) -> T {
        let State { keyspace, history, settled, .. } = &*self.read_state();
        reader(StoreView { keyspace, history, revision: keyspace.revision().max(*settled) })
    }

    /// Reads the state between two commands. Commands wait meanwhile, so copy what you need and return quickly.
    pub fn read<T>(&self, reader: impl FnOnce(&Keyspace) -> T) -> T {
        reader(&self.read_state().keyspace)
    }

    /// The revision that readers may know. All log entries up to it are applied.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.read_state().settled
    }

    /// The feature level of the mesh, if the replica has stopped because this program does not support it.
    #[must_use]
    pub fn unsupported_level(&self) -> Option<u32> {
        self.read_state().unsupported_level
    }

    /// The data of a newer version that has stopped the replica, in words.
    #[must_use]
    pub fn unknown_data(&self) -> Option<String> {
        self.read_state().unknown_data.clone()
    }

    /// Revisions with the digest of the state: the present one, and earlier ones that all replicas choose alike.
    #[must_use]
    pub fn digests(&self) -> Vec<(u64, u64)> {
        let state = self.read_state();
        state.digests.iter().copied().chain([(state.keyspace.revision().0, state.keyspace.digest())]).collect()
    }

    /// Waits until the revision is higher than this one, and returns it. Cancel safe.
    pub async fn changed_since(&self, revision: Revision) -> Revision {
        loop {
            let notified = self.settled.notified();
            tokio::pin!(notified);
            // Registered before the check, so that a change in between is not missed.
            notified.as_mut().enable();
            let current = self.revision();
            if current > revision {
                return current;
            }
            notified.await;
        }
    }

    /// The events after a revision, without a gap: complete revisions of about `bytes_max` bytes, but at least one. If
    /// there is no event, [`HistoryEvents::through`] still tells how far this replica is.
    ///
    /// # Errors
    /// If some of the events are no longer in the history, or never were because this replica started from a snapshot.
    pub fn events(&self, after: Revision, bytes_max: usize) -> Result<HistoryEvents, HistoryCompacted> {
        let state = self.read_state();
        state.history.after(after, state.settled, bytes_max)
    }

    /// Reads the events after a revision without copying them. The reader also gets the revision up to which they are
    /// complete. Commands wait meanwhile, so read a bounded number.
    ///
    /// # Errors
    /// As [`StoreHandle::events`].
    pub fn scan<T>(
        &self,
        after: Revision,
        reader: impl FnOnce(&mut dyn Iterator<Item = &KeyEvent>, Revision) -> T,
    ) -> Result<T, HistoryCompacted> {
        let state = self.read_state();
        let mut events = state.history.iter_after(after, state.settled)?;
        Ok(reader(&mut events, state.settled))
    }

    /// If a command panics halfway, its thread reports the defect and stops the replica.
    /// Readers continue with the present state, as they do without a quorum.
    fn read_state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }
}

/// The store as a state machine.
#[derive(Debug)]
pub struct StoreMachine {
    shared: Arc<StoreHandle>,
    /// The feature levels that this program supports. It stops at any other, because it would apply commands
    /// differently.
    versions: FeatureLevels,
    /// Events of the present command. Kept to reuse the allocation.
    events: Vec<KeyEvent>,
}

impl StoreMachine {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self { shared: Arc::default(), versions: FeatureLevels::ALL, events: Vec::new() }
    }

    /// Creates an empty store that keeps at most this many events and bytes for its watches.
    #[must_use]
    pub fn with_history(events_max: usize, bytes_max: usize) -> Self {
        let machine = Self::new();
        machine.shared.state.write().history = History::new(events_max, bytes_max);
        machine
    }

    /// Creates an empty store behind the handle that readers already hold, for a replica that starts again. Their
    /// watches get an error, because the history is gone. The replica stops at a feature level outside of `versions`.
    #[must_use]
    pub fn restart(shared: Arc<StoreHandle>, versions: FeatureLevels) -> Self {
        {
            let mut state = shared.state.write();
            state.keyspace = Keyspace::default();
            state.history.restart(Revision(0));
            state.settled = Revision(0);
            state.unsupported_level = None;
            state.unknown_data = None;
            state.digests.clear();
        }
        Self { shared, versions, events: Vec::new() }
    }

    /// The handle for readers.
    #[must_use]
    pub fn shared(&self) -> Arc<StoreHandle> {
        Arc::clone(&self.shared)
    }
}

impl Default for StoreMachine {
    fn default() -> Self {
        Self::new()
    }
}

/// The reason why a program stops that is older than its mesh.
fn outdated_reason(level: u32, versions: FeatureLevels) -> String {
    format!("the mesh uses feature level {level}, but this mgmt supports {} to {}", versions.min, versions.max)
}

impl StateMachine for StoreMachine {
    type Frozen = FrozenStore;

    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Bytes, ApplyError> {
        let mut state = self.shared.state.write();
        let before = state.keyspace.revision().0;
        let outcome = state.keyspace.apply_bytes(index, command, &mut self.events);
        let outcome = outcome.inspect_err(|error| state.unknown_data = (index > before).then(|| error.to_string()))?;
        if before / DIGEST_STRIDE != index / DIGEST_STRIDE {
            let digest = state.keyspace.digest();
            state.digests.truncate(DIGESTS_KEPT - 1);
            state.digests.push_front((index, digest));
        }
        // Searched among the events, because this is the rarest of all commands.
        if self.events.iter().any(|event| event.key.is_feature_level()) {
            let level = state.keyspace.feature_level();
            if !self.versions.includes(level) {
                self.events.clear();
                state.unsupported_level = Some(level);
                return Err(ApplyError { index, why: outdated_reason(level, self.versions) });
            }
        }
        state.history.extend(self.events.drain(..));
        Ok(outcome)
    }

    fn may_wait(&self, command: &[u8]) -> bool {
        self.shared.read(|keyspace| crate::state::urgency::may_wait(keyspace, command))
    }

    fn batch_applied(&mut self, applied: u64) {
        let mut state = self.shared.state.write();
        state.settled = state.settled.max(Revision(applied));
        drop(state);
        self.shared.settled.notify_waiters();
    }

    fn bytes(&self) -> u64 {
        let keyspace = &self.shared.read_state().keyspace;
        let tables = keyspace.tables();
        let deletions = tables.deletions.as_ref().map_or(0, |deletions| deletions.ranges.len());
        keyspace.bytes() + (tables.leases.len() + tables.sessions.len() + deletions) as u64 * ENTRY_BYTES
    }

    fn freeze(&self) -> FrozenStore {
        FrozenStore::new(&self.shared.read_state().keyspace)
    }

    fn restore(&mut self, applied: u64, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<()> {
        let keyspace = crate::state::snapshot::restore(chunks).inspect_err(|error| {
            if error.kind() == io::ErrorKind::Unsupported {
                self.shared.state.write().unknown_data = Some(error.to_string());
            }
        })?;
        let revision = Revision(applied);
        if keyspace.revision() > revision {
            let why = format!("a snapshot at index {applied} contains the later revision {}", keyspace.revision());
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        let level = keyspace.feature_level();
        let mut state = self.shared.state.write();
        if !self.versions.includes(level) {
            state.unsupported_level = Some(level);
            return Err(io::Error::new(io::ErrorKind::Unsupported, outdated_reason(level, self.versions)));
        }
        let present = state.settled.max(state.keyspace.revision());
        if revision < present {
            let why = format!("a snapshot at index {applied} is older than the present revision {present}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        // A host that enters the Raft group replaces its state by an equal one. Its watches must not notice that.
        if revision != present || keyspace.digest() != state.keyspace.digest() {
            state.digests.clear();
            state.history.restart(revision);
            if let Some(deletions) = &keyspace.tables().deletions {
                state.history.earlier_deletions = deletions.clone();
            }
        }
        state.keyspace = keyspace;
        state.settled = state.settled.max(revision);
        drop(state);
        self.shared.settled.notify_waiters();
        Ok(())
    }
}
