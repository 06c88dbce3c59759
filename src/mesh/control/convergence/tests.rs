//! Which host prevents convergence.

use expect_test::{Expect, expect};

use super::*;
use crate::messages::peer_query::ConvergenceReport;

fn quiet(quiet_ms: u64) -> ConvergenceReport {
    ConvergenceReport {
        following: false,
        converged: true,
        quiet_ms: Some(quiet_ms),
        settled: 9,
        publishing: false,
        exports: 5,
        ended: false,
    }
}

fn check(own: ConvergenceReport, others: &[PeerReport], expect: Expect) {
    let hosts = ["b", "c", "d"].iter().map(|host| (*host).to_owned());
    let others: Vec<_> = hosts.zip(others.iter().cloned()).collect();
    expect.assert_eq(&match decide_convergence(&own, &others, Duration::from_secs(5)) {
        MeshConvergence::Converged => "converged".to_owned(),
        MeshConvergence::ConvergedAfter(remaining) => format!("in {} ms", remaining.as_millis()),
        MeshConvergence::NotConvergedHere(why)
        | MeshConvergence::NotConverged(why)
        | MeshConvergence::NoLongerMember(why) => why,
    });
}

#[test]
fn the_shortest_quiet_time_counts() {
    use crate::control::convergence::PeerReport::Received;
    check(quiet(5_000), &[], expect!["converged"]);
    check(quiet(4_999), &[], expect!["in 1 ms"]);
    check(quiet(9_000), &[Received(quiet(7_000)), Received(quiet(1_500))], expect!["in 3500 ms"]);
    check(quiet(9_000), &[Received(quiet(5_000)), Received(quiet(5_000))], expect!["converged"]);
}

#[test]
fn a_busy_or_silent_host_prevents_convergence() {
    use crate::control::convergence::PeerReport::{Ignored, NoAnswer, Received};
    let busy = ConvergenceReport { converged: false, quiet_ms: None, ..quiet(0) };
    let just_started = ConvergenceReport { converged: false, ..quiet(100) };
    check(busy, &[Received(quiet(9_000))], expect!["this host is not converged"]);
    check(quiet(9_000), &[Received(quiet(9_000)), Received(busy)], expect!["c is not converged"]);
    check(quiet(9_000), &[Received(just_started)], expect!["b is not converged"]);
    check(quiet(9_000), &[NoAnswer("timeout".to_owned())], expect!["b does not answer: timeout"]);
    check(quiet(9_000), &[Ignored, Received(quiet(9_000))], expect!["converged"]);
    // A host whose run ends does not count, whatever its state.
    check(quiet(9_000), &[Received(ConvergenceReport { ended: true, ..busy })], expect!["converged"]);
    check(quiet(9_000), &[Received(ConvergenceReport::default())], expect!["b is not converged"]);
}

#[test]
fn a_host_without_the_latest_exports_prevents_convergence() {
    use crate::control::convergence::PeerReport::Received;
    let publishing = ConvergenceReport { publishing: true, ..quiet(9_000) };
    check(quiet(9_000), &[Received(publishing)], expect!["b has changes to publish"]);
    check(publishing, &[Received(quiet(9_000))], expect!["this host has changes to publish"]);
    // All hosts are compared with the latest change of exports that any of them knows.
    let up_to_date = ConvergenceReport { exports: 10, settled: 10, ..quiet(9_000) };
    check(
        quiet(9_000),
        &[Received(up_to_date)],
        expect!["this host has applied the exports of revision 9, but they changed at revision 10"],
    );
    check(
        up_to_date,
        &[Received(quiet(9_000))],
        expect!["b has applied the exports of revision 9, but they changed at revision 10"],
    );
    check(up_to_date, &[Received(up_to_date)], expect!["converged"]);
}
