//! The answers about the members of a mesh. The names of the fields are the keys that `--json` prints.

use std::collections::BTreeMap;

use mgmt_engine::report::VertexState;
use serde::{Deserialize, Serialize};

use super::host_report::HostSummary;
use crate::diagnostic::Printable;
use crate::plural::some_of;
use crate::release::OutdatedHost;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberList {
    pub leader: Option<String>,
    /// How many more masters may fail before writes stop; `None` if too few are up already.
    pub may_fail: Option<u64>,
    pub members: Vec<Member>,
    /// Why the host that answers is no member any more.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub weaknesses: Vec<MeshWeakness>,
}

/// Something that makes the mesh less resilient than its number of masters suggests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MeshWeakness {
    pub problem: String,
    pub remedy: String,
}

impl MemberList {
    /// How the members' disks reduce the failure tolerance, with the remedies.
    pub fn disk_notes(&self) -> Vec<String> {
        let hosts = |is_meant: fn(&Member) -> bool| {
            let members = self.members.iter().filter(|member| is_meant(member));
            Some(some_of(members.map(|member| Printable(&member.host)))).filter(|names| !names.is_empty())
        };
        let full = hosts(|member| member.disk_full && member.role == MemberRole::Master)
            .map(|names| format!("Free some disk space on {names}: writes stop when most masters run out of it."));
        let low = hosts(|member| member.disk_low && member.role == MemberRole::Learner)
            .filter(|_| self.may_fail == Some(0))
            .map(|names| {
                format!("{names} cannot become a master: too little free disk space. Run `mgmt doctor` there.")
            });
        full.into_iter().chain(low).collect()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    pub host: String,
    pub peer: String,
    pub role: MemberRole,
    pub state: MemberState,
    pub address: Option<String>,
    /// Empty without one.
    pub zone: String,
    /// The store revision that it has applied.
    pub revision: Option<u64>,
    pub admin: bool,
    pub attached: bool,
    pub away: bool,
    /// It is still receiving the store, or a backlog of changes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub catching_up: bool,
    /// It answers, but cannot be relied on to store writes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disk_full: bool,
    /// Its role allows it to be a master, but its free disk space does not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disk_low: bool,
    /// In RFC 3339.
    pub last_seen: Option<String>,
}

impl Member {
    /// The state for people.
    pub fn shown_state(&self) -> &str {
        if self.disk_full {
            "disk full"
        } else if self.catching_up {
            "catching up"
        } else {
            self.state.word()
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberRole {
    Master,
    #[default]
    Learner,
    /// A role of a newer agent.
    #[serde(untagged)]
    Other(String),
}

impl MemberRole {
    pub const fn new(is_master: bool) -> Self {
        if is_master { Self::Master } else { Self::Learner }
    }

    /// As in JSON.
    pub fn word(&self) -> &str {
        match self {
            Self::Master => "master",
            Self::Learner => "learner",
            Self::Other(word) => word,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberState {
    Up,
    #[default]
    Suspect,
    Down,
    /// A state of a newer agent.
    #[serde(untagged)]
    Other(String),
}

impl MemberState {
    /// As in JSON.
    pub fn word(&self) -> &str {
        match self {
            Self::Up => "up",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Other(word) => word,
        }
    }
}

/// A member with the status that it reports. If it has not answered, the same fields are null or empty, so that a
/// program can treat both cases alike.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerStatus {
    #[serde(flatten)]
    pub member: Member,
    pub leads: bool,
    pub answered: bool,
    /// Why it has not answered.
    pub why: Option<String>,
    pub version: Option<String>,
    pub started: Option<String>,
    pub graph: Option<PeerGraph>,
    /// The store revision that its graph reflects.
    pub settled: Option<u64>,
    pub converged: Option<bool>,
    pub converged_since: Option<String>,
    pub changes: Option<u64>,
    pub failures: Option<u64>,
    /// The number of resources by the word of their state.
    pub counts: BTreeMap<String, u64>,
    /// Those with problems, up to a limit.
    pub resources: Vec<ResourceProblem>,
    pub more_resources: u64,
    pub summary: Option<HostSummary>,
}

impl PeerStatus {
    /// This member, if it answered with a release that is no longer supported.
    pub fn outdated(&self) -> Option<OutdatedHost> {
        OutdatedHost::parse(&self.member.host, self.version.as_ref()?)
    }

    /// What the host does not repair although nothing has failed, as a fragment that follows its name.
    pub fn standstill(&self) -> Option<String> {
        let all = self.graph.as_ref().map_or(0, |graph| graph.vertices);
        let describe = |(state, words): (VertexState, &str)| {
            // Those that are left alone are listed, each with its reason.
            let listed = self.resources.iter().filter(|problem| problem.standing == state.word()).count();
            let count = self.counts.get(state.word())?.saturating_sub(listed as u64);
            (count > 0).then(|| format!("{count} of {all} resources {words}"))
        };
        let parts = [(VertexState::Paused, "paused"), (VertexState::WouldChange, "would change without noop")];
        let parts: Vec<_> = parts.into_iter().filter_map(describe).collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerGraph {
    pub name: String,
    pub vertices: u64,
    pub edges: u64,
    /// Why the current graph file is not in use.
    pub error: Option<String>,
}

/// A resource that is not in the desired state. Members also send it to each other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResourceProblem {
    pub resource: String,
    /// The word of its state.
    pub standing: String,
    /// The last error.
    pub fault: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MeshFacts {
    /// The facts of each host that has answered.
    pub hosts: BTreeMap<String, serde_json::Value>,
    /// The other hosts, each with the reason.
    pub silent: BTreeMap<String, String>,
}
