//! One membership change, and the reason for it.

use std::collections::BTreeSet;
use std::fmt;

use crate::autopilot::cluster_view::ClusterView;
use crate::identity::RaftId;

/// A membership change, or a leadership transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MembershipChange {
    pub kind: ChangeKind,
    /// The voters after the change. Some kinds do not change them.
    pub voters: BTreeSet<RaftId>,
    /// The reason: a phrase without a full stop, for people.
    pub reason: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeKind {
    /// Completes an interrupted change.
    Complete,
    /// Replaces a master by a learner in one change.
    Replace {
        /// The master that becomes a learner.
        leave: RaftId,
        /// The learner that becomes a master.
        enter: RaftId,
    },
    /// Makes learners masters.
    Grow {
        /// The learners.
        enter: BTreeSet<RaftId>,
    },
    /// Makes masters learners.
    Shrink {
        /// The masters.
        leave: BTreeSet<RaftId>,
    },
    /// Asks another master to lead.
    Transfer {
        /// The master.
        to: RaftId,
    },
    /// Removes learners from the group.
    RemoveLearners {
        /// The learners.
        leave: BTreeSet<RaftId>,
    },
    /// Replaces a master by a learner in another place, in one change.
    Spread {
        /// The master that becomes a learner.
        leave: RaftId,
        /// The learner that becomes a master.
        enter: RaftId,
    },
}

impl ChangeKind {
    /// Whether it changes the membership. All kinds except a transfer do.
    #[must_use]
    pub const fn changes_membership(&self) -> bool {
        !matches!(self, Self::Transfer { .. })
    }
}

impl MembershipChange {
    /// The change and its reason as one sentence.
    #[must_use]
    pub fn describe(&self, view: &ClusterView) -> String {
        let (name, names) = (|id: &RaftId| view.name(*id), |ids: &BTreeSet<RaftId>| view.names(ids));
        let kind = match &self.kind {
            ChangeKind::Complete => format!("the masters become {}", names(&self.voters)),
            ChangeKind::Replace { leave, enter } | ChangeKind::Spread { leave, enter } => {
                format!("{} becomes a master in place of {}", name(enter), name(leave))
            }
            ChangeKind::Grow { enter } if enter.len() == 1 => format!("{} becomes a master", names(enter)),
            ChangeKind::Grow { enter } => format!("{} become masters", names(enter)),
            ChangeKind::Shrink { leave } if leave.len() == 1 => format!("{} becomes a learner", names(leave)),
            ChangeKind::Shrink { leave } => format!("{} become learners", names(leave)),
            ChangeKind::Transfer { to } => format!("leadership is transferred to {}", name(to)),
            ChangeKind::RemoveLearners { leave } if leave.len() == 1 => {
                format!("{} leaves the Raft group", names(leave))
            }
            ChangeKind::RemoveLearners { leave } => format!("{} leave the Raft group", names(leave)),
        };
        format!("{kind}: {}", self.reason)
    }
}

impl fmt::Display for ChangeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Complete => "finish",
            Self::Replace { .. } => "replace",
            Self::Grow { .. } => "grow",
            Self::Shrink { .. } => "shrink",
            Self::Transfer { .. } => "transfer",
            Self::RemoveLearners { .. } => "remove learners",
            Self::Spread { .. } => "spread",
        })
    }
}
