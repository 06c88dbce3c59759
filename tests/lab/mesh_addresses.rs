//! Hosts on machines of their own: addresses that change or are gone, and secrets that are used from elsewhere.

use std::fs;

use mgmt_testkit::wait::{WAIT_MAX, wait_within};

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::slots::LIGHT;
use crate::tools::test_mesh::TestMesh;

#[track_caller]
fn wait_for_log(field: &mut TestMesh, host: &str, text: &str) {
    let waited = wait_within(WAIT_MAX, || field.peers.get(host).log().contains(text));
    assert!(waited.is_some(), "{host} has not logged '{text}'\n{}", field.peers.describe());
}

#[test]
fn all_hosts_move_at_once_and_know_one_seed() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut field = TestMesh::formed_on_network(3, 3);
    let addresses = [1, 2, 3].map(|host| field.network().change_address(host));
    for host in 1..=3 {
        let name = format!("p{host}");
        wait_for_log(&mut field, &name, "does not have that address; pass --listen");
        let recipe = field.remote(host).with_args(&["--seeds", &addresses[0].to_string()]);
        let peer = field.peers.get(&name);
        peer.kill();
        peer.recipe = recipe;
        peer.restart();
        wait_for_log(&mut field, &name, "listening on all addresses");
    }
    field.peers.wait_until_formed(3, 0);
}

#[test]
fn founding_secrets_admit_no_further_machine_and_an_outage_is_reported() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut field = TestMesh::hosts(4);
    let seeds = [1, 2, 3].map(|host| field.listen(host)).join(",");
    for host in 1..=4 {
        if host == 4 {
            field.peers.wait_until_formed(3, 0);
        }
        let recipe =
            field.remote(host).with_args(&["--seeds", &seeds, "--expect", "3", "--token", "a secret of the founders"]);
        field.peers.start(recipe);
    }
    wait_for_log(&mut field, "p4", "this host is not one of the seeds");
    let members = field.remote(1).query_json(&["members"]).unwrap();
    assert_eq!(
        members["members"].as_array().unwrap().iter().map(|member| &member["admin"]).collect::<Vec<_>>(),
        [true; 3]
    );
    let local_token =
        (1..=3).find_map(|host| fs::read_to_string(field.remote(host).state_dir().join("mesh/house-token")).ok());
    let ended = field.remote(4).run_command(["join", "--seeds", &seeds, &local_token.unwrap()]);
    assert!(ended.code == 77 && ended.err.contains("local token of another machine"), "{ended:?}");

    let follower = if field.leader() == "p1" { "p2" } else { "p1" };
    let wait_for_event = |field: &mut TestMesh, event: &str| {
        let waited = wait_within(2 * WAIT_MAX, || {
            field.remote(3).run_command(["events"]).out.contains(&format!("host[{follower}]: {event}"))
        });
        assert!(waited.is_some(), "no event '{event}'\n{}", field.peers.describe());
    };
    field.peers.get(follower).kill();
    wait_for_event(&mut field, "down");
    field.peers.get(follower).restart();
    wait_for_event(&mut field, "up");
}
