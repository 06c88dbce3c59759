//! The task of the service that reboots the host: it gathers facts, and carries out the steps that `decide` chooses.
//!
//! It is the only code that reboots. On a host that has never had a `reboot` resource, it sleeps.

mod decide;

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::block_in_place;
use tokio::time::sleep;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::plural::some_of;
use mgmt_base::time::local_second_of_week;
use mgmt_base::verdict::{Consumer, ResourceFacts, verdict};
use mgmt_engine::report::VertexState;
use mgmt_engine::resource::Fault;
use mgmt_host::gates::system_work;
use mgmt_host::system::system_info::boot_id;
use mgmt_host::system::tools::Tool;
use mgmt_mesh::control::handle::MeshHandle;
use mgmt_mesh::control::turns::RebootTurn;
use mgmt_mesh::members::release::ReleaseClient;
use mgmt_mesh::node::Node;
use mgmt_store::StoreCallError;
use mgmt_store::client::ReadConsistency;

use crate::deploy::agent_state::HostDeploys;
use crate::handover::applies::LocalApplies;
use crate::kinds::kv::WithheldEntries;
use crate::kinds::reboot::request::{RebootRequest, uptime_s};
use crate::kinds::reboot::{CheckedReboot, RebootResource};
use crate::run::mesh_start::health_entries::withdraw_for_reboot;
use crate::run::running_graph::RunningGraph;

use decide::{LastReboot, RebootFacts, RebootStep, RolloutState, next_step};

/// The topic of its warning and its lines in the history, and the kind of its saved record.
const TOPIC: &str = "reboot";
const RECORD_NAME: &str = "last";
/// Many of the facts have no event.
const WAIT_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest window is a minute.
const WINDOW_INTERVAL: Duration = Duration::from_secs(20);
/// Lets the local copy of the store catch up after a step.
const STEP_DELAY: Duration = Duration::from_millis(50);
/// A shutdown has begun within this time, or is asked for again.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(60);
/// A change of leaders, and some more.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct RebootTask {
    running: Arc<RunningGraph>,
    deploys: Arc<HostDeploys>,
    applies: Arc<LocalApplies>,
    mesh: MeshHandle,
    /// The file that a running `mgmt apply` has locked.
    apply_lock: PathBuf,
}

fn own_turn(node: &Node) -> Option<RebootTurn> {
    node.store.read(|keyspace| RebootTurn::all(keyspace).find(|turn| turn.host == node.host.name.as_str()))
}

fn store_fault(error: StoreCallError) -> Fault {
    Fault::new(format!("cannot acquire or release this host's turn to reboot: {error}"))
}

fn record_fault(error: impl std::fmt::Display) -> Fault {
    Fault::new(format!("cannot use the record of the last reboot in the state directory: {error}"))
}

impl RebootTask {
    pub(super) fn new(running: Arc<RunningGraph>, deploys: Arc<HostDeploys>, applies: Arc<LocalApplies>) -> Self {
        let host_directory = &running.state_dir.clone();
        let mesh = MeshHandle::from_host_extensions(&running.host);
        Self { running, deploys, applies, mesh, apply_lock: host_directory.join("apply/lock") }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(self) {
        let checked = CheckedReboot::of(&self.running.host);
        let mut resources = checked.0.subscribe();
        if self.last_reboot() == Ok(None) {
            // The sender lives as long as this future.
            drop(resources.wait_for(Option::is_some).await);
        }
        loop {
            let resource = resources.borrow_and_update().clone();
            let delay = Box::pin(self.advance(resource)).await.unwrap_or_else(|fault| {
                self.running.set_warning(TOPIC, Some(format!("reboot: {fault}")));
                Some(WAIT_INTERVAL)
            });
            tokio::select! {
                biased;
                _ = resources.changed() => {}
                () = sleep(delay.unwrap_or_default()), if delay.is_some() => {}
                () = self.wait_for_own_turn(), if delay.is_none() => {}
            }
        }
    }

    /// Makes one step, and returns the time until the next one. `None`: until an event.
    async fn advance(&self, resource: Option<RebootResource>) -> Result<Option<Duration>, Fault> {
        let graph = self.running.engine.graph();
        let resource =
            resource.filter(|own| graph.vertices().iter().any(|it| !it.meta.noop && it.resource.equals(own)));
        let node = self.mesh.node();
        if let Some(node) = node.as_ref().filter(|node| own_turn(node).is_some()) {
            // An operator may have freed the turn.
            node.client.read(ReadConsistency::Linearizable(CALL_TIMEOUT), |_| ()).await.map_err(store_fault)?;
            if let Some(turn) = own_turn(node).filter(|turn| turn.boot != boot_id() && !turn.is_back) {
                turn.mark_back(node, CALL_TIMEOUT).await.map_err(store_fault)?;
            }
        }
        let step = next_step(&self.gather(resource.as_ref(), node.as_deref()).await?);
        // A shutdown makes the host unready, which must not end its turn.
        let gives_up = matches!(step, RebootStep::Abandon | RebootStep::ReleaseTurn);
        if gives_up && !self.running.host.systemd.system().is_running().await {
            return Ok(Some(WAIT_INTERVAL));
        }
        let rest = |warning, delay| {
            self.running.set_warning(TOPIC, warning);
            Ok(delay)
        };
        match (step, &node) {
            (RebootStep::Idle, _) => return rest(None, None),
            (RebootStep::Wait(warning), _) => return rest(Some(warning), Some(WAIT_INTERVAL)),
            (RebootStep::AwaitWindow(warning) | RebootStep::RefuseLoop(warning), _) => {
                return rest(Some(warning), Some(WINDOW_INTERVAL));
            }
            (RebootStep::Reboot(reason), _) => self.reboot(resource.as_ref(), &reason).await?,
            (RebootStep::Abandon, _) => {
                WithheldEntries::of(&self.running.host).set_rebooting(false);
                self.running.host.saved_state.remove(TOPIC, RECORD_NAME).map_err(record_fault)?
            }
            (RebootStep::RecordReturn, _) => {
                self.save(&LastReboot::Finished { boot: boot_id().to_owned(), uptime_s: uptime_s() })?;
                self.announce("the host is ready again");
            }
            (RebootStep::AcquireTurn(place), Some(node)) => {
                let semaphore = resource.and_then(|resource| resource.semaphore).unwrap_or_default();
                semaphore.acquire(node, place, boot_id(), CALL_TIMEOUT).await.map_err(store_fault)?;
            }
            (RebootStep::ReleaseTurn, Some(node)) if let Some(turn) = own_turn(node) => {
                node.client.delete(turn.key, CALL_TIMEOUT).await.map_err(store_fault)?;
            }
            // The turn was freed meanwhile.
            (RebootStep::AcquireTurn(_) | RebootStep::ReleaseTurn, _) => {}
        }
        Ok(Some(STEP_DELAY))
    }

    async fn gather(&self, resource: Option<&RebootResource>, node: Option<&Node>) -> Result<RebootFacts, Fault> {
        let other_work = self.other_work().await;
        let request = RebootRequest::load(&self.running.host.machine)?;
        let unready = other_work.or_else(|| self.unready_graph());
        let (windows, now) = (resource.map_or(&[][..], |resource| &resource.windows), local_second_of_week());
        let stands = |request: &RebootRequest| resource.is_some() && request.marker.as_deref().is_none_or(Path::exists);
        let is_paused = !self.running.pauses.state().in_force.is_empty();
        let request = request.filter(stands);
        // Before the votes are counted: a turn that appears later may have others ahead of it.
        let turn = self.turn_state(resource, node);
        let vote_needed_until = match node.filter(|_| request.is_some()) {
            Some(node) => {
                let ahead = node.store.read(|keyspace| RebootTurn::ahead_of(keyspace, node.host.name.as_str()));
                ReleaseClient(&node.replica).before_reboot(&ahead).await
            }
            None => None,
        };
        Ok(RebootFacts {
            boot: boot_id(),
            last: self.last_reboot()?,
            request,
            cooldown_s: resource.map_or(0, |resource| resource.cooldown.as_secs()),
            is_in_window: windows.is_empty() || windows.iter().any(|window| window.contains(now)),
            is_paused,
            unready,
            vote_needed_until,
            turn,
        })
    }

    /// Work on this host that the engine does not know.
    async fn other_work(&self) -> Option<String> {
        let host = &self.running.host;
        if !host.systemd.system().is_running().await {
            return Some("systemd, which is starting or stopping: see `systemctl list-jobs`".to_owned());
        } else if let Some(wait) = system_work(host).await {
            return Some(wait.to_string());
        }
        let is_locked = |lock: File| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock));
        File::open(&self.apply_lock).is_ok_and(is_locked).then(|| "`mgmt apply` to finish".to_owned())
    }

    fn unready_graph(&self) -> Option<String> {
        let (running, health) = (&self.running, self.running.health());
        let verdict = verdict(&health, Consumer::Reboot);
        if self.deploys.state().verification.is_some() {
            return Some("deploy verification to finish".to_owned());
        } else if self.applies.open_apply().is_some() {
            return Some("the verification of the site to finish".to_owned());
        } else if running.engine.graph_size().1 == 0
            || !verdict.conditions.is_empty()
            || running.load.is_compiling.load(Ordering::Relaxed)
        {
            return Some("a graph and settings without errors".to_owned());
        } else if running.pauses.state().awaits_restart {
            return Some("the agent to restart".to_owned());
        }
        let graph = running.engine.graph();
        let sources = graph.vertices().iter().filter(|it| it.resource.traits().only_supplies_packages);
        let is_excused = |resource: &ResourceFacts| {
            resource.state == VertexState::Failed
                && sources.clone().map(|source| source.id.to_string()).any(|name| name == resource.name)
        };
        let first_cause = verdict.resources.iter().find(|(_, it)| !is_excused(it)).map(|(_, it)| it.name.clone());
        // A resource that has left the graph may still be at work.
        first_cause.or_else(|| Some(running.engine.working().pop()?.0.to_string()))
    }

    fn turn_state(&self, resource: Option<&RebootResource>, node: Option<&Node>) -> RolloutState {
        let semaphore = resource.and_then(|resource| resource.semaphore.clone());
        let Some(node) = node else {
            return match self.mesh.current_member() {
                Err(_) if semaphore.is_none() && self.mesh.mesh().is_none() => RolloutState::NotNeeded,
                Err(error) => RolloutState::Unavailable(format!("a mesh: {error}")),
                Ok(_) => RolloutState::Unavailable("this host to join the mesh".to_owned()),
            };
        };
        let semaphore = semaphore.unwrap_or_default();
        match (own_turn(node), node.store.read(|keyspace| semaphore.free_place(keyspace))) {
            (Some(turn), _) => RolloutState::Own { boot: turn.boot },
            (None, Ok(place)) => RolloutState::Free(place),
            (None, Err(holders)) => RolloutState::Unavailable(format!(
                "its turn, after {}. If a host stays down, run `mgmt locks --break {} --holder HOST --force`",
                some_of(&holders),
                semaphore.name()
            )),
        }
    }

    /// A host may be ready before it has reached the mesh, and learned that it still has a turn.
    async fn wait_for_own_turn(&self) {
        let mut previous = None;
        loop {
            let node = self.mesh.wait_for_any_member(previous.as_ref()).await;
            let appears = async {
                let mut revision = node.store.revision();
                while own_turn(&node).is_none() {
                    revision = node.store.changed_since(revision).await;
                }
            };
            tokio::select! {
                biased;
                () = self.mesh.wait_for_end_of(&node) => previous = Some(Arc::clone(&node)),
                () = appears => return,
            }
        }
    }

    async fn reboot(&self, resource: Option<&RebootResource>, reason: &str) -> Result<(), Fault> {
        let record = LastReboot::Begun { boot: boot_id().to_owned() };
        if self.last_reboot()?.as_ref() != Some(&record) {
            self.save(&record)?;
            self.announce(&format!("rebooting the host: {reason}"));
        }
        let host = &self.running.host;
        if let Some(node) = self.mesh.node() {
            withdraw_for_reboot(host, &self.running.exchange_report, &self.running.drainer, &node).await;
            // That took seconds. The graph is not asked again: if it collects these entries, each withdrawal would call
            // the reboot off.
            let facts = RebootFacts { unready: self.other_work().await, ..self.gather(resource, Some(&node)).await? };
            if !matches!(next_step(&facts), RebootStep::Reboot(_)) {
                return Ok(());
            }
        }
        // The turn stays after a failure too: the shutdown itself may have ended the command.
        let failure = Tool::new("systemctl").arg("reboot").run_successfully().await.err();
        if failure.is_some() && host.systemd.system().is_running().await {
            WithheldEntries::of(host).set_rebooting(false);
        }
        let remedy = "`systemd-inhibit --list` shows the programs that block a shutdown";
        self.running
            .set_warning(TOPIC, failure.map(|fault| format!("cannot reboot, and will try again: {fault}. {remedy}")));
        sleep(SHUTDOWN_WAIT).await;
        Ok(())
    }

    fn announce(&self, text: &str) {
        tracing::info!("reboot: {}", Escaped(text));
        self.running.records.note(TOPIC, text);
    }

    fn last_reboot(&self) -> Result<Option<LastReboot>, Fault> {
        let bytes = self.running.host.saved_state.get(TOPIC, RECORD_NAME).map_err(record_fault)?;
        bytes.map(|bytes| serde_json::from_slice(&bytes).map_err(record_fault)).transpose()
    }

    fn save(&self, record: &LastReboot) -> Result<(), Fault> {
        let bytes = serde_json::to_vec(record).map_err(record_fault)?;
        block_in_place(|| self.running.host.saved_state.save(TOPIC, RECORD_NAME, &bytes)).map_err(record_fault)
    }
}
