//! Hosts leave a mesh, are removed or are replaced, in any role, and the others continue.

use mgmt_testkit::host_process::HostRecipe;
use mgmt_testkit::wait::{WAIT_MAX, wait_until};
use rustix::process::Signal;

use crate::tools::requirements;
use crate::tools::slots::LIGHT;
use crate::tools::test_mesh::{TestMesh, expect_success, lab_recipe};

/// Lets `host` leave. Its process ends, logs this, and deletes its membership files. The hosts in `stay` no longer list
/// it, and can write.
#[track_caller]
fn check_leaving(field: &mut TestMesh, host: &str, stay: &[&str], words: &[&str]) {
    let recipe = field.peers.get(host).recipe.clone();
    expect_success(&recipe.run_command([&["cluster", "leave"], words].concat()));
    let peer = field.peers.get(host);
    assert_eq!(peer.wait_for_exit(), 0, "{}", peer.log_tail());
    let log = peer.log();
    for message in ["this host has left the mesh", "exiting"] {
        assert!(log.contains(message), "{message} in {log}");
    }
    for gone in ["peer.toml", "mesh/key.pem", "mesh/certificate.pem", "mesh/authority-key.pem", "mesh/house-token"] {
        assert!(!recipe.state_dir().join(gone).exists(), "{gone} of {host}");
    }
    let Some(first) = stay.first() else { return };
    let took =
        field.peers.wait_for_members(WAIT_MAX, "the others", |members| members.is_healthy() && members.hosts() == stay);
    requirements::print_result(&format!("{host} has left: the others are up {:.1} s later", took.as_secs_f64()));
    expect_success(&field.peers.get(first).recipe.run_command(["kv", "put", &format!("left/{host}"), "1"]));
}

#[test]
fn hosts_in_every_role_can_leave_and_the_last_needs_yes() {
    needs!(LIGHT);
    let mut field = TestMesh::machine();
    let founder = field.local("a");
    field.peers.start(founder.clone());
    field.peers.wait_until_formed(1, 0);
    let last = |host: &str| format!("{host} is the last host of this mesh");
    let refused = founder.run_command(["cluster", "leave"]);
    assert_eq!(refused.code, 64, "{refused:?}");
    assert!(refused.err.contains(&last("a")), "{refused:?}");
    // Another admin, with a separate state directory. It stays to the end.
    let admin = field.token(&["--role", "admin"]);
    let address = field.peers.members().members[0].address.clone();
    let mut b = field.local("b").with_args(&["--seeds", &address, "--token", &admin]);
    b.prefix = field.scratch.path("elsewhere");
    field.peers.start(b.clone());
    field.peers.wait_for_members(WAIT_MAX, "a and b", |members| members.is_healthy() && members.hosts() == ["a", "b"]);
    // Among several candidates the leader takes those with the faster disk. So `d` starts only when three are masters.
    for (host, learners) in [("c", 0), ("d", 1)] {
        let recipe = field.local(host);
        field.peers.start(recipe);
        field.peers.wait_until_formed(3, learners);
    }
    assert_eq!(field.peers.members().learners(), ["d"]);
    check_leaving(&mut field, "d", &["a", "b", "c"], &[]);
    // The founder leaves while it is the leader.
    if field.leader() != "a" {
        expect_success(&founder.run_command(["cluster", "transfer", "a"]));
        field.peers.wait_for_members(WAIT_MAX, "a leads", |members| members.leader.as_deref() == Some("a"));
    }
    check_leaving(&mut field, "a", &["b", "c"], &[]);
    // The only admin may not leave, because nobody could administer the other host.
    let refused = b.run_command(["cluster", "leave"]);
    assert_eq!(refused.code, 77, "{refused:?}");
    assert!(refused.err.contains("b is the only admin"), "{refused:?}");
    // One of two hosts leaves, and then the last one.
    check_leaving(&mut field, "c", &["b"], &[]);
    let refused = b.run_command(["cluster", "leave"]);
    assert_eq!(refused.code, 64, "{refused:?}");
    assert!(refused.err.contains(&last("b")), "{refused:?}");
    check_leaving(&mut field, "b", &[], &["--yes"]);
    // A new run of the first host founds another mesh without the old data.
    field.peers.get("a").restart();
    field.peers.wait_for_members(WAIT_MAX, "a alone", |members| members.is_healthy() && members.hosts() == ["a"]);
    assert_ne!(founder.run_command(["kv", "get", "left/a"]).code, 0);
}

fn recipe_of(field: &mut TestMesh, host: &str) -> HostRecipe {
    field.peers.get(host).recipe.clone()
}

fn may_fail(host: &HostRecipe) -> Option<u64> {
    host.query_json(&["members"])?["may_fail"].as_u64()
}

#[track_caller]
fn expect_writes(host: &HostRecipe) {
    wait_until("a write succeeds", || host.run_command(["kv", "put", "lab/k", "1"]).code == 0);
}

/// The seed and the token for a new admin.
fn invitation(admin: &HostRecipe, options: &[&str]) -> [String; 2] {
    expect_writes(admin);
    let token = admin.query_json(&[&["token", "create", "--role", "admin"], options].concat()).unwrap();
    [&token["seeds"][0], &token["token"]].map(|word| word.as_str().unwrap().to_owned())
}

#[test]
fn a_mesh_shrinks_by_removals_to_one_host() {
    needs!(LIGHT);
    let mut field = TestMesh::admins(5);
    let last = recipe_of(&mut field, "p5");
    for (hosts, code) in [("p*", 64), ("p1,!p2*", 64), ("", 64), ("p1,p9", 1), ("q*", 1)] {
        let refused = last.run_command(["cluster", "remove", hosts]);
        assert!([code, 75].contains(&refused.code) && refused.out.is_empty(), "{hosts}: {refused:?}");
    }
    field.peers.get("p4").kill();
    // Two operators at once. One of them removes the founder, which leads.
    let remove = |hosts: [&str; 2]| last.run_command(["cluster", "remove", hosts[0], hosts[1], "--forget-exports"]);
    std::thread::scope(|scope| {
        for operator in [["p1", "?2"], ["p3,p4", "q*"]].map(|hosts| scope.spawn(move || remove(hosts))) {
            let removed = operator.join().unwrap();
            expect_success(&removed);
            assert_eq!(removed.out.matches("keeps enforcing its last graph").count(), 2, "{removed:?}");
        }
    });
    expect_writes(&last);
    assert_eq!(last.members().unwrap().hosts(), ["p5"]);
}

#[test]
#[ignore = "long: .ci/release setups"]
fn all_masters_are_replaced_in_turn_whenever_one_may_fail() {
    needs!(LIGHT);
    let mut field = TestMesh::admins(3);
    let mut admin = recipe_of(&mut field, "p3");
    for (old, new) in [("p1", "n1"), ("p2", "n2"), ("p3", "n3")] {
        let [seed, token] = invitation(&admin, &[]);
        admin = field.local(new).with_args(&["--seeds", &seed, "--token", &token]);
        field.peers.start(admin.clone());
        wait_until("a master may fail", || may_fail(&admin) >= Some(1));
        field.peers.get(old).kill();
    }
    expect_writes(&admin);
    expect_success(&admin.run_command(["cluster", "remove", "p*"]));
    field.peers.wait_until_formed(3, 0);
}

#[test]
#[ignore = "long: .ci/release setups"]
fn no_join_takes_a_vote_that_is_needed() {
    needs!(LIGHT);
    for way in ["to another mesh", "without its agent", "with a new key", "on another machine"] {
        let mut field = TestMesh::admins(3);
        field.peers.wait_until_settled(3, 0);
        let (staying, mut joining) = (recipe_of(&mut field, "p1"), recipe_of(&mut field, "p2"));
        field.peers.get("p3").kill();
        assert!(may_fail(&staying) < Some(1));
        let elsewhere = field.scratch.path("elsewhere");
        let [seed, token] = match way {
            "with a new key" | "on another machine" => invitation(&staying, &["--replace", "p2"]),
            _ => invitation(&field.peers.start(lab_recipe(&elsewhere, "other")).recipe, &[]),
        };
        match way {
            "without its agent" => assert_eq!(field.peers.get("p2").stop_with(Signal::TERM), 0),
            "on another machine" => joining = lab_recipe(&elsewhere, "p2"),
            _ => {}
        }
        let joined = joining.run_command(["join", "--seeds", &seed, &token]);
        assert_eq!(joined.code, 0, "{way}: {joined:?}");
        expect_writes(&staying);
    }
}
