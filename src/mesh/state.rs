//! The state of this host's part in a mesh, as other parts of the program see it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::wait_group::WaitGroup;
use mgmt_store::StoreHandle;

use crate::join::clones::CloneWatch;
use crate::join::fresh_token::{JoinInstruction, TokenEffect};
use crate::node::Node;
use crate::queries::server::PeerQueryServer;
use crate::settings::{GraphMeshUse, MeshSettings};
use crate::state_dir::was_master;

/// How long a master may take to resume, before it is taken for one that cannot.
const RESUME_TIMEOUT: Duration = Duration::from_secs(8);

/// The state of this host's membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MeshState {
    /// The host is joining or waiting; the text says for what.
    Joining(String),
    /// The host is a member.
    Member,
    /// The host has left for good.
    Left,
    /// The host takes no part in a mesh any more; the text says why.
    Stopped(String),
    /// The mesh uses a feature level that this program does not support; the text has the details. The run must end.
    Outdated(String),
}

/// Why the mesh ends the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MeshExit {
    /// The mesh uses a feature level that this program does not support.
    Outdated,
    /// This host has left the mesh, and the run has no graph.
    Left,
}

/// A handle to this host's membership in a mesh. Clones share it.
#[derive(Clone)]
pub struct Mesh(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) settings: MeshSettings,
    pub(crate) state: watch::Sender<MeshState>,
    pub(crate) node: Mutex<Option<Arc<Node>>>,
    /// Why the last node stopped, until its log is open again.
    pub(crate) fault: Mutex<Option<String>>,
    pub(crate) store: Arc<StoreHandle>,
    pub(crate) query_server: Arc<PeerQueryServer>,
    pub(crate) clones: Arc<CloneWatch>,
    pub(crate) stop: watch::Sender<bool>,
    /// Tokens that need another node.
    pub(crate) confirmed_tokens: mpsc::Sender<ConfirmedToken>,
    /// The runtime of the mesh.
    pub(crate) runtime: tokio::runtime::Handle,
    /// Another member has admitted this run. It may not be a member yet.
    pub(crate) admitted: AtomicBool,
    /// Resources of the mesh that must be released before it stops.
    pub(crate) pending_work: Arc<WaitGroup>,
    pub(crate) task: Mutex<Option<(JoinHandle<()>, RuntimeGuard)>>,
}

/// A token that a master has confirmed. The reply comes when the state directory is ready for the next node.
pub(crate) struct ConfirmedToken {
    pub(crate) instruction: JoinInstruction,
    pub(crate) effect: TokenEffect,
    pub(crate) reply: oneshot::Sender<Result<(), Failure>>,
}

/// The runtime of the mesh ends when this is dropped. That does not block: the thread that drops it may be an async
/// worker, which must not wait.
pub(crate) struct RuntimeGuard(#[expect(dead_code, reason = "it is held, not read")] oneshot::Sender<()>);

impl RuntimeGuard {
    /// Starts the runtime, which is separate so that Raft and QUIC never wait for a resource.
    ///
    /// One thread is enough: the work is steps of microseconds that wake each other, and a switch between threads takes
    /// longer than a step. Disk access has its own threads. This kind of runtime runs tasks in the order in which they
    /// were woken, so requests that arrive together share a batch. `block_in_place` panics on it.
    pub(crate) fn start() -> std::io::Result<(tokio::runtime::Handle, Self)> {
        let ((guard, dropped), (started, result)) = (oneshot::channel(), std::sync::mpsc::sync_channel(1));
        // Built on its own thread, because an async caller could not drop it if that thread failed to start.
        std::thread::Builder::new().name("mesh".to_owned()).spawn(move || {
            let built = tokio::runtime::Builder::new_current_thread().thread_name("mesh").enable_all().build();
            let report = |result| started.send(result).expect("the caller waits for the result");
            match built {
                Ok(runtime) => {
                    report(Ok(runtime.handle().clone()));
                    let _closed = runtime.block_on(dropped);
                    runtime.shutdown_background();
                }
                Err(error) => report(Err(error)),
            }
        })?;
        Ok((result.recv().map_err(std::io::Error::other)??, Self(guard)))
    }
}

impl Mesh {
    /// The current state.
    #[must_use]
    pub fn state(&self) -> MeshState {
        self.0.state.borrow().clone()
    }

    /// Waits until this host is a member. Cancel safe.
    ///
    /// # Errors
    /// It cannot become one, or is not one in time.
    pub async fn wait_until_member(&self, timeout: Duration) -> Result<Arc<Node>, Failure> {
        let mut states = self.subscribe_state();
        // After a timeout, the state has the reason.
        drop(tokio::time::timeout(timeout, states.wait_for(|state| !matches!(state, MeshState::Joining(_)))).await);
        let (exit, why) = match self.state() {
            MeshState::Member if let Some(node) = self.node() => return Ok(node),
            MeshState::Member => (Exit::TryAgain, "the membership has just ended: see `mgmt status`".to_owned()),
            MeshState::Joining(why) => {
                (Exit::TryAgain, format!("this host is not in a mesh after {} s: {why}", timeout.as_secs()))
            }
            MeshState::Left => (Exit::Unavailable, "this host has left the mesh".to_owned()),
            MeshState::Stopped(why) => (Exit::NotAllowed, why),
            MeshState::Outdated(why) => (Exit::Outdated, why),
        };
        Err(Failure::new(exit, why))
    }

    /// Uses a token, whatever the state is. A present membership ends only if the token is confirmed and needs that.
    ///
    /// # Errors
    /// The token is not confirmed, or the state directory cannot be changed.
    pub async fn use_token(&self, instruction: JoinInstruction, timeout: Duration) -> Result<(), Failure> {
        let (effect, labels) = instruction.confirm(self.settings(), timeout).await?;
        if !labels.is_empty() {
            tracing::warn!(
                "mesh: ignoring the token's labels {labels:?}, because this host is already a member: use `mgmt label`"
            );
        }
        self.apply_token(instruction, effect).await
    }

    /// Carries out what a master has confirmed.
    pub(crate) async fn apply_token(&self, instruction: JoinInstruction, effect: TokenEffect) -> Result<(), Failure> {
        if matches!(effect, TokenEffect::Nothing) {
            return instruction.carry_out(&effect, &self.settings().state);
        }
        // A copy of a master must not resume beside its original. The member that admits it has that one released.
        let may_be_copy = self.node().is_none() && instruction.is_of_mesh_in(&self.settings().state);
        if matches!(effect, TokenEffect::NewPeer) && !may_be_copy {
            self.hand_over_vote().await?;
        }
        let (reply, result) = oneshot::channel();
        // A closed queue drops the reply, which ends the wait.
        drop(self.0.confirmed_tokens.send(ConfirmedToken { instruction, effect, reply }).await);
        result.await.unwrap_or_else(|_| Err(Failure::new(Exit::Unavailable, "the agent is stopping")))
    }

    /// As [`Node::hand_over_vote`], also while the member starts. One that cannot start has no vote to lose.
    ///
    /// # Errors
    /// The mesh cannot do without this host.
    pub async fn hand_over_vote(&self) -> Result<(), Failure> {
        if was_master(&self.settings().state)
            && let Err(failure) = self.wait_until_member(RESUME_TIMEOUT).await
        {
            tracing::warn!("mesh: this former master cannot hand over its vote: {failure}");
        }
        match self.node() {
            Some(node) => Box::pin(node.hand_over_vote()).await,
            None => Ok(()),
        }
    }

    /// A receiver of the current state and its changes.
    #[must_use]
    pub fn subscribe_state(&self) -> watch::Receiver<MeshState> {
        self.0.state.subscribe()
    }

    /// Waits until the mesh requires this run to end, logs it and returns the reason. Cancel safe.
    pub async fn wait_for_exit(&self) -> MeshExit {
        let has_graph = self.0.settings.graph != GraphMeshUse::NoGraph;
        let ends_run = |state: &MeshState| match state {
            MeshState::Outdated(_) => true,
            MeshState::Left => !has_graph,
            _ => false,
        };
        let mut state = self.0.state.subscribe();
        // The sender lives as long as `self`.
        let is_outdated = state.wait_for(ends_run).await.is_ok_and(|state| matches!(*state, MeshState::Outdated(_)));
        if is_outdated {
            tracing::error!(
                "exiting: this mgmt does not support the feature level of the mesh; install the version that the other \
                 hosts run"
            );
            return MeshExit::Outdated;
        }
        tracing::info!("exiting: this host has left the mesh, and the run has no graph");
        MeshExit::Left
    }

    /// The current node, if this host is a member.
    #[must_use]
    pub fn node(&self) -> Option<Arc<Node>> {
        self.0.node.lock().clone()
    }

    /// The latest known state of the store. It outlives each node.
    #[must_use]
    pub fn store(&self) -> &Arc<StoreHandle> {
        &self.0.store
    }

    /// The server for queries from other members.
    #[must_use]
    pub fn query_server(&self) -> &Arc<PeerQueryServer> {
        &self.0.query_server
    }

    /// The runtime of the mesh. Run tasks there that often access it.
    #[must_use]
    pub fn runtime(&self) -> &tokio::runtime::Handle {
        &self.0.runtime
    }

    /// The settings that the mesh was started with.
    #[must_use]
    pub fn settings(&self) -> &MeshSettings {
        &self.0.settings
    }

    /// Resources of the mesh that must be released before it stops.
    #[must_use]
    pub fn pending_work(&self) -> &Arc<WaitGroup> {
        &self.0.pending_work
    }

    /// Records that the registry contains this host from now on.
    pub(crate) fn set_admitted(&self) {
        self.0.admitted.store(true, Ordering::Relaxed);
    }

    /// Publishes the state, and logs it if it is new.
    pub(crate) fn set_state(&self, state: MeshState) {
        let is_new = self.0.state.send_if_modified(|current| {
            let is_new = *current != state;
            current.clone_from(&state);
            is_new
        });
        if is_new {
            match &state {
                MeshState::Joining(why) => tracing::info!("mesh: {why}"),
                MeshState::Member => {}
                MeshState::Left => tracing::info!("mesh: this host has left the mesh"),
                MeshState::Stopped(why) => tracing::warn!("mesh: {why}; this host continues without a mesh"),
                MeshState::Outdated(why) => tracing::error!("mesh: {why}"),
            }
        }
    }
}

/// How one attempt to be a member ended.
pub(crate) enum MembershipAttempt {
    /// The program asked the mesh to stop.
    StopRequested,
    /// The attempt failed; another one may succeed.
    Retry(String),
    /// The node stopped with a fault that may last. It starts again with the same log, after a growing delay.
    Reopen(String),
    /// The log is proven bad, or its Raft id was removed. The host sets the log aside, and joins as a new member.
    Rejoin(String),
    /// The node has to start again, with the same log.
    Restart(String),
    /// A member says that the mesh no longer accepts this host. That proves nothing, so attempts continue.
    Rejected(String),
    /// Another member has the name of this host, until it is removed.
    NameTaken(String),
    /// The host has left for good.
    Left,
    /// The attempt failed, and so would any other.
    Failed(String),
    /// This program does not support the mesh. The host's data stays untouched, for a newer version.
    Outdated(String),
}

impl MembershipAttempt {
    /// An error that may be gone at the next attempt.
    pub(crate) fn cannot(action: &str, error: impl std::fmt::Display) -> Self {
        Self::Retry(format!("cannot {action}: {error}"))
    }
}
