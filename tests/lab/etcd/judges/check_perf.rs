//! `etcdctl check perf`: 50 clients write binary keys for a minute, and then delete them all in one request.

use mgmt_etcd::messages::{RangeRequest, RangeResponse};
use mgmt_testkit::process::{ProgramOutput, last_lines};

use super::{Cluster, ETCDCTL_NEEDS, next_host, print_version};
use crate::etcd::endpoint::{ADDRESS, when_available};
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::slots::ALONE;

/// The subjects of its verdicts on speed, which it prints last.
const VERDICTS: [&str; 3] = ["Throughput", "Slowest request", "Stddev"];

#[test]
#[ignore = "long: .ci/release etcd"]
fn check_perf_of_etcdctl_ends_without_a_failed_request() {
    needs!(ALONE, NETWORK_NEEDS, ETCDCTL_NEEDS);
    print_version("etcdctl", "version");
    let cluster = Cluster::start();
    let follower = next_host(cluster.leader());
    let mut check = cluster.command(follower, "etcdctl");
    check.args(["--endpoints", ADDRESS, "check", "perf", "--prefix", "/perf/", "--auto-compact", "--auto-defrag"]);
    // The exit code is 1 also if it was only slow.
    let ProgramOutput { out, err, .. } = ProgramOutput::run(&mut check);
    // Its progress bar returns to the start of the line.
    let lines: Vec<_> = out.lines().filter(|line| !line.contains('\r')).collect();
    let report = format!("{}\n{}", lines.join("\n"), last_lines(&err));
    assert!(!out.contains("too many errors") && !out.contains("ERROR"), "requests have failed:\n{report}");
    for subject in VERDICTS {
        let verdict = lines.iter().find(|line| line.contains(subject));
        print_result(&format!("check perf: {}", verdict.unwrap_or_else(|| panic!("it has ended early:\n{report}"))));
    }
    let all = RangeRequest { key: "/perf/".into(), range_end: "/perf0".into(), count_only: true, ..Default::default() };
    let left: RangeResponse =
        when_available(cluster.network(), follower, |api| api.0.call("/etcdserverpb.KV/Range", &all));
    assert_eq!(left.count, 0, "its keys were not deleted");
}
