//! Hosts leave a mesh for good, in any role, and the others continue.

use mgmt_testkit::wait::WAIT_MAX;

use crate::tools::requirements;
use crate::tools::slots::LIGHT;
use crate::tools::test_mesh::{TestMesh, expect_success};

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
