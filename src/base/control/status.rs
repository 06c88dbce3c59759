//! The status of an agent: the answer to [`super::ControlRequest::Status`], which `mgmt status --json` prints.
//!
//! The names of the fields are its keys, and scripts depend on them. Fields that an older agent lacks have defaults.
//! Times are in RFC 3339.

use std::collections::BTreeMap;

use mgmt_engine::report::VertexState;
use mgmt_host::system::watches::origins::Origin;
use serde::{Deserialize, Serialize};

use super::health::HostHealth;
use super::members::{MemberRole, PeerStatus};
use crate::release::OutdatedHost;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AgentStatus {
    pub format_version: u32,
    pub hostname: String,
    /// The version of the program.
    pub version: String,
    /// The hash of its build, if it has one.
    pub build: Option<String>,
    pub pid: u32,
    pub started: String,
    /// Read it with [`crate::verdict::health_of_agent`].
    pub health: HostHealth,
    pub graph: GraphStatus,
    pub mesh: Option<MeshStatus>,
    /// Why the host is not in the mesh that it belongs to, with the way back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mesh_problem: Option<String>,
    /// That the store of the mesh, or this host's share of it, is full.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_problem: Option<String>,
    pub exchange: ExchangeStatus,
    /// `None` on a host that obeys no site.
    pub deploy: Option<DeployStatus>,
    /// `None` unless the agent runs a site that `mgmt apply --agent` installed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<SiteStatus>,
    /// Why the latest `mgmt apply --agent` was rolled back, if it was. The host is healthy, so this is no note for monitoring.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_rollback: Option<String>,
    /// The engine has nothing left to do. Resources may have failed.
    pub converged: bool,
    /// The number of resources that wait for a value of another host.
    pub waiting_for_values: u64,
    pub in_desired_state: bool,
    /// `None` while the agent is working.
    pub quiet_since: Option<String>,
    /// Repairs since the start.
    pub changes: u64,
    /// Failures since the start, including those that were retried.
    pub failures: u64,
    /// The number of resources by the word of their state. States without resources are omitted.
    pub counts: BTreeMap<String, u64>,
    /// Those that are not in the desired state, unless all were requested.
    pub resources: Vec<ResourceStatus>,
    /// Those that count as right because their window is closed, unless `resources` has all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub postponed: Vec<ResourceStatus>,
    pub pauses: Vec<PauseStatus>,
    /// Why the agent changes nothing.
    pub checks_only: Option<String>,
    /// Parts of the configuration that have no effect, such as an ignored file. They make `status --check` warn.
    pub warnings: Vec<String>,
    /// Other remarks, such as the warnings of the graph. They do not change the result of `status --check`.
    pub notes: Vec<String>,
    /// The resources whose drift only polling finds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub polled: Vec<String>,
    /// The URL at which it offers the etcd API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_api: Option<String>,
    pub watches: WatchStatus,
    /// Absent if other hosts were not to be asked; empty without a mesh.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peers: Option<Vec<PeerStatus>>,
}

/// A version of the site that `mgmt apply --agent` installed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteStatus {
    pub version: u64,
    /// The directory that was copied.
    pub source: Option<String>,
    pub commit: Option<String>,
    /// Whether the source had uncommitted changes.
    pub dirty: bool,
    /// Whether the agent's copy was edited afterwards.
    pub edited: bool,
    pub by: Option<String>,
    pub time: String,
    /// The result of its verification, or the stage that it is in.
    pub result: String,
}

impl AgentStatus {
    /// This host, if its release is no longer supported.
    pub fn outdated(&self) -> Option<OutdatedHost> {
        OutdatedHost::parse(&self.hostname, &self.version)
    }

    /// All such hosts among this one and the members that answered.
    pub fn outdated_members(&self) -> Vec<OutdatedHost> {
        let others = self.peers.iter().flatten().filter(|peer| peer.member.host != self.hostname);
        self.outdated().into_iter().chain(others.filter_map(PeerStatus::outdated)).collect()
    }

    /// The number of resources in a state.
    pub fn count(&self, state: VertexState) -> u64 {
        self.counts.get(state.word()).copied().unwrap_or_default()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GraphStatus {
    pub name: String,
    pub file: String,
    pub vertices: u64,
    pub edges: u64,
    /// Why the current graph file is not in use.
    pub error: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResourceStatus {
    pub resource: String,
    /// The word of its [`VertexState`]. A newer agent may have further ones.
    pub standing: String,
    /// The word of the reason why it is not repaired.
    pub reason: Option<String>,
    pub changes: u64,
    pub fault: Option<String>,
    /// The difference that a pause keeps from being repaired, or that is left alone.
    pub drift: Option<String>,
    /// The file and line that declare it.
    pub at: Option<String>,
    /// What it waits for besides other resources, such as a value or a cluster semaphore.
    pub awaits: Option<String>,
    /// Some predecessors that are not clean.
    pub waits_for: Vec<String>,
    pub running_ms: Option<u64>,
    /// Who has recently changed it, if it is contested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<Box<Origin>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PauseStatus {
    pub target: String,
    pub by: String,
    pub message: Option<String>,
    pub since: String,
    pub until: String,
    /// The end, the operator and the message, for people.
    pub text: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WatchStatus {
    /// Those of the kernel.
    pub watches: usize,
    pub subscriptions: usize,
    /// Subscriptions that are also checked at intervals.
    pub polled: usize,
    pub overflows: u64,
    /// Why the kernel watches fewer directories than needed, with the remedy.
    pub shortage: Option<String>,
    /// Why the origins of drift are missing. Only `doctor` and `who` show it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origins_limitation: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExchangeStatus {
    pub exports: u64,
    pub publishing: PublishStage,
    /// Why publishing is pending or refused.
    pub why: Option<String>,
    /// The revision at which the exports were published.
    pub published: Option<u64>,
    pub collected: u64,
    /// The number of collected resources by exporting host.
    pub hosts: BTreeMap<String, u64>,
    pub skipped: u64,
    /// The exports of other hosts come from the store, not from the cache.
    pub live: bool,
    /// Resources whose purge waits until the exports of other hosts are known.
    pub purges_waiting: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PublishStage {
    #[default]
    Nothing,
    Pending,
    Published,
    Refused,
    /// A stage of a newer agent.
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeployStatus {
    /// The site that the host obeys, as `mgmt obey` takes it.
    pub site: Option<String>,
    #[serde(rename = "takes_versions")]
    pub applies_versions: bool,
    /// The number of the last good version.
    pub runs: Option<u64>,
    /// The newest version that is done, as far as the host knows.
    pub done: Option<u64>,
    /// The same, if the host runs an older version or none, and is not updating.
    pub lacks: Option<u64>,
    /// The host's report on the newest version, as in the store. The agent's crate has its type, `OfferReport`.
    pub offer: Option<serde_json::Value>,
    /// The files of the host's own graph, which are not read while a version is deployed.
    pub unread_files: Vec<String>,
}

/// The mesh as one host sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MeshStatus {
    pub stage: MeshStage,
    /// What keeps the host from taking part.
    pub why: Option<String>,
    pub revision: u64,
    /// The target number of masters.
    pub ideal: u8,
    /// The feature level.
    pub level: u32,
    pub role: Option<MemberRole>,
    pub leads: bool,
    pub leader: Option<String>,
    pub term: Option<u64>,
    pub quorum: bool,
    /// The progress of a host that is still receiving the store. `quorum` is false meanwhile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub catching_up: Option<String>,
    /// How old the local state may be; `None` if no host with a quorum was ever heard.
    pub age_ms: Option<u64>,
    pub masters: Vec<String>,
    /// The masters are changing: both the old and the new set must agree to every write.
    pub changing: bool,
    pub learners: usize,
    /// Its fields are absent while no node runs.
    #[serde(flatten)]
    pub node: Option<NodeStatus>,
}

impl MeshStatus {
    pub fn is_removed(&self) -> bool {
        self.node.as_ref().is_some_and(|node| node.removed)
    }

    /// `None` unless the host is attached.
    pub fn feed(&self) -> Option<&FeederStatus> {
        self.node.as_ref()?.feed.as_ref()
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MeshStage {
    #[default]
    #[serde(rename = "coming")]
    Joining,
    Member,
    Left,
    Stopped,
    Outdated,
    /// A stage of a newer agent.
    #[serde(other)]
    Unknown,
}

/// A reader finds a node only if all fields without a default are there, so each new field needs one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    pub cluster: String,
    pub peer: String,
    pub raft_id: u64,
    /// The role in the host's certificate: `agent`, `master` or `admin`.
    pub may: String,
    pub address: String,
    pub feed: Option<FeederStatus>,
    pub removed: bool,
    /// Always false on an attached host, which does not monitor its disk.
    #[serde(default)]
    pub disk_full: bool,
    #[serde(default)]
    pub usage: StoreUsage,
    /// The membership changes of the autopilot while this host led, the latest last.
    pub steps: Vec<MembershipStep>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FeederStatus {
    /// The member that feeds this host.
    pub from: Option<String>,
    /// How often the host has changed its feeder.
    pub moves: u64,
    /// How many snapshots it has fetched.
    pub snapshots: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreUsage {
    pub bytes: u64,
    pub bytes_max: u64,
    pub host_bytes_max: u64,
    pub hosts: Vec<HostUsage>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostUsage {
    pub host: String,
    /// Without its exports.
    pub bytes: u64,
    pub export_bytes: u64,
    pub waiters: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MembershipStep {
    pub at: String,
    pub step: String,
    /// Whether it has succeeded; `None` while it is in progress.
    pub done: Option<bool>,
    pub error: Option<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::json::to_json;

    #[test]
    fn a_mesh_without_a_node_lacks_its_fields() {
        let json = json!({"stage": "coming", "why": null, "revision": 0, "ideal": 0, "level": 0, "role": null,
            "leads": false, "leader": null, "term": null, "quorum": false, "age_ms": null, "masters": [],
            "changing": false, "learners": 0});
        assert_eq!(to_json(MeshStatus::default()), json);
        assert_eq!(MeshStatus::deserialize(json).unwrap(), MeshStatus::default());
    }

    #[test]
    fn newer_agents_are_understood() {
        let newer = json!({"new": 1, "exchange": {"publishing": "new"}, "mesh": {"stage": "new", "role": "witness"},
            "peers": [{"host": "a", "state": "asleep", "new": 1}]});
        let status = AgentStatus::deserialize(newer).unwrap();
        let mesh = status.mesh.unwrap();
        assert_eq!((mesh.stage, status.exchange.publishing), (MeshStage::Unknown, PublishStage::Unknown));
        assert_eq!((mesh.role.unwrap().word(), status.peers.unwrap()[0].member.state.word()), ("witness", "asleep"));
    }
}
