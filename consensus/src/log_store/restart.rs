//! Decides what happens to the log of a replica that has stopped or cannot start.
//!
//! A member that sets its log aside needs a quorum to rejoin, and may itself have been part of that quorum. So a log is
//! set aside only when it is proven bad. After any other fault, the member reopens the same log under the same
//! identity, as it does after a crash.
//!
//! openraft stops at every error from the log or the state machine, and retries every error from the network:
//!
//! | error | what happens |
//! | --- | --- |
//! | writing a snapshot | not returned to openraft; a warning, and another attempt |
//! | receiving a snapshot, or reading it for a member | a network error: the leader sends the snapshot again |
//! | writing, syncing or reading the journal | reopened, which verifies every checksum and rewrites the last frame |
//! | applying an entry, installing a snapshot | reopened, which rebuilds the state from the log |

use std::fmt::Display;

use crate::mutant::{self, Mutant};

/// What a fault proves about the stored data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultCause {
    /// A file has a wrong checksum, or stored data is missing.
    Corrupt,
    /// The state differs from the state of a quorum: it has another digest, or entries that the masters lost.
    Diverged,
    /// Nothing: a full disk, a lack of memory or file descriptors, a failed read or sync, a bug.
    Other,
}

/// What to do with the log before the next start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogAction {
    /// Open it again, under the same identity.
    Reopen,
    /// Archive it, and join as a new member.
    SetAside,
}

impl FaultCause {
    /// The restart decision.
    #[must_use]
    pub fn log_action(self) -> LogAction {
        match self {
            Self::Corrupt | Self::Diverged => LogAction::SetAside,
            Self::Other if mutant::is(Mutant::IntactLogSetAside) => LogAction::SetAside,
            Self::Other => LogAction::Reopen,
        }
    }

    /// A fault with this cause.
    pub fn fault(self, message: impl Display) -> ReplicaFault {
        ReplicaFault { cause: self, message: message.to_string() }
    }
}

/// Why a replica has stopped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ReplicaFault {
    /// What the fault proves.
    pub cause: FaultCause,
    /// The description for operators.
    pub message: String,
}

#[cfg(test)]
mod tests {
    use std::io;

    use rustix::io::Errno;

    use super::LogAction::{Reopen, SetAside};
    use crate::replica::applier::RestoreError;
    use crate::snapshots::UnusableSnapshot;

    #[test]
    fn an_unreadable_snapshot_is_not_a_corrupt_one() {
        let machine = |kind: io::ErrorKind| RestoreError::Machine { snapshot: String::new(), source: kind.into() };
        for (error, expected) in [
            (UnusableSnapshot::Missing { needed: 1, damaged: Vec::new() }.into(), SetAside),
            (UnusableSnapshot::Disk(Errno::MFILE.into()).into(), Reopen),
            (machine(io::ErrorKind::InvalidData), SetAside),
            (machine(io::ErrorKind::OutOfMemory), Reopen),
            (machine(io::ErrorKind::Unsupported), Reopen),
        ] {
            assert_eq!(error.cause().log_action(), expected, "{error}");
        }
    }
}
