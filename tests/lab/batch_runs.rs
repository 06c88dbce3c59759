//! What a run from cron costs the hosts that have nothing to do with it.

use std::fs;
use std::time::{Duration, Instant};

use mgmt_testkit::wait::delay_for;

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::slots::LIGHT;
use crate::tools::test_mesh::TestMesh;

const RUNS: u32 = 12;
/// The traffic at rest is measured for this long: four polls. A feeder treats a host as new for less than that.
const REST_TIME: Duration = Duration::from_secs(6);

/// The packets that the host of this process has received and sent.
fn packets(pid: u32) -> f64 {
    let devices = fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap();
    let counters: Vec<_> = devices.split_once("eth0:").unwrap().1.split_whitespace().collect();
    [1, 9].iter().map(|at| counters[*at].parse::<f64>().unwrap()).sum()
}

#[test]
fn a_batch_run_sends_nothing_to_other_attached_hosts() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut mesh = TestMesh::hosts(3);
    let founder = mesh.remote(1).with_args(&["--listen", &mesh.listen(1)]);
    mesh.peers.start(founder);
    mesh.peers.wait_until_formed(1, 0);
    let token = mesh.token(&["--uses", "100"]);
    let [bystander, batch] = [2, 3].map(|host| {
        mesh.remote(host).with_args(&["--listen", &mesh.listen(host), "--seeds", &mesh.listen(1), "--token", &token])
    });
    let pid = mesh.peers.start(bystander).pid();
    mesh.peers.wait_until_formed(1, 1);
    let graph = mesh.scratch.path("batch.yaml");
    fs::write(&graph, "collect: [{kind: noop}]\n").unwrap();
    let mut batch = batch.with_args(&["--converged-timeout", "0"]);
    batch.args.retain(|word| word != "empty");
    batch.args.insert(0, graph.to_str().unwrap().to_owned());
    delay_for(REST_TIME);
    let before = packets(pid);
    delay_for(REST_TIME);
    let (start, began) = (packets(pid), Instant::now());
    for _ in 0..RUNS {
        let mut run = batch.clone().start();
        assert_eq!(run.wait_for_exit(), 0, "{}", run.log_tail());
        assert!(run.log().contains("has joined"), "{}", run.log_tail());
    }
    let (counted, at_rest) = (packets(pid) - start, (start - before) * began.elapsed().div_duration_f64(REST_TIME));
    // A question or a round of the feed takes at least two packets. The polls in the time at rest vary by a quarter.
    assert!(counted < 1.5 * at_rest + f64::from(RUNS), "{counted} packets, and {at_rest:.0} at rest");
}
