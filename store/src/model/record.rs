//! Records in the spaces that clients do not write by key: peers, tokens, locks, manifests.

use std::sync::Arc;

use mgmt_consensus::PeerId;

use crate::model::event::LeaseId;
use crate::model::host::HostName;
use crate::model::outcome::PeerRole;
use crate::model::revision::Revision;

/// A peer in the registry, under the name of its host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerRecord {
    /// Its id.
    pub peer: PeerId,
    /// The highest role that it may have.
    pub role: PeerRole,
    /// Where other members can reach it.
    pub addresses: Vec<Arc<str>>,
    /// The zone it is in: the parts of `a/b/c`.
    pub zone: Vec<Arc<str>>,
    /// The feature levels that it supports.
    pub versions: FeatureLevels,
    /// Hash of the key in its certificate.
    pub key_hash: [u8; 32],
    /// The revision at which it was admitted.
    pub admitted: Revision,
}

/// An attached host that does not run, as the leader has recorded it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerAbsence {
    /// When it was last seen, in milliseconds since 1970.
    pub since_ms: u64,
    /// Its run has ended by itself, so it is not expected back at any time.
    pub is_planned: bool,
    /// It has been absent for days, and no longer limits the feature level.
    pub is_away: bool,
}

/// The range of feature levels that a program supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeatureLevels {
    /// The lowest level.
    pub min: u32,
    /// The highest level.
    pub max: u32,
}

impl FeatureLevels {
    /// All present and future levels, for code that only handles bytes.
    pub const ALL: Self = Self { min: 0, max: u32::MAX };

    /// Whether a program with this range supports a level.
    #[must_use]
    pub const fn includes(self, level: u32) -> bool {
        self.min <= level && level <= self.max
    }
}

/// A token that lets hosts join. The store does not have its secret half.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenRecord {
    /// Verifies that a host has the secret half.
    pub public_key: [u8; 32],
    /// The role that a joining host gets.
    pub role: PeerRole,
    /// The only host that may use it; `None`: any host.
    pub host: Option<HostName>,
    /// Whether the host may take over a name that belongs to another peer.
    pub replace: bool,
    /// When it expires, by the leaders' time.
    pub expires_ms: u64,
    /// How often it may be used; `None`: any number of times until it expires.
    pub uses: Option<u32>,
    /// How often it was used.
    pub used: u32,
}

/// A lock or semaphore that is held.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockRecord {
    /// How many may hold it at once.
    pub count: u32,
    /// The holders, in the order of their requests.
    pub holders: Vec<LockClaim>,
    /// The waiters, in the order of their requests.
    pub waiters: Vec<LockClaim>,
}

impl LockRecord {
    /// All claims, those of the holders first.
    pub fn claims(self) -> impl Iterator<Item = LockClaim> {
        self.holders.into_iter().chain(self.waiters)
    }
}

/// The claim of a holder or waiter on a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockClaim {
    /// The lease that the claim ends with.
    pub lease: LeaseId,
    /// The host that the lease belongs to.
    pub host: HostName,
    /// Revision of the request.
    pub requested_at: Revision,
    /// Fencing token: the revision at which the lock was acquired, or zero while waiting. It rises from holder to
    /// holder.
    pub fence: Revision,
}

/// Summary of a host's exports. It is written last whenever they change, under the same revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExportManifest {
    /// Number of the publication. The host counts them.
    pub generation: u64,
    /// Number of exports.
    pub count: u32,
    /// Size of the exports, including their keys.
    pub bytes: u64,
}
