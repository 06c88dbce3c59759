//! This host's membership in a mesh. It runs beside the engine, on its own runtime.
//!
//! A [`Node`](node::Node) is one period of membership. This module runs one node after the other: `startup` starts
//! each, and cleans up after it. The engine works without a mesh: no failure here ends a run.

pub mod admin;
pub mod bootstrap;
pub mod control;
pub mod credentials;
pub mod discovery;
pub mod join;
pub mod members;
pub mod membership_mark;
pub mod messages;
pub mod node;
pub mod queries;
pub mod replica;
pub mod settings;
pub mod startup;
pub mod state;
pub mod state_dir;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mgmt_base::event_log::EventRecord;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::wording::EventKind;
use mgmt_consensus::identity;
use mgmt_consensus::log_store::restart::LogAction;
use mgmt_engine::Clock;
use mgmt_store::{StoreHandle, StoreMachine};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use join::fresh_token::JoinInstruction;
use members::versions;
use membership_mark::MembershipMark;
use node::NodeEnd;
use node::local_token::LocalTokenKeeper;
use queries::server::PeerQueryServer;
use settings::{JOIN_TIMEOUT, MESH_STOP_TIMEOUT};
use startup::member_start::{StartedMember, start_member};
use startup::start_decision::StartDecision;
use state::{ConfirmedToken, Inner, MembershipAttempt, Mesh, MeshState, RuntimeGuard};
use state_dir::MeshStateDir;

pub use settings::MeshSettings;

/// Delay between two attempts to start a member: doubles from the first value to the second.
const DELAY_MIN: Duration = Duration::from_millis(200);
const DELAY_MAX: Duration = Duration::from_secs(10);
/// Delay before a host that the mesh has rejected asks again.
const REJECTED_DELAY: Duration = Duration::from_secs(30);
/// Delay before a host asks again for a name that is taken. A master allows five failed attempts a minute.
const NAME_TAKEN_DELAY: Duration = Duration::from_secs(15);
/// How long a member waits for the check of a new token before it resumes.
const TOKEN_CHECK_WAIT: Duration = Duration::from_secs(2);

impl Mesh {
    /// Starts the mesh on its own threads. [`Mesh::state`] reports later failures. `decision` says how this host takes
    /// part, if the caller has decided that already.
    ///
    /// # Errors
    /// The system cannot create a thread.
    pub fn start(settings: MeshSettings, decision: Option<StartDecision>) -> std::io::Result<Self> {
        let (runtime, guard) = RuntimeGuard::start()?;
        let store = Arc::<StoreHandle>::default();
        let (confirmed_tokens, tokens) = mpsc::channel(1);
        let mesh = Self(Arc::new(Inner {
            query_server: Arc::new(PeerQueryServer::new(store.clone())),
            settings,
            state: watch::Sender::new(MeshState::Joining("starting".to_owned())),
            node: Mutex::new(None),
            fault: Mutex::new(None),
            store,
            stop: watch::Sender::new(false),
            confirmed_tokens,
            runtime: runtime.clone(),
            clones: Arc::new(join::clones::CloneWatch::new()),
            admitted: AtomicBool::new(false),
            pending_work: Arc::default(),
            task: Mutex::new(None),
        }));
        let resumes = matches!(decision, Some(StartDecision::Resume { .. }));
        let instruction = JoinInstruction::from_flags(mesh.settings()).filter(|_| resumes);
        let token_check = instruction.map(|instruction| runtime.spawn(mesh.clone().use_token_of_flags(instruction)));
        let task = runtime.spawn(mesh.clone().run(decision, tokens, token_check));
        *mesh.0.task.lock() = Some((task, guard));
        Ok(mesh)
    }

    /// Stops the mesh: transfers leadership, informs other members and closes the log. If the future is dropped, the
    /// shutdown stops where it is.
    pub async fn stop(&self) {
        self.0.pending_work.wait().await;
        self.0.stop.send_replace(true);
        let task = self.0.task.lock().take();
        let Some((task, _runtime)) = task else { return };
        match tokio::time::timeout(MESH_STOP_TIMEOUT, task).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "mesh: the membership task failed"),
            Err(_) => tracing::warn!("mesh: not stopped within {} s; exiting anyway", MESH_STOP_TIMEOUT.as_secs()),
        }
    }

    /// Runs one node after the other until the mesh stops. Only the first attempt uses the given decision. Each retry
    /// decides again, because the last attempt or another host may have changed the facts.
    async fn run(
        self,
        mut decision: Option<StartDecision>,
        mut tokens: mpsc::Receiver<ConfirmedToken>,
        mut token_check: Option<JoinHandle<()>>,
    ) {
        let mut stop = self.0.stop.subscribe();
        let (mut backoff, mut delay) = (DELAY_MIN, Some(Duration::ZERO));
        // The instruction of `mgmt join` counts more than the flags.
        let mut instruction: Option<JoinInstruction> = None;
        loop {
            if let Some(JoinInstruction { seeds, token }) =
                instruction.clone().filter(|_| !self.0.settings.state.join(identity::FILE).exists())
            {
                decision = Some(StartDecision::JoinSeeds { seeds, token });
            }
            let next_node = async {
                match (token_check.take(), delay) {
                    // Without an answer, the check continues beside the node.
                    (Some(token_check), _) => drop(tokio::time::timeout(TOKEN_CHECK_WAIT, token_check).await),
                    (None, Some(Duration::ZERO)) => {}
                    (None, Some(delay)) => tokio::time::sleep(delay).await,
                    (None, None) => std::future::pending().await,
                }
                Box::pin(self.run_node(decision.take(), &mut backoff)).await
            };
            let (attempt, token) = tokio::select! {
                biased;
                () = self.stop_requested(&mut stop) => (MembershipAttempt::StopRequested, None),
                Some(token) = tokens.recv() => (MembershipAttempt::Restart("using a new token".to_owned()), Some(token)),
                attempt = next_node => (attempt, None),
            };
            self.clean_up(&attempt).await;
            let state;
            (state, delay) = match attempt {
                MembershipAttempt::StopRequested => return,
                MembershipAttempt::Retry(why) | MembershipAttempt::Reopen(why) | MembershipAttempt::Rejoin(why) => {
                    (MeshState::Joining(why), Some(backoff))
                }
                MembershipAttempt::Restart(why) => (MeshState::Joining(why), Some(DELAY_MIN)),
                MembershipAttempt::Rejected(why) => (MeshState::Stopped(why), Some(REJECTED_DELAY)),
                MembershipAttempt::NameTaken(why) => {
                    // A command has reported its failure, and has not set its site: it must not succeed later.
                    let asks_again = instruction.is_none() && !self.0.settings.flags.is_of_command;
                    (MeshState::Stopped(why), asks_again.then_some(NAME_TAKEN_DELAY))
                }
                MembershipAttempt::Left => (MeshState::Left, None),
                MembershipAttempt::Failed(why) => (MeshState::Stopped(why), None),
                MembershipAttempt::Outdated(why) => (MeshState::Outdated(why), None),
            };
            backoff = (backoff * 2).min(DELAY_MAX);
            self.set_state(state);
            if let Some(ConfirmedToken { instruction: confirmed, effect, reply }) = token {
                // The registry of the former mesh must not judge the members of the next one.
                drop(StoreMachine::restart(self.0.store.clone(), self.0.settings.versions));
                drop(reply.send(confirmed.carry_out(&effect, &self.0.settings.state)));
                instruction = Some(confirmed);
            }
        }
    }

    /// Uses the new token in the flags of a host that is a member already.
    async fn use_token_of_flags(self, instruction: JoinInstruction) {
        // A cron line keeps its expired token after `mgmt join`, and cron would mail a warning after every run.
        let is_routine = self.0.settings.transient && instruction.is_of_mesh_in(&self.0.settings.state);
        let mut is_logged = false;
        while let Err(failure) = self.use_token(instruction.clone(), JOIN_TIMEOUT).await {
            if !std::mem::replace(&mut is_logged, true) {
                let line = format!("mesh: ignoring the token and keeping the current membership: {failure}");
                match is_routine {
                    true => tracing::info!("{line}"),
                    false => tracing::warn!("{line}"),
                }
            }
            if failure.exit != Exit::TryAgain {
                return;
            }
            tokio::time::sleep(DELAY_MAX).await;
        }
    }

    /// Waits for the request to stop. A transient run that was just admitted gets a moment to become a member: only a
    /// member can remove itself from the registry.
    async fn stop_requested(&self, stop: &mut watch::Receiver<bool>) {
        // The sender lives as long as `self`.
        drop(stop.wait_for(|stop| *stop).await);
        if self.0.settings.transient && self.0.admitted.load(Ordering::Relaxed) {
            let mut state = self.0.state.subscribe();
            let decided = state.wait_for(|state| !matches!(state, MeshState::Joining(_)));
            if tokio::time::timeout(MESH_STOP_TIMEOUT / 2, decided).await.is_err() {
                tracing::info!("mesh: this run was admitted but is not a member yet; its name stays in the registry");
            }
        }
    }

    /// Runs one node, from its start to its end.
    async fn run_node(&self, decision: Option<StartDecision>, backoff: &mut Duration) -> MembershipAttempt {
        // Also before the start, which may take long: a member of an earlier release has no mark yet.
        self.0.settings.mark.iter().for_each(MembershipMark::set_if_member);
        let started = start_member(self, decision).await;
        self.0.settings.mark.iter().for_each(MembershipMark::set_if_member);
        let StartedMember { node, announcement } = match started {
            Ok(started) => started,
            Err(attempt) => return self.unsupported_level_attempt().unwrap_or(attempt),
        };
        *self.0.node.lock() = Some(node.clone());
        node.wait_for_first_feed().await;
        self.set_state(MeshState::Member);
        *self.0.fault.lock() = None;
        let former_backoff = std::mem::replace(backoff, DELAY_MIN);
        let local_token = LocalTokenKeeper::new(node.setup.mesh_dir.clone(), announcement);
        let end = tokio::select! {
            biased;
            end = node.wait_for_end() => end,
            never = local_token.run(&node.store, &node.client, node.role) => match never {},
        };
        match end {
            NodeEnd::Failed(fault) if fault.cause.log_action() == LogAction::Reopen => {
                // Each start loads the whole store, and a disk may stay full for hours.
                if Duration::from_millis(node.replica.now_ms()) < DELAY_MAX {
                    *backoff = former_backoff;
                }
                let why = format!(
                    "this host stopped replicating the store: {fault}. Its data is kept, and it retries automatically"
                );
                *self.0.fault.lock() = Some(why.clone());
                self.unsupported_level_attempt().unwrap_or(MembershipAttempt::Reopen(why))
            }
            NodeEnd::Failed(why) => {
                let event = EventRecord::new(format!("host[{}]", node.host.name), EventKind::Reset, Clock::wall());
                self.0.query_server.record_event(EventRecord { text: Some(why.to_string()), ..event });
                let why = format!("this member failed: {why}; rejoining with a new ID");
                self.unsupported_level_attempt().unwrap_or(MembershipAttempt::Rejoin(why))
            }
            NodeEnd::Removed => {
                MembershipAttempt::Rejoin("this host was removed from the Raft group; trying to rejoin".to_owned())
            }
            NodeEnd::AddressGone => MembershipAttempt::Restart(format!(
                "this machine has lost the address {}",
                node.setup.endpoint.local_address().ip()
            )),
            NodeEnd::Left => MembershipAttempt::Left,
        }
    }

    /// Returns how the attempt ends if the mesh uses a feature level or data that this program does not support.
    fn unsupported_level_attempt(&self) -> Option<MembershipAttempt> {
        let Some(level) = self.0.store.unsupported_level() else {
            return Some(MembershipAttempt::Outdated(Failure::too_new(self.0.store.unknown_data()?).to_string()));
        };
        // The next start with this program then stops before it changes anything.
        if let Ok(mesh_dir) = MeshStateDir::open(&self.0.settings.state) {
            versions::save_level(&mesh_dir, level);
        }
        Some(MembershipAttempt::Outdated(versions::unsupported_level_message(level, self.0.settings.versions)))
    }
}

#[cfg(test)]
mod tests {
    use crate::state::RuntimeGuard;

    #[tokio::test]
    async fn dropping_the_runtime_in_a_task_does_not_block() {
        let (runtime, guard) = RuntimeGuard::start().expect("a thread");
        assert_eq!(runtime.spawn(async { 7 }).await.expect("the runtime runs tasks"), 7);
        let endless = runtime.spawn(std::future::pending::<()>());
        // Dropping a plain runtime would panic here: blocking is not allowed in an async context.
        drop(guard);
        assert!(endless.await.is_err_and(|error| error.is_cancelled()));
    }
}
