//! Meshes of hosts in separate network namespaces: founded with seeds and tokens, restarted, and recovered.

use std::time::Duration;

use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_within};
use rustix::process::Signal;

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements;
use crate::tools::slots::LIGHT;
use crate::tools::test_mesh::{TestMesh, expect_success};

/// How long the only master runs alone.
const ALONE_TIME: Duration = Duration::from_secs(3);

#[test]
fn three_hosts_join_by_seeds_and_recover_from_a_kill_of_all() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut field = TestMesh::formed_on_network(3, 3);
    for recipe in field.recipes() {
        expect_success(&recipe.run_command(["kv", "put", &format!("lab/{}", recipe.host), "here"]));
    }
    for order in [[1, 2, 3], [3, 1, 2], [2, 3, 1]] {
        order.iter().for_each(|host| field.peers.get(&format!("p{host}")).kill());
        order.iter().for_each(|host| field.peers.get(&format!("p{host}")).restart());
        let recipe = field.remote(order[0]);
        let put = || recipe.run_command(["kv", "put", "--timeout", "1", "lab/again", "x"]).code == 0;
        let took = wait_within(WAIT_MAX, put).expect("the mesh recovers");
        requirements::print_result(&format!("three hosts killed and started: a put after {:.2} s", took.as_secs_f64()));
        field.peers.wait_until_formed(3, 0);
        for host in order {
            let read = field.remote(host).run_command(["kv", "get", "--latest", "lab/p2"]);
            assert_eq!((read.code, read.out.trim_end()), (0, "here"), "{read:?}");
        }
    }
}

#[test]
fn two_hosts_are_a_master_and_a_learner() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut field = TestMesh::formed_on_network(2, 1);
    let members = field.peers.members();
    let (master, learner) = (members.masters()[0].to_owned(), members.learners()[0].to_owned());
    let of = |field: &TestMesh, host: &str| field.remote(host[1..].parse().unwrap());
    let (to_master, to_learner) = (of(&field, &master), of(&field, &learner));
    // The master works without the learner.
    field.peers.get(&learner).kill();
    expect_success(&to_master.run_command(["kv", "put", "lab/alone", "x"]));
    delay_for(ALONE_TIME);
    expect_success(&to_master.run_command(["kv", "put", "lab/alone", "y"]));
    field.peers.get(&learner).restart();
    field.peers.wait_until_formed(1, 1);
    assert!(
        wait_within(WAIT_MAX, || to_learner.run_command(["kv", "get", "lab/alone"]).out.trim_end() == "y").is_some()
    );
    // Without the master nothing can be written. Local reads work, and show the age of the data.
    field.peers.get(&master).kill();
    let told = wait_within(WAIT_MAX, || {
        to_learner.status().is_some_and(|status| status["mesh"]["quorum"].as_bool() == Some(false))
    });
    assert!(told.is_some(), "it does not report the lost quorum\n{}", field.peers.describe());
    assert_eq!(to_learner.run_command(["kv", "put", "--timeout", "2", "lab/alone", "z"]).code, 75);
    let read = to_learner.run_command(["kv", "get", "lab/alone"]);
    assert_eq!((read.code, read.out.trim_end()), (0, "y"), "{read:?}");
    field.peers.get(&master).restart();
    field.peers.wait_until_formed(1, 1);
    expect_success(&to_learner.run_command(["kv", "put", "lab/alone", "z"]));
}

#[test]
fn one_remaining_host_can_recover_the_mesh() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut field = TestMesh::formed_on_network(3, 3);
    let last = field.remote(2);
    for number in 0..20 {
        expect_success(&last.run_command(["kv", "put", &format!("lab/{number}"), "kept"]));
    }
    let revision = last.status().expect("it runs")["mesh"]["revision"].as_u64().expect("a number");
    // Two of three hosts are gone for good.
    for host in ["p1", "p3"] {
        field.peers.get(host).kill();
        field.peers.0.remove(host);
    }
    assert_eq!(field.peers.get("p2").stop_with(Signal::TERM), 0);
    let recovered = last.run_command(["cluster", "recover", "--yes"]);
    expect_success(&recovered);
    // It starts without its join token, which belongs to the old mesh.
    field.peers.0.remove("p2");
    field.peers.start(field.remote(2));
    let took = field.peers.wait_until_formed(1, 0);
    requirements::print_result(&format!(
        "recovered from one of three hosts: it leads after {:.2} s",
        took.as_secs_f64()
    ));
    for number in 0..20 {
        let read = last.run_command(["kv", "get", "--latest", &format!("lab/{number}")]);
        assert_eq!((read.code, read.out.trim_end()), (0, "kept"), "{read:?}");
    }
    expect_success(&last.run_command(["kv", "put", "lab/after", "x"]));
    let after = last.status().expect("it runs")["mesh"]["revision"].as_u64().expect("a number");
    assert!(after > revision, "revisions went from {revision} to {after}");
}
