//! Requests between members about certificates and the CA key. The certificate of the connection identifies the sender.

use mgmt_base::hex::{HexBlob, HexBytes};
use serde::{Deserialize, Serialize};

use crate::messages::join::{IssuedCredentials, RejectionKind};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CaRequest {
    /// Delivers the CA key; from the leader to a member that becomes a master.
    Authority {
        /// The trusted CA certificates. The key belongs to the first one.
        authorities: Vec<HexBlob>,
        /// The CA key, as PKCS#8.
        key: HexBlob,
    },
    /// Asks for a new certificate for the sender.
    Renew {
        /// The sender's public key.
        public_key: HexBytes<32>,
        /// The sender's clock, in milliseconds since 1970.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        unix_ms: Option<u64>,
    },
    /// Asks for the CA key; from one master to another.
    Fetch,
    /// Asks for the trusted CA certificates.
    Authorities,
    /// Asks for a new CA; from the host of an admin to the leader.
    Rotate,
    /// Asks the receiver to renew its certificate now; from the leader, after it has created a CA.
    Refresh,
    /// Approves a new admin; from a master to the leader. The approval that makes a majority creates its token.
    GrantAdmin {
        /// The future admin.
        host: String,
        /// The id of the token.
        token: String,
        /// The public key of the token.
        public_key: HexBytes<32>,
    },
}

/// The answer to a CA request.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CaResponse {
    /// The CA key is saved and survives a power cut.
    Kept,
    /// A new certificate, and the trusted CAs.
    Papers(IssuedCredentials),
    /// The trusted CAs; the first one signs new certificates.
    Authorities {
        /// The CA certificates.
        authorities: Vec<HexBlob>,
    },
    /// The CA key, as in [`CaRequest::Authority`].
    Authority {
        /// The trusted CA certificates. The key belongs to the first one.
        authorities: Vec<HexBlob>,
        /// The CA key, as PKCS#8.
        key: HexBlob,
    },
    /// The approval is recorded.
    Approved {
        /// How many more masters have to approve. If none, the token exists now.
        missing: usize,
        /// The masters that have not approved.
        others: Vec<String>,
    },
    /// The request is rejected.
    Refused {
        /// The reason, in words.
        why: String,
        /// The reason, for programs.
        kind: RejectionKind,
    },
}

impl std::fmt::Debug for CaRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Authority { .. } => "Authority",
            Self::Renew { .. } => "Renew",
            Self::Fetch => "Fetch",
            Self::Authorities => "Authorities",
            Self::Rotate => "Rotate",
            Self::Refresh => "Refresh",
            Self::GrantAdmin { .. } => "GrantAdmin",
        })
    }
}

impl std::fmt::Debug for CaResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Kept => f.write_str("Kept"),
            Self::Approved { missing, .. } => write!(f, "Approved({missing} missing)"),
            Self::Papers(_) => f.write_str("Papers"),
            Self::Authorities { .. } => f.write_str("Authorities"),
            Self::Authority { .. } => f.write_str("Authority"),
            Self::Refused { why, kind } => write!(f, "Refused({kind:?}, {why:?})"),
        }
    }
}

impl CaResponse {
    /// A rejection with its reason.
    #[must_use]
    pub fn refused(kind: RejectionKind, why: impl Into<String>) -> Self {
        Self::Refused { why: why.into(), kind }
    }
}
