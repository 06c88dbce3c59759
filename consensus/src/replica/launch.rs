//! Puts a replica together from an identity and its log, and starts its tasks.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use openraft::async_runtime::WatchReceiver as _;
use openraft::{AsyncRuntime, Instant as _, Raft};
use tokio::sync::Notify;

use crate::identity::PeerIdentity;
use crate::log_store::LogStore;
use crate::machine::StateMachine;
use crate::platform::Platform;
use crate::replica::applier::Applier;
use crate::replica::network::{MemberConnections, ReplicaNetwork};
use crate::replica::pacing::startup_election;
use crate::replica::request_handler::RequestHandler;
use crate::replica::settings::RaftSettings;
use crate::replica::shares::MemberShares;
use crate::replica::stored_state::cut_conflicting_tail;
use crate::replica::{Replica, ReplicaInner, ReplicaStartError, Runtime, housekeeping, inbox, sender_check};
use crate::snapshots::SnapshotStore;
use crate::wire::NO_RAFT_ID;
use crate::wire::envelope::Envelope;

impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Starts the replica of this identity: restores the state, and accepts messages.
    ///
    /// # Errors
    /// [`ReplicaStartError`].
    pub async fn start(
        settings: RaftSettings,
        identity: PeerIdentity,
        disk: G::Disk,
        transport: G::Transport,
        mut log: LogStore<G>,
        machine: M,
        request_handler: Arc<dyn RequestHandler>,
    ) -> Result<Self, ReplicaStartError> {
        let id = identity.raft.ok_or(ReplicaStartError::NoId)?;
        let snapshots = SnapshotStore::<G>::new(disk);
        let purged = openraft::storage::RaftLogStorage::get_log_state(&mut log).await?.last_purged_log_id;
        let applier = Applier::open(snapshots.clone(), machine, purged.as_ref())?;
        cut_conflicting_tail(&mut log, applier.applied()).await?;
        let (commands, applied) = (applier.commands(), applier.progress());
        let me = Envelope { cluster: identity.cluster, from: id, incarnation: identity.incarnation, to: NO_RAFT_ID };
        let shared = Arc::new(ReplicaNetwork::new(transport, me, settings.append_deadline()));
        let config = settings.to_openraft().validate().map_err(|error| ReplicaStartError::Raft(error.to_string()))?;
        let raft = Raft::new(id, Arc::new(config), MemberConnections::<G>(shared.clone()), log.clone(), applier);
        let raft = raft.await.map_err(|error| ReplicaStartError::Raft(error.to_string()))?;
        let metrics = raft.server_metrics();
        shared.voters.set(move |id| {
            let metrics = metrics.borrow_watched();
            sender_check::is_voter_in(&metrics.membership_config, id)
                || sender_check::is_voter_in(&metrics.committed_membership_config, id)
        });
        let replica = Self(Arc::new(ReplicaInner {
            raft,
            identity,
            shared,
            log,
            snapshots,
            request_handler,
            settings,
            incoming_snapshot: tokio::sync::Mutex::new(None),
            change_lock: tokio::sync::Mutex::new(()),
            current_reservation: Mutex::new(None),
            shares: MemberShares::default(),
            confirmed_leader: Mutex::new(None),
            confirmation_lock: tokio::sync::Mutex::new(()),
            started: <Runtime<G> as AsyncRuntime>::Instant::now(),
            commands,
            applied,
            feeder: crate::feeder::FeederState::new(),
            stopped: Notify::new(),
            stopping: AtomicBool::new(false),
            fault: Mutex::new(None),
            leader_heard_ms: AtomicU64::new(0),
            heard_leader: AtomicBool::new(false),
            leader_contact: Notify::new(),
            disk_full: AtomicBool::new(false),
            failed: Notify::new(),
            missed_entries: AtomicBool::new(false),
            unauthorized_leader_logged_ms: AtomicU64::new(0),
            removed_by_seed: AtomicBool::new(false),
        }));
        drop(Runtime::<G>::spawn(inbox::serve_requests(replica.clone())));
        drop(Runtime::<G>::spawn(housekeeping::housekeep(replica.clone())));
        drop(Runtime::<G>::spawn(startup_election::run_startup_election(replica.clone())));
        drop(Runtime::<G>::spawn(replica.clone().run_timers()));
        drop(Runtime::<G>::spawn(replica.clone().run_feeder()));
        Ok(replica)
    }
}
