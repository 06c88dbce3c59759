//! What the engine reports: what happened to a vertex, and the state of each vertex.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Moment;
use crate::graph::id::Id;
use crate::reason::Reason;
use crate::resource::Cause;

/// Something that happened to one vertex.
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    /// The vertex.
    pub id: Id,
    /// When it happened.
    pub at: Moment,
    /// What happened.
    pub kind: ReportKind,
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

/// State of a vertex, for status, progress and pictures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum VertexState {
    /// Not checked yet: it waits for predecessors, for a cluster semaphore, or for something that its check needs.
    Waiting,
    /// It is being checked, repaired or refreshed, or will be at once.
    Busy,
    /// It failed and will be retried soon.
    Retrying,
    /// As wanted. Nothing had to be changed since it entered the graph.
    Clean,
    /// As wanted, after changes.
    Changed,
    /// It would be changed, but `noop` forbids it.
    WouldChange,
    /// Something keeps changing it, so the delays between repairs grow.
    Contested,
    /// It failed, and no retries are left.
    Failed,
    /// It waits for a predecessor that failed, directly or not.
    Blocked,
    /// Its repair needs the consent of an operator.
    Held,
    /// It is checked, but not changed.
    Paused,
}

impl VertexState {
    /// All states, in the order of display.
    pub const ALL: [Self; 11] = [
        Self::Failed,
        Self::Held,
        Self::Blocked,
        Self::Contested,
        Self::Retrying,
        Self::Busy,
        Self::Waiting,
        Self::Paused,
        Self::WouldChange,
        Self::Changed,
        Self::Clean,
    ];

    /// Whether the resource is in its desired state.
    pub const fn is_right(self) -> bool {
        matches!(self, Self::Clean | Self::Changed)
    }

    /// The word for this state in JSON and in the metrics. Scripts depend on it.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Busy => "busy",
            Self::Retrying => "retrying",
            Self::Clean => "clean",
            Self::Changed => "changed",
            Self::WouldChange => "would change",
            Self::Contested => "contested",
            Self::Failed => "failed",
            Self::Blocked => "held back",
            Self::Held => "held",
            Self::Paused => "paused",
        }
    }
}

/// State of one vertex, with the reasons.
#[derive(Debug, Clone)]
pub struct VertexDetails {
    /// The vertex.
    pub id: Id,
    /// Its state.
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
