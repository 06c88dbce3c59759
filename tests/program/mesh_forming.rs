//! Ordinary runs on one machine form a mesh: started together, one after another, and again after all were killed.

use std::collections::BTreeSet;
use std::path::Path;

use mgmt_testkit::host_process::{HostProcesses, HostRecipe};
use mgmt_testkit::wait::{WAIT_MAX, wait_until, wait_within};
use rustix::process::Signal;

const HOSTS: [&str; 3] = ["a", "b", "c"];

/// The clusters that the hosts below a prefix belong to.
fn clusters(prefix: &Path) -> BTreeSet<String> {
    let file = |host: &&str| std::fs::read_to_string(prefix.join(host).join("peer.toml")).ok();
    let line = |text: String| text.lines().find(|line| line.starts_with("cluster = ")).map(str::to_owned);
    HOSTS.iter().filter_map(file).filter_map(line).collect()
}

/// Waits until all three hosts are members of one mesh and show the same members. Returns its cluster.
#[track_caller]
fn wait_until_formed(peers: &mut HostProcesses, prefix: &Path) -> String {
    peers
        .wait_for_members(WAIT_MAX, "a mesh of a, b and c", |members| members.is_healthy() && members.hosts() == HOSTS);
    let clusters = clusters(prefix);
    assert_eq!(clusters.len(), 1, "{clusters:?}");
    clusters.into_iter().next().unwrap()
}

#[test]
fn hosts_started_together_form_one_mesh_that_survives_a_kill_of_all() {
    let scratch = tempfile::tempdir().unwrap();
    let prefix = scratch.path().join("state");
    let mut peers = HostProcesses::default();
    for host in HOSTS {
        peers.start(HostRecipe::new(&prefix, host));
    }
    let cluster = wait_until_formed(&mut peers, &prefix);
    HOSTS.iter().for_each(|host| peers.get(host).kill());
    ["c", "a", "b"].iter().for_each(|host| peers.get(host).restart());
    assert_eq!(wait_until_formed(&mut peers, &prefix), cluster);
}

#[test]
fn a_founder_without_a_log_founds_its_mesh_again_if_no_host_has_joined() {
    let scratch = tempfile::tempdir().unwrap();
    let mut peers = HostProcesses::default();
    let founder = HostRecipe::new(&scratch.path().join("state"), "a");
    let home = founder.state_dir();
    peers.start(founder);
    peers.wait_until_formed(1, 0);
    let address_book = home.join("mesh/addresses.json");
    wait_until("it has saved its address book", || address_book.exists());
    peers.get("a").kill();
    // As the first release left it, when it was killed while it founded a mesh.
    std::fs::remove_file(address_book).unwrap();
    for folder in ["journal", "index"] {
        std::fs::remove_dir_all(home.join(folder)).unwrap();
    }
    peers.get("a").restart();
    peers.wait_until_formed(1, 0);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_new_host_joins_and_waits_for_stopped_members() {
    let scratch = tempfile::tempdir().unwrap();
    let prefix = scratch.path().join("state");
    let mut peers = HostProcesses::default();
    for host in ["b", "a"] {
        peers.start(HostRecipe::new(&prefix, host));
        peers.wait_for_members(WAIT_MAX, "it is a member", |members| {
            members.is_healthy() && members.hosts().contains(&host)
        });
    }
    ["a", "b"].iter().for_each(|host| peers.get(host).kill());
    let newcomer = peers.start(HostRecipe::new(&prefix, "c"));
    let logged = wait_within(WAIT_MAX, || newcomer.log().contains("start `mgmt run --hostname a`"));
    assert!(logged.is_some(), "{}", newcomer.log());
    assert!(!prefix.join("c/peer.toml").exists(), "it has founded another mesh");
    ["a", "b"].iter().for_each(|host| peers.get(host).restart());
    wait_until_formed(&mut peers, &prefix);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_host_joined_by_command_stays_a_member_in_the_next_run() {
    let scratch = tempfile::tempdir().unwrap();
    // With separate prefixes the hosts do not find each other through neighbouring state directories.
    let [first, second] = ["a", "b"].map(|host| HostRecipe::new(&scratch.path().join(host), host));
    let founded = first.run_command(["cluster", "init", "--listen", "127.0.0.1:0"]);
    assert_eq!(founded.code, 0, "{founded:?}");
    let token = founded.out.split_whitespace().find(|word| word.starts_with("mgmt1_")).unwrap().to_owned();
    let mut peers = HostProcesses::default();
    peers.start(first.clone());
    peers.wait_for_members(WAIT_MAX, "the founder is a member", |members| members.is_healthy());
    let address = first.members().unwrap().members[0].address.clone();
    let joined = second.run_command(["join", "--seeds", &address, &token]);
    assert_eq!(joined.code, 0, "{joined:?}");
    peers.start(second);
    peers.wait_for_members(WAIT_MAX, "both are members", |members| {
        members.is_healthy() && members.hosts() == ["a", "b"]
    });
}

/// Whether a state directory has only those files that may remain when a host is in no mesh.
fn has_no_membership(home: &Path) -> bool {
    let bare = ["lock", "ledger.lock", ".undo.spare", "history", "resources", "mesh", "mesh/port", "mesh/reset-secret"];
    let all =
        |folder: &Path| -> Vec<_> { std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect() };
    let mut left = all(home);
    left.extend(all(&home.join("mesh")));
    left.iter().all(|path| bare.iter().any(|name| home.join(name) == *path))
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_batch_run_that_founds_a_mesh_alone_removes_it_at_its_end() {
    let scratch = tempfile::tempdir().unwrap();
    let prefix = scratch.path().join("state");
    let mut peers = HostProcesses::default();
    let batch = HostRecipe::new(&prefix, "a").with_args(&["--max-runtime", "600"]);
    let home = batch.state_dir();
    peers.start(batch);
    peers.wait_until_formed(1, 0);
    assert_eq!(peers.get("a").stop_with(Signal::TERM), 0);
    assert!(has_no_membership(&home), "{:?}", std::fs::read_dir(&home).unwrap().collect::<Vec<_>>());
    // Another host founds its own mesh and does not wait for this one.
    peers.start(HostRecipe::new(&prefix, "b"));
    peers.wait_until_formed(1, 0);
    // A founder stays a member if its mesh has other members.
    assert_eq!(peers.get("b").stop_with(Signal::TERM), 0);
    std::fs::remove_dir_all(prefix.join("b")).unwrap();
    peers.get("a").restart();
    peers.wait_until_formed(1, 0);
    peers.get("b").restart();
    peers.wait_for_members(WAIT_MAX, "a and b", |members| members.is_healthy() && members.hosts() == ["a", "b"]);
    assert_eq!(peers.get("a").stop_with(Signal::TERM), 0);
    assert!(home.join("peer.toml").exists(), "b needs it");
    peers.get("a").restart();
    peers.wait_for_members(WAIT_MAX, "a and b again", |members| members.is_healthy() && members.hosts() == ["a", "b"]);
}

#[test]
fn the_last_host_leaves_only_with_yes_and_ends_the_mesh() {
    let scratch = tempfile::tempdir().unwrap();
    let mut peers = HostProcesses::default();
    let recipe = HostRecipe::new(&scratch.path().join("state"), "a");
    peers.start(recipe.clone());
    peers.wait_until_formed(1, 0);
    let refused = recipe.run_command(["cluster", "leave"]);
    assert!(refused.code == 64 && refused.err.contains("a is the last host of this mesh"), "{refused:?}");
    assert!(peers.get("a").is_running());
    let left = recipe.run_command(["cluster", "leave", "--yes"]);
    assert_eq!(left.code, 0, "{left:?}");
    assert_eq!(peers.get("a").wait_for_exit(), 0, "{}", peers.get("a").log_tail());
    assert!(peers.get("a").log().contains("this host has left the mesh"), "{}", peers.get("a").log_tail());
    assert!(
        !recipe.state_dir().join("peer.toml").exists() && !recipe.state_dir().join("mesh/authority-key.pem").exists()
    );
}

/// An agent with the files of the cloud-init example. Its hosts are at addresses on the loopback network `network`.
fn cloud_host(directory: &Path, network: &str, number: usize) -> HostRecipe {
    let config = directory.join(format!("etc{number}"));
    let relocate = |text: &str| text.replace("/etc/mgmt", config.to_str().unwrap()).replace("192.0.2", network);
    let user_data = relocate(include_str!("../../examples/cloud-init/user-data"));
    let user_data: serde_yaml::Value = serde_yaml::from_str(&user_data).unwrap();
    std::fs::create_dir_all(config.join("agent.d")).unwrap();
    for file in user_data["write_files"].as_sequence().unwrap() {
        std::fs::write(file["path"].as_str().unwrap(), file["content"].as_str().unwrap()).unwrap();
    }
    std::fs::write(config.join("agent.d/listen.yaml"), format!("mesh: {{listen: {network}.{number}}}")).unwrap();
    let mut recipe = HostRecipe::new(&directory.join(format!("state{number}")), &format!("h{number}"));
    recipe.run_command = "agent".to_owned();
    recipe.args = vec!["--config".to_owned(), config.to_str().unwrap().to_owned()];
    recipe
}

#[test]
fn hosts_with_the_cloud_init_example_form_one_mesh_until_the_permission_is_revoked() {
    let scratch = tempfile::tempdir().unwrap();
    let [low, high, ..] = std::process::id().to_le_bytes();
    let host = |number| cloud_host(scratch.path(), &format!("127.{}.{low}", high.max(1)), number);
    let mut peers = HostProcesses::default();
    let wait_for_log = |peers: &mut HostProcesses, host: &str, text: &str| {
        let is_logged = wait_within(WAIT_MAX, || peers.get(host).log().contains(text));
        assert!(is_logged.is_some(), "{host}: {text}\n{}", peers.describe());
    };
    for number in [4, 5, 1] {
        peers.start(host(number));
    }
    wait_for_log(&mut peers, "h5", "waiting for the 3 seeds to bootstrap the mesh; present: h1");
    for number in [2, 3] {
        peers.start(host(number));
    }
    peers.wait_for_members(WAIT_MAX, "five members", |members| {
        members.masters().len() == 3 && members.hosts().len() == 5
    });
    peers.start(host(6));
    wait_for_log(&mut peers, "h6", "has joined cluster");
    let admin = host(1);
    let members = admin.query_json(&["members"]).unwrap();
    let admins = members["members"].as_array().unwrap().iter().filter(|member| member["admin"] == true);
    assert_eq!(Vec::from_iter(admins.map(|member| member["host"].as_str().unwrap())), ["h1", "h2", "h3"]);

    let tokens = admin.query_json(&["token", "list"]).unwrap();
    let token = tokens["tokens"].as_array().unwrap().iter().find(|token| token["role"] == "agent").unwrap();
    assert!(token["uses"].is_u64(), "other machines cannot use a token without a limit: {token}");
    assert_eq!(admin.run_command(["token", "revoke", token["id"].as_str().unwrap()]).code, 0);
    peers.start(host(7));
    wait_for_log(&mut peers, "h7", "h7 cannot join");
}
