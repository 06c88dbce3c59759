//! What a verdict is made from, and how that is read from the engine and from the status of an agent.

use std::fmt;

use mgmt_engine::reason::Reason;
use mgmt_engine::report::{VertexDetails, VertexState};

use crate::control::health::HealthTopic;
use crate::control::status::{AgentStatus, MeshStage, MeshStatus, ResourceStatus};
use crate::plural::some_of;
use crate::wording::state_label;

#[derive(Debug, Clone, Default)]
pub struct HealthFacts {
    pub conditions: Vec<HostCondition>,
    /// Those that are right and have no reason may be left out.
    pub resources: Vec<ResourceFacts>,
}

impl HealthFacts {
    pub fn new(conditions: Vec<HostCondition>, vertices: &[VertexDetails]) -> Self {
        Self { conditions, resources: vertices.iter().filter_map(ResourceFacts::of_vertex).collect() }
    }

    pub fn of_status(status: &AgentStatus) -> Self {
        let conditions = [
            status.checks_only.clone().map(HostCondition::Unreadable),
            status.graph.error.clone().map(HostCondition::GraphRefused),
            status.mesh_problem.clone().map(HostCondition::OutsideItsMesh),
            status.store_problem.clone().map(HostCondition::StoreFull),
            status.deploy.as_ref().and_then(|deploy| Some(HostCondition::lacks_version(deploy.lacks?, deploy.runs))),
            status.mesh.as_ref().and_then(HostCondition::of_mesh),
        ];
        let warnings = status.warnings.iter().cloned().map(HostCondition::Warning);
        Self {
            conditions: conditions.into_iter().flatten().chain(warnings).collect(),
            resources: status.resources.iter().chain(&status.postponed).map(ResourceFacts::of_status).collect(),
        }
    }
}

/// A fact about the whole host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostCondition {
    /// Why the settings or the pauses cannot be used.
    Unreadable(String),
    GraphRefused(String),
    /// It runs no version at all, for this reason if it knows one.
    NoVersion {
        done: u64,
        why: Option<String>,
    },
    /// It has gone back from the version that is done.
    OlderVersion {
        done: u64,
        runs: u64,
    },
    /// It has not tried the version that is done, for this reason if it knows one.
    LeftBehind {
        done: u64,
        runs: u64,
        why: Option<String>,
    },
    /// It obeys this site, and has never been in a mesh that knows the site.
    SiteNotJoined {
        site: String,
    },
    /// It cannot receive deploys, now or soon.
    DeployWarning(String),
    /// It hears no leader with a quorum.
    NoQuorum(String),
    /// It leads, and the masters that are not among these are no quorum.
    MastersFull {
        hosts: Vec<String>,
    },
    /// The disk of its state directory.
    LowDisk(String),
    /// It has lost its membership, shares it with a clone, or has founded a second mesh.
    OutsideItsMesh(String),
    /// The store refuses the writes of its programs. Its resources do not depend on that.
    StoreFull(String),
    /// Something is not in force.
    Warning(String),
}

impl HostCondition {
    pub fn lacks_version(done: u64, runs: Option<u64>) -> Self {
        runs.map_or(Self::NoVersion { done, why: None }, |runs| Self::OlderVersion { done, runs })
    }

    pub fn of_mesh(mesh: &MeshStatus) -> Option<Self> {
        if mesh.quorum || mesh.stage == MeshStage::Left {
            return None;
        }
        let why = mesh.why.clone().filter(|_| mesh.is_removed() || mesh.stage == MeshStage::Stopped);
        let why = why.or_else(|| Some(format!("catching up with the mesh: {}", mesh.catching_up.as_ref()?)));
        let usual = || "the mesh has no quorum, or this host is not in it. Run `mgmt doctor`".to_owned();
        Some(Self::NoQuorum(why.unwrap_or_else(usual)))
    }

    pub(super) const fn topic(&self) -> HealthTopic {
        match self {
            Self::Unreadable(_) => HealthTopic::Settings,
            Self::GraphRefused(_) => HealthTopic::Graph,
            Self::NoVersion { .. }
            | Self::OlderVersion { .. }
            | Self::LeftBehind { .. }
            | Self::SiteNotJoined { .. }
            | Self::DeployWarning(_) => HealthTopic::Deploy,
            Self::NoQuorum(_) | Self::MastersFull { .. } => HealthTopic::Quorum,
            Self::OutsideItsMesh(_) => HealthTopic::Mesh,
            Self::StoreFull(_) => HealthTopic::Store,
            Self::LowDisk(_) => HealthTopic::Disk,
            Self::Warning(_) => HealthTopic::Agent,
        }
    }
}

impl fmt::Display for HostCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreadable(text)
            | Self::GraphRefused(text)
            | Self::OutsideItsMesh(text)
            | Self::StoreFull(text)
            | Self::NoQuorum(text)
            | Self::DeployWarning(text)
            | Self::LowDisk(text)
            | Self::Warning(text) => f.write_str(text),
            Self::NoVersion { done, why } => {
                write!(
                    f,
                    "version {done} was deployed, but this host runs no version. The agent retries automatically"
                )?;
                match why {
                    Some(why) => write!(f, " once you have removed the cause: {why}"),
                    None => f.write_str("; run `mgmt recheck` to retry now"),
                }
            }
            Self::OlderVersion { done, runs } => {
                write!(
                    f,
                    "version {done} was deployed, but this host rolled back to version {runs}. Run `mgmt recheck` to \
                     retry"
                )
            }
            Self::LeftBehind { done, runs, why } => {
                write!(f, "version {done} was deployed, but this host still runs version {runs}. ")?;
                f.write_str("The agent retries automatically; run `mgmt recheck` to retry now")?;
                why.iter().try_for_each(|why| write!(f, ". Cause: {why}"))
            }
            Self::SiteNotJoined { site } => write!(
                f,
                "this host obeys site {site}, but has never joined that site's mesh, so it receives no deploys. Run \
                 `mgmt enroll` for this host or `mgmt join` on it, or undo with `mgmt obey --none`"
            ),
            Self::MastersFull { hosts } => write!(
                f,
                "too few masters can store writes, because the disk is full on {}. Free some space for mgmt's state \
                 directory there",
                some_of(hosts)
            ),
        }
    }
}

/// What the version on trial has to do with a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VerificationRole {
    /// The version adds, changes or notifies it, and that has not run yet.
    New,
    Known,
    /// It was wrong before, and the version leaves it as it is.
    Ignored,
}

#[derive(Debug, Clone)]
pub struct ResourceFacts {
    pub name: String,
    pub state: VertexState,
    pub reason: Option<Reason>,
    /// Its fault, what it waits for, or its difference.
    pub text: Option<String>,
    /// Some predecessors that hold it back.
    pub waits_for: Vec<String>,
    pub has_kept_drift: bool,
    pub has_kept_refresh: bool,
    pub is_tried: bool,
    pub role: VerificationRole,
    /// In a trial: the resources that may make the file which it lacks.
    pub makers: Vec<String>,
}

impl ResourceFacts {
    /// A new resource that rests with this reason, or else has not been checked.
    pub fn new(name: String, reason: Option<Reason>) -> Self {
        Self {
            name,
            state: reason.map_or(VertexState::Waiting, |reason| reason.rule().state),
            reason,
            text: None,
            waits_for: Vec::new(),
            has_kept_drift: false,
            has_kept_refresh: false,
            is_tried: false,
            role: VerificationRole::New,
            makers: Vec::new(),
        }
    }

    /// `None` if there is nothing to judge.
    pub fn of_vertex(vertex: &VertexDetails) -> Option<Self> {
        let awaited = || vertex.waiting_for.as_ref().map(|what| format!("waits for {what}"));
        vertex.is_notable().then(|| Self {
            state: vertex.state,
            text: vertex.fault.clone().or_else(awaited).or_else(|| vertex.deferred_drift.clone()),
            waits_for: vertex.waits_for.iter().map(ToString::to_string).collect(),
            has_kept_drift: vertex.deferred_drift.is_some(),
            has_kept_refresh: vertex.deferred_refresh,
            is_tried: vertex.is_tried,
            ..Self::new(vertex.id.to_string(), vertex.reason)
        })
    }

    /// A problem of which only the word of its state is known. It gets the usual reason of that state.
    pub fn of_standing(standing: &str) -> Self {
        let state = VertexState::ALL.into_iter().find(|state| state.word() == standing).unwrap_or(VertexState::Busy);
        let reason = match state {
            VertexState::Failed | VertexState::Retrying => Some(Reason::Failed),
            VertexState::Held => Some(Reason::Removals),
            VertexState::Contested => Some(Reason::Contested),
            VertexState::Paused => Some(Reason::Pause),
            VertexState::WouldChange => Some(Reason::Noop),
            VertexState::Waiting => Some(Reason::NotReady),
            VertexState::Busy | VertexState::Blocked | VertexState::Clean | VertexState::Changed => None,
        };
        Self { state, ..Self::new(String::new(), reason) }
    }

    /// A newer agent may give an unknown reason. The resource then gets the usual reason of its state.
    pub fn of_status(status: &ResourceStatus) -> Self {
        let usual = Self::of_standing(&status.standing);
        let guess = match usual.state {
            VertexState::Waiting if status.awaits.is_none() => None,
            VertexState::Busy if status.fault.is_some() => Some(Reason::Failed),
            _ => usual.reason,
        };
        let awaited = || status.awaits.as_ref().map(|what| format!("waits for {what}"));
        Self {
            name: status.resource.clone(),
            reason: status.reason.as_deref().and_then(Reason::from_word).or(guess),
            text: status.fault.clone().or_else(awaited).or_else(|| status.drift.clone()),
            waits_for: status.waits_for.clone(),
            ..usual
        }
    }

    /// Whether it is being checked or repaired, or will be without help.
    pub fn is_at_work(&self) -> bool {
        match self.state {
            VertexState::Busy | VertexState::Retrying | VertexState::Contested => true,
            state => state == VertexState::Waiting && self.reason.is_none() && self.waits_for.is_empty(),
        }
    }

    pub(super) fn is_retried(&self) -> bool {
        self.is_at_work() && self.reason.is_some_and(Reason::is_own_failure)
    }

    /// Its state, which a running check does not change.
    pub fn lasting_state(&self) -> VertexState {
        match (self.state, self.reason) {
            (VertexState::Busy, _) if self.is_retried() => VertexState::Retrying,
            (VertexState::Busy | VertexState::Waiting, Some(reason)) => reason.rule().state,
            (state, _) => state,
        }
    }

    /// Whether its repair was tried or asked for, and has not succeeded or not lasted.
    pub fn is_failing(&self) -> bool {
        use VertexState::{Contested, Failed, Held, Retrying};
        matches!(self.lasting_state(), Failed | Held | Contested | Retrying)
    }

    /// Whether more than routine work keeps it from being right.
    pub fn is_wrong(&self) -> bool {
        !self.waits_for.is_empty() || self.reason.is_some_and(|reason| !reason.is_routine() || self.is_failing())
    }

    /// Whether it only warns about drift. Its state is `would change`, although mgmt would never repair it.
    pub fn only_warns(&self) -> bool {
        self.reason.is_some_and(Reason::is_reported_only) && self.lasting_state() == VertexState::WouldChange
    }

    pub fn description(&self) -> &str {
        self.text.as_deref().unwrap_or(state_label(self.state.word()))
    }
}

impl fmt::Display for ResourceFacts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name, self.description())
    }
}
