//! Scripts of what the leader receives and when, and which leases it reports as expired.

use expect_test::{Expect, expect};

use super::*;

fn id(word: &str) -> LeaseId {
    LeaseId(word.parse().unwrap())
}

/// Runs a script of lines `MILLISECONDS VERB ARGUMENTS…`. The output has one line for each step with a result.
/// `expired` checks the leases once. `check` does so twice a second up to this moment.
fn check(script: &str, expected: Expect) {
    let mut tracker = LeaseTracker::new();
    let mut trace = String::new();
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let words: Vec<_> = line.split_whitespace().collect();
        let now: u64 = words[0].parse().unwrap();
        let number = |index: usize| words[index].parse::<u64>().unwrap();
        let result = match words[1] {
            "promote" => {
                let leases = words[2..].iter().map(|word| word.split_once(':').unwrap());
                tracker.promote(now, leases.map(|(lease, ttl)| (id(lease), ttl.parse().unwrap())));
                continue;
            }
            "demote" => {
                tracker.demote();
                continue;
            }
            "grant" => {
                tracker.grant(now, id(words[2]), number(3));
                continue;
            }
            "ended" => {
                tracker.remove(id(words[2]));
                continue;
            }
            "renew" => if tracker.renew(now, id(words[2])) { "renewed" } else { "too late" }.to_owned(),
            "expired" => format!("{:?}", tracker.expired(now).iter().map(|lease| lease.0).collect::<Vec<_>>()),
            "check" => {
                let mut expired = Vec::new();
                for moment in (tracker.last_ms..=now).step_by(500) {
                    expired.extend(tracker.expired(moment).iter().map(|lease| format!("{}@{moment}", lease.0)));
                }
                expired.join(" ")
            }
            other => panic!("{other}"),
        };
        trace.push_str(&format!("{line}: {result}\n"));
    }
    expected.assert_eq(&trace);
}

#[test]
fn a_lease_that_is_not_renewed_expires() {
    check(
        "
        0 promote 1:5000 2:5000
        4000 check
        4000 renew 1
        9500 check
        ",
        expect![[r#"
            4000 check: 
            4000 renew 1: renewed
            9500 check: 2@5000 2@6000 2@7000 2@8000 1@9000 2@9000
        "#]],
    );
}

#[test]
fn an_expired_lease_cannot_be_renewed() {
    check(
        "
        0 promote 1:5000
        5000 check
        5001 renew 1
        6000 check
        6100 ended 1
        9000 check
        9000 renew 1
        ",
        expect![[r#"
            5000 check: 1@5000
            5001 renew 1: too late
            6000 check: 
            9000 check: 
            9000 renew 1: too late
        "#]],
    );
}

#[test]
fn a_granted_lease_expires_after_its_ttl() {
    check(
        "
        0 promote
        0 renew 7
        100 grant 7 6000
        6000 check
        6500 check
        6600 ended 7
        8000 check
        ",
        expect![[r#"
            0 renew 7: too late
            6000 check: 
            6500 check: 7@6100
            8000 check: 
        "#]],
    );
}

#[test]
fn a_second_grant_changes_the_ttl() {
    check(
        "
        0 promote 1:5000
        1000 grant 1 9000
        9500 check
        10000 check
        ",
        expect![[r#"
            9500 check: 
            10000 check: 1@10000
        "#]],
    );
}

#[test]
fn a_new_leader_gives_each_lease_its_full_ttl() {
    check(
        "
        0 promote 1:5000 2:60000
        4500 check
        4500 demote
        4600 renew 1
        4600 expired
        4700 promote 1:5000 2:60000
        9500 check
        10000 check
        ",
        expect![[r#"
            4500 check: 
            4600 renew 1: too late
            4600 expired: []
            9500 check: 
            10000 check: 1@9700
        "#]],
    );
}

#[test]
fn a_follower_tracks_no_leases() {
    check(
        "
        0 grant 1 5000
        0 renew 1
        9000 expired
        ",
        expect![[r#"
            0 renew 1: too late
            9000 expired: []
        "#]],
    );
}

#[test]
fn a_suspension_of_the_leader_expires_no_lease() {
    check(
        "
        0 promote 1:5000
        1000 check
        61000 expired
        61010 renew 1
        65500 check
        66500 check
        ",
        expect![[r#"
            1000 check: 
            61000 expired: []
            61010 renew 1: renewed
            65500 check: 
            66500 check: 1@66010
        "#]],
    );
}

#[test]
fn an_earlier_moment_expires_no_lease() {
    check(
        "
        10000 promote 1:5000
        9000 renew 1
        9000 expired
        14500 check
        15000 check
        ",
        expect![[r#"
            9000 renew 1: renewed
            9000 expired: []
            14500 check: 
            15000 check: 1@15000
        "#]],
    );
}

#[test]
fn at_most_a_thousand_leases_expire_a_second() {
    let mut tracker = LeaseTracker::new();
    tracker.promote(0, (0..5_000).map(|lease| (LeaseId(lease), 5_000)));
    let mut expired = BTreeMap::new();
    for now in (0..20_000).step_by(100) {
        for lease in tracker.expired(now) {
            assert!(expired.insert(lease, now).is_none(), "a lease that was ended is not reported again");
            tracker.remove(lease);
        }
    }
    assert_eq!(expired.len(), 5_000);
    assert!(tracker.is_empty() && tracker.due.is_empty());
    for second in 5_000..12_000 {
        let within = expired.values().filter(|now| (second..second + 1_000).contains(*now)).count() as u64;
        assert!(within <= EXPIRIES_PER_S_MAX + EXPIRIES_BURST, "{within} in the second after {second}");
    }
    assert!(expired.values().max().unwrap() < &10_000, "and not much fewer");
}
