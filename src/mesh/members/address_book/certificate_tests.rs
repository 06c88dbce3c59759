//! Certificates that the address book accepts or rejects, and with which role.

use mgmt_consensus::pki::{self, CertificateAuthority, KeyPair, PeerRole};

use super::*;

const NOW_S: u64 = 1_800_000_000;
const CLUSTER: ClusterId = ClusterId(1);

fn book() -> AddressBook {
    let (transfers, _requested_transfers) = tokio::sync::mpsc::channel(1);
    let own = (PeerId(1), PeerRole::Admin);
    let member_health = MemberHealthTable::new(Arc::default(), own, transfers);
    AddressBook::new(CLUSTER, BTreeMap::new(), RemovedPeers::default(), Arc::new(member_health))
}

fn claims(peer: u128, role: PeerRole) -> CertificateClaims {
    CertificateClaims { cluster: CLUSTER, peer: PeerId(peer), host: format!("web{peer}"), role }
}

fn issue(claims: &CertificateClaims) -> Vec<u8> {
    let authority = CertificateAuthority::create(claims.cluster, NOW_S).unwrap();
    authority.issue(claims, &KeyPair::generate().unwrap().public_key(), NOW_S).unwrap().der().to_vec()
}

fn listed(peers: &[u128], revision: u64) -> RegistryExtract {
    let peers: BTreeSet<_> = peers.iter().copied().map(PeerId).collect();
    RegistryExtract { revision, addresses: peers.iter().map(|peer| (*peer, PeerAddresses::default())).collect(), peers }
}

#[test]
fn only_peers_with_a_master_certificate_may_lead() {
    let book = book();
    for (role, may_lead) in [(PeerRole::Agent, false), (PeerRole::Master, true), (PeerRole::Admin, true)] {
        let caller = book.authorize(&issue(&claims(7, role))).unwrap();
        assert_eq!((caller.peer, caller.may_lead), (PeerId(7), may_lead));
        assert_eq!(book.member_health.role(PeerId(7)), role, "its requests have the same role");
    }
}

#[test]
fn certificates_of_another_cluster_are_rejected() {
    let other = CertificateClaims { cluster: ClusterId(2), ..claims(7, PeerRole::Admin) };
    let error = book().authorize(&issue(&other)).unwrap_err();
    assert!(error.starts_with("web7 belongs to cluster") && error.contains(&CLUSTER.to_string()), "{error}");
}

#[test]
fn certificates_without_claims_are_rejected() {
    let key = KeyPair::generate().unwrap();
    let without_claims = pki::self_signed_certificate(PeerId(7), &key, NOW_S).unwrap();
    let own = CertificateAuthority::create(CLUSTER, NOW_S).unwrap();
    for certificate in [&without_claims[..], own.certificate().der(), b"", b"hello"] {
        assert!(book().authorize(certificate).is_err());
    }
}

#[test]
fn a_removed_peer_is_rejected_until_it_is_admitted_again() {
    let book = book();
    let (is_changed, has_removals) = book.apply_registry(listed(&[7, 8], 1));
    assert!(is_changed && !has_removals);
    assert!(book.authorize(&issue(&claims(7, PeerRole::Master))).is_ok());
    let (_, has_removals) = book.apply_registry(listed(&[8], 2));
    assert!(has_removals, "its connections must be closed");
    assert_eq!(book.authorize(&issue(&claims(7, PeerRole::Master))).unwrap_err(), "web7 was removed from the mesh");
    assert!(book.authorize(&issue(&claims(8, PeerRole::Master))).is_ok());
    book.apply_registry(listed(&[7, 8], 3));
    assert!(book.authorize(&issue(&claims(7, PeerRole::Master))).is_ok());
}
