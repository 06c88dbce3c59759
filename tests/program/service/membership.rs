//! A service that loses its state, is reinstalled, leaves its mesh, or is renamed.

use std::fs;

use mgmt_base::host_name;
use mgmt_testkit::process::TestProcess;
use mgmt_testkit::wait::wait_until;

use crate::site::{SiteDirectory, assert_has, site};

const USES_MESH: &str = "
collect: [{key: version, as: version, default: '1'}]
resources:
  file: [{name: version, path: version, content: 'v{{ version }}'}]
  exec: [{name: migrate, cmd: 'printf x >>runs', shell: /bin/sh, cwd: ., once: first}]";
const PLAIN: &str = "resources: {noop: [{name: x}]}";
const LOST: &str = "CRITICAL: this host is waiting to rejoin its former mesh";

fn start_service(host: &SiteDirectory, options: &str) -> TestProcess {
    let agent = host.agent(format!("agent --config . --graph graph.yaml {options}").split_whitespace());
    host.wait_for_output("status --local", "graph.yaml");
    agent
}

fn start_admin() -> (SiteDirectory, TestProcess) {
    let admin = site("");
    let agent = admin.start("empty --hostname a");
    admin.wait_for_output("members", "leads");
    (admin, agent)
}

fn join_line(admin: &SiteDirectory, options: &str) -> String {
    admin.json(&format!("token create {options}"))["command"].as_str().unwrap().replace("mgmt join", "join")
}

fn lose_state(host: &SiteDirectory, agent: TestProcess) {
    assert_eq!(agent.stop(), 0);
    fs::remove_dir_all(host.path("state")).unwrap();
}

/// A new leader asks for patience.
fn repeat_until_done(host: &SiteDirectory, line: &str) {
    wait_until(line, || host.mgmt(line.split(' ')).code == 0);
}

#[test]
fn a_member_without_its_state_waits_until_it_joins_again() {
    let ((admin, _admin), host) = (start_admin(), site(USES_MESH));
    admin.ok("kv put version 7");
    // As after an upgrade, the service finds a membership without a mark.
    host.ok(&format!("{} --hostname h", join_line(&admin, "")));
    let agent = start_service(&host, "--hostname h");
    host.wait_for_file("runs", "x");
    host.wait_for_output("status --check", "2 of 2 ok");
    lose_state(&host, agent);

    let _agent = start_service(&host, "--hostname h --new-cluster");
    assert_has(&host.ends(2, "status --check").out, &[LOST, "--replace h"]);
    assert_has(&host.ends(69, "kv get version").err, &["--replace h"]);
    assert_has(&host.ends(1, "doctor").out, &["--replace h"]);
    host.ok(&format!("{} --hostname h", join_line(&admin, "--replace h")));
    host.wait_for_output("status --check", "OK: 2 of 2 ok");
    assert_eq!((&*host.read("version"), &*host.read("runs")), ("v7", "x"));
    assert_eq!(host.json("status")["changes"], 0);
}

#[test]
fn the_mark_binds_only_the_service_and_ends_with_leave() {
    let (host, options) = (site(PLAIN), "--hostname h --new-cluster");
    let agent = start_service(&host, options);
    host.wait_for_output("members", "leads");
    lose_state(&host, agent);
    let run = host.start("empty --hostname h");
    host.wait_for_output("members", "leads");
    assert_eq!(run.stop(), 0);
    let agent = start_service(&host, "--hostname h");
    host.wait_for_output("status --check", "CRITICAL: this host was a member of cluster");
    lose_state(&host, agent);
    let _other = host.agent(format!("agent --config . --prefix other {options}").split(' '));
    host.wait_for_output("members --prefix other", "leads");

    let mut agent = start_service(&host, "--hostname h");
    assert_has(&host.ends(2, "status --check").out, &[LOST]);
    // First while it waits, then as the last host.
    for _ in 0..2 {
        let mark = format!("membership{}", host.path("state").to_str().unwrap().replace('/', "-"));
        assert!(host.path(&mark).exists());
        host.ok("cluster leave --yes --hostname h");
        assert!(!host.path(&mark).exists());
        assert_eq!(agent.stop(), 0);
        agent = start_service(&host, options);
        host.wait_for_output("members", "leads");
        host.wait_for_output("status --check", "MGMT OK");
    }
    assert!(host.path("state/h/before-leave").exists() && !host.path("state/h/damaged-1").exists());
}

#[test]
fn a_second_mesh_of_a_founder_is_not_green() {
    let (first, reinstalled, member) = (site(PLAIN), site(PLAIN), site(""));
    let options = "--hostname a --new-cluster --listen 127.0.23.91:23800";
    let founder = start_service(&first, options);
    first.wait_for_output("members", "leads");
    member.ok(&format!("{} --hostname b", join_line(&first, "")));
    let _member = member.start("empty --hostname b");
    assert_eq!(founder.stop(), 0);
    let founder = start_service(&reinstalled, options);
    reinstalled.wait_for_output("status --check", "CRITICAL: this host created a new mesh, but");

    let admin = site("");
    let _admin = admin.start("empty --hostname c");
    admin.wait_for_output("members", "leads");
    reinstalled.ok("kv put k v");
    let joined = reinstalled.ends(0, &format!("{} --hostname a", join_line(&admin, "")));
    assert_has(&joined.err, &["which has no other host: 1 key"]);
    reinstalled.wait_for_output("status --check", "MGMT OK");
    repeat_until_done(&reinstalled, "cluster leave");
    assert_eq!(founder.stop(), 0);
    let _founder = start_service(&reinstalled, "--hostname a --new-cluster");
    reinstalled.wait_for_output("status --check", "WARNING: this host left cluster");
}

#[test]
fn a_starting_agent_does_not_answer_from_an_empty_store() {
    let (host, mut agent) = start_admin();
    host.ok("kv put k v");
    let address = host.json("status")["mesh"]["address"].as_str().unwrap().to_owned();
    assert_eq!(agent.stop(), 0);
    // While its port is taken, the member cannot start.
    let port = std::net::UdpSocket::bind(&address);
    agent = host.start(&format!("empty --hostname a --listen {address}"));
    host.ends(75, "kv get k");
    drop(port);
    wait_until("the key is read", || {
        let read = host.mgmt(["kv", "get", "k"]);
        assert!([0, 75].contains(&read.code), "{read:?}\n{}", agent.log());
        read.code == 0
    });
}

#[test]
fn a_renamed_host_keeps_its_site_and_hears_of_unused_labels() {
    let ((admin, _admin), host) = (start_admin(), site(PLAIN));
    let obey = format!("--obey prod:SHA256:{}@0", "ab".repeat(32));
    let first = format!("{} --hostname former-name", join_line(&admin, "--label role=web"));
    host.ok(&format!("{first} {obey}"));
    host_name::remember(&host.path("state"), "former-name").unwrap();
    let agent = start_service(&host, "");
    agent.wait_for_log("labels: role=web", 1);
    assert_eq!(host.ends(0, &first).err, "");

    let line = join_line(&admin, "--label role=db");
    let refuses_new_name = |remedy: &str| {
        assert_has(&host.ends(64, &line).err, &["--hostname former-name", remedy]);
        assert_has(&host.ends(0, &format!("{line} --hostname former-name")).err, &["(role=db) were not applied"]);
    };
    refuses_new_name("stop the agent");
    assert_eq!(agent.stop(), 0);
    refuses_new_name(&obey);
    assert_has(&host.ends(0, &format!("{line} {obey}")).err, &["role=web stay", "cluster remove former-name"]);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_host_joins_by_its_settings_once_its_name_is_free() {
    let ((admin, _admin), old, new) = (start_admin(), site(""), site(PLAIN));
    let line = join_line(&admin, "--uses 2");
    old.ok(&format!("{line} --hostname h"));
    let words: Vec<_> = line.split(' ').collect();
    let _agent = start_service(&new, &format!("--hostname h --seeds {} --token {}", words[2], words[3]));
    new.wait_for_output("status", "belongs to another peer");
    repeat_until_done(&admin, "cluster remove h");
    new.wait_for_output("members", "leads");
}

#[test]
fn a_recovery_does_not_renew_the_bootstrap_secret() {
    let host = site("\n== secret\nlong-enough-to-be-a-secret");
    host.ok("cluster init --hostname a");
    host.ok("cluster recover --yes --hostname a");
    let address = "127.0.23.92:23800";
    let _agent =
        host.start(&format!("empty --hostname a --listen {address} --seeds {address} --expect 3 --token-file secret"));
    host.wait_for_output("members", "leads");
    let roles: Vec<_> =
        host.json("token list")["tokens"].as_array().unwrap().iter().map(|it| it["role"].clone()).collect();
    assert_eq!(roles, ["master"], "only the local token");
}
