//! Only masters get the CA key.

use std::time::Duration;

use mgmt_consensus::pki::token::JoinToken;
use mgmt_consensus::pki::{CertificateAuthority, KeyPair};
use mgmt_consensus::{ClusterId, PeerId};

use crate::credentials::ca_keys::policy::{CaRequesterRights, KeyAction, KeyNeedTracker, check_ca_request};
use crate::credentials::ca_keys::{check_saved, key_delivery};
use crate::credentials::keyring::Keyring;
use crate::credentials::member_credentials::MemberCredentials;
use crate::messages::ca::{CaRequest, CaResponse};
use crate::messages::{HexBlob, HexBytes};
use crate::state_dir::{MeshStateDir, StateFile};

fn bootstrap_host() -> (tempfile::TempDir, Keyring) {
    let directory = tempfile::tempdir().unwrap();
    let mesh_dir = MeshStateDir::open(directory.path()).unwrap();
    let credentials = MemberCredentials::create_for_bootstrap_host(&mesh_dir, ClusterId(1), PeerId(1), "a").unwrap();
    (directory, Keyring::open(mesh_dir, credentials))
}

/// Another member of the same cluster, without the CA key.
fn member(bootstrap_host: &Keyring) -> (tempfile::TempDir, MeshStateDir, Keyring) {
    let directory = tempfile::tempdir().unwrap();
    let mesh_dir = MeshStateDir::open(directory.path()).unwrap();
    let key = KeyPair::generate().unwrap();
    let claims = mgmt_consensus::pki::CertificateClaims {
        peer: PeerId(2),
        host: "b".to_owned(),
        ..bootstrap_host.credentials().claims().unwrap()
    };
    let now_s = bootstrap_host.credentials().certificate.not_before_s() + 3600;
    let certificate = bootstrap_host.ca().unwrap().issue(&claims, &key.public_key(), now_s).unwrap();
    let credentials =
        MemberCredentials { key, certificate, ca_certificates: bootstrap_host.credentials().ca_certificates };
    credentials.save(&mesh_dir).unwrap();
    (directory, mesh_dir.clone(), Keyring::open(mesh_dir, credentials))
}

#[test]
fn only_masters_may_send_or_get_the_key() {
    let delivery = CaRequest::Authority { authorities: Vec::new(), key: HexBlob(Vec::new()) };
    let renewal = CaRequest::Renew { public_key: HexBytes([0; 32]), unix_ms: None };
    let learner = CaRequesterRights::new(false, false);
    let candidate = CaRequesterRights::new(true, false);
    let former = CaRequesterRights::new(false, true);
    let master = CaRequesterRights::new(true, true);
    for (sender, may_send, may_get) in
        [(learner, false, false), (candidate, true, false), (former, false, false), (master, true, true)]
    {
        assert_eq!(check_ca_request(&sender, &delivery).is_ok(), may_send, "{sender:?}");
        assert_eq!(check_ca_request(&sender, &CaRequest::Fetch).is_ok(), may_get, "{sender:?}");
        assert_eq!(check_ca_request(&sender, &renewal), Ok(()));
    }
}

#[test]
fn the_key_is_deleted_a_minute_after_it_was_last_needed() {
    let mut tracker = KeyNeedTracker::new(Duration::from_secs(60));
    let steps = [
        // It votes and has the key; loses its vote; gets it back in time.
        (true, true, 0, KeyAction::Nothing),
        (false, true, 10, KeyAction::Nothing),
        (false, true, 69, KeyAction::Nothing),
        (true, true, 70, KeyAction::Nothing),
        // It loses its vote for good.
        (false, true, 80, KeyAction::Nothing),
        (false, true, 139, KeyAction::Nothing),
        (false, true, 140, KeyAction::Delete),
        // The key must be deleted until it is gone.
        (false, true, 141, KeyAction::Delete),
        (false, false, 142, KeyAction::Nothing),
        // A candidate that does not become a master.
        (false, true, 200, KeyAction::Nothing),
        (false, true, 260, KeyAction::Delete),
        (false, false, 261, KeyAction::Nothing),
        // A master that has lost the key.
        (true, false, 300, KeyAction::Fetch),
    ];
    for (is_voter, has_key, at_s, expected) in steps {
        assert_eq!(tracker.next_action(is_voter, has_key, at_s * 1000), expected, "at {at_s} s");
    }
}

#[test]
fn a_received_key_is_saved_and_can_sign() {
    let (_bootstrap_host, bootstrap_host) = bootstrap_host();
    let (_member, mesh_dir, member) = member(&bootstrap_host);
    assert!(member.ca().is_none() && mesh_dir.load(StateFile::CaKey).unwrap().is_none());
    let delivery = key_delivery(&bootstrap_host.ca().unwrap(), &bootstrap_host.credentials().ca_certificates);
    assert!(!format!("{delivery:?}").contains("key:"));
    let CaRequest::Authority { authorities, key } = delivery else { panic!("expected the CA key") };
    let authorities = crate::credentials::member_credentials::decode_ca_certificates(&authorities).unwrap();
    member.save_ca(authorities, KeyPair::from_pkcs8(&key.0).unwrap()).unwrap();
    // The state after a restart.
    let reloaded = Keyring::open(mesh_dir.clone(), MemberCredentials::load(&mesh_dir).unwrap().unwrap());
    for keyring in [&member, &reloaded] {
        assert_eq!(keyring.ca().unwrap().certificate(), bootstrap_host.ca().unwrap().certificate());
    }
    member.delete_ca_key().unwrap();
    assert!(member.ca().is_none() && mesh_dir.load(StateFile::CaKey).unwrap().is_none());
    member.delete_ca_key().unwrap();
}

#[test]
fn untrusted_cas_are_rejected() {
    let (_bootstrap_host, bootstrap_host) = bootstrap_host();
    let (_member, mesh_dir, member) = member(&bootstrap_host);
    let mut errors = Vec::new();
    for cluster in [ClusterId(1), ClusterId(2)] {
        let other = CertificateAuthority::create(cluster, 1_800_000_000).unwrap();
        let result = member.save_ca(vec![other.certificate().clone()], other.key().clone());
        errors.push(result.unwrap_err().to_string());
    }
    let other_key = KeyPair::generate().unwrap();
    errors
        .push(member.save_ca(bootstrap_host.credentials().ca_certificates, other_key.clone()).unwrap_err().to_string());
    errors.push(member.save_ca(Vec::new(), other_key).unwrap_err().to_string());
    expect_test::expect![[r#"
        not a certificate authority of this cluster: this host trusts none of these certificates yet
        not a certificate authority of this cluster: it belongs to cluster 00000000000000000000000000000002
        not a certificate authority of this cluster: the key does not match the CA certificate
        not a certificate authority of this cluster: there is no certificate"#]]
    .assert_eq(&errors.join("\n"));
    assert!(mesh_dir.load(StateFile::CaKey).unwrap().is_none());
    assert_eq!(member.credentials().ca_certificates, bootstrap_host.credentials().ca_certificates);
}

#[test]
fn only_the_right_answer_confirms_that_the_key_was_saved() {
    assert_eq!(check_saved(Ok(CaResponse::Kept)), Ok(()));
    assert!(check_saved(Ok(CaResponse::Authorities { authorities: Vec::new() })).is_err());
    assert_eq!(check_saved(Err("the disk is full".to_owned())), Err("the disk is full".to_owned()));
}

#[test]
fn the_local_token_names_the_new_ca() {
    let (_bootstrap_host, bootstrap_host) = bootstrap_host();
    let (directory, mesh_dir, member) = member(&bootstrap_host);
    let token = JoinToken::generate(ClusterId(1), bootstrap_host.ca().unwrap().certificate().key_hash()).unwrap();
    mesh_dir.save(StateFile::LocalToken, &token.to_string()).unwrap();
    let new_ca = CertificateAuthority::create(ClusterId(1), 1_800_000_000).unwrap();
    let old_ca = bootstrap_host.credentials().ca_certificates[0].clone();
    member.save_ca(vec![new_ca.certificate().clone(), old_ca], new_ca.key().clone()).unwrap();
    member.update_token(StateFile::LocalToken).unwrap();
    let updated: JoinToken = mesh_dir.load(StateFile::LocalToken).unwrap().unwrap().parse().unwrap();
    assert_eq!(updated.authority_key_hash, new_ca.certificate().key_hash());
    assert_eq!((updated.id.as_str(), updated.public_key()), (token.id.as_str(), token.public_key()));
    drop(directory);
}

#[test]
fn the_remembered_issuer_follows_each_change_of_the_credentials() {
    let (_bootstrap_host, bootstrap_host) = bootstrap_host();
    let (_member, _, member) = member(&bootstrap_host);
    let (old_ca, own) = (bootstrap_host.credentials().ca_certificates[0].clone(), member.credentials());
    let new_ca = CertificateAuthority::create(ClusterId(1), 1_800_000_000).unwrap();
    let both = vec![new_ca.certificate().clone(), old_ca.clone()];
    assert!(member.update_trusted_cas(both.clone()).unwrap());
    assert_eq!(member.issuer_hash(), Some(old_ca.key_hash()));
    let renewed = new_ca.issue(&own.claims().unwrap(), &own.key.public_key(), 1_800_000_000).unwrap();
    member.replace_certificate(renewed, both).unwrap();
    assert_eq!(member.issuer_hash(), Some(new_ca.certificate().key_hash()));
}
