//! The requests about deploys and questions to hosts: from a command to its agent, and from there to other members.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use mgmt_base::control::health::HostHealth;
use mgmt_base::control::members::ResourceProblem;
use mgmt_base::plural::{counted, some_of};
use mgmt_site::host_choice::review::SitePatterns;
use mgmt_site::host_choice::{HostLabels, HostSelector};

use super::files::blobs::BlobPart;
use super::records::{HostPermit, HostReport, HostService, LoginState, LoginTerms, Rollout, Unverified};
use super::signed::command::{OperatorCommand, SharedChanges};
use super::signed::keys::KeyList;
use super::signed::manifest::{BundleId, DeployManifest};
use super::signed::text::Signed;
use crate::action::HostAction;
use crate::content_hash::ContentHash;
use crate::plan::entries::PlanEntry;
use crate::prune::AccessEffects;

/// The longest answer of a host to a question.
pub const HOST_ANSWER_BYTES_MAX: usize = 64 << 10;

/// A signed text for the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Publication {
    /// The next list of keys.
    Keys(Signed<KeyList>),
    /// A new version.
    Version {
        manifest: Box<Signed<DeployManifest>>,
        instead: bool,
        #[serde(default, skip_serializing_if = "LoginTerms::is_empty")]
        logins: LoginTerms,
    },
    /// A decision about the newest deploy.
    Decision(Signed<OperatorCommand>),
    /// A change of the labels of the hosts that it names.
    Labels(Signed<OperatorCommand>),
}

/// A question of an operator to hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FleetQuestion {
    Status(HostSelector),
    /// Their facts, or the one with this name.
    Facts(HostSelector, Option<String>),
    /// A signed command.
    #[serde(rename = "order")]
    Command(Signed<OperatorCommand>),
    /// An action that needs no signature. `time_ms` tells a repeated question from a new one.
    Act {
        hosts: HostSelector,
        action: HostAction,
        time_ms: u64,
    },
}

impl FleetQuestion {
    pub fn hosts(&self) -> &HostSelector {
        match self {
            Self::Status(hosts) | Self::Facts(hosts, _) | Self::Act { hosts, .. } => hosts,
            Self::Command(command) => &command.hosts,
        }
    }
}

/// The result of asking one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FleetAnswer {
    /// Its answer. The question decides what it is: a [`BriefStatus`], facts, a [`HostPlan`], or the
    /// answer to a [`HostAction`].
    Answer(Value),
    /// Why it does not do it.
    Refused(String),
    /// The question is not for this host.
    NotMeant,
    /// It is still at work. The same question gets the answer later.
    Pending,
    /// It has not answered, for this reason.
    Silent(String),
}

/// The status of a host without times, so that those of like hosts are equal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BriefStatus {
    pub health: HostHealth,
    /// The version of the program.
    pub version: String,
    /// The number of the last good version of its site.
    pub deployed: Option<u64>,
    /// The engine has nothing left to do. Resources may have failed.
    pub converged: bool,
    /// The number of resources.
    pub resources: u64,
    /// Why the settings, the pauses or the graph are refused.
    pub error: Option<String>,
    /// Up to a limit.
    pub problems: Vec<ResourceProblem>,
    /// The number of further ones.
    pub more_problems: u64,
    /// Those in force.
    pub pauses: Vec<BriefPause>,
}

/// A pause without its times.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BriefPause {
    /// A name, a pattern or a path.
    pub target: String,
    /// The operator.
    pub by: String,
}

/// The result of a recheck.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecheckAnswer {
    /// Whether `mgmt recheck` on the host would exit with 1.
    pub failed: bool,
    #[serde(flatten)]
    pub status: BriefStatus,
}

/// A request from one member to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FleetRequest {
    /// Send these parts of files → the parts.
    Fetch(Vec<BlobPart>),
    /// Store these parts of the files that a signed command to plan names → the parts to send next.
    Upload(Signed<OperatorCommand>, Vec<BlobPart>),
    /// To the leader: store this text of a site.
    Publish(ContentHash, Publication),
    /// Open connections to these ports of the sender → [`ReachResult`]
    Reach(BTreeSet<u16>),
    /// Send packets from a new socket to the sender's port of the mesh → that port, if it answers.
    ReachMesh,
    /// → [`FleetAnswer`]
    Question(FleetQuestion),
    /// → [`mgmt_base::control::host_report::HostDetails`], restricted unless the sender is an admin.
    Details,
}

/// What a host could connect to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReachResult {
    /// The ports of the host that has asked.
    pub ports: BTreeSet<u16>,
    /// Always false. A host of 0.4.0 cannot decode the answer without it.
    #[serde(default)]
    pub reaches_others: bool,
}

/// A request of a command to its agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperatorRequest {
    /// → the site that this host obeys, if any.
    Obeyed,
    /// Read again which site this host obeys.
    ReadObedience,
    /// → [`SiteSnapshot`], with its signed texts or without.
    Site { site: ContentHash, texts: bool },
    /// As [`FleetRequest::Upload`].
    Upload(Signed<OperatorCommand>, Vec<BlobPart>),
    /// Bring the files that this signed command names to a majority of the masters.
    Distribute(Signed<OperatorCommand>),
    /// Fetch the files of a version from other members.
    Obtain(BundleId),
    /// As [`FleetRequest::Fetch`].
    Fetch(Vec<BlobPart>),
    /// As [`FleetRequest::Publish`], through this host.
    Publish(ContentHash, Publication),
    /// Ask `hosts`, or else all that may be meant, and wait this long → a [`FleetAnswer`] by host.
    Ask { question: FleetQuestion, hosts: Option<BTreeSet<String>>, wait_ms: u64 },
    /// Carry out an action on this host → its answer.
    Act(HostAction),
    /// As [`FleetRequest::Details`], of this host or another one.
    Details { host: String },
    /// → the keys and values that a member reads which collects these kinds. A kind with a slash is a prefix of keys.
    Shared(BTreeSet<String>),
    /// → those of the [fingerprints](crate::plan::agent_fingerprint) whose resources run unchanged, and are OK.
    Healthy(BTreeSet<ContentHash>),
    /// From the session of the command that deploys this version, which believes to be on `host` → [`VerificationPhase`]
    Login {
        host: String,
        version: (u64, ContentHash),
        signal: LoginSignal,
        /// The account that it logs in to. `None` if ssh does not tell.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        account: Option<String>,
    },
}

/// What the command of a deploy says to a host at which it logs in. It repeats its last signal all the time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LoginSignal {
    /// It has made no login since the change.
    Waits,
    /// The result of its last login, and whether no other one follows.
    Tried { result: Result<(), String>, is_final: bool },
    /// It ends.
    Leaves,
    /// From its relay or shell on the host: the session has ended.
    Closed,
}

/// How far a trial is, for the command that logs in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VerificationPhase {
    /// The changes are not made yet.
    Unsettled,
    /// They are made.
    Soaking,
    /// Only the login is missing.
    Soaked,
    /// No login is awaited. The host has got this far with it.
    Ended(Option<LoginState>),
}

/// A site as the mesh has it. Nothing in it is verified.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SiteSnapshot {
    /// The lists of keys, from the first.
    pub keys: Vec<Signed<KeyList>>,
    pub manifests: Vec<Signed<DeployManifest>>,
    /// The newest deploy.
    #[serde(rename = "turn")]
    pub rollout: Rollout,
    /// The hosts that obey it.
    pub hosts: BTreeMap<String, SiteHost>,
    /// No majority of the masters has confirmed that this is the newest state.
    pub is_unconfirmed: bool,
}

/// A host that obeys a site.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SiteHost {
    pub report: HostReport,
    /// Its last permit.
    pub permit: Option<HostPermit>,
    /// Its labels. Those of its token win.
    pub labels: HostLabels,
    /// Whether it is a master.
    pub is_master: bool,
    /// How long it has been silent, if the leader knows.
    pub silent_ms: Option<u64>,
    /// The state of its `while_healthy` entries.
    pub service: HostService,
}

/// What would happen to a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PlannedOutcome {
    /// It would fail.
    Fails,
    /// Its removals need consent.
    Held,
    /// It would change.
    Changes,
    /// That cannot be known beforehand.
    Unknown,
}

/// One change in the plan of a host, as rollouts read it. It has no contents of files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedLine {
    pub resource: String,
    /// What would happen to it.
    pub outcome: PlannedOutcome,
    /// The difference, or the reason.
    pub text: String,
    /// Whether it prunes a remnant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_removal: bool,
}

/// The parts of a [`HostPlan`] that do not already hold for the graph that runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanAdditions {
    /// The first new remnants.
    pub released: BTreeSet<String>,
    /// The number of all new remnants.
    pub released_count: usize,
    /// What the host would begin to read from the mesh.
    pub collects: BTreeSet<String>,
    /// What it would announce or write to the mesh differently.
    #[serde(skip_serializing_if = "SharedChanges::is_empty")]
    pub shared: SharedChanges,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPlan {
    /// Why the graph is not valid on this host.
    pub errors: Vec<String>,
    /// Its first lines, failures first.
    pub lines: Vec<PlannedLine>,
    /// The number of all its lines.
    pub changes: usize,
    /// Equal for hosts with like changes.
    pub group: String,
    /// Why the host would not take it now.
    pub waits: Option<String>,
    /// The hash of a health check that has kept the host from an earlier version, and still fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing_check: Option<ContentHash>,
    /// Whether the host is idle, and nothing fails there.
    pub is_quiet: bool,
    /// The changes that going back cannot undo.
    pub irreversible: BTreeSet<String>,
    /// What the host would export or announce differently.
    pub shares: BTreeSet<String>,
    /// The kinds of exports and the keys that it reads from the mesh.
    pub collects: BTreeSet<String>,
    /// A resource that would wait for a secret which the host cannot open, or for a file that nothing makes.
    pub lacks_secret: Option<String>,
    /// The resources that verification would not cover.
    #[serde(flatten)]
    pub unverified: Unverified,
    /// True unless the graph has errors. Only 0.4.0 reads it, to choose the canary.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_forecast: bool,
    /// About resources that would not change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The entries of `hosts` in the planned files. `None` for the graph that runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub patterns: Option<SitePatterns>,
    /// The first resources that would no longer be managed, and stay as they are.
    pub released: BTreeSet<String>,
    /// The number of all of them.
    pub released_count: usize,
    /// `None` for the graph that runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub additions: Option<PlanAdditions>,
    /// True unless the graph has errors. Only 0.4.0 reads it, to choose where the login is tested.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_login: bool,
    /// A resource that would change sshd's configuration, and notifies nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unloaded_sshd_config: Option<String>,
    /// The lockout that the version would certainly cause. `warnings` has it too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lockout: Option<String>,
    /// Whether the version only revokes people's access, so that health checks and other resources cannot fail it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_revokes: bool,
    /// The first people who would gain a right, each with those rights.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gains_access: Vec<String>,
    /// See [`OfferReport::interrupts`](super::records::OfferReport::interrupts).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub interrupts: BTreeSet<String>,
    /// Whether the host takes part in the version's rolling restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restarts: bool,
    /// For the host's own verification and rollback.
    #[serde(skip)]
    pub access: AccessEffects,
    /// The plan as it is shown, within the limit of an answer. 0.4.0 omits it if the graph has errors.
    #[serde(default)]
    pub entries: Vec<PlanEntry>,
    /// The number of entries that did not fit.
    pub more_entries: usize,
}

impl HostPlan {
    /// The resources with this outcome.
    pub fn resources(&self, outcome: PlannedOutcome) -> impl Iterator<Item = &str> {
        self.lines.iter().filter(move |line| line.outcome == outcome).map(|line| line.resource.as_str())
    }

    /// Why the host cannot take a version with this plan, in which the removals of `accepted` are allowed.
    pub fn obstacle(&self, accepted: &[String]) -> Option<String> {
        let held: Vec<_> = self
            .resources(PlannedOutcome::Held)
            .filter(|resource| accepted.iter().all(|other| other != resource))
            .collect();
        match self.errors.first() {
            Some(error) => Some(format!("the graph has {} here: {error}", counted(self.errors.len() as u64, "error"))),
            None if !held.is_empty() => {
                Some(format!("{} would exceed the removal limit: deploy with --accept-removals", some_of(held)))
            }
            None => self.waits.clone(),
        }
    }
}
