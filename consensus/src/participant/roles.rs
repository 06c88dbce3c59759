//! Starts a participant, and changes its role. On disk, an attached host is an identity without a Raft id. The
//! identity is written first, so that a crash in a change leaves a host that starts in one of the two roles.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::AsyncRuntime as _;
use tokio::sync::Notify;

use crate::feeder::locked;
use crate::feeder::mark::Stopwatch;
use crate::identity::{self, IdentityFile, PeerIdentity};
use crate::machine::StateMachine;
use crate::participant::attachment::shared_machine::SharedMachine;
use crate::participant::attachment::{AttachOptions, Attachment};
use crate::participant::{GroupReplica, Participant, ParticipantInner, ParticipantRole};
use crate::platform::Platform;
use crate::replica::network::encode_mismatch;
use crate::replica::startup::{NewMemberMode, ReplicaStartup, StartupError};
use crate::replica::stored_state::find_newer_file;
use crate::replica::{ReplicaStartError, Runtime};
use crate::snapshots::SnapshotStore;
use crate::transport::{ReplyHandle as _, Transport as _};
use crate::types::SnapshotMeta;
use crate::wire::envelope::Envelope;
use crate::wire::{self, NO_RAFT_ID};

/// A member checks at this interval whether it is still in the group.
const MEMBER_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The pause between two checks whether a new replica has caught up.
const CATCH_UP_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Time limit for entering the group.
const ENTER_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after that has failed. The leader has renewed its orders by then.
const ENTER_PAUSE: Duration = Duration::from_secs(5);

impl<G: Platform, M: StateMachine> Participant<G, M> {
    /// Starts in the role that is on disk; without one, as `otherwise` and the leader say. `machine` creates the empty
    /// state that readers see, and `shadow` an empty one that they do not see.
    ///
    /// # Errors
    /// [`StartupError`].
    pub async fn start(
        startup: ReplicaStartup<G>,
        otherwise: NewMemberMode,
        options: AttachOptions,
        machine: impl Fn() -> M,
        shadow: impl Fn() -> M + Send + Sync + 'static,
    ) -> Result<Self, StartupError> {
        let (cluster, changed) = (otherwise.cluster(), Arc::new(Notify::new()));
        let shared = std::sync::OnceLock::new();
        let writer = || shared.get_or_init(|| SharedMachine::new(machine())).take_over();
        if let Some(why) = find_newer_file(&startup.disk).map_err(ReplicaStartError::Disk)? {
            return Err(StartupError::TooNew(why));
        }
        let member = match identity::load(&startup.disk)? {
            IdentityFile::Valid(stored) if stored.raft.is_none() && stored.cluster != cluster => {
                return Err(StartupError::OtherCluster(stored.cluster));
            }
            IdentityFile::Valid(stored) if stored.raft.is_none() => Err(stored),
            _ => match startup.start(otherwise, writer).await {
                Err(StartupError::OutsideGroup) => Err(startup.new_identity(cluster)),
                started => Ok(started?),
            },
        };
        let role = match member {
            Ok(replica) => ParticipantRole::Member(replica),
            Err(identity) => {
                discard_member_files(&startup, &identity).await?;
                let attachment = Attachment::new(
                    &startup,
                    (identity, options),
                    (writer(), SnapshotMeta::default()),
                    changed.clone(),
                );
                attachment.load().await.map_err(ReplicaStartError::Disk)?;
                ParticipantRole::Attached(attachment)
            }
        };
        let machine = shared.into_inner().expect("both roles have asked for the machine");
        let (passing, fault, stop_requested, running) = Default::default();
        let participant = Self(Arc::new(ParticipantInner {
            role: Mutex::new(role),
            passing,
            startup,
            options,
            machine,
            started: Stopwatch::start(),
            changed,
            fault,
            stop_requested,
            running,
        }));
        let (task, running) = (participant.clone(), participant.0.running.clone().lock_owned().await);
        drop(Runtime::<G>::spawn(async move {
            task.run(shadow).await;
            drop(running);
        }));
        Ok(participant)
    }

    async fn run(&self, shadow: impl Fn() -> M) {
        tokio::select! {
            biased;
            () = self.0.stop_requested.notified() => {}
            fault = self.change_roles(&shadow) => {
                tracing::error!(%fault, "this host no longer follows the log");
                *locked(&self.0.fault) = Some(fault);
                self.0.changed.notify_waiters();
            }
        }
        if let ParticipantRole::Attached(attachment) = self.role() {
            if self.0.options.is_transient {
                attachment.leave(true).await;
            }
            if self.fault().is_some() {
                // A state that has failed is not saved.
                drop(self.0.machine.take_over());
            }
            attachment.save().await;
        }
        self.0.startup.transport.close();
        let passing = locked(&self.0.passing).take();
        for replica in passing.into_iter().chain(self.group()) {
            replica.stop().await;
        }
    }

    /// Returns only with a fault.
    async fn change_roles(&self, shadow: &impl Fn() -> M) -> String {
        loop {
            match self.role() {
                ParticipantRole::Member(replica) => self.leave_group_when_released(replica).await,
                ParticipantRole::Attached(attachment) => {
                    let entered = tokio::select! {
                        biased;
                        entered = self.enter_group_when_invited(&attachment, shadow) => entered,
                        fault = attachment.run() => Err(fault),
                    };
                    match entered {
                        Ok(replica) => self.set_role(ParticipantRole::Member(replica)),
                        Err(fault) => return fault,
                    }
                    tracing::info!("this host has entered the Raft group as a spare");
                    attachment.leave(false).await;
                    self.0.startup.transport.set_quiet(false);
                    attachment.save().await;
                }
            }
        }
    }

    fn set_role(&self, role: ParticipantRole<G, M>) {
        *locked(&self.0.passing) = self.group();
        *locked(&self.0.role) = role;
        self.0.changed.notify_waiters();
    }

    /// Whether this member continues as an attached host once it is out of the group. One that was removed while it took
    /// itself for a voter starts again instead, and keeps its log for analysis.
    pub(super) fn may_attach(&self, replica: &GroupReplica<G, M>) -> bool {
        let (handler, peer) = (&self.0.startup.request_handler, replica.identity().peer);
        !replica.is_voter()
            && handler.group_size_max().is_some()
            && handler.registration(peer).is_some()
            && replica.fault().is_none()
    }

    async fn leave_group_when_released(&self, replica: GroupReplica<G, M>) {
        if let Err(error) = SnapshotStore::<G>::attached(self.0.startup.disk.clone()).discard().await {
            tracing::warn!(%error, "cannot delete the copy of the store that this host had while it was attached");
        }
        while !(replica.is_removed() && self.may_attach(&replica)) {
            replica.sleep_until_beat(MEMBER_CHECK_INTERVAL * if replica.is_voter() { 2 } else { 1 }).await;
            // The leader sends nothing to a learner that it has released.
            if replica.time_without_leader() > self.0.startup.settings.late_heartbeat() && self.may_attach(&replica) {
                replica.ask_membership(&replica.voter_peers()).await;
            }
        }
        let meta = replica.stop_raft().await;
        let identity = self.0.startup.new_identity(replica.identity().cluster);
        let attachment = Attachment::new(
            &self.0.startup,
            (identity, self.0.options),
            (self.0.machine.take_over(), meta),
            self.0.changed.clone(),
        );
        self.set_role(ParticipantRole::Attached(attachment));
        tracing::info!("this host has left the Raft group, and is attached now");
    }

    /// Returns a replica that has taken over from the feed.
    async fn enter_group_when_invited(
        &self,
        attachment: &Attachment<G, M>,
        shadow: &impl Fn() -> M,
    ) -> Result<GroupReplica<G, M>, String> {
        let (startup, cluster) = (&self.0.startup, attachment.identity.cluster);
        let mut pause = Duration::ZERO;
        loop {
            let invited = async {
                let former = locked(&self.0.passing).clone();
                if let Some(former) = former {
                    former.stop_log().await;
                    attachment.save().await;
                }
                *locked(&self.0.passing) = None;
                discard_member_files(startup, &attachment.identity).await.map_err(|error| error.to_string())?;
                self.sleep(std::mem::replace(&mut pause, ENTER_PAUSE)).await;
                attachment
                    .wait_for(|state| {
                        (state.is_invited && state.is_current() && self.0.options.is_candidate).then_some(())
                    })
                    .await;
                Ok::<_, String>(())
            };
            tokio::select! {
                biased;
                invited = invited => invited?,
                () = self.refuse_requests(&attachment.identity) => return Err("the transport is closed".to_owned()),
            }
            let seeds: Vec<_> = attachment.status().members().map(|(_, member)| member.peer).collect();
            let successor = || attachment.state().machine.successor(shadow());
            match Box::pin(startup.join(cluster, &seeds, ENTER_TIMEOUT, None, &successor)).await {
                Ok(replica) => {
                    *locked(&self.0.passing) = Some(replica.clone());
                    if self.wait_for_take_over(attachment, &replica).await? {
                        return Ok(replica);
                    }
                    replica.stop_raft().await;
                }
                Err(error) => tracing::info!(%error, "this host stays attached"),
            }
        }
    }

    /// Returns `false` if the replica has lost its place in the group before it has caught up.
    async fn wait_for_take_over(
        &self,
        attachment: &Attachment<G, M>,
        replica: &GroupReplica<G, M>,
    ) -> Result<bool, String> {
        loop {
            replica.fault().map_or(Ok(()), Err)?;
            {
                let mut state = attachment.state();
                if state.machine.applied().is_none() {
                    return Ok(true);
                }
                if state.meta.last_membership.log_id().is_some_and(|id| id.index > replica.id())
                    && state.peer_of(replica.id()).is_none()
                {
                    state.machine = state.machine.take_over();
                    return Ok(false);
                }
            }
            self.sleep(CATCH_UP_CHECK_INTERVAL).await;
        }
    }

    /// Answers each Raft request with "not running", because an attached host has no replica.
    async fn refuse_requests(&self, identity: &PeerIdentity) {
        let me =
            Envelope { cluster: identity.cluster, from: NO_RAFT_ID, incarnation: identity.incarnation, to: NO_RAFT_ID };
        while let Some(request) = self.0.startup.transport.accept().await {
            request.reply.send(encode_mismatch(&me, wire::RequestMismatch::NotRunning));
        }
    }
}

/// Stores the identity of an attached host, and deletes the log that it may have had as a member.
async fn discard_member_files<G: Platform>(
    startup: &ReplicaStartup<G>,
    identity: &PeerIdentity,
) -> Result<(), StartupError> {
    if identity::load(&startup.disk)? != IdentityFile::Valid(identity.clone()) {
        identity::save(&startup.disk, identity).await?;
    }
    crate::log_store::discard(&startup.disk).await.map_err(ReplicaStartError::Disk)?;
    Ok(SnapshotStore::<G>::new(startup.disk.clone()).discard().await.map_err(ReplicaStartError::Disk)?)
}
