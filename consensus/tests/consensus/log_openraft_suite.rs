//! openraft's own test suite for logs, on each disk and each index.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{Stream, TryStreamExt as _};
use mgmt_consensus::Platform;
use mgmt_consensus::disk::files::FsDisk;
use mgmt_consensus::disk::simulated::SimulatedDisk;
use mgmt_consensus::log_store::LogStore;
use mgmt_consensus::log_store::index::memory::MemoryIndexOpener;
use mgmt_consensus::log_store::index::sled_index::SledIndexOpener;
use mgmt_consensus::log_store::index::unreliable::UnreliableIndexOpener;
use mgmt_consensus::testing::SimRuntime;
use mgmt_consensus::types::{
    CommittedLeaderId, LogId, OpaqueBytes, Payload, RaftTypes, SnapshotMeta, StoredMembership,
};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{AsyncRuntime, OptionalSend, StorageError};
use openraft_rt_tokio::TokioRuntime;

use crate::log_support::{ME, RealDiskPlatform, SimulatedPlatform, options, small};

type Snapshot = openraft::storage::Snapshot<CommittedLeaderId, mgmt_consensus::types::Membership, ()>;

/// The smallest possible state machine: it remembers what it has applied.
#[derive(Debug, Clone, Default)]
struct Smallest {
    applied: Option<LogId>,
    membership: StoredMembership,
    snapshot: Option<SnapshotMeta>,
}

/// Shared with its snapshot builder.
#[derive(Debug, Clone, Default)]
struct Machine(Arc<std::sync::Mutex<Smallest>>);

impl<G: Platform> RaftSnapshotBuilder<RaftTypes<G>> for Machine {
    type SnapshotData = ();
    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let mut machine = self.0.lock().unwrap();
        let meta = SnapshotMeta { last_log_id: machine.applied, last_membership: machine.membership.clone() };
        machine.snapshot = Some(meta.clone());
        Ok(Snapshot { meta, snapshot: () })
    }
}

impl<G: Platform> RaftStateMachine<RaftTypes<G>> for Machine {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let machine = self.0.lock().unwrap();
        Ok((machine.applied, machine.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<RaftTypes<G>>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut machine = self.0.lock().unwrap();
            machine.applied = Some(entry.log_id);
            if let Payload::Membership(membership) = entry.payload {
                machine.membership = StoredMembership::new(Some(entry.log_id), membership);
            }
            if let Some(responder) = responder {
                responder.send(OpaqueBytes::default());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, _: ()) -> Result<(), io::Error> {
        let mut machine = self.0.lock().unwrap();
        machine.applied = meta.last_log_id;
        machine.membership = meta.last_membership.clone();
        machine.snapshot = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let meta = self.0.lock().unwrap().snapshot.clone();
        Ok(meta.map(|meta| Snapshot { meta, snapshot: () }))
    }
}

struct OnFiles {
    in_sled: bool,
}

impl StoreBuilder<RaftTypes<RealDiskPlatform>, LogStore<RealDiskPlatform>, Machine, tempfile::TempDir> for OnFiles {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore<RealDiskPlatform>, Machine), StorageError<RaftTypes<RealDiskPlatform>>>
    {
        let scratch = tempfile::tempdir().unwrap();
        let disk = FsDisk::open(scratch.path()).unwrap();
        let tree = scratch.path().join("log.sled");
        let options = if self.in_sled { small(Arc::new(SledIndexOpener::new(tree))) } else { options() };
        Ok((scratch, LogStore::create(disk, ME, options).await.unwrap(), Machine::default()))
    }
}

#[derive(Default)]
struct OnSimulatedDisk {
    lying: bool,
    seed: AtomicU64,
}

impl StoreBuilder<RaftTypes<SimulatedPlatform>, LogStore<SimulatedPlatform>, Machine> for OnSimulatedDisk {
    async fn build(
        &self,
    ) -> Result<((), LogStore<SimulatedPlatform>, Machine), StorageError<RaftTypes<SimulatedPlatform>>> {
        let seed = self.seed.fetch_add(1, Ordering::Relaxed);
        let disk = SimulatedDisk::new(seed, 1 << 20);
        let options = if self.lying {
            small(Arc::new(UnreliableIndexOpener::new(seed)))
        } else {
            small(Arc::new(MemoryIndexOpener))
        };
        Ok(((), LogStore::create(disk, ME, options).await.unwrap(), Machine::default()))
    }
}

fn on_tokio(builder: OnFiles) {
    TokioRuntime::new(2).block_on(Suite::test_all(builder)).unwrap();
}

#[test]
fn files_with_sled() {
    on_tokio(OnFiles { in_sled: true });
}

#[test]
#[ignore = "slow: .ci/run"]
fn files_with_an_index_in_memory() {
    on_tokio(OnFiles { in_sled: false });
}

#[test]
fn simulated_disk_with_an_index_in_memory() {
    SimRuntime::with_seed(0).block_on(Suite::test_all(OnSimulatedDisk::default())).unwrap();
}

#[test]
fn simulated_disk_with_an_index_that_lies() {
    let builder = OnSimulatedDisk { lying: true, ..OnSimulatedDisk::default() };
    SimRuntime::with_seed(0).block_on(Suite::test_all(builder)).unwrap();
}
