//! Queries between members about their state. Every member may send them, so the answers contain nothing secret, and
//! only a signed command changes anything.

use std::collections::BTreeMap;

use mgmt_base::control::host_report::HostSummary;
use mgmt_base::control::members::ResourceProblem;
use mgmt_base::event_log::{EventPage, EventPosition};
use serde::{Deserialize, Serialize};

use crate::messages::changes::ChangePage;
use crate::messages::join::RejectionKind;

/// The convergence report of a host. Fields that its version does not send have defaults that mean "not converged".
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConvergenceReport {
    /// The host itself is converged, whatever the state of others.
    pub converged: bool,
    /// How long it has been quiet; `None` if it is not.
    pub quiet_ms: Option<u64>,
    /// The store revision that its graph reflects.
    pub settled: u64,
    /// It has changes to publish that the store does not have yet.
    pub publishing: bool,
    /// The revision of the last change of exports that it knows of.
    pub exports: u64,
    /// Its run is ending, so its state does not count any more.
    pub ended: bool,
    /// Whether it is still applying the values that it collected up to `settled`.
    pub following: bool,
}

/// A query. All variants are JSON objects, so that a newer version can add fields to each of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PeerQuery {
    /// The status of the host → [`PeerQueryAnswer::Status`]
    Status {},
    /// Whether the host is converged, and up to which revision → [`PeerQueryAnswer::Status`]
    Standing {},
    /// The events on the host → [`PeerQueryAnswer::Events`]
    Events(EventSelection),
    /// Which exports of other hosts it uses and skips → [`PeerQueryAnswer::Collected`]
    Collected {},
    /// The sender's run ends normally and must not be waited for → [`PeerQueryAnswer::Noted`]
    Farewell {},
    /// Checksums of its store → [`PeerQueryAnswer::Digests`]
    Digests {},
    /// The facts of the host → [`PeerQueryAnswer::Facts`]
    Facts {},
    /// A request about deploys, or a signed command of an operator. It carries its own authority →
    /// [`PeerQueryAnswer::Fleet`]
    Fleet {
        /// The request, which the mesh does not read.
        text: String,
    },
    /// The changes of keys after the position of a watch → [`PeerQueryAnswer::Changes`]
    Changes {
        /// Selects the keys.
        prefix: String,
        /// The last revision that the watch has read completely.
        revision: u64,
        /// The number of changes that it has read of the next one.
        part: u32,
        /// Where the piece of each value begins.
        offset: usize,
    },
}

/// Selects events.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EventSelection {
    /// Events after this position. If it belongs to an earlier run, all events of the current one.
    pub after: Option<EventPosition>,
    /// Without a position, this number of latest events.
    pub last: u32,
    /// How long to wait for an event if there is none. The answer may come earlier, if many queries wait.
    pub wait_ms: u32,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PeerQueryAnswer {
    Status(Box<HostStatus>),
    /// Whether the host is converged.
    Standing(ConvergenceReport),
    /// The events on the host.
    Events(EventPage),
    /// Which exports it uses and skips.
    Collected(CollectedExports),
    /// Some revisions, each with the digest of the store.
    Digests(Vec<(u64, u64)>),
    /// The facts of the host, by name.
    Facts(serde_json::Value),
    /// The answer to [`PeerQuery::Fleet`].
    Fleet {
        /// The answer, which the mesh does not read.
        text: String,
    },
    /// The next changes; `None` if the history does not have them.
    Changes(Option<ChangePage>),
    /// The information was recorded.
    Noted {},
    /// The query is rejected.
    Refused {
        /// The reason, in words.
        why: String,
        /// The reason, for programs.
        kind: RejectionKind,
    },
}

/// The status of a host as it reports it. Fields that its version does not send are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostStatus {
    /// The version of the program.
    pub version: String,
    /// When it was started.
    pub started: String,
    /// `master` or `learner`, as far as the host knows.
    pub role: String,
    /// Whether it is the leader.
    pub leads: bool,
    /// The store revision that it has applied.
    pub revision: u64,
    /// The store revision that its graph reflects.
    pub settled: u64,
    /// The name of its graph.
    pub graph: String,
    /// The number of resources.
    pub vertices: u64,
    /// The number of edges.
    pub edges: u64,
    /// Why the current graph file is not in use.
    pub graph_error: Option<String>,
    /// Whether it is converged.
    pub converged: bool,
    /// When it converged, in RFC 3339.
    pub converged_since: Option<String>,
    /// Repairs since the start.
    pub changes: u64,
    /// Failures, including those that were retried.
    pub failures: u64,
    /// The number of resources by state.
    pub counts: BTreeMap<String, u64>,
    /// Failed or flapping resources, up to a limit.
    pub troubles: Vec<ResourceProblem>,
    /// The number of further ones.
    pub more_troubles: u64,
    /// Its problems with their times and places, its pauses, and its last change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summary: Option<HostSummary>,
}

/// Which exports of other hosts a host uses and skips.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CollectedExports {
    /// Used exports, up to a limit.
    pub taken: Vec<CollectedExport>,
    /// Skipped exports, up to a limit.
    pub skipped: Vec<CollectedExport>,
    /// The number of further ones, used and skipped.
    pub more: u64,
}

/// An export that a host uses or skips.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CollectedExport {
    pub host: String,
    /// The kind of resource.
    pub kind: String,
    /// Its name on that host.
    pub name: String,
    /// Which parts are ignored, or why the export is skipped.
    pub why: String,
}

impl PeerQueryAnswer {
    /// A rejection with its reason.
    #[must_use]
    pub fn refused(kind: RejectionKind, why: impl Into<String>) -> Self {
        Self::Refused { why: why.into(), kind }
    }
}
