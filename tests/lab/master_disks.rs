//! Masters with faulty disks: full, slow, failing at a sync, wiped, or restored from an old image.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use mgmt_testkit::clients::{self, ClientLoad};
use mgmt_testkit::health_views::HealthViews;
use mgmt_testkit::host_process::HostRecipe;
use mgmt_testkit::kv_pipe::KvPipeAnswer;
use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_until, wait_within};

use crate::tools::disk::{FileSystemKind, LabDisk};
use crate::tools::requirements::{self, Requirement, XFS_NEEDS};
use crate::tools::slots::{HEAVY, LIGHT};
use crate::tools::test_mesh::{TestMesh, check_outcome, expect_success, lab_recipe};
use crate::tools::test_size::background_load;

/// The longest wait for a leader with a slow disk to hand over. It takes a minute to tell a slow disk from a short delay.
const HANDOVER_TIME_MAX: Duration = Duration::from_secs(240);
/// The duration of a sync on the slow disk.
const SLOW_SYNC_TIME: Duration = Duration::from_millis(700);

/// The size of a disk in MiB. A master needs half a GiB of free space.
const MASTER_DISK_MIB: u32 = 1_024;

/// Copies a whole directory.
fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").args([from, to]).status().unwrap();
    assert!(status.success(), "cp -a");
}

#[test]
fn a_full_disk_stops_no_mesh() {
    needs!(HEAVY, XFS_NEEDS);
    let mut field = TestMesh::machine();
    let disk = LabDisk::with_size(&field.scratch, FileSystemKind::Xfs, MASTER_DISK_MIB);
    // p1 has its state on the small disk, under the same prefix as the others.
    fs::create_dir_all(field.scratch.prefix()).unwrap();
    std::os::unix::fs::symlink(disk.path().join("p1"), field.scratch.path("state").join("p1")).unwrap();
    fs::create_dir(disk.path().join("p1")).unwrap();
    let first = field.local("p1");
    field.peers.start(first.clone());
    field.peers.wait_until_formed(1, 0);
    // While no other master can take over, writes stop.
    disk.fill();
    first.run_command(["status", "--check"]).shows(2, &["this master cannot accept writes because its disk is full"]);
    assert!(!first.run_command(["members"]).out.contains("Failure tolerance"));
    disk.free_space();
    for host in ["p2", "p3"] {
        let recipe = field.local(host);
        field.peers.start(recipe);
    }
    field.peers.wait_until_formed(3, 0);
    field.allow_test_keys();
    let outcome = clients::run(&field.recipes(), ClientLoad::light(), |progress| {
        disk.fill();
        let took = progress.wait_for_change(WAIT_MAX).expect("changes go on");
        // Enough time for more writes than the reserved space can hold.
        delay_for(Duration::from_secs(5));
        assert!(progress.wait_for_change(WAIT_MAX).is_some(), "there are no more changes\n{}", field.peers.describe());
        disk.free_space();
        let well = field.peers.wait_until_formed(3, 0);
        requirements::print_result(&format!(
            "a full disk: changes after {:.2} s; with free space all are up after {:.2} s",
            took.as_secs_f64(),
            well.as_secs_f64()
        ));
        progress.stop();
    });
    check_outcome("a full disk", &outcome);
    // The hosts must end before their disk can be unmounted.
    drop(std::mem::take(&mut field.peers));
}

#[test]
fn the_leader_is_critical_while_the_disks_of_the_other_masters_are_full() {
    needs!(LIGHT, XFS_NEEDS);
    let mut field = TestMesh::machine();
    let disk = LabDisk::with_size(&field.scratch, FileSystemKind::Xfs, MASTER_DISK_MIB);
    let leader = field.local("p1");
    field.peers.start(leader.clone());
    field.peers.wait_until_formed(1, 0);
    for host in ["p2", "p3"] {
        fs::create_dir(disk.path().join(host)).unwrap();
        std::os::unix::fs::symlink(disk.path().join(host), field.scratch.path("state").join(host)).unwrap();
        let recipe = field.local(host);
        field.peers.start(recipe);
    }
    field.peers.wait_until_formed(3, 0);
    let has_grade =
        |grade| HealthViews::on_host(|line| leader.run_command(line.split(' '))).common_grade() == Some(grade);
    disk.fill();
    wait_until("the leader names both masters", || {
        let check = leader.run_command(["status", "--check"]).out;
        ["the disk is full on", "p2", "p3"].iter().all(|text| check.contains(text)) && has_grade("CRITICAL")
    });
    disk.free_space();
    wait_until("the leader is OK", || has_grade("OK"));
    // The hosts must end before their disk can be unmounted.
    drop(std::mem::take(&mut field.peers));
}

#[test]
fn the_only_master_keeps_its_log_when_it_cannot_create_files() {
    needs!(LIGHT);
    let mut field = TestMesh::machine();
    let host = field.local("p1");
    field.peers.start(host.clone());
    field.peers.wait_until_formed(1, 0);
    expect_success(&host.run_command(["kv", "put", "lab/precious", "kept"]));
    let identity = || fs::read_to_string(host.state_dir().join("peer.toml")).unwrap();
    let before = identity();

    // Directories in place of the temporary files fail like a disk that fills up between two checks of its space.
    let obstacles = ["snapshots/new.part", "journal/new"].map(|name| host.state_dir().join(name));
    fs::create_dir_all(&obstacles[0]).unwrap();
    let mut write_until = |text: &str| {
        wait_until(text, || {
            let request = format!("PUT lab/large {}", "x".repeat(60_000));
            if let Some(mut pipe) = host.pipe() {
                let _until_refused = (0..50).all(|_| matches!(pipe.request(&request), KvPipeAnswer::Ok(_)));
            }
            field.peers.get("p1").log().contains(text)
        });
    };
    write_until("cannot write a snapshot");
    host.run_command(["status", "--check"]).shows(1, &["cannot write a snapshot"]);
    wait_until("no segment is being created", || fs::create_dir(&obstacles[1]).is_ok());
    write_until("stopped replicating");

    obstacles.iter().for_each(|path| fs::remove_dir(path).unwrap());
    wait_until("the host has recovered", || {
        host.run_command(["kv", "put", "lab/new", "1"]).code == 0 && host.run_command(["status", "--check"]).code == 0
    });
    host.run_command(["kv", "get", "lab/precious"]).shows(0, &["kept"]);
    assert_eq!(identity(), before);
}

/// Runs a host under strace. With `-D` the agent is the child, and not strace, so it ends with the test.
fn with_injection(recipe: HostRecipe, inject: &str) -> HostRecipe {
    recipe.with_launcher(&["strace", "-D", "-f", "-qq", "-o", "/dev/null", "-e", "trace=fdatasync", "-e", inject])
}

#[test]
fn a_slow_disk_delays_no_write_and_loses_leadership() {
    needs!(LIGHT.long(), &[Requirement::Strace]);
    let mut field = TestMesh::machine();
    // Each sync takes as long as on the slowest disk of a permitted leader.
    let inject = "inject=fdatasync:delay_exit=700000:when=60+";
    let slow = with_injection(field.local("p1"), inject);
    field.peers.start(slow);
    field.peers.wait_until_formed(1, 0);
    for host in ["p2", "p3"] {
        let recipe = field.local(host);
        field.peers.start(recipe);
    }
    field.peers.wait_until_formed(3, 0);
    field.allow_test_keys();
    let leads = |field: &mut TestMesh| field.leader() == "p1";
    let outcome = clients::run(&field.recipes(), background_load(4), |progress| {
        let start = Instant::now();
        assert!(
            wait_within(HANDOVER_TIME_MAX, || !leads(&mut field)).is_some(),
            "it still leads\n{}",
            field.peers.describe()
        );
        let led = start.elapsed();
        // If the others waited for the slow disk, no write at all could be faster than its sync.
        let mut pipe = field.local("p2").pipe().expect("it runs");
        let mut change = Duration::MAX;
        wait_until("a write is faster than the slow disk", || {
            let begun = Instant::now();
            let answer = pipe.request("PUT lab/quick x");
            change = begun.elapsed();
            matches!(answer, KvPipeAnswer::Ok(_)) && change < SLOW_SYNC_TIME
        });
        requirements::print_result(&format!(
            "a slow disk (0.7 s a sync): led for {led:.0?}; then {change:.1?} a change"
        ));
        progress.stop();
    });
    check_outcome("a slow disk", &outcome);
    field.peers.wait_until_formed(3, 0);
}

#[test]
fn a_master_whose_syncs_keep_failing_stops_and_keeps_its_log() {
    needs!(LIGHT, &[Requirement::Strace]);
    let mut field = TestMesh::machine();
    for host in ["p1", "p2"] {
        let recipe = field.local(host);
        field.peers.start(recipe);
    }
    // After the first 59 syncs, every sync fails.
    let inject = "inject=fdatasync:error=EIO:when=60+";
    let third = with_injection(field.local("p3"), inject);
    field.peers.start(third);
    field.peers.wait_until_formed(3, 0);
    field.allow_test_keys();
    let outcome = clients::run(&field.recipes(), background_load(4), |progress| {
        let sick = field.local("p3");
        let stopped = wait_within(WAIT_MAX, || {
            let status = sick.status();
            status.is_some_and(|status| status["mesh"]["stage"].as_str().is_some_and(|stage| stage != "member"))
        });
        assert!(stopped.is_some(), "it is still a member after a failed sync\n{}", field.peers.describe());
        assert!(progress.wait_for_change(WAIT_MAX).is_some(), "there are no more changes\n{}", field.peers.describe());
        progress.stop();
    });
    check_outcome("a failed sync", &outcome);
    assert!(!field.local("p3").state_dir().join("damaged-1").exists(), "{}", field.peers.describe());
    let peer = field.peers.get("p3");
    assert!(peer.is_running(), "the agent must continue without the mesh:\n{}", peer.log_tail());
}

/// The files of a master's membership: deleting or replacing them makes it lose its log and identity.
fn membership_files(recipe: &HostRecipe) -> Vec<std::path::PathBuf> {
    ["journal", "snapshots", "peer.toml"].map(|name| recipe.state_dir().join(name)).to_vec()
}

#[test]
fn a_wiped_master_returns_with_a_new_id() {
    needs!(LIGHT);
    let mut field = TestMesh::formed_locally(3, 3);
    let outcome = clients::run(&field.recipes(), background_load(4), |progress| {
        for round in 0..3 {
            let leader = field.leader();
            let host =
                field.recipes().into_iter().find(|recipe| (recipe.host == leader) == (round == 1)).expect("three");
            let who = || fs::read_to_string(host.state_dir().join("peer.toml"));
            let former = who().expect("it is a member");
            field.peers.get(&host.host).kill();
            for path in membership_files(&host) {
                // Snapshots are missing if the log was short.
                if path.is_dir() {
                    fs::remove_dir_all(&path).unwrap();
                } else if path.exists() {
                    fs::remove_file(&path).unwrap();
                }
            }
            field.peers.get(&host.host).restart();
            assert!(
                progress.wait_for_change(WAIT_MAX).is_some(),
                "there are no more changes\n{}",
                field.peers.describe()
            );
            let back = Instant::now();
            // The old member still counts until the change of masters is complete. Another one must not fail before
            // that.
            wait_until("it is a master with a new identity", || {
                let mesh = host.status().map(|status| status["mesh"].clone()).unwrap_or_default();
                let votes = mesh["role"] == "master" && mesh["changing"] == false;
                votes && who().is_ok_and(|now| now != former)
            });
            let took = back.elapsed();
            let who = if round == 1 { "leader" } else { "follower" };
            requirements::print_result(&format!("a wiped {who}: a master again after {:.1} s", took.as_secs_f64()));
        }
        progress.stop();
    });
    check_outcome("wiped masters", &outcome);
}

#[test]
fn an_old_disk_image_does_not_vote() {
    needs!(LIGHT);
    let mut field = TestMesh::formed_locally(3, 3);
    let leader = field.leader();
    let host = field.recipes().into_iter().find(|recipe| recipe.host != leader).expect("three");
    let (home, image) = (host.state_dir(), field.scratch.path("image"));
    field.peers.get(&host.host).kill();
    copy(&home, &image);
    field.peers.get(&host.host).restart();
    field.peers.wait_until_formed(3, 0);
    let outcome = clients::run(&field.recipes(), background_load(4), |progress| {
        let revision = || host.status().and_then(|status| status["mesh"]["revision"].as_u64());
        let first = revision().expect("it runs");
        wait_until("the host is far ahead of its image", || revision().is_some_and(|now| now > first + 50));
        // The image is restored while another host is down. Only the restored one could then complete a quorum.
        field.peers.get(&host.host).kill();
        fs::remove_dir_all(&home).unwrap();
        copy(&image, &home);
        field.peers.get(&host.host).restart();
        assert!(progress.wait_for_change(WAIT_MAX).is_some(), "there are no more changes\n{}", field.peers.describe());
        let took = field.peers.wait_until_formed(3, 0);
        requirements::print_result(&format!("an old disk image: all are up after {:.1} s", took.as_secs_f64()));
        progress.stop();
    });
    check_outcome("an old disk image", &outcome);
}

#[test]
fn a_second_host_of_the_same_name_is_refused() {
    needs!(LIGHT);
    let mut field = TestMesh::formed_locally(3, 3);
    // On the same machine the lock prevents it, from another machine the member list.
    let twice = field.local("p2").run_command(["run", "empty"]);
    assert_eq!(twice.code, 75, "{twice:?}");
    let other = lab_recipe(&field.scratch.path("elsewhere"), "p2");
    let address = field.peers.members().members[0].address.clone();
    let token = field.token(&["--role", "agent"]);
    let joined = other.run_command(["join", "--seeds", &address, "--patience", "3", &token]);
    assert!(joined.code != 0 && joined.err.contains("p2"), "{joined:?}");
    expect_success(&field.local("p2").run_command(["status"]));
    field.peers.wait_until_formed(3, 0);
}
