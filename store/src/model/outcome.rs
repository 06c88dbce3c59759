//! Outcomes of commands. They are the same on every host, and a repeated command gets the outcome of the first time.

use std::sync::Arc;

use crate::model::event::LeaseId;
use crate::model::range::TxnAnswer;
use crate::model::revision::Revision;

pub use mgmt_consensus::pki::PeerRole;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandOutcome {
    /// The revision at which it was applied. For a repeated command, that is the first time.
    pub revision: Revision,
    /// What it did, or why it did nothing.
    pub result: Result<CommandEffect, CommandError>,
}

/// What a command did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandEffect {
    /// The command was applied, and there is nothing to add.
    Applied,
    /// The state was already as requested. Nothing changed, and there is no event.
    Unchanged,
    /// A key was written.
    Put {
        /// See [`KeyEntry::version`](crate::model::event::KeyEntry::version).
        version: u64,
    },
    /// Keys were deleted.
    Deleted {
        /// Number of deleted keys.
        count: u32,
    },
    /// A transaction was applied.
    Txn {
        /// Whether all comparisons held. Then the first list was applied, otherwise the second.
        held: bool,
        /// Number of deleted keys.
        deleted: u32,
    },
    /// A lease was granted.
    Leased {
        /// Its id.
        lease: LeaseId,
        /// How long it lasts without renewal. This may differ from the request.
        ttl_s: u32,
    },
    /// Leases were ended. If the list was too long, the caller has to repeat the rest of it.
    Expired {
        /// Number of leases in the list that were handled.
        through: u32,
    },
    /// The lease holds the lock.
    Held {
        /// Fencing token, which rises with each holder. Attach it to the work that the lock protects, so that the work
        /// of an earlier holder can be rejected.
        fence: Revision,
    },
    /// Others hold the lock, and the lease waits for it. Watch the key of the lock.
    Waiting {
        /// Number of waiters before this one.
        before: u32,
    },
    /// Export changes were staged, and can be published.
    Staged {
        /// Number of changes staged so far.
        count: u32,
    },
    /// A token was used.
    TokenUsed {
        /// The role that the host gets.
        role: PeerRole,
        /// Whether the host may take over a name that belongs to another peer.
        replace: bool,
    },
    /// A session was opened.
    Session {
        /// Its id.
        session: u64,
    },
    /// A transaction on ranges was applied.
    RangeTxn(Arc<TxnAnswer>),
}

/// Declares enumerations that are stored as one byte. The numbers never change.
macro_rules! numbered {
    ($(#[$doc:meta])* $Name:ident { $($(#[$inner:meta])* $Variant:ident = $number:literal $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $Name { $($(#[$inner])* $Variant = $number,)* }

        impl $Name {
            /// All variants.
            pub const ALL: &'static [Self] = &[$(Self::$Variant,)*];

            /// The number that is stored.
            #[must_use]
            pub const fn number(self) -> u8 {
                self as u8
            }

            /// The variant of a stored number.
            #[must_use]
            pub const fn from_number(number: u8) -> Option<Self> {
                match number {
                    $($number => Some(Self::$Variant),)*
                    _ => None,
                }
            }
        }

        impl std::fmt::Display for $Name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(match self { $(Self::$Variant => $text,)* })
            }
        }
    };
}
pub(crate) use numbered;

numbered! {
    /// Why a sender may not use a command.
    Denied {
        /// The sender is not in the registry, or is registered under another name.
        Member = 1 "this peer is not in the registry",
        /// The command requires another role.
        Role = 2 "this role lacks the required permission",
        /// The object belongs to another host.
        Owner = 3 "the data belongs to another host",
        /// No rule allows this host to write the key.
        Prefix = 4 "no rule allows this host to write this key",
        /// This space is written by its own commands only.
        Space = 5 "only mgmt itself writes this part of the store",
    }
}

numbered! {
    /// A limit on the number or size of objects.
    Quota {
        /// [`EXPORTS_MAX`](crate::model::limits::EXPORTS_MAX)
        Exports = 1 "exports of this host",
        /// [`EXPORT_BYTES_MAX`](crate::model::limits::EXPORT_BYTES_MAX)
        ExportBytes = 2 "bytes of exports of this host",
        /// [`LEASES_MAX`](crate::model::limits::LEASES_MAX)
        Leases = 3 "leases",
        /// [`LEASE_KEYS_MAX`](crate::model::limits::LEASE_KEYS_MAX)
        LeaseKeys = 4 "keys of this lease",
        /// [`LOCK_WAITERS_MAX`](crate::model::limits::LOCK_WAITERS_MAX)
        Waiters = 5 "waiters for this lock",
        /// [`SESSIONS_MAX`](crate::model::limits::SESSIONS_MAX)
        Sessions = 6 "sessions",
        /// [`PEERS_MAX`](crate::model::limits::PEERS_MAX)
        Peers = 7 "hosts",
        /// [`TOKENS_MAX`](crate::model::limits::TOKENS_MAX)
        Tokens = 8 "tokens",
        /// [`RULES_MAX`](crate::model::limits::RULES_MAX)
        Rules = 9 "rules",
        /// [`HOST_BYTES_MAX`](crate::model::limits::HOST_BYTES_MAX)
        HostBytes = 10 "bytes that this host has written",
        /// [`HOST_WAITERS_MAX`](crate::model::limits::HOST_WAITERS_MAX)
        HostWaiters = 11 "waiters of this host for this lock",
    }
}

numbered! {
    /// What was not found.
    Missing {
        /// A lease. It may have ended.
        Lease = 1 "lease",
        /// A lock, or a claim of this lease on it.
        Lock = 2 "lock",
        /// A host in the registry.
        Peer = 3 "host",
        Token = 4 "token",
        Rule = 5 "rule",
        /// A session. It may have been closed; then the store does not know whether the command was applied.
        Session = 6 "session",
        /// Staged export changes of this generation.
        Staged = 7 "staged exports",
        /// Exports of this host.
        Exports = 8 "exports",
        /// A key whose value or lease should be kept.
        Key = 9 "key",
    }
}

numbered! {
    /// How a command conflicts with the present state.
    Clash {
        /// The host name belongs to another peer.
        HostTaken = 1 "the host name is taken by another peer",
        /// The peer is registered under another name.
        PeerTaken = 2 "the peer is known under another host name",
        /// The last admin would be gone, and no host could administer the mesh.
        LastAdmin = 3 "the mesh needs at least one admin",
        /// A token with this name exists.
        TokenTaken = 4 "a token with this name already exists",
        /// The token is used up, or another host has used it meanwhile.
        TokenUsed = 5 "the token is used up, or was used meanwhile",
        /// The token is for another host.
        TokenHost = 6 "the token is for another host",
        /// The token has expired.
        TokenExpired = 7 "the token has expired",
        /// A member does not support the level, the level would fall, or the command needs a higher one.
        FeatureLevel = 8 "the mesh's feature level does not allow this: it only rises, once all members support it. \
            Upgrade or remove those that do not",
        /// The lock is held, and the caller did not want to wait.
        Held = 9 "the lock is held",
        /// The semaphore is in use with another count.
        LockCount = 10 "the semaphore is in use with a different count",
        /// The exports are no longer those that the change is based on.
        Exports = 11 "the exports have changed meanwhile",
        /// A newer generation exists.
        Generation = 12 "a newer generation of the exports already exists",
        /// A later command of the session was applied.
        Sequence = 13 "a later command of this session was already applied",
    }
}

numbered! {
    /// What is larger than its limit.
    Large {
        /// [`VALUE_BYTES_MAX`](crate::model::limits::VALUE_BYTES_MAX)
        Value = 1 "the value is too large",
        /// [`TXN_OPS_MAX`](crate::model::limits::TXN_OPS_MAX)
        Ops = 2 "too many operations at once",
        /// [`TXN_BYTES_MAX`](crate::model::limits::TXN_BYTES_MAX)
        Bytes = 3 "too many bytes at once",
        /// [`CHANGES_MAX`](crate::model::limits::CHANGES_MAX)
        Changes = 4 "too many keys at once",
        /// [`REQUEST_BYTES_MAX`](crate::model::limits::REQUEST_BYTES_MAX)
        Command = 5 "the command is too large",
        /// [`TXN_ANSWER_BYTES_MAX`](crate::model::limits::TXN_ANSWER_BYTES_MAX)
        Answer = 6 "the answer is too large",
    }
}

/// Why a command was refused. A refused command has changed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The bytes cannot be decoded, or an argument is out of range.
    #[error("the command has invalid arguments")]
    Malformed,
    /// The sender may not use the command.
    #[error("not allowed: {0}")]
    NotAllowed(Denied),
    /// Something is larger than its limit.
    #[error("{0}")]
    TooLarge(Large),
    /// There are already as many objects, or as much data, as allowed.
    #[error("limit reached: {0}")]
    QuotaExceeded(Quota),
    /// The command names something that does not exist.
    #[error("no such {0}")]
    NotFound(Missing),
    /// The command conflicts with the present state.
    #[error("{0}")]
    Conflict(Clash),
    /// The host has proposed too many commands.
    #[error("too many commands from this host; retry in {wait_ms} ms")]
    Busy {
        /// Time until it may try again.
        wait_ms: u32,
    },
    /// The store is full. Deleting still works.
    #[error("the store is full")]
    NoSpace,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variants_are_read_from_their_numbers() {
        assert!(PeerRole::ALL.iter().all(|role| PeerRole::from_number(role.number()) == Some(*role)));
        assert!(Clash::ALL.iter().all(|clash| Clash::from_number(clash.number()) == Some(*clash)));
        assert_eq!(Quota::from_number(0), None);
        assert_eq!(Quota::from_number(200), None);
    }
}
