//! What an operator does after a loss, with real processes on loopback. Each host has a prefix of its own.

use std::fs;
use std::process::Command;

use mgmt_base::time::unix_ms;
use mgmt_mesh::credentials::member_credentials::{MemberCredentials, load_ca};
use mgmt_mesh::state_dir::MeshStateDir;
use mgmt_testkit::host_process::{HostProcesses, HostRecipe};
use mgmt_testkit::process::ProgramOutput;
use mgmt_testkit::wait::{WAIT_MAX, wait_within};
use rustix::process::Signal;
use serde_json::Value;

struct RepairSite {
    hosts: HostProcesses,
    directory: tempfile::TempDir,
}

impl RepairSite {
    fn empty() -> Self {
        Self { hosts: HostProcesses::default(), directory: tempfile::tempdir().unwrap() }
    }

    /// The founder `a`, and hosts with the role master.
    fn formed(others: &[&str]) -> Self {
        let mut site = Self::empty();
        site.start("a", &["empty"]);
        site.hosts.wait_until_formed(1, 0);
        for host in others {
            let line = site.join_line("a", "--role master --uses 2");
            let words: Vec<_> = line.split(' ').collect();
            site.start(host, &["empty", "--seeds", words[2], "--token", words[3]]);
        }
        site.hosts.wait_until_formed(1 + others.len() / 2 * 2, others.len() % 2);
        site.wait("the masters are settled", |site| site.mesh("a")["changing"] == false);
        site
    }

    fn host(&self, name: &str) -> HostRecipe {
        HostRecipe::new(&self.directory.path().join(name), name)
    }

    fn start(&mut self, name: &str, args: &[&str]) {
        self.hosts.start(HostRecipe { args: Vec::new(), ..self.host(name) }.with_args(args));
        self.wait("the agent runs", |site| site.host(name).status().is_some());
    }

    fn run(&self, name: &str, line: &str) -> ProgramOutput {
        self.host(name).run_command(line.split_whitespace())
    }

    /// Runs a command that must succeed, again while it says so by its exit code.
    #[track_caller]
    fn ok(&self, name: &str, line: &str) -> String {
        let mut ended = self.run(name, line);
        wait_within(WAIT_MAX, || {
            ended.code != 75 || {
                ended = self.run(name, line);
                false
            }
        });
        assert_eq!(
            ended.code,
            0,
            "{name}: {line}: {ended:?}\n{}",
            self.hosts.0.values().map(|host| host.log_tail() + "\n\n").collect::<String>()
        );
        ended.out + &ended.err
    }

    fn join_line(&self, admin: &str, options: &str) -> String {
        let token: Value = serde_json::from_str(&self.ok(admin, &format!("token create --json {options}"))).unwrap();
        token["command"].as_str().unwrap().replace("mgmt join", "join")
    }

    fn mesh(&self, name: &str) -> Value {
        self.host(name).query_json(&["status", "--local"]).map_or(Value::Null, |status| status["mesh"].clone())
    }

    #[track_caller]
    fn wait(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        assert!(wait_within(WAIT_MAX, || condition(self)).is_some(), "not in time: {what}\n{}", self.hosts.describe());
    }

    #[track_caller]
    fn wait_for_output(&mut self, name: &str, line: &str, text: &str) {
        self.wait(text, |site| site.run(name, line).out.contains(text));
    }

    /// Starts a host that exports a key, and collects all keys into a purged directory.
    fn start_collector(&mut self, name: &str) {
        let keys = self.directory.path().join(format!("{name}.keys"));
        let text = format!(
            "graph: g\nresources:\n  file:\n  - {{name: keys, path: {0}/, state: exists, recurse: true, purge: true}}\n  \
             - {{name: '@@key', path: /x/{name}.pub, state: exists, content: key}}\ncollect:\n- {{kind: file, pattern: {0}/}}\n",
            keys.display()
        );
        let graph = keys.with_extension("yaml");
        fs::write(&graph, text).unwrap();
        self.start(name, &[graph.to_str().unwrap()]);
        self.wait("a mesh", |site| site.mesh(name)["quorum"] == true);
    }

    fn has_key(&self, name: &str, of: &str) -> bool {
        self.directory.path().join(format!("{name}.keys/{of}.pub")).exists()
    }
}

fn printed_join(output: &str) -> String {
    output.lines().find_map(|line| line.strip_prefix("  mgmt ")).unwrap_or_else(|| panic!("{output}")).to_owned()
}

#[test]
fn a_host_without_its_state_purges_nothing_until_an_admin_allows_it() {
    let mut site = RepairSite::empty();
    site.start_collector("a");
    site.start_collector("b");
    site.ok("b", &site.join_line("a", ""));
    site.wait("b has the key of a", |site| site.has_key("b", "a"));
    assert_eq!(site.run("b", "exports --none").code, 77);
    site.hosts.get("b").kill();
    fs::remove_dir_all(site.host("b").prefix).unwrap();
    // The second start resumes the mesh that the first one has founded.
    for _ in 0..2 {
        site.hosts.get("b").kill();
        site.hosts.get("b").restart();
        site.wait("its purge waits in its own mesh", |site| {
            let status = site.host("b").status().unwrap_or_default();
            status["exchange"]["live"] == true
                && status["converged"] == true
                && status["exchange"]["purges_waiting"][0] == "file[keys]"
        });
        assert!(site.has_key("b", "a"));
    }
    assert!(site.hosts.get("b").log().contains(r#"would currently delete 1 of the entries: ["a.pub"]"#));
    site.ok("b", "exports --none");
    site.wait("the purge runs", |site| !site.has_key("b", "a"));
}

#[test]
fn the_export_of_a_member_beats_that_of_a_removed_host() {
    let mut site = RepairSite::empty();
    site.start_collector("a");
    for host in ["web1", "web2"] {
        let graph = site.directory.path().join(format!("{host}.yaml"));
        fs::write(
            &graph,
            "resources: {file: [{name: '@@key', path: /x/shop.pub, state: exists, content: '{{ host }}'}]}",
        )
        .unwrap();
        site.ok(host, &site.join_line("a", ""));
        site.start(host, &[graph.to_str().unwrap()]);
    }
    let copy = site.directory.path().join("a.keys/shop.pub");
    let is_of = |host: &str| fs::read_to_string(&copy).is_ok_and(|text| text == host);
    site.wait_for_output("a", "exports", "a skips file[key] of web2");
    site.wait("the first name wins", |_| is_of("web1"));
    site.ok("a", "cluster remove web1");
    site.wait("the member wins", |_| is_of("web2"));
    // A run without the mesh has only the cache.
    site.hosts.get("a").stop_with(rustix::process::Signal::TERM);
    fs::remove_file(&copy).unwrap();
    site.ok("a", &format!("apply {}/a.yaml", site.directory.path().display()));
    assert!(is_of("web2"));
}

#[test]
fn a_host_moves_to_another_mesh_with_what_it_has_collected() {
    let mut site = RepairSite::empty();
    for host in ["a", "b", "x"] {
        site.start_collector(host);
    }
    site.ok("b", &site.join_line("a", ""));
    site.wait("both have both keys", |site| site.has_key("b", "a") && site.has_key("a", "b"));
    let revoked = site.join_line("x", "");
    site.ok("x", &format!("token revoke {}", revoked.rsplit(' ').next().unwrap()));
    assert_eq!(site.run("b", &revoked).code, 77);
    assert_eq!(site.mesh("b")["cluster"], site.mesh("a")["cluster"], "a bad token changes nothing");
    let refused = site.run("a", &site.join_line("x", ""));
    assert!(refused.code == 75 && refused.err.contains("a is the only master"), "{refused:?}");
    site.ok("b", &site.join_line("x", ""));
    site.wait("b exchanges keys with x", |site| site.has_key("b", "x") && site.has_key("x", "b"));
    assert!(site.has_key("b", "a") && site.host("b").state_dir().join("before-join-1/peer.toml").exists());
    assert!(site.ok("a", "cluster remove b").contains("1 export; withdraw with `mgmt exports --forget b`"));
    site.wait_for_output("a", "exports", "b (gone)");
    let removed = site.ok("x", "cluster remove b* --forget-exports");
    assert!(removed.contains("the export file[key] of b") && removed.contains("withdrew 1 export from b"), "{removed}");
    site.wait("x drops the key of b", |site| !site.has_key("x", "b"));
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_master_and_its_clone_are_critical_until_one_is_off() {
    const CLONE: &str = "one is a clone of the other";
    let mut site = RepairSite::formed(&["b", "c"]);
    let (original, prefix) = (site.host("c"), site.directory.path().join("clone"));
    let address = site.mesh("c")["address"].as_str().unwrap().to_owned();
    let listen = format!("127.0.0.2:{}", address.rsplit(':').next().unwrap());
    site.hosts.get("c").signal(Signal::STOP);
    assert!(Command::new("cp").arg("-aT").args([&original.prefix, &prefix]).status().unwrap().success());
    site.hosts.get("c").signal(Signal::CONT);
    let clone = HostRecipe { args: Vec::new(), prefix, ..site.host("c") }.with_args(&["empty", "--listen", &listen]);
    let _running = clone.clone().start();
    for host in [&original, &clone] {
        site.wait("the check names the clone", |_| {
            let check = host.run_command(["status", "--check"]);
            check.code == 2 && check.out.contains(CLONE)
        });
        site.wait("the doctor names the clone", |_| host.run_command(["doctor"]).out.contains(CLONE));
    }
    // What remains is a host with an older disk and a new address.
    site.hosts.get("c").kill();
    site.wait("the alarm ends", |_| clone.run_command(["status", "--check"]).code == 0);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_removed_host_learns_it_and_needs_a_fresh_token() {
    let mut site = RepairSite::formed(&["b"]);
    site.wait_for_output("a", "events --local", "host[b]: joined");
    site.ok("a", "cluster remove b");
    site.wait_for_output("a", "events --local", "host[b]: removed");
    site.wait_for_output("b", "members", "b was removed from the mesh");
    for _ in 0..2 {
        site.wait_for_output("b", "doctor", "b was removed from the mesh");
        assert!(!site.run("b", "doctor").out.contains("recover"));
        site.wait_for_output("b", "status --check", "CRITICAL: b was removed from the mesh");
        let put = site.run("b", "kv put k v");
        assert!(put.code == 69 && put.err.contains("b was removed from the mesh"), "{put:?}");
        // The token in its flags has a use left.
        for host in ["a", "b"] {
            site.hosts.get(host).stop_with(Signal::TERM);
            site.hosts.get(host).restart();
        }
    }
    site.wait("a leads", |site| site.mesh("a")["quorum"] == true);
    let token = site.join_line("a", "").rsplit(' ').next().unwrap().to_owned();
    let b = site.hosts.get("b");
    b.kill();
    *b.recipe.args.last_mut().unwrap() = token;
    b.restart();
    site.hosts.wait_until_formed(1, 1);
}

#[test]
#[ignore = "slow: .ci/run"]
fn most_masters_replace_the_only_admin_and_its_certificate_authority() {
    let mut site = RepairSite::formed(&["b", "c"]);
    site.wait_for_output("b", "doctor", "only one admin: a");
    let peer = site.mesh("b")["peer"].clone();
    site.hosts.get("a").kill();
    site.wait_for_output("b", "doctor", "1 of 3 hosts down since");
    site.wait_for_output("b", "doctor", "failure tolerance: 0 masters");
    assert_eq!(site.run("b", "token create").code, 77);
    let term = site.mesh("b")["term"].take();
    for (master, host) in [("b", "b"), ("b", "b"), ("c", "c")] {
        assert!(site.ok(master, &format!("cluster grant-admin {host}")).contains("the same command on 1 more of"));
    }
    let mut granted = site.ok("c", "cluster grant-admin b");
    if granted.contains("the same command on 1 more of") {
        // A busy machine can cause an election, and a new leader does not know the earlier approvals.
        assert_ne!(site.mesh("b")["term"], term, "the approval of b is lost: {granted}");
        granted = site.ok("b", "cluster grant-admin b");
    }
    site.ok("b", &printed_join(&granted));
    assert_eq!((&site.mesh("b")["may"], &site.mesh("b")["peer"]), (&"admin".into(), &peer));
    site.wait("the dead master is named", |site| {
        site.run("b", "cluster rotate-ca").err.contains("master a has not saved")
    });
    assert!(site.ok("b", "cluster remove a").contains("rotate-ca"));
    site.ok("b", "cluster rotate-ca");
    site.ok("d", &site.join_line("b", "--role master"));
    site.start("d", &["empty"]);
    site.hosts.wait_until_formed(3, 0);
}

#[test]
fn an_agent_without_a_mesh_joins_and_a_clone_gets_its_own_key() {
    let mut site = RepairSite::formed(&[]);
    let created = site.run("a", "token create");
    assert!(
        created.err.contains("mgmt join --seeds 127.0.0.1:") && !created.err.contains(created.out.trim()),
        "{created:?}"
    );
    let graph = site.directory.path().join("plain.yaml");
    fs::write(&graph, "graph: g\nresources:\n  noop:\n  - {name: x}\n").unwrap();
    site.start("b", &[graph.to_str().unwrap()]);
    site.ok("b", &site.join_line("a", ""));
    let peer = site.mesh("b")["peer"].clone();
    site.hosts.get("b").kill();
    site.ok("b", &site.join_line("a", "--replace b"));
    site.hosts.get("b").restart();
    site.hosts.wait_until_formed(1, 1);
    assert_ne!(site.mesh("b")["peer"], peer);
    // The only master would end its mesh by replacing itself.
    site.ok("a", &site.join_line("a", "--role admin --replace a"));
    site.hosts.wait_until_formed(1, 1);
}

#[test]
#[ignore = "slow: .ci/run"]
fn certificates_from_the_future_are_replaced_and_a_token_replaces_an_ended_one() {
    let mut site = RepairSite::formed(&["b"]);
    let open = |site: &RepairSite, host| MeshStateDir::open(&site.host(host).state_dir()).unwrap();
    let load = |site: &RepairSite, host| MemberCredentials::load(&open(site, host)).unwrap().unwrap();
    let ca = load_ca(&open(&site, "a"), &load(&site, "a")).unwrap().unwrap();
    for (host, days) in [("a", 365), ("b", 365), ("b", -365)] {
        site.hosts.get(host).kill();
        let (old, time_s) = (load(&site, host), (unix_ms() / 1000).saturating_add_signed(days * 86_400));
        let certificate = ca.issue(&old.claims().unwrap(), &old.key.public_key(), time_s).unwrap();
        MemberCredentials { certificate, ..old }.save(&open(&site, host)).unwrap();
        site.hosts.get(host).restart();
        if days < 0 {
            site.wait_for_output(host, "status", "join again with a token");
            site.ok(host, &site.join_line("a", ""));
        }
        site.wait("a valid certificate", |site| load(site, host).certificate.is_valid_at(unix_ms() / 1000));
        site.hosts.wait_until_formed(1, 1);
    }
}

/// Gives a stopped host a valid snapshot in which the next entry of the log is another command.
async fn falsify_store(state_dir: &std::path::Path) {
    use mgmt_consensus::log_store::{LogStoreOptions, index::memory::MemoryIndexOpener};
    use mgmt_consensus::{
        StateMachine as _, disk::files::FsDisk, platform::NativePlatform, replica::recover::salvage_state,
        snapshots::SnapshotStore, types::SnapshotMeta,
    };
    use mgmt_store::command::{Command, Origin, StoreRequest};
    use mgmt_store::{CommandBody, HostName, Key, PeerRole, StoreMachine};

    let (disk, options) =
        (FsDisk::open(state_dir).unwrap(), LogStoreOptions::new(std::sync::Arc::new(MemoryIndexOpener)));
    let mut state = salvage_state::<NativePlatform, _>(disk.clone(), options, StoreMachine::new()).await.unwrap();
    let mut next = state.last.unwrap();
    next.index += 1;
    let origin = Origin { host: HostName::parse("b").unwrap(), peer: state.identity.peer, role: PeerRole::Agent };
    let body = CommandBody::Put { key: Key::parse("m/false/b").unwrap(), value: Vec::new().into(), lease: None };
    let command = Command { origin, at_ms: 0, request: StoreRequest { idempotency_key: None, body } };
    state.machine.apply(next.index, &command.encode()).unwrap();
    let meta = SnapshotMeta { last_log_id: Some(next), last_membership: state.membership };
    SnapshotStore::<NativePlatform>::new(disk).write(meta, state.machine.freeze()).await.unwrap();
}

#[tokio::test]
#[ignore = "slow: .ci/run"]
async fn a_store_that_differs_is_given_up() {
    let mut site = RepairSite::formed(&["b"]);
    let id = site.mesh("b")["raft_id"].as_u64();
    site.hosts.get("b").stop_with(Signal::TERM);
    site.ok("a", "kv put one 1");
    falsify_store(&site.host("b").state_dir()).await;
    site.hosts.get("b").restart();
    site.wait("b returns under a new id", |site| site.mesh("b")["raft_id"].as_u64() > id);
    assert!(site.hosts.get("b").log().contains("its store differs from those of most masters"));
}

#[test]
fn no_damaged_file_keeps_a_host_with_a_token_out() {
    let mut site = RepairSite::formed(&[]);
    site.ok("b", &site.join_line("a", ""));
    let state_dir = site.host("b").state_dir();
    let damage = |file| fs::write(state_dir.join(file), b"\xff junk").unwrap();
    damage("mesh/level");
    assert!(site.run("b", &site.join_line("a", "")).err.contains("--replace b"), "its agent could not start");
    for file in ["mesh/level", "peer.toml", "mesh/key.pem", "mesh/used-tokens"] {
        damage(file);
        site.ok("b", &site.join_line("a", "--replace b"));
    }
    damage("mesh/seeds");
    site.start("b", &["empty"]);
    site.hosts.wait_until_formed(1, 1);
}
