//! The claims in the certificate of a registered member.

use mgmt_consensus::pki::{CertificateClaims, key_hash};
use mgmt_consensus::{ClusterId, PeerId};
use mgmt_store::{HostName, Keyspace};

use crate::messages::join::RejectionKind;

/// Why a host gets no certificate: for programs, and as a sentence.
pub(crate) type JoinRejection = (RejectionKind, String);

/// How far a certificate is dated back for a host whose clock is behind that of the signer.
const BACKDATING_MS_MAX: u64 = 7 * 86_400_000;

/// The time of a new certificate, in seconds since 1970: the earlier one of both clocks, so that both hosts accept it.
pub(crate) fn signing_time_s(own_ms: u64, requester_ms: Option<u64>) -> u64 {
    requester_ms.unwrap_or(own_ms).clamp(own_ms.saturating_sub(BACKDATING_MS_MAX), own_ms) / 1000
}

/// The claims of a registered member with this key.
///
/// # Errors
/// The registry has no such member, or another key or peer under its name.
pub(crate) fn registered_claims(
    keyspace: &Keyspace,
    (cluster, peer, host): (ClusterId, PeerId, &str),
    public_key: &[u8; 32],
) -> Result<CertificateClaims, JoinRejection> {
    let host = HostName::parse(host).map_err(|error| (RejectionKind::Malformed, error.to_string()))?;
    let registered = keyspace.peer(&host).filter(|entry| entry.peer == peer && entry.key_hash == key_hash(public_key));
    match registered {
        Some(entry) => Ok(CertificateClaims { cluster, peer, host: host.to_string(), role: entry.role }),
        None => {
            let why =
                format!("{host} was removed from the mesh, or replaced: join again with a new token (`mgmt join`)");
            Err((RejectionKind::Removed, why))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_requester_can_shorten_its_certificate_but_not_extend_it() {
        let day_of =
            |requester: Option<u64>| signing_time_s(100 * 86_400_000, requester.map(|day| day * 86_400_000)) / 86_400;
        assert_eq!([None, Some(98), Some(0), Some(465)].map(day_of), [100, 98, 93, 100]);
    }
}
