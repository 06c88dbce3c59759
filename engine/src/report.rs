//! What the engine reports: what happened to a vertex, and the state of each vertex.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Moment;
use crate::id::Id;
use crate::reason::Reason;
use crate::resource::Cause;
pub use crate::vertex_state::VertexState;

/// The log target of remarks for the operator. They have no timestamp, and are shown also by commands that log no progress.
pub const NOTE_TARGET: &str = "note";

/// Phrases that identify the type of a drift in events. Histories store them, JSON prints them, and hosts of other
/// releases send them, so do not reword them. The command line decodes them, and chooses its own words.
pub mod drift_phrases {
    /// Starts a difference that no run would repair.
    pub const REPORTED_ONLY: &str = "reported only: ";
    /// A command that is due for the first time.
    pub const NOT_RUN: &str = "has not run";
    /// Starts any other reason to run a command.
    pub const RUNS_AGAIN: &str = "runs again: ";
    /// Follows [`RUNS_AGAIN`] if the reason is a notification.
    pub const REFRESHED: &str = "refreshed";
    /// Follows the reason if a notification is pending too.
    pub const ALSO_REFRESHED: &str = ", and is refreshed";
    /// A service whose only difference is that it failed.
    pub const SERVICE_FAILED: &str = "has failed, wanted running";
    /// Follows the name of a remnant that is being pruned.
    pub const UNDECLARED: &str = " is no longer declared";
}

/// Something that happened to one vertex.
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    /// The vertex.
    pub id: Id,
    /// When it happened.
    pub at: Moment,
    /// What happened.
    pub kind: ReportKind,
    /// The earliest moment of the change behind its latest event. `None` if no event has asked for the check, or if the
    /// vertex differed already.
    pub drift_start: Option<Moment>,
}

/// What happened to a vertex.
#[derive(Debug, Clone, PartialEq)]
pub enum ReportKind {
    /// It was repaired.
    Changed {
        /// Why it was checked.
        cause: Cause,
        /// What was wrong.
        drift: String,
        /// What was done.
        summary: String,
        /// Time from the event that reported the drift to the end of the repair; `None` if no event did.
        since_event: Option<Duration>,
        /// Duration of the repair.
        took: Duration,
    },
    /// It was refreshed because of a notify edge.
    Refreshed {
        /// What was done.
        summary: String,
    },
    /// It would be repaired, but `noop` forbids it.
    WouldChange {
        /// Why it was checked.
        cause: Cause,
        /// What is wrong.
        drift: String,
    },
    /// It will be repaired when its pause ends.
    Deferred {
        /// Why it was checked.
        cause: Cause,
        /// The difference.
        drift: String,
    },
    /// Its repair needs the consent of an operator.
    Held {
        /// The effect of the repair, and how to allow it.
        reason: String,
    },
    /// A watch, check, apply or refresh failed.
    Failed {
        /// Why it failed.
        fault: String,
        /// Time until the next retry; `None`: no retries are left, and the vertex is failed now.
        again: Option<Duration>,
    },
    /// A failed vertex is as wanted again, without a repair.
    Recovered,
    /// Something keeps changing it, so the delays between repairs grow.
    Contested,
    /// It is no longer contested.
    Settled,
}

/// State of one vertex, with the reasons.
#[derive(Debug, Clone)]
pub struct VertexDetails {
    /// The vertex.
    pub id: Id,
    pub state: VertexState,
    /// Why it is not repaired. It stays while the vertex is checked again. `None`: it is right, is at work, or waits
    /// for its predecessors.
    pub reason: Option<Reason>,
    /// Whether this declaration has been found right, or made so, since it entered the graph.
    pub is_tried: bool,
    /// Since when an action runs; `None` if none does.
    pub running_since: Option<Moment>,
    /// Up to three predecessors that are not clean, if the vertex waits or is blocked.
    pub waits_for: Vec<Id>,
    /// What else the vertex waits for, such as a cluster semaphore.
    pub waiting_for: Option<String>,
    /// The last failure, while the vertex is failed or will be retried.
    pub fault: Option<String>,
    /// The difference that a pause keeps from being repaired, or that is left alone with a warning.
    pub deferred_drift: Option<String>,
    /// Whether a refresh waits for the end of a pause, a window or a hold.
    pub deferred_refresh: bool,
    /// Number of repairs and refreshes since it entered the graph.
    pub changes: u64,
    /// Whether it was OK at its last check, and is busy only because others keep changing it, as an application does in
    /// a managed directory.
    pub is_keeping_up: bool,
}

impl VertexDetails {
    /// Whether it is not OK, or has a reason to report.
    pub fn is_notable(&self) -> bool {
        self.reason.is_some() || !self.state.is_right()
    }
}

/// How one check ended, together with the repair that followed from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CheckOutcome {
    /// Whether a repair was allowed.
    pub may_apply: bool,
    /// Whether the resource differed.
    pub differed: bool,
    /// Whether the check or the repair failed.
    pub failed: bool,
}

/// Counts for one kind of resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KindCounts {
    /// Present vertices, by state.
    pub states: BTreeMap<VertexState, u64>,
    /// Checks since the engine started.
    pub checks: BTreeMap<CheckOutcome, u64>,
    /// Failures since then that were retried.
    pub retried_failures: u64,
    /// Failures since then that had no retry left.
    pub final_failures: u64,
}
