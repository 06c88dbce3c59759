//! Tables of decisions; announcement files that are valid, stale or wrong; many hosts that start at once.

use std::assert_matches;
use std::fmt::Write as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::sync::Barrier;

use expect_test::expect;
use rustix::fs::{CWD, FileType, Mode, mknodat};

use mgmt_consensus::identity::{PeerIdentity, render};
use mgmt_consensus::{ClusterId, Incarnation, PeerId};

use super::*;

fn announcement(host: &str, cluster: u128, token: bool) -> Announcement {
    Announcement {
        cluster: ClusterId(cluster),
        peer: PeerId(7),
        host: host.to_owned(),
        address: "127.0.0.1:6468".parse().unwrap(),
        pid: 42,
        token: token.then(|| "mgt1_secret".to_owned()),
    }
}

fn prefix() -> (tempfile::TempDir, LocalDiscovery) {
    let prefix = tempfile::tempdir().unwrap();
    let local = LocalDiscovery::open(prefix.path()).unwrap();
    (prefix, local)
}

fn member(prefix: &Path, host: &str, cluster: u128) {
    let identity = PeerIdentity {
        cluster: ClusterId(cluster),
        peer: PeerId(1),
        incarnation: Incarnation(1),
        raft: Some(1),
        host: host.to_owned(),
    };
    std::fs::create_dir_all(prefix.join(host)).unwrap();
    std::fs::write(prefix.join(host).join(FILE), render(&identity)).unwrap();
}

#[test]
fn decisions_of_a_host_without_seeds() {
    let stopped_host =
        |host: &str, cluster| HostWithIdentity { host: host.to_owned(), cluster: Some(ClusterId(cluster)) };
    let many = (0..8).map(|n| stopped_host(&format!("s{n}"), 1)).collect::<Vec<_>>();
    let cases = [
        ("no other host", vec![], vec![], false),
        ("no other host, new cluster", vec![], vec![], true),
        ("one runs", vec![announcement("a", 1, true)], vec![stopped_host("a", 1)], false),
        ("one runs, new cluster", vec![announcement("a", 1, true)], vec![stopped_host("a", 1)], true),
        ("one has a token", vec![announcement("a", 1, false), announcement("b", 1, true)], vec![], false),
        ("none has a token", vec![announcement("a", 1, false)], vec![], false),
        ("two clusters", vec![announcement("a", 1, true), announcement("b", 2, false)], vec![], false),
        ("one runs, another is stopped", vec![announcement("a", 1, true)], vec![stopped_host("b", 2)], false),
        ("one is stopped", vec![], vec![stopped_host("a", 1)], false),
        ("many are stopped", vec![], many, false),
        ("one is stopped, new cluster", vec![], vec![stopped_host("a", 1)], true),
        (
            "this host is a member",
            vec![announcement("a", 2, true)],
            vec![stopped_host("a", 2), stopped_host("me", 1)],
            true,
        ),
        ("an earlier process of this host", vec![announcement("me", 2, true)], vec![], false),
    ];
    let mut output = String::new();
    for (name, running, with_identity, new_cluster) in cases {
        let decision =
            match decide_discovery(&LocalHosts { own_name: "me".to_owned(), running, with_identity, new_cluster }) {
                DiscoveryDecision::Resume => "resume".to_owned(),
                DiscoveryDecision::CreateMesh => "found".to_owned(),
                DiscoveryDecision::Join(other) => format!("join {}", other.host),
                DiscoveryDecision::Wait { why } => format!("wait: {why}"),
                DiscoveryDecision::Refuse(why) => format!("refuse: {why}"),
            };
        writeln!(output, "{name}: {decision}").unwrap();
    }
    expect![[r#"
        no other host: found
        no other host, new cluster: found
        one runs: join a
        one runs, new cluster: join a
        one has a token: join b
        none has a token: wait: no running host under this prefix (a) announces a token: join with --seeds and --token (create one with `mgmt token create`)
        two clusters: refuse: hosts of different clusters run under this prefix: a of cluster 00000000000000000000000000000001; b of cluster 00000000000000000000000000000002. Stop those of one cluster, use another --prefix, or choose a cluster with --seeds and --token
        one runs, another is stopped: join a
        one is stopped: wait: waiting for a member of the mesh under this prefix (a): start `mgmt run --hostname a`, or create another mesh with --new-cluster
        many are stopped: wait: waiting for a member of the mesh under this prefix (s0, s1, s2, s3, s4 and 3 more): start `mgmt run --hostname s0` or `mgmt run --hostname s1` or `mgmt run --hostname s2` or `mgmt run --hostname s3` or `mgmt run --hostname s4`, or create another mesh with --new-cluster
        one is stopped, new cluster: found
        this host is a member: resume
        an earlier process of this host: found
    "#]].assert_eq(&output);
}

#[test]
fn an_announcement_is_one_line_and_hides_its_token_from_logs() {
    let line = announcement("web-1.example", 0xab, true);
    expect![[r#"
        {"v":1,"cluster":"000000000000000000000000000000ab","peer":"00000000000000000000000000000007","host":"web-1.example","address":"127.0.0.1:6468","pid":42,"token":"mgt1_secret"}
    "#]].assert_eq(&line.render());
    assert_eq!(Announcement::parse(&line.render()), Ok(line.clone()));
    assert!(!format!("{line:?}").contains("secret"), "{line:?}");
}

#[test]
fn running_hosts_are_listed_and_stale_files_are_removed() {
    let (prefix, local) = prefix();
    assert_eq!(local.running_hosts().unwrap(), []);
    let mut a = local.announce(&announcement("a", 1, false)).unwrap();
    let b = local.announce(&announcement("b", 1, true)).unwrap();
    let host_names = || local.running_hosts().unwrap().into_iter().map(|other| other.host).collect::<Vec<_>>();
    assert_eq!(host_names(), ["a", "b"]);
    a.update(&announcement("a", 1, true)).unwrap();
    assert!(local.running_hosts().unwrap()[0].token.is_some());
    assert!(a.update(&announcement("c", 1, true)).is_err());
    let path = prefix.path().join(".local/a");
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    drop(a);
    assert_eq!(host_names(), ["b"]);
    assert!(!path.exists());
    // After a kill the file remains, but its lock is gone.
    std::fs::copy(prefix.path().join(".local/b"), &path).unwrap();
    std::fs::write(prefix.path().join(".local/.a.new"), "half").unwrap();
    assert_eq!(host_names(), ["b"]);
    assert!(!path.exists(), "the stale file was not removed");
    drop(b);
    assert_eq!(host_names(), Vec::<String>::new());
    local.announce(&announcement("a", 1, true)).unwrap();
}

#[test]
fn an_ended_process_keeps_the_announcement_of_its_successor() {
    let (_prefix, local) = prefix();
    let first = local.announce(&announcement("a", 1, false)).unwrap();
    let _second = local.announce(&announcement("a", 2, false)).unwrap();
    drop(first);
    assert_eq!(local.running_hosts().unwrap()[0].cluster, ClusterId(2));
}

#[test]
fn invalid_announcements_are_ignored() {
    let (prefix, local) = prefix();
    let directory = prefix.path().join(".local");
    let valid = announcement("a", 1, true).render();
    let mut locks = Vec::new();
    let mut write_locked = |name: &str, text: &[u8]| {
        let path = directory.join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        let file = File::open(path).unwrap();
        flock(&file, FlockOperation::NonBlockingLockExclusive).unwrap();
        locks.push(file);
    };
    write_locked("other", valid.as_bytes());
    write_locked("long", &vec![b' '; 1 << 20]);
    write_locked("noutf", &[0xff; 100]);
    write_locked("nojson", b"{");
    write_locked("nested", "[".repeat(4000).as_bytes());
    write_locked("version", valid.replace("\"v\":1", "\"v\":2").as_bytes());
    write_locked("number", valid.replace("0001\"", "000g\"").as_bytes());
    write_locked("address", valid.replace(":6468", ":0").as_bytes());
    write_locked("open", valid.replace("\"a\"", "\"open\"").as_bytes());
    std::fs::set_permissions(directory.join("open"), std::fs::Permissions::from_mode(0o644)).unwrap();
    write_locked("Not a host", valid.as_bytes());
    symlink("other", directory.join("link")).unwrap();
    mknodat(CWD, directory.join("pipe"), FileType::Fifo, Mode::from_raw_mode(0o600), 0).unwrap();
    std::fs::create_dir(directory.join("folder")).unwrap();
    write_locked("a", valid.as_bytes());
    let hosts: Vec<_> = local.running_hosts().unwrap().into_iter().map(|other| other.host).collect();
    assert_eq!(hosts, ["a"]);
}

#[test]
fn a_directory_that_others_can_access_is_refused() {
    let (prefix, local) = prefix();
    let directory = prefix.path().join(".local");
    std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(0o755)).unwrap();
    let error = LocalDiscovery::open(prefix.path()).unwrap_err().to_string();
    assert!(error.contains("chmod 700"), "{error}");
    assert!(local.running_hosts().is_err(), "a later change of the mode must be noticed");
    assert!(local.try_bootstrap_lock().is_err());
    std::fs::remove_dir(&directory).unwrap();
    assert!(LocalDiscovery::open_existing(prefix.path()).unwrap().is_none());
    let target = prefix.path().join("elsewhere");
    create_private_directory(target.clone()).unwrap();
    symlink(&target, &directory).unwrap();
    assert!(LocalDiscovery::open(prefix.path()).is_err(), "a symlink must not be followed");
}

#[test]
fn hosts_with_a_damaged_identity_are_listed() {
    let (prefix, local) = prefix();
    member(prefix.path(), "b", 9);
    member(prefix.path(), "damaged", 9);
    std::fs::write(prefix.path().join("damaged").join(FILE), "?").unwrap();
    std::fs::create_dir(prefix.path().join("empty")).unwrap();
    std::fs::write(prefix.path().join("file"), "").unwrap();
    let found = local.hosts_with_identity().unwrap();
    let stopped_host = |host: &str, cluster| HostWithIdentity { host: host.to_owned(), cluster };
    assert_eq!(found, [stopped_host("b", Some(ClusterId(9))), stopped_host("damaged", None)]);
}

fn discover(local: &LocalDiscovery, own_name: &str) -> DiscoveryResult {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(local.discover(own_name, false, |_| {})).unwrap()
}

/// Founds or joins like a real process, and returns the cluster.
fn found_or_join(prefix: &Path, host: &str, cluster: u128) -> (ClusterId, AnnouncementGuard) {
    let local = LocalDiscovery::open(prefix).unwrap();
    match discover(&local, host) {
        DiscoveryResult::CreateMesh(bootstrap_lock) => {
            member(prefix, host, cluster);
            let guard = local.announce(&announcement(host, cluster, true)).unwrap();
            drop(bootstrap_lock);
            (ClusterId(cluster), guard)
        }
        DiscoveryResult::Join(other) => {
            member(prefix, host, other.cluster.0);
            (other.cluster, local.announce(&announcement(host, other.cluster.0, true)).unwrap())
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn eight_hosts_that_start_together_found_one_cluster() {
    for _ in 0..20 {
        let prefix = tempfile::tempdir().unwrap();
        let barrier = Barrier::new(8);
        // Announcements are kept until all have met: a host that leaves earlier would change what the others find.
        let results: Vec<_> = std::thread::scope(|scope| {
            let threads = (0..8).map(|n| {
                let (prefix, barrier) = (prefix.path(), &barrier);
                scope.spawn(move || {
                    barrier.wait();
                    found_or_join(prefix, &format!("h{n}"), 100 + n)
                })
            });
            let threads: Vec<_> = threads.collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        let clusters: BTreeSet<_> = results.iter().map(|(cluster, _)| *cluster).collect();
        assert_eq!(clusters.len(), 1, "{clusters:?}");
        assert_eq!(LocalDiscovery::open(prefix.path()).unwrap().running_hosts().unwrap().len(), 8);
    }
}

#[test]
fn a_host_that_waits_joins_the_first_running_member() {
    let (prefix, local) = prefix();
    member(prefix.path(), "a", 5);
    let mut reasons = Vec::new();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let result = runtime.block_on(async {
        let mut guard = None;
        let discovery = local.discover("b", false, |why| {
            reasons.push(why.to_owned());
            guard = Some(local.announce(&announcement("a", 5, true)).unwrap());
        });
        discovery.await.unwrap()
    });
    assert_matches!(result, DiscoveryResult::Join(other) if other.cluster == ClusterId(5));
    assert_eq!(reasons.len(), 1, "{reasons:?}");
    assert_matches!(discover(&local, "a"), DiscoveryResult::Resume);
}
