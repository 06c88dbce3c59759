//! Trials on a clock that the test steps.

use super::*;

/// How the host is at a second of the trial.
#[derive(Default)]
struct SampledHost {
    failed: bool,
    busy: bool,
    check_fails: bool,
    reach: Option<ReachOutcome>,
}

/// The verdict of a trial with a soak of 20 s and a limit of 300 s, and its second.
fn verdict(host_at: impl Fn(u64) -> SampledHost) -> (u64, VerificationStep) {
    verification(20_000, &mut Vec::new(), host_at)
}

/// Adds the seconds at which other hosts connect to `probes`.
fn verification(soak_ms: u64, probes: &mut Vec<u64>, host_at: impl Fn(u64) -> SampledHost) -> (u64, VerificationStep) {
    let policy = VerificationPolicy::for_deploy(Duration::from_millis(soak_ms), Duration::from_secs(300), None);
    let mut verification = Verification::new(policy, 0);
    for now in (0..).map(|tenths| Duration::from_millis(100 * tenths)) {
        let host = host_at(now.as_secs());
        let failed = Vec::from_iter(host.failed.then(|| ("svc[a]".to_owned(), "broken".to_owned())));
        let health = ResourceHealth {
            failed,
            unsettled: host.busy.then(|| "exec[b] is busy".to_owned()),
            has_changed: true,
            ..ResourceHealth::default()
        };
        match verification.next(&health, now) {
            VerificationStep::Wait | VerificationStep::Retry => {}
            VerificationStep::RunChecks => {
                verification.record_checks(now, if host.check_fails { Err("a check fails".to_owned()) } else { Ok(()) })
            }
            VerificationStep::CallMembers => verification.record_members(now, host.reach != Some(ReachOutcome::Silent)),
            VerificationStep::ProbeReach => {
                probes.push(now.as_secs());
                verification.record_reach(now, host.reach.unwrap_or(ReachOutcome::Reached));
            }
            end => return (now.as_secs(), end),
        }
    }
    unreachable!("the limit ends every trial")
}

#[test]
fn each_way_to_end_a_trial() {
    let lost = || ReachOutcome::Lost("port 22".to_owned());
    let well = SampledHost::default;
    let verdicts = [
        ("well", verdict(|_| well())),
        ("slow", verdict(|second| SampledHost { busy: second < 100, ..well() })),
        ("a timer works now and then", verdict(|second| SampledHost { busy: second % 5 == 3, ..well() })),
        ("fails once", verdict(|second| SampledHost { failed: second == 10, ..well() })),
        ("fails", verdict(|_| SampledHost { failed: true, ..well() })),
        ("fails now and then", verdict(|second| SampledHost { failed: second % 15 == 1, ..well() })),
        ("hangs", verdict(|_| SampledHost { busy: true, ..well() })),
        ("check recovers", verdict(|second| SampledHost { check_fails: second < 25, ..well() })),
        ("check fails late", verdict(|second| SampledHost { check_fails: second > 18, ..well() })),
        ("port closed", verdict(|_| SampledHost { reach: Some(lost()), ..well() })),
        ("port closed briefly", verdict(|second| SampledHost { reach: (second < 3).then(lost), ..well() })),
        ("cut off", verdict(|_| SampledHost { reach: Some(ReachOutcome::Silent), ..well() })),
        (
            "cut off briefly",
            verdict(|second| SampledHost { reach: (second < 45).then_some(ReachOutcome::Silent), ..well() }),
        ),
    ];
    let lines: String =
        verdicts.iter().map(|(name, (second, step))| format!("{name}: {second} s {step:?}\n")).collect();
    expect_test::expect![[r#"
        well: 20 s Pass
        slow: 120 s Pass
        a timer works now and then: 20 s Pass
        fails once: 31 s Pass
        fails: 4 s RollBack("svc[a]: broken")
        fails now and then: 31 s RollBack("svc[a]: broken")
        hangs: 300 s RollBack("the host did not become healthy within 300 s: exec[b] is busy")
        check recovers: 26 s Pass
        check fails late: 50 s RollBack("a check fails")
        port closed: 53 s RollBack("port 22")
        port closed briefly: 20 s Pass
        cut off: 60 s RollBack("no member answered for 60 s")
        cut off briefly: 46 s Pass
    "#]]
    .assert_eq(&lines);
}

#[test]
fn other_hosts_connect_three_times_at_most_and_a_rate_limit_is_no_loss() {
    for (soak, closed, expected, is_verified) in [
        (1, 0..0, vec![1], true),
        (120, 0..0, vec![0, 120], true),
        (1, 0..33, vec![1, 3, 34], true),
        (120, 0..1, vec![0, 2, 120], true),
        (120, 0..999, vec![0, 2, 33], false),
        (120, 60..999, vec![0, 120, 151], false),
    ] {
        let mut probes = Vec::new();
        let (_, end) = verification(1000 * soak, &mut probes, |second| SampledHost {
            reach: closed.contains(&second).then(|| ReachOutcome::Lost(String::new())),
            ..SampledHost::default()
        });
        assert_eq!((probes, end == VerificationStep::Pass), (expected, is_verified), "{soak} s, closed in {closed:?}");
    }
}

#[test]
fn the_short_soak_does_not_shorten_the_connectivity_checks() {
    let end = |reach: ReachOutcome| {
        let host = |_| SampledHost { reach: Some(reach.clone()), ..SampledHost::default() };
        verification(crate::deploy::signed::manifest::LATER_SOAK_MS, &mut Vec::new(), host)
    };
    let back = |why: &str| VerificationStep::RollBack(why.to_owned());
    assert_eq!(end(ReachOutcome::Reached), (15, VerificationStep::Pass));
    assert_eq!(end(ReachOutcome::Lost("port 22".to_owned())), (48, back("port 22")));
    assert_eq!(end(ReachOutcome::Silent), (60, back("no member answered for 60 s")));
}
