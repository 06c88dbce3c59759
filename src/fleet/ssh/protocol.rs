//! What the operator's machine asks of a worker, and its answers. A request is a line of JSON; an answer is the marker
//! and a reply of the control socket. Both ends are of the same release.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use mgmt_agent::action::HostAction;
use mgmt_agent::change::risks::PlanRisks;
use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::files::bundle::BundleList;
use mgmt_agent::deploy::messages::HostPlan;
use mgmt_agent::handover::answers::OperatorAnswer;
use mgmt_agent::handover::open_apply::ApplyProgress;
use mgmt_agent::handover::version::{ApplyOutcome, SiteVersion};
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_agent::prune::{Operator, PruneOptions, RemnantList};
use mgmt_agent::run::{SentRun, SentTerms};
use mgmt_base::control::mesh::JsonBytes;
use mgmt_base::control::status::{AgentStatus, NodeStatus};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::release::OutdatedHost;
use mgmt_site::assemble::{KnownExports, PartSummary};
use mgmt_site::host_choice::HostLabels;
use serde::{Deserialize, Serialize};
use serde_json::Value;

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
pub(crate) enum WorkerRequest {
    /// Answers with a [`Survey`]. Later requests are for the host of that name.
    Survey { name: Option<String> },
    /// Keeps other operators out until the worker ends, or has started an apply. It first ends an interrupted apply, and
    /// answers with its [`ApplyOutcome`], if there is one.
    Lock { wait: Duration, operator: String },
    /// Lets other operators in while a prompt waits.
    Unlock,
    /// Locks again, unless the host no longer has the version against which it was planned.
    Relock { planned: Option<Box<SiteVersion>> },
    /// Prepares a copy of a site from these files and those of the last apply. Answers with the hashes that it lacks.
    Stage { list: BundleList, contents: BTreeMap<ContentHash, JsonBytes> },
    /// Answers with the [`SitePlan`] of that copy, with these options of `mgmt plan`. An enrolled host plans it as its
    /// next version.
    Plan { options: Vec<String>, sender: SiteSender, is_enrolled: bool },
    /// Answers with the [`HostPlan`] of that copy as a deployed version. Its `collects` are complete.
    PlanAsMember(FutureMember),
    /// Answers as the action does. `operator` is for the history.
    Act { action: HostAction, operator: String },
    /// Starts to apply the copy. The run outlives the worker.
    Start { run: String, job: Box<ApplyJob> },
    /// Answers with a [`JobState`] after a moment. The run gets one TERM for each of `stops`.
    Await { run: String, stops: usize },
    /// Passes the operator's answer to the run.
    Decide { run: String, answer: OperatorAnswer },
    /// Answers packets at the port of the mesh of these addresses, until the next such request or a membership.
    Echo(Vec<IpAddr>),
    /// Answers with a [`Probe`] for each address.
    Probe(Vec<SocketAddr>),
    /// Ends with a service that runs as a member, and answers with a new [`Survey`].
    Enroll(Enrollment),
    /// Makes the program of the worker that of the service, and answers when it runs.
    Upgrade,
    /// Fails if `Withdraw` would be refused now.
    CheckWithdrawal,
    /// Ends the service, the membership and the obedience without asking the mesh, and answers with a new [`Survey`].
    Withdraw,
}

/// What a host will have as a member.
#[derive(Clone, Serialize, Deserialize)]
pub struct FutureMember {
    pub labels: HostLabels,
    pub address: Option<IpAddr>,
    /// The kinds of exports, and the prefixes of keys, of which `shared` has all entries.
    pub(crate) kinds: BTreeSet<String>,
    pub(crate) shared: Vec<(String, JsonBytes)>,
}

impl FutureMember {
    pub fn known_exports(&self) -> KnownExports {
        let entries = self.shared.iter().filter_map(|(key, value)| Some((&**key, value.clone().decode()?)));
        KnownExports::of_entries(self.kinds.clone(), entries)
    }
}

/// What a host is before anything is changed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Survey {
    /// The name that it has, or gets.
    pub(crate) name: String,
    pub(crate) machine_name: String,
    pub(crate) machine_id: String,
    pub(crate) facts: serde_json::Map<String, Value>,
    /// Those that other hosts might reach, that of the default route first.
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) has_systemd: bool,
    pub(crate) service: Option<InstalledService>,
    /// Why the service cannot be installed, with the remedy.
    pub(crate) obstacle: Option<String>,
    /// The files of the graph in the settings.
    pub(crate) graph_files: Vec<String>,
    pub(crate) cluster: Option<String>,
    /// Its identity in that cluster.
    pub(crate) peer: Option<String>,
    /// If so, it inherits no labels.
    pub(crate) has_joined_before: bool,
    pub(crate) obeys: Option<ObeyedSite>,
    /// Those that the mesh has given to it.
    pub(crate) labels: HostLabels,
    /// Those of its settings.
    pub(crate) own_labels: HostLabels,
    pub(crate) agent: Option<AgentStatus>,
    /// Whether its agent or its mesh is newer than the program of the worker.
    pub(crate) is_newer: bool,
}

impl Survey {
    /// This host, if its agent runs an unsupported release, or would start with one.
    pub(crate) fn outdated(&self) -> Option<OutdatedHost> {
        let running = self.agent.as_ref().map(|agent| &agent.version);
        OutdatedHost::parse(&self.name, running.or_else(|| self.service.as_ref()?.stopped_version.as_ref())?)
    }

    /// The member of a mesh that runs there.
    pub(crate) fn node(&self) -> Option<&NodeStatus> {
        self.agent.as_ref()?.mesh.as_ref()?.node.as_ref().filter(|node| !node.removed)
    }

    /// The site whose versions its agent applies.
    pub(crate) fn enrolled_site(&self) -> Option<&ObeyedSite> {
        self.obeys.as_ref().filter(|_| self.service.is_some() || self.agent.is_some())
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.node().is_some_and(|node| node.may == "admin")
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct InstalledService {
    pub(crate) is_packaged: bool,
    pub(crate) is_enabled: bool,
    /// Whether its program, and the process that runs, equal the program of the worker.
    pub(crate) is_current: bool,
    /// The version of its program, if that is another one and the agent is stopped.
    pub(crate) stopped_version: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SitePlan {
    pub(super) summary: HostPlan,
    /// All resources that may change. The summary has only the first ones.
    pub(super) pending: BTreeSet<String>,
    pub(super) warnings: Vec<String>,
    pub(super) remnants: RemnantList,
    pub(super) part: Option<PartSummary>,
    /// As `mgmt plan --json` prints it.
    pub(super) record: Value,
    pub(super) risks: PlanRisks,
    /// The version that an apply would replace.
    pub(super) replaces: Option<SiteVersion>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ApplyJob {
    /// Those of `mgmt apply`.
    pub(super) options: Vec<String>,
    pub(super) sender: SiteSender,
    pub(super) terms: SentTerms,
}

/// Who has sent a site, and from where. Pruning tells accidents by that.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SiteSender {
    pub(super) login: Operator,
    /// The path of the graph on the operator's machine.
    pub(super) checkout: String,
}

impl From<SiteSender> for PruneOptions {
    fn from(sender: SiteSender) -> Self {
        Self { operator: sender.login, checkout: Some(PathBuf::from(sender.checkout)), ..Self::default() }
    }
}

/// The result of an apply, for an operator on another machine.
#[derive(Serialize, Deserialize)]
pub struct ApplySummary {
    pub changed: usize,
    /// Each repair, with its resource.
    pub repairs: Vec<(String, String)>,
    pub paused: usize,
    /// Empty only if the host has converged.
    pub problems: Vec<String>,
    pub remnants: RemnantList,
    /// What `--json` prints.
    pub record: serde_json::Value,
    pub resources: SentRun,
}

/// How a job ended.
#[derive(Serialize, Deserialize)]
pub(super) struct JobResult {
    /// The result of the run, or why there is none.
    pub(super) run: Result<ApplySummary, String>,
    /// `None` if the change did not begin.
    pub(super) outcome: Option<ApplyOutcome>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum JobState {
    /// With the progress of its change, once that has begun.
    Running(Option<ApplyProgress>),
    Ended(Box<JobResult>),
    /// It does not run, and has left no result.
    Absent,
}

/// The way from a host to an address.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Probe {
    /// The address that the host sends from.
    pub(crate) source: Option<IpAddr>,
    /// Why no answer has arrived, with the remedy.
    pub(crate) problem: Option<String>,
    /// The round trip, if it is too long for masters.
    #[serde(default)]
    pub(crate) excessive_latency: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Enrollment {
    pub(crate) membership: Membership,
    /// The address for a new membership. A host behind NAT has none.
    pub(crate) address: Option<IpAddr>,
    pub(crate) site: ObeyedSite,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Membership {
    Keep,
    Found { labels: HostLabels },
    Join { seeds: Vec<String>, token: String },
}
