//! The phases of a vertex, and the results that lead from one to the next.

use crate::clock::Moment;
use crate::resource::PackageOverlap;

/// The kind of an action.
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
}

/// Result of the last check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastCheck {
    Unchecked,
    Clean,
    WouldChange,
    Held,
    Failed,
}

/// The result of a check, as far as the schedule needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckSummary {
    /// As wanted.
    Converged,
    /// Not as wanted, with the drift in words.
    Drifted(String, PackageOverlap),
    /// It cannot be checked yet; the text names what it waits for.
    NotReady(String),
}

/// What a vertex does next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FollowUp {
    /// Wait for an event.
    Idle,
    /// Run this action at once.
    Run(ActionKind),
    /// Check again, but not before this moment.
    Delay(Moment),
    /// Check again when its watch raises the signal.
    AwaitWatch,
    /// Check again when the packages are settled.
    AwaitPackages,
}

/// The pause of a vertex, with the work that has become due during it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct VertexPause {
    pub(crate) refresh_due: bool,
    pub(crate) tick_due: bool,
}
