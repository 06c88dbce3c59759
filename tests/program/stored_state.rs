//! What the first release has stored opens whole. What a later release has stored is refused and left untouched.
//!
//! `golden/state-v1.tar.xz` is a mesh of the hosts a, b and c, with a backup and their graphs. Never replace it.


use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use mgmt_testkit::wait::{WAIT_MAX, wait_within};
use mgmt_testkit::host_process::{HostProcesses, HostRecipe};
use mgmt_consensus::pki::token::JoinToken;
use serde_json::json;
use tempfile::TempDir;


fn unpack() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let archive = include_bytes!("../golden/state-v1.tar.xz").as_slice();
    tar::Archive::new(lzma_rust2::XzReader::new(archive, true)).unpack(directory.path()).unwrap();
    directory
}

fn check_data(host: &HostRecipe) {
    let get = |key: &str| host.run_command(["kv", "get", "--latest", key]).out.trim_end().to_owned();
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
    let (before, mut hosts) = (identities(), HostProcesses::default());
    for host in [&a, &b, &c] {
        hosts.start(host.clone());
    }
    hosts.wait_until_formed(3, 0);
    check_data(&c);
    wait_within(WAIT_MAX, || c.status().unwrap()["mesh"]["level"].as_u64() > Some(1)).expect("the level rises");
    assert_eq!(identities(), before);
}

#[test]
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
