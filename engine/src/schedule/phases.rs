//! The phases of a vertex, and the results that move it from one to the next.

use crate::clock::Moment;
use crate::reason::Deferral;
use crate::resource::{DriftParts, PackageOverlap, RepairTarget};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActionKind {
    /// Arm the watch unless that has been done, then check.
    Check,
    /// Repair the drift that the check found.
    Apply,
    /// Refresh the vertex.
    Refresh,
}

/// The phase that a vertex is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Idle,
    /// Waits until this moment.
    Delayed(Moment),
    /// Waits for cluster semaphores.
    AwaitingClusterSemaphores,
    /// Waits for semaphores of this host.
    AwaitingLocalSemaphores,
    /// Cannot be checked yet. Waits for its watch to raise the signal.
    AwaitingWatch,
    /// Waits for another program, which ends by itself. What waits for this vertex as a package keeps waiting.
    AwaitingProgram,
    /// Cannot be checked yet, and nothing will tell when it can. Checks again at this moment.
    AwaitingRetry(Moment),
    /// Lacks something that a package may bring. Waits until the packages are settled.
    AwaitingPackages,
    Queued(ActionKind),
    Running(ActionKind, Moment),
}

impl Phase {
    /// Whether the vertex is at work, or will be without an event from outside.
    pub(crate) const fn makes_progress(self) -> bool {
        !matches!(self, Self::Idle | Self::Delayed(_) | Self::AwaitingWatch | Self::AwaitingPackages)
    }

    /// Whether it waits for the reason of its deferral to go.
    pub(crate) const fn is_deferred(self) -> bool {
        matches!(self, Self::AwaitingWatch | Self::AwaitingProgram | Self::AwaitingRetry(_))
    }
}

/// Result of the last check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastCheck {
    Unchecked,
    Clean,
    WouldChange,
    /// It has a deferral that lets its successors run.
    Deferred,
    Failed,
}

/// The result of a check, as far as the schedule needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckSummary {
    /// As wanted.
    Converged,
    /// Not as wanted, with the drift in words.
    Drifted(String, PackageOverlap, RepairTarget, DriftParts),
    /// It is not repaired now.
    Deferred(Deferral),
}

impl CheckSummary {
    /// A drift of which only the words are known.
    pub fn plain_drift(text: String) -> Self {
        Self::Drifted(text, PackageOverlap::None, RepairTarget::Moving, DriftParts::default())
    }
}

/// What a vertex does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FollowUp {
    /// Wait for an event.
    Idle,
    /// Run this action at once.
    Run(ActionKind),
    /// Check again, but not before this moment.
    Delay(Moment),
    /// Check again when its watch raises the signal.
    AwaitWatch,
    /// Check again at this moment, or when its watch raises the signal.
    AwaitRetry(Moment),
    /// Check again when the packages are settled.
    AwaitPackages,
}
