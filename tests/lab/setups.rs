//! The examples of everyday setups with the real tools of Debian 12 and 13: on a fresh host, under the agent, and on a
//! host where the same was set up by hand. The cases are data, described in [`case`]. `MGMT_SETUPS=tls,ufw` selects some.

mod case;
mod host;
mod reboots;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use mgmt_testkit::wait::WAIT_MAX;

use self::case::{EdgeCase, SetupCase, load_cases, selected_names};
use self::host::{EXAMPLE, SetupHost};
use crate::debian_releases::RELEASE_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::SYSTEMD_NEEDS;

/// Runs a check and returns its name if it fails, so that one failure does not hide the others.
fn name_if_failing(name: &str, check: impl FnOnce()) -> Option<String> {
    catch_unwind(AssertUnwindSafe(check)).is_err().then(|| name.to_owned())
}

/// Runs `check` for each case, on a new host.
fn check_each_case(suite: &str, mut check: impl FnMut(&str, &SetupCase, &SetupHost)) {
    let mut failed = Vec::new();
    for (name, case) in load_cases(suite) {
        let start = Instant::now();
        failed
            .extend(name_if_failing(&name, || check(&name, &case, &SetupHost::boot(suite, &name, &case.preparation))));
        print_result(&format!("{name} on {suite}: {} s", start.elapsed().as_secs()));
    }
    assert!(failed.is_empty(), "these setups failed on {suite}: {failed:?}");
}

fn check_fresh_hosts(suite: &str) {
    let (mut unknown, mut planned, mut repaired) = (0, 0, 0);
    check_each_case(suite, |name, case, host| {
        let plan = host.plan(EXAMPLE);
        planned += plan.len();
        for record in &plan {
            assert!(!record.resource.starts_with("exec["), "the example needs {}", record.resource);
            if let Some(reason) = &record.because {
                unknown += 1;
                print_result(&format!("{name}: {} is unknown, because {reason}", record.resource));
            }
        }
        assert!(host.failing_probe(&case.probes).is_some(), "the probes hold before the first run");
        host.apply_as_planned(EXAMPLE, &plan);
        host.wait_for_probes(&case.probes, WAIT_MAX, "the first run");

        host.start_service();
        for damage in &case.damages {
            host.expect_repair(damage, &case.probes);
            repaired += 1;
        }
        host.system.sh("mgmt plan --detailed-exitcode");
    });
    print_result(&format!("setups on {suite}: {unknown} of {planned} answers unknown, {repaired} damages repaired"));
    // The bound is for all setups together.
    assert!(selected_names().is_some() || unknown * 5 <= planned, "more than a fifth of the plans is unknown");
}

fn check_hand_made_hosts(suite: &str) {
    check_each_case(suite, |_, case, host| {
        host.system.sh(&case.by_hand.run);
        host.expect_kept(&case.by_hand.kept, || {
            let changed = host.apply_as_planned(EXAMPLE, &host.plan(EXAMPLE));
            assert_eq!(changed, case.by_hand.changes.iter().cloned().collect(), "the changes to the hand-made host");
            host.wait_for_probes(&case.probes, WAIT_MAX, "the run on the hand-made host");
        });
        let check = |edge: &EdgeCase| name_if_failing(&edge.name, || check_edge_case(edge, host));
        let failed: Vec<_> = case.edge_cases.iter().filter_map(check).collect();
        assert!(failed.is_empty(), "these edge cases failed: {failed:?}");
    });
}

fn check_edge_case(case: &EdgeCase, host: &SetupHost) {
    let graph = format!("{EXAMPLE}/graph.yaml");
    host.system.write(&graph, &serde_json::json!({"resources": case.resources}).to_string());
    host.system.sh(&case.before);
    host.expect_kept(&case.kept, || {
        if let Some(message) = &case.fails {
            let output = host.system.sh(&format!("! mgmt apply {graph} 2>&1"));
            assert!(output.contains(message), "{}: {output}", case.name);
        } else {
            host.apply_as_planned(&graph, &host.plan(&graph));
        }
    });
    assert_eq!(host.failing_probe(&case.probes), None, "{}", case.name);
}

#[test]
#[ignore = "long: .ci/release setups"]
fn setups_are_planned_applied_and_repaired_on_debian_12() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    check_fresh_hosts("bookworm");
}

#[test]
#[ignore = "long: .ci/release setups"]
fn setups_are_planned_applied_and_repaired_on_debian_13() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    check_fresh_hosts("trixie");
}

#[test]
#[ignore = "long: .ci/release setups"]
fn setups_made_by_hand_lose_nothing_on_debian_12() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    check_hand_made_hosts("bookworm");
}

#[test]
#[ignore = "long: .ci/release setups"]
fn setups_made_by_hand_lose_nothing_on_debian_13() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    check_hand_made_hosts("trixie");
}
