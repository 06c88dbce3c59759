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
fn verdict(host_at: impl Fn(u64) -> SampledHost) -> (u64, ProbationStep) {
    let mut probation = Probation::new(&DeployPolicy { soak_ms: 20_000, limit_ms: 300_000, ..DeployPolicy::default() });
    for now in (0..).map(|tenths| Duration::from_millis(100 * tenths)) {
        let host = host_at(now.as_secs());
        let failed = Vec::from_iter(host.failed.then(|| ("svc[a]".to_owned(), "broken".to_owned())));
        let health = ResourceHealth {
            failed,
            unsettled: host.busy.then(|| "exec[b] is busy".to_owned()),
            has_changed: true,
            ..ResourceHealth::default()
        };
        match probation.next(&health, now) {
            ProbationStep::Wait | ProbationStep::Retry => {}
            ProbationStep::RunChecks => {
                probation.record_checks(now, if host.check_fails { Err("a check fails".to_owned()) } else { Ok(()) })
            }
            ProbationStep::ProbeReach => probation.record_reach(now, host.reach.unwrap_or(ReachOutcome::Reached)),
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
        well: 20 s Good
        slow: 120 s Good
        a timer works now and then: 20 s Good
        fails once: 31 s Good
        fails: 4 s GoBack("svc[a]: broken")
        fails now and then: 31 s GoBack("svc[a]: broken")
        hangs: 300 s GoBack("it was not good within 300 s: exec[b] is busy")
        check recovers: 26 s Good
        check fails late: 50 s GoBack("a check fails")
        port closed: 4 s GoBack("port 22")
        port closed briefly: 20 s Good
        cut off: 60 s GoBack("no member answered for 60 s")
        cut off briefly: 46 s Good
    "#]]
    .assert_eq(&lines);
}
