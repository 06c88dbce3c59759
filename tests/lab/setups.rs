//! The examples of everyday setups with the real tools of Debian 12 and 13: on a fresh host, under the agent, and on a
//! host where the same was set up by hand. The cases are data, described in [`case`]. `MGMT_SETUPS=tls,ufw` selects some.

mod case;
mod going_back;
mod host;
mod reboots;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use mgmt_testkit::wait::WAIT_MAX;

use self::case::{EdgeCase, SetupCase, load_case, load_cases, selected_names};
use self::host::{EXAMPLE, SetupHost};
use crate::debian_releases::RELEASE_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::slots::{HEAVY, MEDIUM};
use crate::tools::systemd_host::SYSTEMD_NEEDS;

/// The setups that most servers have. The other cases are alternatives to them, or rarer.
const COMMON_SETUPS: [&str; 8] =
    ["base-system", "container", "git-application", "mariadb", "nftables", "package-source", "tls", "ufw"];

/// Runs a check and returns its name if it fails, so that one failure does not hide the others.
fn name_if_failing(name: &str, check: impl FnOnce()) -> Option<String> {
    catch_unwind(AssertUnwindSafe(check)).is_err().then(|| name.to_owned())
}

/// Runs `check` for each case, on a new host. Each takes its own turn, and so has the lab's time limit to itself.
fn check_each_case(suite: &str, cases: Vec<(String, SetupCase)>, mut check: impl FnMut(&str, &SetupCase, &SetupHost)) {
    let mut failed = Vec::new();
    for (name, case) in cases {
        needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
        failed.extend(name_if_failing(&name, || {
            let start = Instant::now();
            check(&name, &case, &SetupHost::boot(suite, &name, &case));
            print_result(&format!("{name} on {suite}: passed in {} s", start.elapsed().as_secs()));
        }));
    }
    assert!(failed.is_empty(), "these setups failed on {suite}: {failed:?}");
}

#[derive(Default)]
struct Totals {
    planned: usize,
    unknown: usize,
    repaired: usize,
}

fn check_fresh_host(name: &str, case: &SetupCase, host: &SetupHost, totals: &mut Totals) {
    let plan = host.plan(EXAMPLE);
    totals.planned += plan.len();
    for record in &plan {
        assert!(!record.resource.starts_with("exec["), "the example needs {}", record.resource);
        if record.is_unknown() {
            totals.unknown += 1;
            print_result(&format!("{name}: {} is unknown: {:?}", record.resource, record.because));
        }
    }
    assert!(host.failing_probe(&case.probes).is_some(), "the probes hold before the first run");
    host.apply_as_planned(EXAMPLE, &plan);
    host.wait_for_probes(&case.probes, WAIT_MAX, "the first run");

    host.start_service();
    for damage in &case.damages {
        host.expect_repair(damage, &case.probes);
        totals.repaired += 1;
    }
    host.system.sh("mgmt plan --detailed-exitcode");
}

fn check_fresh_hosts(suite: &str) {
    let (mut common, mut others) = (Totals::default(), Totals::default());
    check_each_case(suite, load_cases(suite), |name, case, host| {
        let totals = if COMMON_SETUPS.contains(&name) { &mut common } else { &mut others };
        check_fresh_host(name, case, host, totals);
    });
    for (group, Totals { planned, unknown, repaired }) in [("common", &common), ("other", &others)] {
        print_result(&format!(
            "{group} setups on {suite}: {unknown} of {planned} unknown, {repaired} damages repaired"
        ));
    }
    // The bound is for these setups together.
    assert!(selected_names().is_some() || common.unknown * 5 <= common.planned, "more than a fifth is unknown");
}

fn check_hand_made_hosts(suite: &str) {
    check_each_case(suite, load_cases(suite), |_, case, host| {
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
        } else if let Some(message) = &case.warns {
            for verb in ["plan", "apply"] {
                host.system.run_any(&["mgmt", verb, &graph]).expect_code(0).expect_text(message);
            }
        } else {
            host.apply_as_planned(&graph, &host.plan(&graph));
        }
    });
    assert_eq!(host.failing_probe(&case.probes), None, "{}", case.name);
}

/// The setup of the library that each change is held to. It waits for no poll, and needs only a small root.
#[test]
fn a_certificate_for_nginx_is_planned_applied_and_repaired() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    let case = load_case("tls");
    let host = SetupHost::boot_on(&["bookworm", "curl", "iproute2", "--offer", "nginx", "openssl"], "tls", &case);
    check_fresh_host("tls", &case, &host, &mut Totals::default());
}

#[test]
fn an_issued_certificate_is_left_alone_and_blocks_no_service() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    let case = load_case("tls");
    let host = SetupHost::boot_on(&["bookworm", "curl", "iproute2", "--offer", "nginx", "openssl"], "tls", &case);
    host.system.sh(&case.by_hand.run);
    case.edge_cases.iter().for_each(|edge| check_edge_case(edge, &host));
}

#[test]
#[ignore = "long: .ci/release setups"]
fn setups_are_planned_applied_and_repaired_on_debian_12() {
    check_fresh_hosts("bookworm");
}

#[test]
#[ignore = "long: .ci/release setups"]
fn setups_are_planned_applied_and_repaired_on_debian_13() {
    check_fresh_hosts("trixie");
}

#[test]
#[ignore = "long: .ci/release setups"]
fn setups_made_by_hand_lose_nothing_on_debian_12() {
    check_hand_made_hosts("bookworm");
}

#[test]
#[ignore = "long: .ci/release setups"]
fn setups_made_by_hand_lose_nothing_on_debian_13() {
    check_hand_made_hosts("trixie");
}
