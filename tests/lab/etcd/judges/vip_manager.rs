//! vip-manager gives a database's address to the host that a key names.
//!
//! Version 3.0 is the strict judge: when its watch is cancelled, it watches anew and does not read the key again. So
//! one lost change leaves the address on two hosts.

use mgmt_testkit::process::{ProgramOutput, TestProcess};
use mgmt_testkit::wait::{WAIT_MAX, wait_within};
use rustix::process::Signal;

use super::{Cluster, MASTERS, print_version};
use crate::etcd::endpoint::{ADDRESS, when_available};
use crate::etcd::name;
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::Requirement;
use crate::tools::slots::HEAVY;

const VIP_MANAGER_NEEDS: &[Requirement] =
    &[Requirement::Program("vip-manager", "vip-manager2 of Debian 13, or unpack it as .ci/release does")];
const LEADER_KEY: &str = "/service/db/leader";
const VIRTUAL_ADDRESS: &str = "10.77.200.1";

fn start_manager(cluster: &Cluster, host: usize) -> TestProcess {
    let mut manager = cluster.command(host, "vip-manager");
    manager.args(["--ip", VIRTUAL_ADDRESS, "--netmask", "16", "--interface", "eth0"]);
    manager.args(["--trigger-key", LEADER_KEY, "--trigger-value", &name(host)]);
    manager.args(["--dcs-type", "etcd", "--dcs-endpoints", &format!("http://{ADDRESS}")]);
    cluster.spawn(&format!("vip-manager-{host}"), &mut manager)
}

/// The hosts whose interface has the address.
fn holders(cluster: &Cluster) -> Vec<usize> {
    let holds = |host: &usize| {
        let mut show = cluster.command(*host, "ip");
        !ProgramOutput::run(show.args(["address", "show", "to", VIRTUAL_ADDRESS])).expect_code(0).out.is_empty()
    };
    MASTERS.into_iter().filter(holds).collect()
}

/// Names a host as the leader, through its own server.
fn write_leader_key(cluster: &Cluster, host: usize) {
    when_available(cluster.network(), host, |api| api.put(LEADER_KEY, &name(host), 0));
}

#[track_caller]
fn expect_only_holder(cluster: &Cluster, managers: &[TestProcess], host: usize) {
    wait_within(WAIT_MAX, || holders(cluster) == [host]);
    let logs: Vec<_> = managers.iter().map(TestProcess::log_tail).collect();
    assert_eq!(holders(cluster), [host], "the hosts with the address; the logs:\n{}", logs.join("\n\n"));
}

#[test]
#[ignore = "long: .ci/release etcd"]
fn vip_manager_leaves_the_address_on_one_host_after_a_rolling_restart() {
    needs!(HEAVY.long(), NETWORK_NEEDS, VIP_MANAGER_NEEDS);
    print_version("vip-manager", "--version");
    let mut cluster = Cluster::start();
    let [first, second, last] = MASTERS;
    let managers = MASTERS.map(|host| start_manager(&cluster, host));
    // Each host takes the address and gives it up, so all watches work. A write is repeated, because one between a
    // manager's first read and the start of its watch is lost.
    for host in [last, first, second, last] {
        managers[host - 1].wait_until("the address follows the key", || {
            write_leader_key(&cluster, host);
            holders(&cluster) == [host]
        });
    }

    cluster.write_other_keys();
    for host in [first, second] {
        cluster.stop(host, Signal::TERM);
        cluster.restart(host);
    }
    cluster.stop(last, Signal::TERM);
    assert_eq!(holders(&cluster), [last]);
    write_leader_key(&cluster, first);
    cluster.restart(last);
    expect_only_holder(&cluster, &managers, first);

    for host in [second, last] {
        write_leader_key(&cluster, host);
        expect_only_holder(&cluster, &managers, host);
    }
}
