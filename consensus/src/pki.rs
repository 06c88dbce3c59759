//! The public key infrastructure of a cluster: certificates, keys, join tokens and proofs of a shared secret.
//!
//! A certificate states the identity of a peer and the highest role it may have. It authorizes nothing by itself: the
//! Raft membership and the registry of hosts in the store decide.

mod ca;
mod certificate;
mod keys;
mod pem;
pub mod proof;
#[cfg(test)]
mod tests;
pub mod token;

use std::fmt;

pub use ca::{
    CA_VALIDITY_DAYS, CERTIFICATE_VALIDITY_DAYS, CLOCK_SKEW_S, CertificateAuthority, DAY_S, GRACE_DAYS, IssueError,
    RENEW_AFTER_DAYS, self_signed_certificate,
};
pub use certificate::{Certificate, CertificateClaims, CertificateError, key_hash, server_name};
pub(crate) use keys::random_bytes;
pub use keys::{KeyError, KeyPair, verify};
pub use pem::{PemError, certificates_from_pem, certificates_to_pem, key_from_pem, key_to_pem};

/// What a peer may do. Each role includes the ones before it. The numbers are stored and never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerRole {
    /// May do what a host needs for itself: its exports, its entries in maps, locks, and what an admin allowed it.
    Agent = 1,
    /// May become a Raft voter and maintain the mesh: admit peers with tokens and end leases.
    Master = 2,
    /// May do everything.
    Admin = 3,
}

impl PeerRole {
    /// All roles, the weakest first.
    pub const ALL: &'static [Self] = &[Self::Agent, Self::Master, Self::Admin];

    /// The number under which the role is stored.
    #[must_use]
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// The role that is stored under this number.
    #[must_use]
    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::Agent),
            2 => Some(Self::Master),
            3 => Some(Self::Admin),
            _ => None,
        }
    }

    /// The role with this name, as users write it.
    #[must_use]
    pub fn from_name(word: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|role| role.name() == word)
    }

    /// The name of the role, as users write it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Master => "master",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for PeerRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
