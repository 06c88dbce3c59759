//! Connects the log with the state machine: applies committed entries in order, and writes and restores snapshots.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;
use openraft::{EntryPayload, RaftSnapshotBuilder};
use parking_lot::{Mutex, MutexGuard};

use crate::limits::APPLY_ENTRIES_MAX;
use crate::log_store::restart::FaultCause;
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::platform::{Deadline, Platform};
use crate::replica::settings::RaftSettings;
use crate::replica::snapshot_schedule::Compaction;
use crate::snapshots::{SnapshotFile, SnapshotStore, UnusableSnapshot};
use crate::types::{LogId, OpaqueBytes, RaftTypes, SnapshotMeta, StoredMembership};

/// The delay after a snapshot could not be written.
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(5);

/// A snapshot as openraft passes it on. Only the result of a failed attempt has no file, and openraft drops that.
pub(super) type RaftSnapshotData<G> = Option<SnapshotFile<<G as Platform>::Disk>>;

/// The state machine, and how far it has applied the log.
pub struct Applier<G: Platform, M: StateMachine> {
    machine: M,
    snapshots: SnapshotStore<G>,
    applied: Option<LogId>,
    membership: StoredMembership,
    current: NewestSnapshot<G>,
    progress: Arc<AppliedLog<G>>,
}

/// How far the log is applied, for other tasks.
pub(crate) struct AppliedLog<G: Platform> {
    meta: Mutex<SnapshotMeta>,
    snapshot: NewestSnapshot<G>,
    /// The index after the last entry that attached hosts are woken for.
    pub(crate) urgent_end: AtomicU64,
    /// Notified after each batch.
    pub(crate) changed: tokio::sync::Notify,
    pub(super) compaction: Compaction,
    /// Held while a snapshot is written.
    pub(super) writing: tokio::sync::Mutex<()>,
    failed_snapshot: Mutex<Option<FailedSnapshot<G>>>,
}

struct FailedSnapshot<G: Platform> {
    why: String,
    retry: Deadline<G>,
}

impl<G: Platform> AppliedLog<G> {
    /// The last applied entry, and the membership at that point.
    pub(crate) fn meta(&self) -> MutexGuard<'_, SnapshotMeta> {
        self.meta.lock()
    }

    pub(super) fn snapshot_failure(&self) -> Option<String> {
        self.failed_snapshot.lock().as_ref().map(|failed| failed.why.clone())
    }

    pub(crate) fn snapshot(&self) -> Option<SnapshotFile<G::Disk>> {
        self.snapshot.get().clone()
    }
}

/// The newest snapshot, shared with the tasks that write one.
struct NewestSnapshot<G: Platform>(Arc<Mutex<Option<SnapshotFile<G::Disk>>>>);

impl<G: Platform> Clone for NewestSnapshot<G> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<G: Platform> NewestSnapshot<G> {
    fn get(&self) -> MutexGuard<'_, Option<SnapshotFile<G::Disk>>> {
        self.0.lock()
    }

    /// Sets the newest snapshot. An older one is ignored: a snapshot written here may finish after a newer one was
    /// received.
    fn replace_if_newer(&self, snapshot: SnapshotFile<G::Disk>) {
        let mut current = self.get();
        if current.as_ref().is_none_or(|old| old.meta().last_log_id <= snapshot.meta().last_log_id) {
            *current = Some(snapshot);
        }
    }
}

/// Why the state cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// There is no usable snapshot.
    #[error(transparent)]
    Unusable(#[from] UnusableSnapshot),
    /// The checksums are right, but the state machine cannot read the snapshot.
    #[error("cannot restore the snapshot {snapshot}: {source}")]
    Machine {
        snapshot: String,
        /// The error from the state machine.
        source: io::Error,
    },
}

impl RestoreError {
    /// What the error proves about the stored state.
    pub(crate) fn cause(&self) -> FaultCause {
        match self {
            Self::Unusable(UnusableSnapshot::Missing { .. }) => FaultCause::Corrupt,
            Self::Machine { source, .. } if source.kind() == io::ErrorKind::InvalidData => FaultCause::Corrupt,
            Self::Unusable(UnusableSnapshot::Disk(_)) | Self::Machine { .. } => FaultCause::Other,
        }
    }
}

impl<G: Platform, M: StateMachine> Applier<G, M> {
    /// Restores the state machine from the newest snapshot. The log supplies the later entries. `purged` is the last
    /// purged entry of the log.
    ///
    /// # Errors
    /// [`RestoreError`].
    pub fn open(
        snapshots: SnapshotStore<G>,
        mut machine: M,
        purged: Option<&LogId>,
        settings: &RaftSettings,
    ) -> Result<Self, RestoreError> {
        let newest = snapshots.newest(purged)?;
        let (mut applied, mut membership) = (None, StoredMembership::default());
        if let Some(snapshot) = &newest {
            let index = snapshot.meta().last_log_id.as_ref().map_or(0, |id| id.index);
            let restored = machine.restore(index, &mut snapshot.chunks());
            restored.map_err(|source| RestoreError::Machine { snapshot: format!("{snapshot:?}"), source })?;
            applied = snapshot.meta().last_log_id;
            membership = snapshot.meta().last_membership.clone();
            machine.batch_applied(index);
        }
        let current = NewestSnapshot(Arc::new(Mutex::new(newest)));
        let meta = Mutex::new(SnapshotMeta { last_log_id: applied, last_membership: membership.clone() });
        let urgent_end = AtomicU64::new(applied.map_or(0, |id| id.index + 1));
        let (changed, compaction) = (tokio::sync::Notify::new(), Compaction::new(settings.clone()));
        let progress = Arc::new(AppliedLog {
            meta,
            urgent_end,
            snapshot: current.clone(),
            changed,
            compaction,
            writing: tokio::sync::Mutex::default(),
            failed_snapshot: Mutex::new(None),
        });
        Ok(Self { machine, snapshots, applied, membership, current, progress })
    }

    pub(crate) fn progress(&self) -> Arc<AppliedLog<G>> {
        self.progress.clone()
    }

    /// The last applied entry.
    pub(crate) fn applied(&self) -> Option<LogId> {
        self.applied
    }

    fn apply_one(&mut self, entry: crate::types::LogEntry) -> io::Result<OpaqueBytes> {
        let bytes = if let EntryPayload::Normal(command) = &entry.payload { command.0.len() } else { 0 };
        self.progress.compaction.record_entry(bytes);
        if !matches!(&entry.payload, EntryPayload::Normal(command) if self.machine.may_wait(&command.0)) {
            self.progress.urgent_end.store(entry.log_id.index + 1, Ordering::Relaxed);
        }
        let outcome = match entry.payload {
            EntryPayload::Blank => Bytes::new(),
            EntryPayload::Normal(command) => {
                self.machine.apply(entry.log_id.index, &command.0).map_err(io::Error::other)?
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                Bytes::new()
            }
        };
        self.applied = Some(entry.log_id);
        Ok(OpaqueBytes(outcome))
    }

    fn publish_state(&mut self) {
        self.machine.batch_applied(self.applied.as_ref().map_or(0, |id| id.index));
        let mut meta = self.progress.meta();
        meta.last_log_id = self.applied;
        if meta.last_membership.log_id() != self.membership.log_id() {
            meta.last_membership = self.membership.clone();
        }
        drop(meta);
        self.progress.compaction.record_state(self.machine.bytes());
        self.progress.changed.notify_waiters();
    }
}

impl<G: Platform, M: StateMachine> RaftStateMachine<RaftTypes<G>> for Applier<G, M> {
    type SnapshotData = RaftSnapshotData<G>;
    type SnapshotBuilder = SnapshotFileBuilder<G, M>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<RaftTypes<G>>>> + Unpin + Send,
    {
        // A caller may read as soon as it has its answer, so the state must be visible before.
        let mut answers = Vec::new();
        let mut applied = 0;
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let outcome = self.apply_one(entry)?;
            answers.extend(responder.map(|responder| (responder, outcome)));
            applied += 1;
            if applied % APPLY_ENTRIES_MAX == 0 {
                self.publish_state();
                answers.drain(..).for_each(|(responder, outcome)| responder.send(outcome));
            }
        }
        self.publish_state();
        answers.into_iter().for_each(|(responder, outcome)| responder.send(outcome));
        Ok(())
    }

    /// After a failure, waits for room: each hopeless attempt would fill the disk for all other programs.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Self::SnapshotBuilder> {
        let must_wait = self.progress.failed_snapshot.lock().as_ref().is_some_and(|failed| {
            !failed.retry.remaining().is_zero() || self.snapshots.lacks_room_for(self.machine.bytes())
        });
        if must_wait && !force { None } else { Some(self.get_snapshot_builder().await) }
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        self.progress.compaction.record_snapshot();
        let frozen = Some(self.machine.freeze());
        SnapshotFileBuilder { meta, frozen, snapshots: self.snapshots.clone(), progress: self.progress() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Self::SnapshotData) -> io::Result<()> {
        let snapshot = snapshot.expect("a received snapshot has a file");
        let index = meta.last_log_id.as_ref().map_or(0, |id| id.index);
        self.machine.restore(index, &mut snapshot.chunks())?;
        self.progress.urgent_end.store(index + 1, Ordering::Relaxed);
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.current.replace_if_newer(snapshot);
        self.publish_state();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<RaftTypes<G>, Self::SnapshotData>>> {
        let current = self.current.get().clone();
        Ok(current
            .map(|snapshot| openraft::storage::Snapshot { meta: snapshot.meta().clone(), snapshot: Some(snapshot) }))
    }
}

/// Writes one snapshot.
pub struct SnapshotFileBuilder<G: Platform, M: StateMachine> {
    meta: SnapshotMeta,
    frozen: Option<M::Frozen>,
    snapshots: SnapshotStore<G>,
    progress: Arc<AppliedLog<G>>,
}

impl<G: Platform, M: StateMachine> RaftSnapshotBuilder<RaftTypes<G>> for SnapshotFileBuilder<G, M> {
    type SnapshotData = RaftSnapshotData<G>;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<RaftTypes<G>, Self::SnapshotData>> {
        let frozen = self.frozen.take().ok_or_else(|| io::Error::other("a snapshot builder can be used only once"))?;
        let _writing = self.progress.writing.lock().await;
        match self.snapshots.write(self.meta.clone(), frozen).await {
            Ok(snapshot) => {
                if self.progress.failed_snapshot.lock().take().is_some() {
                    tracing::info!("mesh: snapshots of the store can be written again");
                }
                self.progress.snapshot.replace_if_newer(snapshot.clone());
                Ok(openraft::storage::Snapshot { meta: self.meta.clone(), snapshot: Some(snapshot) })
            }
            Err(error) if mutant::is(Mutant::IntactLogSetAside) => Err(error),
            // openraft would stop at an error. It ignores a snapshot that covers nothing, and keeps the whole log.
            Err(error) => {
                let failed = FailedSnapshot { why: error.to_string(), retry: Deadline::of(SNAPSHOT_RETRY_DELAY) };
                if self.progress.failed_snapshot.lock().replace(failed).is_none() {
                    tracing::warn!("mesh: cannot write a snapshot of the store: {error}; retrying later");
                }
                Ok(openraft::storage::Snapshot { meta: SnapshotMeta::default(), snapshot: None })
            }
        }
    }
}
