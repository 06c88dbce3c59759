//! The kind `kv`: a key that all hosts of the mesh share, or this host's entry in a map.
//!
//! Checks read this host's replica. Writes go through the leader and carry their condition, so that no host overwrites
//! a value that it has not seen. The mesh is accessed only through a [`MeshHandle`]. While this host is still joining,
//! a check reports that it has to wait.

mod drift;
mod follow;
mod withheld;

use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::resource::{
    Applied, ApplyContext, Cause, CheckContext, CheckResult, Fault, Purpose, Resource, ResourceTraits, ResourceWatch,
    Signal, Urgency,
};
use mgmt_mesh::control::api::errors::{self, RequestCaller};
use mgmt_mesh::control::handle::{MeshHandle, NoMesh};
use mgmt_mesh::node::Node;
use mgmt_resources::KindInfo;
use mgmt_resources::kind::{BuildContext, BuiltResource, ParamProblem, ParamType, Params, ResourceRelations, field};
use mgmt_resources::traits::{CreatedPaths, Identity, KindTraits, Subject};
use mgmt_store::client::ReadConsistency;
use mgmt_store::command::{Compare, Relation, Test, Txn, TxnOp};
use mgmt_store::model::event::KeyEntry;
use mgmt_store::model::limits::VALUE_BYTES_MAX;
use mgmt_store::{Key, Revision, Space, StoreCallError, ValueBytes};

use crate::kinds::kv::follow::KvTarget;

use drift::{DesiredValue, KvDrift, parse_number};
use follow::{ObstacleKind, WriteObstacle};

pub(crate) use withheld::Withdrawal;
pub use withheld::WithheldEntries;

/// Longest wait of a first check for the latest state. After that, this host's replica is used as it is, so that known
/// values stay in force without a quorum.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest time for a write: a change of leaders and some more.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The lifetime of an entry with `while_healthy`, which the agent renews. It outlasts a restart of the agent, and a dead
/// host is gone within 15 s.
const HEALTH_TTL_S: u32 = 12;
/// Number of attempts to raise a number that other hosts raise too. In each round, at least one host succeeds.
const RAISE_ATTEMPTS_MAX: usize = 64;

/// The table entry of the kind.
pub static INFO: KindInfo = KindInfo {
    name: "kv",
    traits: KindTraits {
        leaves_remnants: false,
        identity: Identity::Parameter("key"),
        subject: Subject::MeshKey,
        paths: CreatedPaths::Nowhere,
        is_reversible: false,
        foreign_fields: &["value"],
        ..KindTraits::RESTORED
    },
    summary: "sets a key in the mesh's shared key-value store",
    notes: "\
Sets a key that all hosts can read, and restores the value as soon as someone changes it. If two hosts declare different
values for one key, they keep overwriting each other, and the resource is reported as contested (flapping).

With `skiplessthan`, the value is an integer that only increases, even with concurrent writers.

With `mapped`, the resource sets this host's entry in the map called `key`. A map holds one entry per host, and every
host may write its own. Keys outside maps are writable by hosts with the `admin` role, and by hosts that you authorize
with `mgmt cluster allow HOSTS PREFIX`. If a host is not allowed to write a key, it tries again when its permissions
change.

With `while_healthy`, mgmt withdraws (deletes) this host's map entry within 15 seconds if the host becomes unreachable
or one of the resource's dependencies fails. mgmt restores the entry when the host or dependency recovers. If the entry
depends on a `wait` resource, mgmt withdraws it when that resource's test fails, without waiting for its `timeout`.
Entries stay in place when the mesh elects a new leader or loses quorum, and when the agent restarts within 10 seconds.

mgmt also drains the host before it reboots it, or stops or restarts a service that the entry depends on: it withdraws
the entry, waits up to 20 seconds for the collecting hosts to apply that, and allows 5 seconds for open requests. A
restart is not drained if only collected values caused it, or if no other host has an entry in the map.

`kv` requires a mesh. The resource and its dependents wait until the host has joined the mesh. Without a quorum, writes
fail, and are retried as soon as the quorum returns.",
    watches: "Watches the key in this host's copy of the store, without polling. Ignores notifications.",
    undo: "",
    example: "\
resources:
  kv:
  - name: app/version
    value: 7
    skiplessthan: true
  - name: where-i-am
    key: zones
    value: rack-4
    mapped: true
",
    task_examples: "",
    fields: &[
        field("key", ParamType::Text, "the name", "The key, as in `mgmt kv get`; with `mapped`, the name of the map."),
        field("value", ParamType::Text, "", "The value, at most 256 KiB. If omitted, the key is deleted."),
        field("skiplessthan", ParamType::Bool, "false", "Write `value` only if it is higher than the stored number."),
        field("mapped", ParamType::Bool, "false", "Write this host's entry in a map instead of a shared key."),
        field(
            "while_healthy",
            ParamType::Bool,
            "false",
            "With `mapped`: withdraw the entry while this host is down or a dependency is failing.",
        ),
    ],
    rare_fields: &["skiplessthan"],
    build,
};

#[derive(Debug, PartialEq)]
struct KvResource {
    target: KvTarget,
    desired: DesiredValue,
    while_healthy: bool,
    store: StoreAccess,
}

/// The connection to the store, and why the last write failed. It is not a parameter, so it always compares as equal.
#[derive(Debug, Clone)]
struct StoreAccess {
    mesh_handle: MeshHandle,
    write_obstacle: Arc<WriteObstacle>,
    withheld: WithheldEntries,
}

impl PartialEq for StoreAccess {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Resource for KvResource {
    type Drift = KvDrift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits::PROVABLE
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let StoreAccess { mesh_handle, write_obstacle, .. } = self.store.clone();
        Ok(ResourceWatch::Task(Box::pin(follow::watch_key(
            mesh_handle,
            write_obstacle,
            self.target.clone(),
            signal.clone(),
        ))))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<KvDrift>, Fault> {
        let is_plan = context.purpose != Purpose::Converge;
        let node = match self.store.mesh_handle.current_member() {
            Ok(Some(node)) => node,
            _ if is_plan => {
                let why = "this plan cannot read the mesh's store. Only a running agent can apply `kv`";
                return Ok(CheckResult::Unknown(why.to_owned()));
            }
            Ok(None) => return Ok(CheckResult::not_ready("this host to join the mesh")),
            Err(error) => return Err(no_mesh(&error)),
        };
        if self.while_healthy
            && let KvTarget::MapEntry(map) = &self.target
            && let Some(withdrawal) = self.store.withheld.get(map)
        {
            return match withdrawal {
                Withdrawal::Failure => Err(Fault::new(format!("withdrawn while {}", withdrawal.reason()))),
                // A slow start is no failure, which a trial would count.
                Withdrawal::UnmetCondition => Ok(CheckResult::not_ready("its `wait` dependencies to pass")),
                Withdrawal::Drain => Ok(CheckResult::not_ready("its service to restart")),
                // A host that is not right would give up its reboot.
                Withdrawal::Reboot => Ok(CheckResult::Converged),
            };
        }
        // Later checks are caused by the watch, which reads this host's replica.
        if !is_plan && matches!(context.cause, Cause::First | Cause::Reload) {
            let result = node.client.read(ReadConsistency::Linearizable(FIRST_READ_TIMEOUT), |_| ()).await;
            if let Err(error) = result {
                tracing::debug!(%error, "kv: cannot read the latest state; using this host's copy");
            }
        }
        let key = self.target.key(&node)?;
        let entry = node.store.read(|keyspace| keyspace.get(key.as_str()).cloned());
        let is_mapped = matches!(self.target, KvTarget::MapEntry(_));
        // An entry with the wrong lifetime is written like a new one.
        let stored = entry.filter(|entry| !is_mapped || self.lifetime_fits(entry)).map(|entry| entry.value);
        Ok(self.find_drift(stored)?.map_or(CheckResult::Converged, CheckResult::Drifted))
    }

    async fn apply(&self, _: KvDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        // The watch waits for the next membership.
        let not_a_member = || {
            Fault::new("this host is not in the mesh at the moment; the key will be written when the host reconnects")
        };
        let node =
            self.store.mesh_handle.current_member().map_err(|error| no_mesh(&error))?.ok_or_else(not_a_member)?;
        let key = self.target.key(&node)?;
        let before = node.store.revision();
        let result = tokio::select! {
            biased;
            result = self.write(&node, &key) => result,
            () = context.stop.wait_for(Urgency::Cancel) => {
                return Err(Fault::new("cancelled: the key may have been written"));
            }
        };
        result.map_err(|error| match error {
            WriteFailure::Call(error) => {
                self.store.write_obstacle.set(ObstacleKind::from_error(error, before));
                refusal(error, &node, &self.target)
            }
            WriteFailure::Fault(fault) => fault,
        })
    }
}

enum WriteFailure {
    Call(StoreCallError),
    Fault(Fault),
}

impl From<StoreCallError> for WriteFailure {
    fn from(error: StoreCallError) -> Self {
        Self::Call(error)
    }
}

impl From<Fault> for WriteFailure {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

/// The fault if this run has no mesh.
fn no_mesh(error: &NoMesh) -> Fault {
    if !error.is_disabled() {
        return Fault::new(format!("keys are stored in the mesh, which is unavailable: {error}"));
    }
    Fault::new(format!("{error}, but keys are stored in the mesh: use `mgmt run` without --no-network"))
}

/// The fault for a refused write, with the same message that `mgmt kv` prints.
fn refusal(error: StoreCallError, node: &Node, target: &KvTarget) -> Fault {
    let key = match target {
        KvTarget::Key(key) => key.as_str().strip_prefix(Space::Keys.prefix()),
        KvTarget::MapEntry(_) => None,
    };
    let caller = RequestCaller { host: node.host.name.as_str(), role: node.role, key };
    Fault::new(errors::store_failure(error, caller).to_string())
}

impl KvResource {
    /// Compares the stored value with the desired one.
    fn find_drift(&self, stored: Option<ValueBytes>) -> Result<Option<KvDrift>, Fault> {
        let is_converged = match &self.desired {
            DesiredValue::Absent => stored.is_none(),
            DesiredValue::Value(value) => stored.as_ref() == Some(value),
            DesiredValue::AtLeast(minimum) => {
                stored.as_deref().map(parse_number).transpose()?.is_some_and(|stored| stored >= *minimum)
            }
        };
        Ok((!is_converged).then(|| KvDrift { stored, desired: self.desired.clone() }))
    }

    fn lifetime_fits(&self, entry: &KeyEntry) -> bool {
        self.desired == DesiredValue::Absent || entry.lease.is_some() == self.while_healthy
    }

    async fn write(&self, node: &Node, key: &Key) -> Result<Applied, WriteFailure> {
        let client = &node.client;
        let is_leased = matches!(self.target, KvTarget::MapEntry(_))
            && node.store.read(|keyspace| keyspace.get(key.as_str()).is_some_and(|entry| entry.lease.is_some()));
        match &self.desired {
            DesiredValue::Value(value) if self.while_healthy || is_leased => {
                let lease = match self.while_healthy {
                    true => Some(client.grant(HEALTH_TTL_S, WRITE_TIMEOUT).await?.0),
                    false => None,
                };
                client.put(key.clone(), value.clone(), lease, WRITE_TIMEOUT).await?;
                Ok(Applied::changed(format!("written, {} bytes", value.len())))
            }
            DesiredValue::Absent => {
                let (_, existed) = client.delete(key.clone(), WRITE_TIMEOUT).await?;
                Ok(if existed { Applied::changed("deleted") } else { Applied::Unchanged })
            }
            DesiredValue::Value(value) => {
                let txn = put_if(key, Test::Value(false, value.clone()), value.clone());
                let (_, written) = client.txn(txn, WRITE_TIMEOUT).await?;
                let summary = format!("written, {} bytes", value.len());
                Ok(if written { Applied::changed(summary) } else { Applied::Unchanged })
            }
            DesiredValue::AtLeast(minimum) => self.raise(node, key, *minimum).await,
        }
    }

    /// Raises a number. The write succeeds only if the key has not changed since it was read.
    async fn raise(&self, node: &Node, key: &Key, minimum: i64) -> Result<Applied, WriteFailure> {
        for _ in 0..RAISE_ATTEMPTS_MAX {
            let current = node.client.get(key, ReadConsistency::Linearizable(WRITE_TIMEOUT)).await?;
            let stored = current.value.as_ref().map(|entry| parse_number(&entry.value)).transpose()?;
            if stored.is_some_and(|stored| stored >= minimum) {
                return Ok(Applied::Unchanged);
            }
            let revision = current.value.map_or(Revision::ZERO, |entry| entry.mod_revision);
            let value = minimum.to_string().into_bytes().into();
            let txn = put_if(key, Test::Modify(Relation::Equal, revision), value);
            if let (_, true) = node.client.txn(txn, WRITE_TIMEOUT).await? {
                return Ok(Applied::changed(format!("raised to {minimum}")));
            }
        }
        Err(Fault::new(format!("other hosts changed the key {RAISE_ATTEMPTS_MAX} times during this write")).into())
    }
}

fn put_if(key: &Key, test: Test, value: ValueBytes) -> Txn {
    Txn {
        compare: vec![Compare::Key(key.clone(), test)],
        then: vec![TxnOp::Put { key: key.clone(), value, lease: None }],
        otherwise: Vec::new(),
    }
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let name = params.non_empty_text("key").unwrap_or_else(|| context.original_name.to_owned());
    let value = params.bytes("value");
    let (only_raise, mapped) = (params.bool("skiplessthan").unwrap_or(false), params.bool("mapped").unwrap_or(false));
    let while_healthy = params.bool("while_healthy").unwrap_or(false);
    if while_healthy && (!mapped || only_raise || value.is_none()) {
        let message = "needs `mapped: true` and a value, and cannot be combined with skiplessthan";
        problems.push(ParamProblem::new("while_healthy", message));
    }
    let target = if mapped {
        parse_map_name(&name).map_err(|why| problems.push(ParamProblem::new("key", why))).ok()
    } else {
        let key = Key::parse(&format!("{}{name}", Space::Keys.prefix()));
        key.map(KvTarget::Key).map_err(|error| problems.push(ParamProblem::new("key", error.to_string()))).ok()
    };
    if let Some(value) = value.as_ref().filter(|value| value.len() > VALUE_BYTES_MAX) {
        problems.push(ParamProblem::new("value", format!("has {} bytes; the limit is {VALUE_BYTES_MAX}", value.len())));
    }
    let desired = match (value, only_raise) {
        (None, false) => Some(DesiredValue::Absent),
        (Some(value), false) => Some(DesiredValue::Value(value.into())),
        (None, true) => {
            problems.push(ParamProblem::new("skiplessthan", "needs a value to raise the key to"));
            None
        }
        (Some(value), true) => {
            let number = parse_number(&value).map(DesiredValue::AtLeast);
            number
                .map_err(|_| problems.push(ParamProblem::new("value", "must be a whole number with skiplessthan")))
                .ok()
        }
    };
    match (target, desired) {
        (Some(target), Some(desired)) if problems.is_empty() => {
            let resource = Arc::new(KvResource {
                target,
                desired,
                while_healthy,
                store: StoreAccess {
                    withheld: WithheldEntries::of(context.host),
                    ..StoreAccess::new(MeshHandle::from_host_extensions(context.host))
                },
            });
            // Several hosts may raise one number.
            let written =
                (!only_raise).then(|| format!("the {} {name}", if mapped { "entry in the map" } else { "key" }));
            let relations = ResourceRelations {
                closed_to_exports: written.map(Into::into),
                needs_mesh: true,
                health_map: while_healthy.then(|| name.into()),
                ..ResourceRelations::default()
            };
            Ok(BuiltResource { resource, relations, warnings: Vec::new() })
        }
        _ => Err(problems),
    }
}

/// Validates the name of a map. Its key also needs the host name, which is known later.
fn parse_map_name(map: &str) -> Result<KvTarget, String> {
    if map.contains('/') {
        return Err("the name of a map must not contain a slash".to_owned());
    }
    let key = Key::parse(&format!("{}{map}/h", Space::Maps.prefix()));
    key.map(|_| KvTarget::MapEntry(map.to_owned())).map_err(|error| error.to_string())
}

impl StoreAccess {
    fn new(mesh_handle: MeshHandle) -> Self {
        Self { mesh_handle, write_obstacle: Arc::default(), withheld: WithheldEntries::default() }
    }
}

#[cfg(test)]
mod tests;
