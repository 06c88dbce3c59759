//! Certificates, keys and tokens: TLS accepts what is issued, and rejects what was changed.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use expect_test::expect;
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;

use super::*;
use crate::identity::{ClusterId, PeerId};
use crate::pki::certificate;
use crate::pki::token::JoinToken;

const NOW_S: u64 = 1_800_000_000;

fn claims(role: PeerRole) -> CertificateClaims {
    CertificateClaims { cluster: ClusterId(0xc1), peer: PeerId(0xbee), host: "web1.example".to_owned(), role }
}

fn authority() -> CertificateAuthority {
    CertificateAuthority::create(ClusterId(0xc1), NOW_S).unwrap()
}

fn provider() -> Arc<CryptoProvider> {
    crate::quic::PROVIDER.clone()
}

fn roots(authorities: &[&CertificateAuthority]) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(CertificateDer::from(authority.certificate().der().to_vec())).unwrap();
    }
    Arc::new(roots)
}

/// Whether TLS accepts a certificate, as that of a server and as that of a client.
fn tls(authorities: &[&CertificateAuthority], certificate: &[u8], name: &str, now_s: u64) -> (bool, bool) {
    let leaf = CertificateDer::from(certificate.to_vec());
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now_s));
    let servers = WebPkiServerVerifier::builder_with_provider(roots(authorities), provider()).build().unwrap();
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let server = servers.verify_server_cert(&leaf, &[], &name, &[], now);
    let clients = WebPkiClientVerifier::builder_with_provider(roots(authorities), provider()).build().unwrap();
    (server.is_ok(), clients.verify_client_cert(&leaf, &[], now).is_ok())
}

#[test]
fn tls_accepts_an_issued_certificate_and_its_claims_are_as_requested() {
    let (authority, key) = (authority(), KeyPair::generate().unwrap());
    for role in PeerRole::ALL {
        let made = authority.issue(&claims(*role), &key.public_key(), NOW_S).unwrap();
        assert_eq!(made.claims(), Ok(claims(*role)));
        let again = Certificate::from_der(made.der().to_vec()).unwrap();
        assert_eq!(again, made);
        assert_eq!(*again.public_key(), key.public_key());
        assert_eq!(again.key_hash(), key_hash(&key.public_key()));
        assert!(again.signed_by(authority.certificate()));
        let name = server_name(PeerId(0xbee));
        assert_eq!(name, "00000000000000000000000000000bee.mgmt");
        assert_eq!(tls(&[&authority], made.der(), &name, NOW_S), (true, true));
        assert_eq!(tls(&[&authority], made.der(), &server_name(PeerId(1)), NOW_S), (false, true));
    }
}

#[test]
fn a_certificate_is_valid_for_90_days_and_an_authority_for_10_years() {
    let (authority, key) = (authority(), KeyPair::generate().unwrap());
    let made = authority.issue(&claims(PeerRole::Agent), &key.public_key(), NOW_S).unwrap();
    let name = server_name(PeerId(0xbee));
    let end = NOW_S + 90 * DAY_S;
    for (at, counts) in [(NOW_S - CLOCK_SKEW_S - 1, false), (NOW_S - CLOCK_SKEW_S, true), (end, true), (end + 1, false)]
    {
        assert_eq!(made.is_valid_at(at), counts, "{at}");
        assert_eq!(tls(&[&authority], made.der(), &name, at), (counts, counts), "{at}");
    }
    assert_eq!(authority.certificate().not_after_s(), NOW_S + CA_VALIDITY_DAYS * DAY_S);
}

#[test]
fn certificates_for_one_key_in_one_second_have_different_serial_numbers() {
    let (authority, key) = (authority(), KeyPair::generate().unwrap().public_key());
    let serial = || {
        let issued = authority.issue(&claims(PeerRole::Agent), &key, NOW_S).unwrap();
        x509_parser::parse_x509_certificate(issued.der()).unwrap().1.raw_serial().to_vec()
    };
    let (first, second) = (serial(), serial());
    assert_eq!((first.len(), second.len()), (16, 16));
    assert_ne!(first, second);
}

#[test]
fn the_longest_names_fit() {
    let long = CertificateClaims { host: "a".repeat(253), ..claims(PeerRole::Master) };
    let made = authority().issue(&long, &KeyPair::generate().unwrap().public_key(), NOW_S).unwrap();
    assert_eq!(made.claims().unwrap(), long);
}

#[test]
fn an_authority_restored_from_its_files_can_sign() {
    let (before, key) = (authority(), KeyPair::generate().unwrap());
    let certificates = certificates_from_pem(certificates_to_pem(&[before.certificate().clone()]).as_bytes()).unwrap();
    let own = key_from_pem(key_to_pem(before.key()).as_bytes()).unwrap();
    let [certificate] = &certificates[..] else { panic!("one") };
    let after = CertificateAuthority::from_parts(certificate.clone(), own).unwrap();
    let made = after.issue(&claims(PeerRole::Agent), &key.public_key(), NOW_S).unwrap();
    assert_eq!(tls(&[&before], made.der(), &server_name(PeerId(0xbee)), NOW_S), (true, true));
    assert_eq!(after.cluster(), ClusterId(0xc1));
    assert_matches!(CertificateAuthority::from_parts(certificate.clone(), key), Err(IssueError::KeyMismatch));
}

#[test]
fn two_authorities_of_one_cluster_are_distinct() {
    let (old, new, key) = (authority(), authority(), KeyPair::generate().unwrap());
    let made = new.issue(&claims(PeerRole::Agent), &key.public_key(), NOW_S).unwrap();
    let name = server_name(PeerId(0xbee));
    assert_eq!(tls(&[&old, &new], made.der(), &name, NOW_S), (true, true));
    assert_eq!(tls(&[&old], made.der(), &name, NOW_S), (false, false));
    assert!(made.signed_by(new.certificate()) && !made.signed_by(old.certificate()));
    assert_ne!(old.certificate().key_hash(), new.certificate().key_hash());
}

#[test]
fn a_cross_signed_authority_is_trusted_by_hosts_that_know_the_old_one() {
    let (old, new, key) = (authority(), authority(), KeyPair::generate().unwrap());
    let bridge = old.cross_sign(&new, NOW_S).unwrap();
    assert!(bridge.signed_by(old.certificate()) && bridge.key_hash() == new.certificate().key_hash());
    assert_eq!(bridge.ca_cluster(), Ok(ClusterId(0xc1)));
    let made = new.issue(&claims(PeerRole::Agent), &key.public_key(), NOW_S).unwrap();
    let between = [CertificateDer::from(bridge.der().to_vec())];
    let (leaf, now) =
        (CertificateDer::from(made.der().to_vec()), UnixTime::since_unix_epoch(Duration::from_secs(NOW_S)));
    let name = ServerName::try_from(server_name(PeerId(0xbee))).unwrap();
    let servers = WebPkiServerVerifier::builder_with_provider(roots(&[&old]), provider()).build().unwrap();
    servers.verify_server_cert(&leaf, &between, &name, &[], now).unwrap();
    assert!(servers.verify_server_cert(&leaf, &[], &name, &[], now).is_err());
    let clients = WebPkiClientVerifier::builder_with_provider(roots(&[&old]), provider()).build().unwrap();
    clients.verify_client_cert(&leaf, &between, now).unwrap();
    let other = CertificateAuthority::create(ClusterId(2), NOW_S).unwrap();
    assert!(old.cross_sign(&other, NOW_S).is_err());
}

#[test]
fn an_authority_rejects_other_clusters_and_invalid_host_names() {
    let (authority, key) = (authority(), KeyPair::generate().unwrap().public_key());
    let issue = |requested: CertificateClaims| authority.issue(&requested, &key, NOW_S).unwrap_err().to_string();
    let mut messages = vec![issue(CertificateClaims { cluster: ClusterId(2), ..claims(PeerRole::Admin) })];
    for host in ["", "a/b", "WEB", "a/../b"] {
        messages.push(issue(CertificateClaims { host: host.to_owned(), ..claims(PeerRole::Admin) }));
    }
    messages.push(authority.issue(&claims(PeerRole::Admin), &key, u64::MAX).unwrap_err().to_string());
    expect![[r#"
        the CA of cluster 000000000000000000000000000000c1 cannot sign certificates for cluster 00000000000000000000000000000002
        a host name needs at least one letter or digit
        invalid character '/' in a host name: use only a-z, 0-9, '.' and '-', with a letter or digit first
        invalid character 'W' in a host name: use only a-z, 0-9, '.' and '-', with a letter or digit first
        invalid character '/' in a host name: use only a-z, 0-9, '.' and '-', with a letter or digit first
        cannot issue a certificate: the clock is at 18446744073709551615 s since 1970. Correct the clock of this host"#]]
    .assert_eq(&messages.join("\n"));
}

/// The claims of a certificate that another program makes with the same library.
fn foreign(change: impl FnOnce(&mut rcgen::CertificateParams)) -> Result<CertificateClaims, CertificateError> {
    let key = KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec![server_name(PeerId(1))]).unwrap();
    let uri = "mgmt://00000000000000000000000000000001/host/a".to_owned();
    params.subject_alt_names.push(rcgen::SanType::URI(uri.try_into().unwrap()));
    params.custom_extensions =
        vec![rcgen::CustomExtension::from_oid_content(certificate::ROLE_OID, certificate::role_der(PeerRole::Agent))];
    change(&mut params);
    Certificate::from_der(params.self_signed(&key).unwrap().der().to_vec()).and_then(|made| made.claims())
}

#[test]
fn certificates_of_other_programs_are_rejected() {
    let uri = |text: &str| rcgen::SanType::URI(text.to_owned().try_into().unwrap());
    assert!(foreign(|_| {}).is_ok(), "each of the following differs from this one in one point");
    let role = |content: &[u8]| rcgen::CustomExtension::from_oid_content(certificate::ROLE_OID, content.to_vec());
    let mut messages = Vec::new();
    let mut refused = |what: &str, made: Result<CertificateClaims, CertificateError>| {
        messages.push(format!("{what}: {}", made.unwrap_err()));
    };
    refused("a CA", foreign(|p| p.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained)));
    refused("no names", foreign(|p| p.subject_alt_names.clear()));
    refused("no host", foreign(|p| p.subject_alt_names.truncate(1)));
    refused("two hosts", foreign(|p| p.subject_alt_names.push(uri("mgmt://1/host/b"))));
    refused("other order", foreign(|p| p.subject_alt_names.reverse()));
    refused("path as host", foreign(|p| p.subject_alt_names[1] = uri(&format!("mgmt://{:032x}/host/../etc", 1))));
    refused("short cluster", foreign(|p| p.subject_alt_names[1] = uri("mgmt://1/host/a")));
    refused("signed cluster", foreign(|p| p.subject_alt_names[1] = uri(&format!("mgmt://+{:031x}/host/a", 1))));
    refused("other scheme", foreign(|p| p.subject_alt_names[1] = uri("https://a/host/b")));
    refused(
        "other name",
        foreign(|p| {
            p.subject_alt_names[0] = rcgen::SanType::DnsName("a.example".to_owned().try_into().unwrap());
        }),
    );
    refused("no role", foreign(|p| p.custom_extensions.clear()));
    refused("two roles", foreign(|p| p.custom_extensions.push(role(&certificate::role_der(PeerRole::Admin)))));
    refused("unknown role", foreign(|p| p.custom_extensions = vec![role(b"\x0c\x04root")]));
    refused("role and more", foreign(|p| p.custom_extensions = vec![role(b"\x0c\x05agent\x00")]));
    let other = rcgen::KeyPair::generate().unwrap();
    let made = rcgen::CertificateParams::new(vec![]).unwrap().self_signed(&other).unwrap();
    refused("other key", Certificate::from_der(made.der().to_vec()).and_then(|made| made.claims()));
    refused("long", Certificate::from_der(vec![0; 5000]).and_then(|made| made.claims()));
    refused("none", Certificate::from_der(b"hello".to_vec()).and_then(|made| made.claims()));
    expect![[r#"
        a CA: not a certificate of an mgmt mesh: it is a CA certificate
        no names: not a certificate of an mgmt mesh: it has no names
        no host: not a certificate of an mgmt mesh: it has unexpected names
        two hosts: not a certificate of an mgmt mesh: it has unexpected names
        other order: not a certificate of an mgmt mesh: it has unexpected names
        path as host: not a certificate of an mgmt mesh: its host name is invalid
        short cluster: not a certificate of an mgmt mesh: it names no cluster
        signed cluster: not a certificate of an mgmt mesh: it names no cluster
        other scheme: not a certificate of an mgmt mesh: it names no host
        other name: not a certificate of an mgmt mesh: it names no peer
        no role: not a certificate of an mgmt mesh: it does not have exactly one role
        two roles: not a certificate of an mgmt mesh: it does not have exactly one role
        unknown role: not a certificate of an mgmt mesh: this version does not know its role
        role and more: not a certificate of an mgmt mesh: this version does not know its role
        other key: the certificate does not use Ed25519
        long: the certificate is too long: 5000 bytes, at most 2048 are allowed
        none: not a valid X.509 certificate"#]]
    .assert_eq(&messages.join("\n"));
}

#[test]
fn any_changed_byte_invalidates_a_certificate() {
    let (authority, key) = (authority(), KeyPair::generate().unwrap());
    let made = authority.issue(&claims(PeerRole::Agent), &key.public_key(), NOW_S).unwrap();
    for at in 0..made.der().len() {
        let mut bytes = made.der().to_vec();
        bytes[at] ^= 1;
        let Ok(changed) = Certificate::from_der(bytes.clone()) else { continue };
        // Parsing must not panic. TLS checks the signature, which must no longer match.
        drop(changed.claims());
        assert!(!changed.signed_by(authority.certificate()), "byte {at} of {bytes:x?}");
    }
    let mut more = made.der().to_vec();
    more.push(0);
    assert_eq!(Certificate::from_der(more), Err(CertificateError::Malformed));
}

#[test]
fn a_peer_cannot_sign_for_others() {
    let (authority, key) = (authority(), KeyPair::generate().unwrap());
    let agent = authority.issue(&claims(PeerRole::Agent), &key.public_key(), NOW_S).unwrap();
    assert!(CertificateAuthority::from_parts(agent, key).is_err());
}

#[test]
fn a_temporary_certificate_has_no_claims() {
    let key = KeyPair::generate().unwrap();
    let made = Certificate::from_der(self_signed_certificate(PeerId(1), &key, NOW_S).unwrap()).unwrap();
    assert!(made.claims().is_err() && made.ca_cluster().is_err());
    assert_eq!(tls(&[&authority()], made.der(), &server_name(PeerId(1)), NOW_S), (false, false));
}

#[test]
fn invalid_pem_files_are_rejected() {
    let (authority, key) = (authority(), KeyPair::generate().unwrap());
    let (certificate, key) = (certificates_to_pem(&[authority.certificate().clone()]), key_to_pem(&key));
    let mut messages = Vec::new();
    for text in ["", "nonsense", &key, &certificate.repeat(5), &"a".repeat(100_000), &certificate.replace("\nM", "\nN")]
    {
        messages.push(certificates_from_pem(text.as_bytes()).unwrap_err().to_string());
    }
    for text in ["", &certificate, &key.repeat(2), &key.replace("MF", "MG")] {
        messages.push(key_from_pem(text.as_bytes()).unwrap_err().to_string());
    }
    expect![[r#"
        expected PEM text with CERTIFICATE and nothing else
        expected PEM text with CERTIFICATE and nothing else
        expected PEM text with CERTIFICATE and nothing else
        the PEM text has more than 4 certificates
        the PEM text is too long: 100000 bytes, at most 16384 are allowed
        not a valid X.509 certificate
        expected PEM text with PRIVATE KEY and nothing else
        expected PEM text with PRIVATE KEY and nothing else
        expected PEM text with PRIVATE KEY and nothing else
        not an Ed25519 key in PKCS#8 format"#]]
    .assert_eq(&messages.join("\n"));
    assert!(!format!("{:?}{:?}", key_from_pem(key.as_bytes()).unwrap(), authority).contains(&key[40..60]));
}

fn token() -> JoinToken {
    JoinToken::generate(ClusterId(u128::MAX - 5), [0xa5; 32]).unwrap()
}

#[test]
fn tokens_survive_a_round_trip_through_text() {
    for _ in 0..100 {
        let token = token();
        let text = token.to_string();
        assert_eq!(text.len(), 156);
        assert_eq!(text.parse::<JoinToken>().unwrap(), token);
        assert_eq!(format!(" {text}\n").parse::<JoinToken>().unwrap(), token);
        let signature = token.sign(b"message");
        assert!(verify(&token.public_key(), b"message", &signature));
        assert!(!verify(&token.public_key(), b"massage", &signature));
        let secret = text.split('_').nth(4).unwrap();
        assert!(!format!("{token:?}").contains(secret));
    }
    assert_ne!(token(), token());
}

#[test]
fn any_changed_character_invalidates_a_token() {
    let text = token().to_string();
    for at in 0..text.len() {
        for other in "a27_zZ0 é".chars().filter(|c| !text[at..].starts_with(*c)) {
            let changed = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            assert!(changed.trim().parse::<JoinToken>().is_err(), "{other:?} at {at}");
        }
        let (cut, swapped) =
            (text[..at].parse::<JoinToken>(), [&text[at..], &text[..at]].concat().parse::<JoinToken>());
        assert!(cut.is_err() && (at == 0 || swapped.is_err()));
    }
}

#[test]
fn messages_for_invalid_tokens() {
    let text = token().to_string();
    let other = if text.ends_with('a') { 'b' } else { 'a' };
    let mut messages = Vec::new();
    for wrong in [
        "",
        "hello",
        "K10abc::server:secret",
        &text.replace("mgmt1", "mgmt2"),
        &text[..100],
        &format!("{text}a"),
        &format!("{}{other}", &text[..text.len() - 1]),
        &text.replacen('_', "_A", 1),
    ] {
        messages.push(wrong.parse::<JoinToken>().unwrap_err().to_string());
    }
    expect![[r#"
        not a join token: tokens begin with mgmt1_. Create one with `mgmt token create` on an admin
        not a join token: tokens begin with mgmt1_. Create one with `mgmt token create` on an admin
        not a join token: tokens begin with mgmt1_. Create one with `mgmt token create` on an admin
        this mgmt reads only tokens that begin with mgmt1_. Install the version that created the token
        the token has 100 characters instead of 156. Copy all of it and nothing else
        the token has 157 characters instead of 156. Copy all of it and nothing else
        the token is damaged: its checksum does not match. Copy it again from the host that created it
        invalid character 'A' at position 7 of the token: tokens contain only a-z, 2-7 and '_'. Copy it again"#]]
    .assert_eq(&messages.join("\n"));
}
