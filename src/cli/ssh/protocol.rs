//! What the operator's machine asks of a worker, and its answers. A request is a line of JSON; an answer is the marker
//! and a reply of the control socket. Both ends are of the same release.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::files::bundle::BundleList;
use mgmt_agent::deploy::messages::HostPlan;
use mgmt_agent::deploy::signed::selector::HostLabels;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_agent::prune::{Operator, PruneOptions, PruneRequest, RemnantList};
use mgmt_base::control::mesh::JsonBytes;
use mgmt_base::control::status::{AgentStatus, NodeStatus};
use mgmt_base::failure::{Exit, Failure};
use mgmt_site::assemble::PartSummary;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cli::graph::apply::ApplySummary;

/// The first line of a worker.
pub(super) const WORKER_GREETING: &str = concat!("worker of mgmt ", env!("CARGO_PKG_VERSION"));
/// The operator sends an empty line this often. A worker that hears nothing ends, and so releases its lock: sshd may
/// take hours to notice that a laptop is gone.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
pub(super) const LINE_BYTES_MAX: u64 = 256 << 20;

pub(super) fn out_of_order() -> Failure {
    Failure::new(Exit::Bug, "the requests are out of order")
}

#[derive(Serialize, Deserialize)]
pub(in crate::cli) enum WorkerRequest {
    /// Answers with a [`Survey`]. Later requests are for the host of that name.
    Survey { name: Option<String> },
    /// Keeps other operators out until the worker ends, or has started an apply.
    Lock { wait: Duration },
    /// Prepares a copy of a site from these files and those of the last apply. Answers with the hashes that it lacks.
    Stage { list: BundleList, contents: BTreeMap<ContentHash, JsonBytes> },
    /// Answers with the [`SitePlan`] of that copy, with these options of `mgmt plan`.
    Plan { options: Vec<String>, sender: SiteSender },
    /// Answers as `mgmt prune` does. `operator` is for the history.
    Prune { request: PruneRequest, operator: String },
    /// Starts to apply the copy. The run outlives the worker.
    Start { run: String, job: ApplyJob },
    /// Answers with a [`JobState`] after a moment. The run gets one TERM for each of `stops`.
    Await { run: String, stops: usize },
    /// Answers packets at the port of the mesh of these addresses, until the next such request or a membership.
    Echo(Vec<IpAddr>),
    /// Answers with a [`Probe`] for each address.
    Probe(Vec<SocketAddr>),
    /// Ends with a service that runs as a member, and answers with a new [`Survey`].
    Enroll(Enrollment),
    /// Makes the program of the worker that of the service, and answers when it runs.
    Upgrade,
}

/// What a host is before anything is changed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(in crate::cli) struct Survey {
    /// The name that it has, or gets.
    pub(in crate::cli) name: String,
    pub(in crate::cli) machine_name: String,
    pub(in crate::cli) machine_id: String,
    pub(in crate::cli) facts: serde_json::Map<String, Value>,
    /// Those that other hosts might reach, that of the default route first.
    pub(in crate::cli) addresses: Vec<IpAddr>,
    pub(in crate::cli) has_systemd: bool,
    pub(in crate::cli) service: Option<InstalledService>,
    /// Why the service cannot be installed, with the remedy.
    pub(in crate::cli) obstacle: Option<String>,
    /// The files of the graph in the settings.
    pub(in crate::cli) graph_files: Vec<String>,
    pub(in crate::cli) cluster: Option<String>,
    pub(in crate::cli) obeys: Option<ObeyedSite>,
    /// Those that the mesh has given to it.
    pub(in crate::cli) labels: HostLabels,
    pub(in crate::cli) agent: Option<AgentStatus>,
    /// Whether its agent or its mesh is newer than the program of the worker.
    pub(in crate::cli) is_newer: bool,
}

impl Survey {
    /// The member of a mesh that runs there.
    pub(in crate::cli) fn node(&self) -> Option<&NodeStatus> {
        self.agent.as_ref()?.mesh.as_ref()?.node.as_ref().filter(|node| !node.removed)
    }

    pub(in crate::cli) fn is_admin(&self) -> bool {
        self.node().is_some_and(|node| node.may == "admin")
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(in crate::cli) struct InstalledService {
    pub(in crate::cli) is_packaged: bool,
    pub(in crate::cli) is_enabled: bool,
    /// Whether its program, and the process that runs, equal the program of the worker.
    pub(in crate::cli) is_current: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SitePlan {
    pub(super) summary: HostPlan,
    /// All resources that may change. The summary has only the first ones.
    pub(super) pending: BTreeSet<String>,
    pub(super) warnings: Vec<String>,
    pub(super) remnants: RemnantList,
    pub(super) part: Option<PartSummary>,
    /// The differences of contents, each with its resource.
    pub(super) diffs: Vec<(String, String)>,
    /// As `mgmt plan --json` prints it.
    pub(super) record: Value,
}

#[derive(Clone, Serialize, Deserialize)]
pub(in crate::cli) struct ApplyJob {
    /// Those of `mgmt apply`.
    pub(super) options: Vec<String>,
    /// For the history.
    pub(super) operator: String,
    pub(super) sender: SiteSender,
}

/// Who has sent a site, and from where. Pruning tells accidents by that.
#[derive(Clone, Serialize, Deserialize)]
pub(in crate::cli) struct SiteSender {
    pub(super) login: Operator,
    /// The path of the graph on the operator's machine.
    pub(super) checkout: String,
}

impl From<SiteSender> for PruneOptions {
    fn from(sender: SiteSender) -> Self {
        Self { operator: sender.login, checkout: Some(PathBuf::from(sender.checkout)), ..Self::default() }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum JobState {
    Running,
    /// The result, or why the graph was not applied.
    Ended(Result<ApplySummary, String>),
    /// It does not run, and has left no result.
    Absent,
}

/// The way from a host to an address.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::cli) struct Probe {
    /// The address that the host sends from.
    pub(in crate::cli) source: Option<IpAddr>,
    /// Why no answer has arrived, with the remedy.
    pub(in crate::cli) problem: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(in crate::cli) struct Enrollment {
    pub(in crate::cli) membership: Membership,
    /// The address for a new membership. A host behind NAT has none.
    pub(in crate::cli) address: Option<IpAddr>,
    pub(in crate::cli) site: ObeyedSite,
}

#[derive(Serialize, Deserialize)]
pub(in crate::cli) enum Membership {
    Keep,
    Found { labels: HostLabels },
    Join { seeds: Vec<String>, token: String },
}
