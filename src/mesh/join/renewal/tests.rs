//! When members renew their certificates, over years.

use mgmt_consensus::pki::{CERTIFICATE_VALIDITY_DAYS, CertificateAuthority, CertificateClaims, KeyPair, PeerRole};
use mgmt_consensus::{ClusterId, PeerId};

use super::*;

const START_S: u64 = 1_800_000_000;

fn new_ca(at_s: u64) -> CertificateAuthority {
    CertificateAuthority::create(ClusterId(1), at_s).unwrap()
}

fn issue(ca: &CertificateAuthority, key: &KeyPair, at_s: u64) -> Certificate {
    let claims =
        CertificateClaims { cluster: ClusterId(1), peer: PeerId(7), host: "web1".to_owned(), role: PeerRole::Agent };
    ca.issue(&claims, &key.public_key(), at_s).unwrap()
}

/// Renews a certificate whenever it is due and a master can be reached. Returns the number of renewals.
///
/// # Panics
/// If the member is ever without a valid certificate.
fn simulate(days: u64, is_reachable: impl Fn(u64) -> bool) -> u64 {
    let (ca, key) = (new_ca(START_S), KeyPair::generate().unwrap());
    let (mut certificate, mut renewals) = (issue(&ca, &key, START_S), 0);
    for day in 0..days {
        let now_s = START_S + day * DAY_S;
        assert!(certificate.is_valid_at(now_s), "day {day}");
        if now_s >= renewal_due_s(&certificate, &[ca.certificate().clone()]) && is_reachable(day) {
            certificate = issue(&ca, &key, now_s);
            renewals += 1;
        }
    }
    renewals
}

#[test]
fn certificates_are_renewed_monthly() {
    let renewals = simulate(365, |_| true);
    assert!((11..=13).contains(&renewals), "{renewals}");
}

#[test]
fn certificates_stay_valid_while_masters_are_away_for_weeks() {
    // Away from day 20 to 75 of each hundred: longer than the time until a renewal, shorter than the validity left.
    simulate(400, |day| !(20..75).contains(&(day % 100)));
}

#[test]
fn hosts_that_were_set_up_together_renew_at_different_times() {
    let ca = new_ca(START_S);
    let due = |_| renewal_due_s(&issue(&ca, &KeyPair::generate().unwrap(), START_S), &[ca.certificate().clone()]);
    let mut all: Vec<u64> = (0..200).map(due).collect();
    all.sort_unstable();
    let (first, last) = (all[0], all[199]);
    assert!(first >= START_S + 27 * DAY_S && last <= START_S + RENEW_AFTER_DAYS * DAY_S);
    assert!(last - first > 2 * DAY_S);
    const { assert!(RENEW_AFTER_DAYS + 55 < CERTIFICATE_VALIDITY_DAYS) };
}

#[test]
fn a_new_ca_is_used_only_after_members_have_learned_of_it() {
    let (old, new, key) = (new_ca(START_S), new_ca(START_S + DAY_S), KeyPair::generate().unwrap());
    let trusted = [new.certificate().clone(), old.certificate().clone()];
    let due_s = renewal_due_s(&issue(&old, &key, START_S), &trusted);
    let first_s = START_S + DAY_S + ROTATION_DELAY_S;
    assert!((first_s..=first_s + ROTATION_SPREAD_S).contains(&due_s));
    let next_s = renewal_due_s(&issue(&new, &key, due_s), &trusted);
    assert!(next_s > due_s + 26 * DAY_S, "one renewal is enough");
}

#[test]
fn a_certificate_for_a_wrong_date_does_not_displace_the_right_one() {
    let now_s = 1_800_000_000;
    let key = KeyPair::generate().unwrap();
    let ca = new_ca(now_s - 1000 * DAY_S);
    let right = issue(&ca, &key, now_s);
    let wrong = [365, 700].map(|days| issue(&ca, &key, now_s - days * DAY_S));
    let ca_certificates = vec![ca.certificate().clone()];
    let directory = tempfile::tempdir().unwrap();
    let credentials = MemberCredentials { certificate: right.clone(), key, ca_certificates: ca_certificates.clone() };
    let keyring = Keyring::open(crate::state_dir::MeshStateDir::open(directory.path()).unwrap(), credentials);
    for certificate in wrong {
        keyring.replace_certificate(certificate, ca_certificates.clone()).unwrap();
    }
    assert!(!keyring.use_spare_certificate(now_s + 200 * DAY_S).unwrap());
    assert!(keyring.use_spare_certificate(now_s).unwrap());
    assert_eq!(keyring.credentials().certificate, right);
}
