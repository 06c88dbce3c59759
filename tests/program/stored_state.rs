//! What earlier releases have stored opens whole. What a later release has stored is refused and left untouched.
//!
//! tests/golden/README.md describes the stored meshes.

mod archives;
mod upgrade_hold;

use std::collections::BTreeMap;
use std::fs;
use std::net::UdpSocket;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_agent::service::limits::RetentionLimits;
use mgmt_consensus::pki::token::JoinToken;
use mgmt_mesh::members::versions::SUPPORTED_LEVELS;
use mgmt_testkit::host_process::{HostProcesses, HostRecipe};
use mgmt_testkit::wait::{WAIT_MAX, wait_until, wait_until_within};
use serde_json::{Value, json};
use tempfile::TempDir;

use archives::SiteMesh;

/// What differs between the stored meshes that obey a site.
struct StoredSite {
    format_version: u32,
    /// The last entry in the history of host a, and its hash.
    history_head: (u32, &'static str),
    /// The number of resources of each host. A label gives a host one more.
    vertices: [u32; 4],
    version_messages: &'static [&'static str],
    backup_summary: [&'static str; 2],
}

const FORMAT_2: StoredSite = StoredSite {
    format_version: 2,
    history_head: (18, "92f9f12ba4688d00fd344a4f29f2ab492229ff88f2ea5618fcf1126ac66819eb"),
    vertices: [4, 4, 4, 5],
    version_messages: &["first", "second"],
    backup_summary: ["intact: revision 151", "keys: 60"],
};

const FORMAT_3: StoredSite = StoredSite {
    format_version: 3,
    history_head: (24, "c816f257e4a32d72c7975027941e48ec3ca6f291488e8a15ed13a5cbb3175552"),
    vertices: [9, 10, 9, 10],
    version_messages: &["first", "second", "third"],
    backup_summary: ["intact: revision 171", "keys: 61"],
};

const FORMAT_4: StoredSite = StoredSite {
    format_version: 4,
    history_head: (24, "c36fe87ba5ef4945931960560987daff57bfefff3b96af11adc0bb4102088c53"),
    backup_summary: ["intact: revision 172", "keys: 62"],
    ..FORMAT_3
};

const FORMAT_5: StoredSite = StoredSite {
    format_version: 5,
    history_head: (24, "009e3fccaa809b6380515f36a146b29e215153debbae6cdb18ed0f067ded60a1"),
    backup_summary: ["intact: revision 169", "keys: 62"],
    ..FORMAT_3
};

const FORMAT_6: StoredSite = StoredSite {
    format_version: 6,
    history_head: (24, "45fc2b1b53e3a7ca8463f6e61c3c4b56616bd8234d2c42f24b9abbb6993603bb"),
    backup_summary: ["intact: revision 166", "keys: 62"],
    ..FORMAT_3
};

/// Waits until the stored addresses of these hosts are free, and keeps other tests from them until the result is
/// dropped. Two copies of a mesh have the same addresses and keys, and would take each other's hosts for their own.
///
/// The lock is an abstract socket: like the ports, it is shared by all users and checkouts, and ends with its process.
fn reserve_addresses(hosts: &[HostRecipe]) -> UnixListener {
    let stored = |host: &HostRecipe| fs::read_to_string(host.state_dir().join("mesh/port")).unwrap();
    let addresses: Vec<String> = hosts.iter().map(stored).collect();
    let name = SocketAddr::from_abstract_name(format!("mgmt tests {}", addresses[0])).unwrap();
    let mut lock = None;
    wait_until_within(10 * WAIT_MAX, "other tests are done with this mesh", || {
        lock = UnixListener::bind_addr(&name).ok();
        lock.is_some()
    });
    for address in addresses {
        wait_until(&format!("no other program uses UDP {address}"), || UdpSocket::bind(&address).is_ok());
    }
    lock.unwrap()
}

fn unpack() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    archives::unpack("state-v1.tar.xz", directory.path());
    directory
}

/// One linearizable read brings the copy of a host up to date. It needs a leader, which a busy machine may lose.
fn wait_until_current(host: &HostRecipe) {
    wait_until("a key can be read", || host.run_command(["kv", "get", "--latest", "app/k60"]).code == 0);
}

fn wait_for_latest_level(host: &HostRecipe) {
    let level = || host.status().and_then(|status| status["mesh"]["level"].as_u64());
    wait_until("the level rises", || level() == Some(SUPPORTED_LEVELS.max.into()));
}

fn check_data(host: &HostRecipe) {
    wait_until_current(host);
    let get = |key: &str| host.run_command(["kv", "get", key]).expect_code(0).out.trim_end().to_owned();
    assert_eq!(get("app/greeting"), "hello");
    for number in 1..=60 {
        assert_eq!(get(&format!("app/k{number}")), format!("value-{number}"));
    }
    let keys = host.run_command(["kv", "list", "app/"]).out;
    assert_eq!(keys.lines().filter(|line| line.starts_with("app/") && !line.contains("leased")).count(), 62, "{keys}");
    assert_eq!(host.query_json(&["exports"]).unwrap()["exports"].as_array().unwrap().len(), 4);
    assert_eq!(host.query_json(&["cluster", "size"]).unwrap()["ideal"], 3);
    assert_eq!(host.query_json(&["cluster", "rules"]).unwrap()["rules"], json!([{"hosts": "*", "prefix": "app/"}]));
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_mesh_of_the_first_release_opens_whole() {
    let directory = unpack();
    let [a, b, c] = ["a", "b", "c"].map(|host| HostRecipe::new(&directory.path().join("p"), host));
    let graph = directory.path().join("a.yaml");
    let text = fs::read_to_string(&graph).unwrap().replace("/tmp/golden", directory.path().to_str().unwrap());
    fs::write(&graph, text).unwrap();
    fs::create_dir_all(directory.path().join("work/a")).unwrap();
    fs::write(directory.path().join("work/own.txt"), "own of a\n").unwrap();
    let plan = a.run_command(["plan", graph.to_str().unwrap()]);
    assert!(["shared-b@b", "shared-c@c", "exec[owed]"].iter().all(|name| plan.out.contains(name)), "{plan:?}");

    let identities = || [&a, &b, &c].map(|host| fs::read(host.state_dir().join("peer.toml")).unwrap());
    let before = identities();
    let _addresses = reserve_addresses(&[a.clone(), b.clone(), c.clone()]);
    let mut hosts = HostProcesses::default();
    for host in [&a, &b, &c] {
        hosts.start(host.clone());
    }
    hosts.wait_until_formed(3, 0);
    check_data(&c);
    wait_for_latest_level(&c);
    assert_eq!(identities(), before);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_backup_of_the_first_release_is_restored() {
    let directory = unpack();
    let (host, backup) = (HostRecipe::new(&directory.path().join("new"), "n"), directory.path().join("backup"));
    assert_eq!(host.run_command(["cluster", "init"]).code, 0);
    assert_eq!(host.run_command(["snapshot", "restore", backup.to_str().unwrap()]).code, 0);
    let mut hosts = HostProcesses::default();
    hosts.start(host.clone());
    hosts.wait_until_formed(1, 0);
    check_data(&host);
    fs::write(&backup, "{\"mgmt\":\"backup\",\"version\":2}\n").unwrap();
    assert_eq!(host.run_plain_command(["snapshot", "inspect", backup.to_str().unwrap()]).code, 76);
}

/// The list that a command prints with `--json`, reduced to one field of each item.
fn column(host: &HostRecipe, command: &[&str], list: &str, pointer: &str) -> Value {
    let answer = host.run_command(command.iter().chain(&["--json"])).expect_code(0).out;
    let answer: Value = serde_json::from_str(&answer).unwrap();
    answer[list].as_array().unwrap().iter().map(|item| item.pointer(pointer).cloned()).collect()
}

fn check_keys_and_rule(host: &HostRecipe) {
    wait_until_current(host);
    let mut keys: Vec<String> = (1..=60).map(|number| format!("app/k{number}")).collect();
    keys.sort();
    let values: Vec<String> = keys.iter().map(|key| key.replace("app/k", "value-")).collect();
    assert_eq!(column(host, &["kv", "list", "app/"], "keys", "/key"), json!(keys));
    assert_eq!(column(host, &["kv", "list", "app/"], "keys", "/value"), json!(values));
    assert_eq!(host.query_json(&["cluster", "rules"]).unwrap()["rules"], json!([{"hosts": "d", "prefix": "app/"}]));
}

/// With `--noop`, because the site writes to a fixed path. tests/lab/stored_state.rs lets it write.
fn start_agents(mesh: &SiteMesh) -> HostProcesses {
    let mut hosts = HostProcesses::default();
    for agent in &mesh.agents {
        // The stored settings may name the port of a real etcd.
        hosts.start(agent.clone().with_args(&["--noop", "--etcd-listen", "127.0.0.1:0"]));
    }
    hosts.wait_until_formed(3, 1);
    hosts
}

/// Applies a graph that writes the secret of the version that this host has stored, and returns what it wrote.
fn open_secret(mesh: &SiteMesh, host: &HostRecipe) -> String {
    let folder = mesh.root.join(format!("secret-of-{}", host.host));
    fs::create_dir(&folder).unwrap();
    fs::copy(host.state_dir().join("deploy/site/secrets.yaml.age"), folder.join("secrets.yaml.age")).unwrap();
    let graph = json!({
        "values": {"password": null},
        "layers": [{"file": "secrets.yaml.age"}],
        "resources": {"file": [{"path": folder.join("password"), "content": "{{ password }}", "mode": "0600"}]},
    });
    let graph_file = folder.join("graph.yaml");
    fs::write(&graph_file, graph.to_string()).unwrap();
    let key = mesh.root.join(format!("etc/{}/hostkey", host.host));
    let apply = ["apply", graph_file.to_str().unwrap(), "--host-key", key.to_str().unwrap()];
    HostRecipe::new(&folder.join("state"), &host.host).run_command(apply).expect_code(0);
    fs::read_to_string(folder.join("password")).unwrap()
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_mesh_of_format_2_opens_whole() {
    check_site_mesh(&FORMAT_2);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_mesh_of_format_3_opens_whole() {
    check_site_mesh(&FORMAT_3);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_mesh_of_format_4_opens_whole() {
    check_site_mesh(&FORMAT_4);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_mesh_of_format_5_opens_whole() {
    check_site_mesh(&FORMAT_5);
}

#[test]
fn a_mesh_of_format_6_opens_whole() {
    check_site_mesh(&FORMAT_6);
}

/// Even `undo --list` deletes expired versions of files, and the stored ones are older than the default limit of a week.
fn keep_old_versions(host: &HostRecipe) {
    let mut limits = RetentionLimits::default();
    limits.undo.days = 100 * 365;
    fs::write(host.state_dir().join("limits"), json!(limits).to_string()).unwrap();
}

fn check_site_mesh(stored: &StoredSite) {
    let directory = tempfile::tempdir().unwrap();
    let mesh = SiteMesh::unpack(stored.format_version, directory.path());
    // The path is signed, so it cannot be changed.
    let files = format!("/tmp/mgmt-golden-v{}/files", stored.format_version);
    let [a, _, _, d] = &mesh.agents;
    // Before the agents start, because they remove old entries of the history and old versions of files.
    let (last, hash) = stored.history_head;
    let verified = a.run_command(["audit", "verify", "--head", &format!("{last}:{hash}")]);
    verified.shows(0, &["intact", &format!("entries 1 to {last}")]);
    keep_old_versions(a);
    let undo = ["undo", &format!("{files}/a/greeting"), "--list"];
    assert_eq!(column(a, &undo, "versions", "/bytes"), json!([15, 11]));

    let _addresses = reserve_addresses(&mesh.agents);
    let _hosts = start_agents(&mesh);
    check_keys_and_rule(d);
    wait_until("the rule lets d write", || d.run_command(["kv", "put", "app/new", "x"]).code == 0);
    for (host, vertices) in mesh.agents.iter().zip(stored.vertices) {
        wait_until(&format!("{} runs version 2 with {vertices} resources", host.host), || {
            host.status().is_some_and(|status| status["deploy"]["runs"] == 2 && status["graph"]["vertices"] == vertices)
        });
        assert_eq!(open_secret(&mesh, host), "golden-secret");
    }
    assert_eq!(column(a, &["deploy", "list"], "versions", "/manifest/message"), json!(stored.version_messages));
    let who = ["who", &format!("{files}/a/peers")];
    assert_eq!(column(a, &who, "pauses", "/message"), json!(["golden"]));
    wait_for_latest_level(d);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_mesh_with_a_site_opens_after_its_certificates_have_expired() {
    const DAY: Duration = Duration::from_hours(24);
    let directory = tempfile::tempdir().unwrap();
    let mesh = SiteMesh::unpack(FORMAT_2.format_version, directory.path());
    for (host, days) in [("a", 400), ("b", 400), ("c", 400), ("d", 100)] {
        mesh.reissue_certificate(host, days * DAY);
    }
    let _addresses = reserve_addresses(&mesh.agents);
    let _hosts = start_agents(&mesh);
    check_keys_and_rule(&mesh.agents[3]);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_backup_of_format_2_is_restored() {
    check_site_backup(&FORMAT_2);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_backup_of_format_3_is_restored() {
    check_site_backup(&FORMAT_3);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_backup_of_format_4_is_restored() {
    check_site_backup(&FORMAT_4);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_backup_of_format_5_is_restored() {
    check_site_backup(&FORMAT_5);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_backup_of_format_6_is_restored() {
    check_site_backup(&FORMAT_6);
}

fn check_site_backup(stored: &StoredSite) {
    let directory = tempfile::tempdir().unwrap();
    let backup = SiteMesh::unpack(stored.format_version, directory.path()).root.join("backup");
    let backup = backup.to_str().unwrap();
    let host = HostRecipe::new(&directory.path().join("new"), "n");
    host.run_plain_command(["snapshot", "inspect", backup]).shows(0, &stored.backup_summary);
    host.run_command(["cluster", "init"]).expect_code(0);
    host.run_command(["snapshot", "restore", backup]).expect_code(0);
    let mut hosts = HostProcesses::default();
    hosts.start(host.clone());
    hosts.wait_until_formed(1, 0);
    check_keys_and_rule(&host);
}

fn checksums(directory: &Path) -> BTreeMap<PathBuf, u32> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let of = |path: PathBuf| match path.is_dir() {
        true => checksums(&path),
        false => [(path.clone(), crc32c::crc32c(&fs::read(path).unwrap()))].into(),
    };
    paths.filter(|path| !path.ends_with("lock") && !path.ends_with("control.sock")).flat_map(of).collect()
}

#[test]
fn newer_formats_are_refused_and_left_untouched() {
    let directory = unpack();
    let host = HostRecipe::new(&directory.path().join("p"), "a");
    let state = host.state_dir();
    let mut journal = fs::read(state.join("journal/0000")).unwrap();
    journal[8] = 2;
    let checksum = crc32c::crc32c(&journal[..56]);
    journal[56..60].copy_from_slice(&checksum.to_le_bytes());
    let header = b"mgmtsnap\x02\0\0\0\0\0\0\0";
    let snapshot = [&header[..], &crc32c::crc32c(header).to_le_bytes(), &[0; 64]].concat();
    fs::create_dir(state.join("snapshots")).unwrap();
    let token = JoinToken::generate(mgmt_consensus::ClusterId(1), [0; 32]).unwrap().to_string();
    let all: [&[&str]; 4] = [
        &["run", "empty"],
        &["join", "--seeds", "127.0.0.1:1", &token],
        &["cluster", "recover", "--yes"],
        &["cluster", "init"],
    ];
    for (name, bytes, commands) in [
        ("journal/0000", journal, &all[..]),
        ("snapshots/00000000000000000009-00000000000000000001.snapshot", snapshot, &all),
        ("mesh/addresses.json", br#"{"v":2}"#.to_vec(), &all),
        ("mesh/removed.json", br#"{"v":2}"#.to_vec(), &all),
        ("mesh/etcd.json", br#"{"v":2}"#.to_vec(), &all),
        ("mesh/level", b"99".to_vec(), &all),
        ("collected", br#"{"v":2}"#.to_vec(), &all[..1]),
    ] {
        let path = state.join(name);
        let original = fs::read(&path);
        fs::write(&path, bytes).unwrap();
        let before = checksums(&state);
        for command in commands {
            let ended = host.run_command(*command);
            assert!(ended.code == 76 && ended.err.contains("its data is unchanged"), "{name}: {command:?}: {ended:?}");
        }
        assert_eq!(checksums(&state), before, "{name}");
        original.map_or_else(|_| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
    }
}
