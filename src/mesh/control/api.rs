//! Mesh requests on the control socket: answered from the local state of the store and the Raft replica, or by the
//! leader.
//!
//! Requests have the rights of this host, because only its user can open the socket. This module must not depend on how
//! an answer is shown.

mod cluster;
pub mod errors;
mod exports;
mod keys;
mod locks;
mod members;
mod peers;
mod second_mesh;
mod status;
mod store_copy;
mod tokens;
mod weaknesses;

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use mgmt_base::control::admin::{JoinAttempt, Joined, MasterTarget};
use mgmt_base::control::members::{MemberRole, MemberState, PeerStatus};
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::control::status::{MeshStage, MeshStatus};
use mgmt_base::control::{ControlConnection, EventLines};
use mgmt_base::event_log::EventHistory;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use mgmt_store::StoreHandle;
use mgmt_store::state::keyspace::StoreFill;

use crate::control::event_stream::stream_all_events;
use crate::control::handle::MeshHandle;
use crate::control::key_watch::{KeyWatches, fetch_changes};
use crate::control::locked_commands::LockedCommands;
use crate::control::{join_loss, pipe};
use crate::join::fresh_token::{JoinInstruction, TokenEffect};
use crate::members::member_health::QUORUM_LOSS_MS;
use crate::membership_mark::MembershipMark;
use crate::node::Node;
use crate::queries::server::StatusProvider;
use crate::replica::StoreProposer;
use crate::state::{Mesh, MeshState};

pub(super) use crate::members::member_health::DOWN_MS;

pub use status::mesh_status;

pub use tokens::create as create_token;

/// The state that all pipes share, and the node that it belongs to.
type PipesOfNode = Option<(Weak<Node>, Arc<pipe::PipeStore<StoreProposer>>)>;

/// Answers mesh requests of one run.
pub struct MeshControl {
    /// The commands for which it holds a lock.
    pub locked_commands: LockedCommands,
    mesh_handle: MeshHandle,
    mark: Option<MembershipMark>,
    pipes: Mutex<PipesOfNode>,
    start_requests: mpsc::Sender<MeshStartRequest>,
}

/// Asks the agent to start a mesh with a token. It gets the result.
pub type MeshStartRequest = (JoinInstruction, oneshot::Sender<Result<(), Failure>>);

impl MeshControl {
    /// Creates the handler of a run. Its mesh may start later.
    #[must_use]
    pub fn new(
        mesh_handle: MeshHandle,
        mark: Option<MembershipMark>,
        start_requests: mpsc::Sender<MeshStartRequest>,
    ) -> Self {
        Self { locked_commands: LockedCommands::default(), mesh_handle, mark, pipes: Mutex::default(), start_requests }
    }

    /// Sets the agent that answers queries of other hosts.
    pub fn set_status_provider(&self, status_provider: Weak<dyn StatusProvider>) {
        if let Some(mesh) = self.mesh_handle.mesh() {
            mesh.query_server().set_status_provider(status_provider);
        }
    }

    /// The events of all hosts; `None` without a mesh.
    #[must_use]
    pub fn stream_events(&self, events: &Arc<EventHistory>, last: usize, follow: bool) -> Option<EventLines> {
        self.mesh_handle.mesh().as_ref().map(|mesh| stream_all_events(mesh, events, last, follow))
    }

    /// The status of the mesh as this host sees it; `None` without a mesh.
    #[must_use]
    pub fn status(&self) -> Option<MeshStatus> {
        self.mesh_handle.mesh().as_ref().map(mesh_status)
    }

    /// Why this host is not in the mesh that it belongs to, or cannot do its part there; with the remedy.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        if let Some(clone) = self.mesh_handle.mesh().and_then(|mesh| mesh.0.clones.problem()) {
            return Some(clone);
        }
        match self.mesh_handle.node() {
            Some(node) => self
                .mark
                .as_ref()
                .and_then(MembershipMark::accidental_mesh)
                .or_else(|| second_mesh::called_by_former_members(&node))
                .or_else(|| status::full_disk(&node)),
            None => self.lost_membership().or_else(|| self.mesh_handle.mesh()?.0.fault.lock().clone()),
        }
    }

    /// On the leader: the masters whose full disks stop writes. They still answer, so the mesh seems to have its quorum.
    #[must_use]
    pub fn full_masters(&self) -> Option<Vec<String>> {
        let node = self.mesh_handle.node()?;
        // A full disk of its own is a problem of this host already.
        node.member_health.full_masters().filter(|_| status::full_disk(&node).is_none())
    }

    /// Why the mesh of this host may not be intended, or may soon stop.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let mesh = self.mesh_handle.mesh()?;
        second_mesh::founded_after_leaving(&mesh).or_else(|| status::failed_snapshot(&*mesh.node()?))
    }

    /// The fill of the store, and of this host's share if it has one.
    fn fills(&self) -> Vec<StoreFill> {
        let fills = |node: Arc<Node>| node.store.read(|keyspace| keyspace.fills(node.host.name.as_str())).collect();
        self.mesh_handle.node().map(fills).unwrap_or_default()
    }

    /// That the store refuses the writes of this host's programs, with the remedy.
    #[must_use]
    pub fn full_store(&self) -> Option<String> {
        self.fills().into_iter().find(|fill| fill.is_full).map(status::describe_fill)
    }

    /// That it will do so soon.
    #[must_use]
    pub fn filling_store(&self) -> Option<String> {
        self.fills().into_iter().find(|fill| fill.is_filling() && !fill.is_full).map(status::describe_fill)
    }

    fn lost_membership(&self) -> Option<String> {
        self.mark.as_ref()?.lost_membership()
    }

    /// The status of all members, as each reports it; an empty list without a mesh.
    pub async fn peers(&self) -> Vec<PeerStatus> {
        match self.mesh_handle.mesh() {
            Some(mesh) => peers::list_peers(&mesh).await,
            None => Vec::new(),
        }
    }

    /// This host's role in the mesh (or an empty text), whether it leads with a quorum, and its store revision.
    #[must_use]
    pub fn membership(&self) -> (&'static str, bool, u64) {
        let Some(mesh) = self.mesh_handle.mesh() else { return ("", false, 0) };
        let revision = mesh.store().revision().0;
        mesh.node().map_or(("", false, revision), |node| {
            let has_quorum = members::state_age_ms(&node).is_some_and(|ms| ms <= QUORUM_LOSS_MS);
            let leads = node.replica.leading_term().is_some() && has_quorum;
            (if node.is_master() { "master" } else { "learner" }, leads, revision)
        })
    }

    /// Answers a request.
    ///
    /// # Errors
    /// The client has disconnected.
    pub async fn answer(&self, request: MeshControlRequest, mut connection: ControlConnection) -> io::Result<()> {
        if let Some(mesh) = self.mesh_handle.mesh() {
            store_copy::wait_for_copy(&mesh).await;
        }
        if needs_quorum(&request)
            && let Some(why) = self.mesh_handle.node().and_then(|node| node.removal())
        {
            return connection.reply(Err(Failure::new(Exit::Unavailable, why))).await;
        }
        if let MeshControlRequest::Get { latest_ms: None, .. }
        | MeshControlRequest::List { latest_ms: None, .. }
        | MeshControlRequest::Save { .. } = request
            && let Ok(node) = self.node()
        {
            store_copy::wait_for_last_writes(&node).await;
        }
        let answer = match request {
            MeshControlRequest::Leave { .. } if self.lost_membership().is_some() => {
                self.mark.iter().try_for_each(MembershipMark::clear).map(to_json)
            }
            MeshControlRequest::Watch { start, after } => {
                let store = self.pipe_store();
                return match store.and_then(|it| keys::check_text_prefix(&it.local_state, &start).map(|()| it)) {
                    Ok(store) => keys::watch(&store.watches, &start, after, connection).await,
                    Err(failure) => connection.reply(Err(failure)).await,
                };
            }
            MeshControlRequest::List { start, latest_ms, values } => {
                return keys::list(self.mesh(), self.node().ok(), &start, latest_ms, values, connection).await;
            }
            MeshControlRequest::Lock { name, count, ttl_s, wait_ms } => {
                return match self.node() {
                    Ok(node) => {
                        let wait = Duration::from_millis(wait_ms);
                        locks::hold(&node, &self.locked_commands, (&name, count), ttl_s, wait, connection).await
                    }
                    Err(failure) => connection.reply(Err(failure)).await,
                };
            }
            MeshControlRequest::Pipe => return self.serve_pipe(connection, false).await,
            MeshControlRequest::PassPipes => return self.serve_pipe(connection, true).await,
            other => self.answer_single(other).await,
        };
        connection.reply(answer).await
    }

    async fn answer_single(&self, request: MeshControlRequest) -> Result<Value, Failure> {
        match request {
            MeshControlRequest::Members => Ok(to_json(members::list_members(&self.mesh()?, self.node().ok()).await)),
            MeshControlRequest::Facts => Ok(to_json(peers::list_facts(&self.mesh()?, &*self.node()?).await)),
            MeshControlRequest::Get { key, latest_ms } => {
                keys::get(&self.mesh()?, self.node().ok(), &key, latest_ms).await.map(to_json)
            }
            MeshControlRequest::Put { key, value, lease_s, limit_ms } => {
                keys::put(&*self.node()?, &key, value, lease_s, Duration::from_millis(limit_ms)).await.map(to_json)
            }
            MeshControlRequest::PutUnchanged { keys, limit_ms } => {
                keys::put_unchanged(&*self.node()?, keys, Duration::from_millis(limit_ms)).await.map(to_json)
            }
            MeshControlRequest::Delete { key, all, limit_ms } => {
                keys::delete(&*self.node()?, &key, all, Duration::from_millis(limit_ms)).await.map(to_json)
            }
            MeshControlRequest::Locks => Ok(to_json(locks::list(&self.mesh()?))),
            MeshControlRequest::BreakLock { name, holder, force } => {
                locks::break_lock(&*self.node()?, &name, holder.as_deref(), force).await.map(to_json)
            }
            MeshControlRequest::Leave { yes } => cluster::leave(&*self.node()?, yes).await.map(to_json),
            MeshControlRequest::Join { seeds, token, limit_ms } => {
                self.join(JoinInstruction::parse(&seeds, &token)?, Duration::from_millis(limit_ms)).await.map(to_json)
            }
            MeshControlRequest::TryJoin { seeds, token, limit_ms } => {
                let instruction = JoinInstruction::parse(&seeds, &token)?;
                self.try_join(instruction, Duration::from_millis(limit_ms)).await.map(to_json)
            }
            MeshControlRequest::GrantAdmin { host } => tokens::grant_admin(&*self.node()?, &host).await.map(to_json),
            MeshControlRequest::NoOtherExports => exports::confirm_none(&*self.node()?).await.map(to_json),
            MeshControlRequest::Remove { host } => cluster::remove(&*self.node()?, &host).await.map(to_json),
            MeshControlRequest::RemoveWithExports { host } => {
                exports::remove_with_exports(&self.mesh()?, &*self.node()?, &host).await.map(to_json)
            }
            MeshControlRequest::HandOverVote => self.mesh()?.hand_over_vote().await.map(to_json),
            MeshControlRequest::Transfer { host } => cluster::transfer(&*self.node()?, host).await.map(to_json),
            MeshControlRequest::Size { masters: Some(masters) } => {
                cluster::set_master_count(&*self.node()?, masters).await.map(to_json)
            }
            MeshControlRequest::Size { masters: None } => Ok(to_json(MasterTarget {
                ideal: self.store()?.read(mgmt_store::Keyspace::ideal_size),
                revision: None,
            })),
            MeshControlRequest::Allow { pattern, prefix } => {
                cluster::change_rule(&*self.node()?, &pattern, &prefix, true).await.map(to_json)
            }
            MeshControlRequest::Disallow { pattern, prefix } => {
                cluster::change_rule(&*self.node()?, &pattern, &prefix, false).await.map(to_json)
            }
            MeshControlRequest::Rules => Ok(to_json(cluster::rules(&*self.store()?))),
            MeshControlRequest::TokenCreate { role, ttl_s, uses, host, replace, labels } => {
                let node = self.node()?;
                let token = tokens::create(&node, &role, ttl_s, uses, host.as_deref(), replace).await?;
                tokens::add_labels(&node, token, labels).await.map(to_json)
            }
            MeshControlRequest::TokenList => Ok(to_json(tokens::list(&*self.store()?))),
            MeshControlRequest::TokenRevoke { id } => tokens::revoke(&*self.node()?, &id).await.map(to_json),
            MeshControlRequest::Save { file } => cluster::save(self.node()?, file).await.map(to_json),
            MeshControlRequest::Exports => Ok(to_json(exports::list_exports(&self.mesh()?).await)),
            MeshControlRequest::Forget { host } => {
                exports::forget_exports(&self.mesh()?, &*self.node()?, &host).await.map(to_json)
            }
            MeshControlRequest::RotateCa => cluster::rotate_ca(&*self.node()?).await.map(to_json),
            MeshControlRequest::Watch { .. }
            | MeshControlRequest::List { .. }
            | MeshControlRequest::Lock { .. }
            | MeshControlRequest::PassPipes
            | MeshControlRequest::Pipe => Err(Failure::new(Exit::Bug, "this request needs a streaming connection")),
        }
    }

    async fn join(&self, instruction: JoinInstruction, timeout: Duration) -> Result<Joined, Failure> {
        if let Some(mesh) = self.mesh_handle.mesh() {
            mesh.use_token(instruction, timeout).await?;
        } else {
            let (reply, result) = oneshot::channel();
            // A closed queue drops the reply, which ends the wait.
            drop(self.start_requests.send((instruction, reply)).await);
            result.await.unwrap_or_else(|_| Err(Failure::new(Exit::Unavailable, "the agent is stopping")))?;
        }
        let node = self.started_mesh()?.wait_until_member(timeout).await?;
        Ok(Joined { role: node.role.name().to_owned(), ..Joined::default() })
    }

    async fn try_join(&self, instruction: JoinInstruction, timeout: Duration) -> Result<JoinAttempt, Failure> {
        let Some(mesh) = self.mesh_handle.mesh() else {
            return self.join(instruction, timeout).await.map(JoinAttempt::Joined);
        };
        let (effect, unused_labels) = instruction.confirm(mesh.settings(), timeout).await?;
        if matches!(effect, TokenEffect::NewPeer)
            && let Some(loss) = join_loss::of_running(&mesh)
        {
            return Ok(JoinAttempt::WouldLose(loss));
        }
        mesh.apply_token(instruction, effect).await?;
        let node = mesh.wait_until_member(timeout).await?;
        Ok(JoinAttempt::Joined(Joined { role: node.role.name().to_owned(), unused_labels }))
    }

    fn started_mesh(&self) -> Result<Mesh, Failure> {
        let none = "this host is not in a mesh: start the agent with `mgmt run empty` or with --seeds, or see `mgmt \
            join --help`";
        let failure = || Failure::new(Exit::Unavailable, self.lost_membership().as_deref().unwrap_or(none));
        self.mesh_handle.mesh().ok_or_else(failure)
    }

    /// The mesh, if it has a copy of the store to answer from.
    fn mesh(&self) -> Result<Mesh, Failure> {
        let mesh = self.started_mesh()?;
        if store_copy::has_last_copy(&mesh) { Ok(mesh) } else { self.node().map(|_| mesh) }
    }

    fn store(&self) -> Result<Arc<StoreHandle>, Failure> {
        self.mesh().map(|mesh| mesh.store().clone())
    }

    /// The running node, or the reason why this host is no member now.
    pub fn node(&self) -> Result<Arc<Node>, Failure> {
        let mesh = self.started_mesh()?;
        mesh.node().filter(|node| store_copy::has_copy(node)).ok_or_else(|| match mesh.state() {
            MeshState::Joining(why) => Failure::new(Exit::TryAgain, format!("this host is joining the mesh: {why}")),
            MeshState::Left => Failure::new(Exit::Unavailable, "this host has left the mesh"),
            MeshState::Stopped(why) => Failure::new(Exit::Unavailable, format!("this host is not in a mesh: {why}")),
            MeshState::Outdated(why) => Failure::new(Exit::Outdated, why),
            MeshState::Member => {
                Failure::new(Exit::TryAgain, "this host has no copy of the store yet: try again, or see `mgmt status`")
            }
        })
    }

    async fn serve_pipe(&self, mut connection: ControlConnection, passes_pipes: bool) -> io::Result<()> {
        let store = match self.pipe_store() {
            Ok(store) => store,
            Err(failure) => return connection.reply(Err(failure)).await,
        };
        connection.reply(Ok(Value::Null)).await?;
        // On the runtime of the mesh: most requests go to the replica, and a switch of threads takes longer than they
        // do.
        let runtime = self.mesh_handle.mesh().map_or_else(Handle::current, |mesh| mesh.runtime().clone());
        let (buffered, stream) = connection.into_std()?;
        let mut tasks = JoinSet::new();
        tasks.spawn_on(
            async move {
                let socket = UnixStream::from_std(stream)?;
                if passes_pipes {
                    pipe::connection::serve_passed_pipes(&*store, socket).await
                } else {
                    pipe::connection::serve_socket(&*store, buffered, socket).await
                }
            },
            &runtime,
        );
        // If the client's request is dropped, the task set ends the pipe.
        let result = tasks.join_next().await.unwrap_or(Ok(Ok(())));
        result.map_err(io::Error::other)?
    }

    /// What the pipes and watches of this node share.
    fn pipe_store(&self) -> Result<Arc<pipe::PipeStore<StoreProposer>>, Failure> {
        let (mesh, node) = (self.mesh()?, &self.node()?);
        let mut pipes = self.pipes.lock();
        if let Some((owner, store)) = &*pipes
            && std::ptr::eq(owner.as_ptr(), Arc::as_ptr(node))
        {
            return Ok(store.clone());
        }
        let (replica, state) = (node.replica.clone(), node.store.clone());
        let leader = Box::new(move || members::leader_index(&replica, &state));
        let history_mesh = mesh.clone();
        let watches = KeyWatches::new(
            node.client.clone(),
            node.store.clone(),
            Box::new(move || members::state_age_ms(&*mesh.node()?)),
            Box::new(move |prefix, position| Box::pin(fetch_changes(history_mesh.node(), prefix, position))),
        );
        let store = Arc::new(pipe::PipeStore {
            watches,
            client: node.shared_client.clone(),
            local_state: node.store.clone(),
            leader,
        });
        *pipes = Some((Arc::downgrade(node), store.clone()));
        Ok(store)
    }
}

/// Whether the request can only time out on a host that the mesh has removed.
const fn needs_quorum(request: &MeshControlRequest) -> bool {
    use MeshControlRequest as Request;
    matches!(
        request,
        Request::Get { latest_ms: Some(_), .. }
            | Request::List { latest_ms: Some(_), .. }
            | Request::Size { masters: Some(_) }
            | Request::Put { .. }
            | Request::PutUnchanged { .. }
            | Request::Delete { .. }
            | Request::Lock { .. }
            | Request::BreakLock { .. }
            | Request::GrantAdmin { .. }
            | Request::Remove { .. }
            | Request::RemoveWithExports { .. }
            | Request::Transfer { .. }
            | Request::Allow { .. }
            | Request::Disallow { .. }
            | Request::TokenCreate { .. }
            | Request::TokenRevoke { .. }
            | Request::Forget { .. }
            | Request::NoOtherExports
            | Request::RotateCa
    )
}

/// The state of the mesh, for metrics.
#[derive(Debug)]
pub struct MeshFigures {
    /// Whether a majority of the masters can be reached.
    pub has_quorum: bool,
    /// The number of members with each role and state; empty on an attached host.
    pub members: Vec<(MemberRole, MemberState, u64)>,
    /// How many masters may fail; 0 also without a majority, and `None` on an attached host.
    pub may_fail: Option<u64>,
    /// When this host's certificate ends, in Unix seconds.
    pub certificate_end_s: Option<u64>,
    /// The fill of the store, and of this host's share if it has one.
    pub fills: Vec<StoreFill>,
}

impl MeshControl {
    /// `None` if this host is in no mesh.
    pub async fn figures(&self) -> Option<MeshFigures> {
        let mesh = self.mesh_handle.mesh()?;
        let status = Some(mesh_status(&mesh)).filter(|status| status.stage != MeshStage::Left)?;
        // Every host is scraped, and the leader cannot send each of thousands the list of all.
        let mut counts = Vec::new();
        let mut may_fail = None;
        if status.feed().is_none() {
            let list = members::list_members(&mesh, mesh.node()).await;
            may_fail = Some(list.may_fail.unwrap_or(0));
            for role in [MemberRole::Master, MemberRole::Learner] {
                for state in [MemberState::Up, MemberState::Suspect, MemberState::Down] {
                    let count =
                        list.members.iter().filter(|member| member.role == role && member.state == state).count();
                    counts.push((role.clone(), state, count as u64));
                }
            }
        }
        Some(MeshFigures {
            has_quorum: status.quorum,
            members: counts,
            fills: self.fills(),
            may_fail,
            certificate_end_s: mesh.node().map(|node| node.keyring.credentials().certificate.not_after_s()),
        })
    }
}
