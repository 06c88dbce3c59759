//! One incarnation of a member: its log, and how the loss of the log ends the incarnation.

use crate::identity::FILE;
use crate::identity::file::IdentityFile;
use crate::identity::{Incarnation, PeerIdentity, RaftId};
use crate::mutant::{self, Mutant};

/// What was found of the log at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogCondition {
    /// There is no log.
    Missing,
    Damaged,
    /// The log is intact and belongs to this incarnation.
    Valid(Incarnation),
}

/// How a peer continues after a start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResumeDecision {
    /// It has no earlier identity.
    New,
    /// It continues as the same member.
    Resume(PeerIdentity),
    /// Its old identity is unusable: it must be admitted again, under a new id.
    Rejoin {
        /// The old Raft id, which is to be removed from the membership, if it is known.
        old: Option<RaftId>,
        /// Why the old identity is unusable.
        why: IdentityLoss,
    },
}

/// Why an earlier identity is unusable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum IdentityLoss {
    /// There is a log without an identity file.
    #[error("there is a log, but {FILE} is missing")]
    IdentityMissing,
    /// The identity file is damaged.
    #[error("{FILE} is damaged")]
    IdentityDamaged,
    /// The peer asked to be admitted, but has not stored a Raft id.
    #[error("the cluster has not admitted it yet")]
    NotAdmitted,
    #[error("the log is missing")]
    LogMissing,
    #[error("the log is damaged")]
    LogDamaged,
    /// The log was written by another incarnation.
    #[error("the log belongs to another incarnation")]
    OtherIncarnation,
}

impl ResumeDecision {
    /// Decides from what was found on disk.
    #[must_use]
    pub fn decide(stored: &IdentityFile, log: LogCondition) -> Self {
        let identity = match (stored, log) {
            (IdentityFile::Missing, LogCondition::Missing) => return Self::New,
            (IdentityFile::Missing, _) => return Self::Rejoin { old: None, why: IdentityLoss::IdentityMissing },
            (IdentityFile::Damaged(_), _) => return Self::Rejoin { old: None, why: IdentityLoss::IdentityDamaged },
            (IdentityFile::Valid(identity), _) => identity,
        };
        let why = match (identity.raft, log) {
            (None, _) => IdentityLoss::NotAdmitted,
            (Some(_), LogCondition::Valid(incarnation)) if incarnation == identity.incarnation => {
                return Self::Resume(identity.clone());
            }
            (Some(_), _) if mutant::is(Mutant::IncarnationNotChecked) => return Self::Resume(identity.clone()),
            (Some(_), LogCondition::Missing) => IdentityLoss::LogMissing,
            (Some(_), LogCondition::Damaged) => IdentityLoss::LogDamaged,
            (Some(_), LogCondition::Valid(_)) => IdentityLoss::OtherIncarnation,
        };
        Self::Rejoin { old: identity.raft, why }
    }
}
