//! `once` on an `exec`: one host of the mesh runs the command, and the others wait for its success.
//!
//! A host takes a lock, reads whether any host has succeeded, runs the command, and records its success before it
//! releases the lock. If it dies between the end of the command and the record, the next host runs the command again.

use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::dyn_resource::{AnyResource, PendingRepair};
use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, Fault, Purpose, Resource, ResourceTraits, ResourceWatch, Signal,
    StopSignal, Urgency,
};
use mgmt_host::HostRef;
use mgmt_host::system::hex::hex;
use mgmt_mesh::control::handle::MeshHandle;
use mgmt_mesh::control::lease::lease_deadlines;
use mgmt_mesh::node::Node;
use mgmt_resources::KindInfo;
use mgmt_resources::kind::{BuildContext, BuiltResource, ParamProblem, Params};
use mgmt_resources::kinds::exec::declaration::INFO;
use mgmt_store::client::LockError;
use mgmt_store::client::ReadConsistency;
use mgmt_store::{Key, Keyspace, Space, StoreCallError};
use sha2::{Digest, Sha256};

/// Lifetime of the lock without renewal. A command is stopped when its lock is lost, so this outlasts short outages.
const LOCK_TTL_S: u32 = 30;
/// Longest wait in the queue of the lock, before the request is repeated.
const LOCK_WAIT: Duration = Duration::from_secs(24 * 3600);
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The kind of the records in which a host remembers a success, for times without the mesh.
const SAVED_KIND: &str = "once";

/// The kind `exec`, with `once`.
pub(super) static EXEC_INFO: KindInfo = KindInfo { build, ..INFO };

#[derive(Debug)]
struct OnceExec {
    exec: AnyResource,
    /// The prefix of the map in which a host records its success.
    prefix: String,
    host: HostRef,
}

impl PartialEq for OnceExec {
    fn eq(&self, other: &Self) -> bool {
        self.prefix == other.prefix && self.exec.equals(&*other.exec)
    }
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let Some(text) = params.text("once") else { return super::per_boot::build(params, context) };
    if let Some(other) = ["watchcmd", "watchfiles", "mtimes"].into_iter().find(|field| params.has(field)) {
        return Err(vec![ParamProblem::new(
            "once",
            format!("cannot be combined with {other}: change the value of `once` to run the command again"),
        )]);
    } else if ["", "false", "no"].contains(&&*text) {
        return Err(vec![ParamProblem::new(
            "once",
            "needs a string, such as a version: omit `once` to run the command on every host",
        )]);
    }
    let mut built = (INFO.build)(params, context)?;
    let digest = Sha256::digest(format!("{}\n{text}", context.original_name));
    let prefix = format!("{}{}/", Key::ONCE, hex(&digest[..16]));
    built.resource = Arc::new(OnceExec { exec: built.resource, prefix, host: HostRef(Arc::clone(context.host)) });
    built.relations.needs_mesh = true;
    Ok(built)
}

fn has_succeeded(keyspace: &Keyspace, prefix: &str) -> bool {
    keyspace.prefix(prefix).next().is_some()
}

impl Resource for OnceExec {
    type Drift = Box<dyn PendingRepair>;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits::PROVABLE
    }

    /// Raises the signal when this host joins, and when any host succeeds.
    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let (mesh, prefix, signal) =
            (MeshHandle::from_host_extensions(&self.host), self.prefix.clone(), signal.clone());
        let mut known = mesh.node();
        Ok(ResourceWatch::Task(Box::pin(async move {
            let mut previous = None;
            loop {
                if mesh.wait_for_member(previous.as_ref()).await.is_err() {
                    signal.raise();
                }
                let node = mesh.wait_for_any_member(previous.as_ref()).await;
                if known.take().is_none() {
                    signal.raise();
                }
                let success = async {
                    let mut revision = node.store.revision();
                    while !node.store.read(|keyspace| has_succeeded(keyspace, &prefix)) {
                        revision = node.store.changed_since(revision).await;
                    }
                    signal.raise();
                };
                tokio::select! {
                    biased;
                    () = mesh.wait_for_end_of(&node) => previous = Some(Arc::clone(&node)),
                    () = success => return Ok(()),
                }
            }
        })))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<Self::Drift>, Fault> {
        let is_remembered = self
            .host
            .saved_state
            .get(SAVED_KIND, &self.prefix)
            .map_err(|error| Fault::new(format!("cannot read the `once` record: {error}")))?
            .is_some();
        let may_write = context.purpose == Purpose::Converge && !self.host.noop;
        let node = match MeshHandle::from_host_extensions(&self.host).current_member() {
            Ok(Some(node)) => node,
            _ if is_remembered => return Ok(CheckResult::Converged),
            _ if context.purpose != Purpose::Converge => {
                // A plan cannot know whether an agent or `apply` will get the graph.
                let why = "another host may run it first. `once` needs an agent in a mesh: `mgmt apply` would fail";
                return Ok(CheckResult::Unknown(why.to_owned()));
            }
            Ok(None) => return Ok(CheckResult::not_ready("this host to join the mesh")),
            Err(error) if !error.is_disabled() => {
                return Err(Fault::new(format!("`once` needs the mesh, which is unavailable: {error}")));
            }
            Err(error) => {
                let remedy = "use the agent, or `mgmt run` without --no-network. On a single host, use `creates`";
                return Err(Fault::new(format!("{error}, but `once` needs a mesh: {remedy}")));
            }
        };
        match (is_remembered, node.store.read(|keyspace| has_succeeded(keyspace, &self.prefix))) {
            (false, false) => return Arc::clone(&self.exec).check(context.clone()).await,
            (false, true) if may_write => self.remember()?,
            // The mesh is a new one, or was away when the command ended.
            (true, false) if may_write => {
                if let Err(fault) = self.record(&node).await {
                    tracing::warn!("{fault}");
                }
            }
            _ => {}
        }
        Ok(CheckResult::Converged)
    }

    async fn apply(&self, drift: Self::Drift, context: &ApplyContext) -> Result<Applied, Fault> {
        let node = MeshHandle::from_host_extensions(&self.host)
            .node()
            .ok_or_else(|| Fault::new("this host is not in the mesh at the moment").untouched())?;
        let locks = [(self.map(), 1)];
        let mut lock = loop {
            match node.client.lock_all(&locks, LOCK_TTL_S, LOCK_WAIT, context.stop.wait_for(Urgency::Cancel)).await {
                Ok(lock) => break lock,
                _ if context.stop.urgency() >= Urgency::Cancel => {
                    return Err(Fault::new("cancelled while waiting for the `once` lock").untouched());
                }
                Err(LockError::Call(error)) if !error.is_transient() || error == StoreCallError::Stopped => {
                    return Err(Fault::new(format!("cannot acquire the `once` lock: {error}")).untouched());
                }
                Err(error) => tracing::debug!("once: {error}; trying again"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        };
        let (sender, lease) = tokio::sync::watch::channel(lease_deadlines(lock.state()));
        // Under a cluster semaphore too, the keeper follows that lease, which is the shorter one.
        let lease = context.lease.clone().unwrap_or(lease);
        let (cancel, stop) = StopSignal::new();
        let forward_stop = async {
            for urgency in [Urgency::Cancel, Urgency::Kill] {
                context.stop.wait_for(urgency).await;
                cancel.send_replace(urgency);
            }
            std::future::pending().await
        };
        let locked = ApplyContext { fence: Some(lock.fence().0), lease: Some(lease), stop, ..context.clone() };
        let work = lock.hold_during(self.run_unless_done(&node, drift, locked), |state| {
            sender.send_replace(lease_deadlines(state));
            if state.lost.is_some() {
                cancel.send_modify(|urgency| *urgency = Urgency::Cancel.max(*urgency));
            }
        });
        let result = tokio::select! {
            biased;
            never = forward_stop => never,
            result = work => result,
        };
        let lost = lock.state().lost;
        if let Err(error) = lock.release().await {
            tracing::info!("once: the lock was not released and will expire automatically: {error}");
        }
        result.map_err(|fault| {
            lost.map_or(fault, |error| {
                Fault::new(format!("stopped, because another host may now run the command: {error}"))
            })
        })
    }
}

impl OnceExec {
    fn map(&self) -> &str {
        &self.prefix[Space::Maps.prefix().len()..self.prefix.len() - 1]
    }

    async fn run_unless_done(
        &self,
        node: &Node,
        run: Box<dyn PendingRepair>,
        context: ApplyContext,
    ) -> Result<Applied, Fault> {
        let read = node
            .client
            .read(ReadConsistency::Linearizable(CALL_TIMEOUT), |keyspace| has_succeeded(keyspace, &self.prefix))
            .await;
        if read
            .map_err(|error| {
                Fault::new(format!("cannot check whether another host already ran the command: {error}")).untouched()
            })?
            .value
        {
            return self.remember().map(|()| Applied::Unchanged);
        }
        let applied = run.apply(context).await?;
        let remembered = self.remember();
        self.record(node).await.and(remembered).map(|()| applied)
    }

    fn remember(&self) -> Result<(), Fault> {
        self.host
            .saved_state
            .save(SAVED_KIND, &self.prefix, &[])
            .map_err(|error| Fault::new(format!("cannot record that the command succeeded: {error}")))
    }

    async fn record(&self, node: &Node) -> Result<(), Fault> {
        let key = node.client.map_entry(self.map()).map_err(|error| Fault::new(error.to_string()))?;
        let written = node.client.put(key, b"done".as_slice(), None, CALL_TIMEOUT).await;
        written.map(drop).map_err(|error| {
            Fault::new(format!("cannot record in the mesh that a command with `once` has run: {error}"))
        })
    }
}
