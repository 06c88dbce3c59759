//! Two versions of the program in one mesh, upgraded in both orders under load. The feature level rises when all hosts
//! support it. Older programs are then rejected with a reason, and lose nothing.
//!
//! The next version is this program with one more level. This test program runs it: see [`host_of_the_next_version`].

use std::process::ExitCode;
use std::time::Duration;

use mgmt::cli;
use mgmt::mesh::members::versions::SUPPORTED_LEVELS;
use mgmt_store::model::record::FeatureLevels;
use rustix::process::Signal;

use crate::mesh_support::clients::{self, ClientLoad};
use crate::mesh_support::host_process::HostRecipe;
use crate::mesh_support::{WAIT_MAX, wait_within};
use crate::tools::requirements::{self, Requirement};
use crate::tools::test_mesh::{TestMesh, check_outcome, expect_success};

/// The exit code of a program that does not support the level of the mesh.
const OUTDATED_EXIT_CODE: i32 = 76;
const OLD: u32 = SUPPORTED_LEVELS.max;
const NEXT: u32 = OLD + 1;
/// The time from the last upgrade to the rise of the level.
const RISE_DELAY: Duration = Duration::from_millis(mgmt_store::state::feature_level::LEVEL_STABLE_MS);

/// Not a test: the hosts of the next version run this function, each in its own process.
#[test]
fn host_of_the_next_version() -> ExitCode {
    let mut words = std::env::args_os().skip_while(|word| word != "--").skip(1).peekable();
    if words.peek().is_none() {
        return ExitCode::SUCCESS;
    }
    cli::run_with_versions(FeatureLevels { max: NEXT, ..SUPPORTED_LEVELS }, words)
}

/// The recipe of the same host with the next version.
fn next(recipe: HostRecipe) -> HostRecipe {
    let me = std::env::current_exe().unwrap();
    let words = [me.to_str().unwrap(), "rolling_upgrade::host_of_the_next_version", "--exact", "--nocapture", "--"];
    HostRecipe { replacement_program: words.map(str::to_owned).to_vec(), ..recipe }
}

/// The recipe of the same host with this version.
fn old(recipe: HostRecipe) -> HostRecipe {
    HostRecipe { replacement_program: Vec::new(), ..recipe }
}

fn level(recipe: &HostRecipe) -> Option<u64> {
    recipe.status()?["mesh"]["level"].as_u64()
}

/// The feature level of all running hosts, or `None` while they differ.
fn level_of_all(field: &mut TestMesh) -> Option<u64> {
    let mut levels: Vec<_> = field.peers.running_recipes().iter().map(level).collect();
    levels.dedup();
    if let [one] = levels[..] { one } else { None }
}

#[track_caller]
fn wait_for_level(field: &mut TestMesh, wanted: u32) -> Duration {
    let waited = wait_within(WAIT_MAX, || level_of_all(field) == Some(wanted.into()));
    waited.unwrap_or_else(|| panic!("the level is not {wanted}\n{}", field.peers.describe()))
}

/// Stops a host and starts it with another version.
#[track_caller]
fn restart_with_version(field: &mut TestMesh, host: &str, to: impl Fn(HostRecipe) -> HostRecipe) {
    let peer = field.peers.get(host);
    assert_eq!(peer.stop_with(Signal::TERM), 0, "{}", peer.log_tail());
    peer.recipe = to(peer.recipe.clone());
    peer.restart();
}

/// The identity file of a host, and the names of data that it has moved aside as damaged.
fn identity(recipe: &HostRecipe) -> (String, Vec<String>) {
    let home = std::fs::read_dir(recipe.state_dir()).unwrap();
    let aside = home.filter_map(|entry| entry.unwrap().file_name().into_string().ok());
    let mut aside: Vec<_> = aside.filter(|name| name.starts_with("damaged")).collect();
    aside.sort();
    (std::fs::read_to_string(recipe.state_dir().join("peer.toml")).unwrap(), aside)
}

/// Waits until an old program has exited, and checks its message and its state directory.
#[track_caller]
fn expect_outdated_exit(field: &mut TestMesh, host: &str, before: &(String, Vec<String>), words: &str) {
    let peer = field.peers.get(host);
    assert_eq!(peer.wait_for_exit(), OUTDATED_EXIT_CODE, "{}", peer.log_tail());
    assert!(peer.log_tail().contains(words), "{}", peer.log_tail());
    assert_eq!(identity(&peer.recipe), *before, "it has changed its identity or moved its log aside");
}

/// The number of log lines with this text.
fn log_count(log: &str, words: &str) -> usize {
    log.lines().filter(|line| line.contains(words)).count()
}

#[test]
fn an_upgrade_under_load_cannot_be_reverted() {
    needs!(&[Requirement::Root]);
    let words = format!("the mesh uses feature level {NEXT}, but this mgmt supports 0 to {OLD}: upgrade mgmt");
    let mut field = TestMesh::formed_locally(3, 3);
    let peers = field.recipes();
    let who = identity(&peers[2]);
    let outcome = clients::run(&peers, ClientLoad { clients: 16, ..ClientLoad::light() }, |progress| {
        let served = |field: &mut TestMesh, after: &str| {
            assert!(
                progress.wait_for_change(WAIT_MAX).is_some(),
                "no change after {after}\n{}",
                field.peers.describe()
            );
        };
        for (host, to) in
            [("p3", &next as &dyn Fn(HostRecipe) -> HostRecipe), ("p1", &next), ("p1", &old), ("p1", &next)]
        {
            restart_with_version(&mut field, host, to);
            field.peers.wait_until_formed(3, 0);
            served(&mut field, host);
            assert_eq!(level_of_all(&mut field), Some(OLD.into()), "while p2 is old");
        }
        // The last host is upgraded while p3 is down, so p3 does not see the level rise.
        field.peers.get("p3").kill();
        restart_with_version(&mut field, "p2", next);
        let rose = wait_for_level(&mut field, NEXT);
        assert!(rose > RISE_DELAY / 2, "{rose:?} after the last upgrade");
        requirements::print_result(&format!(
            "the level rose {:.1} s after the last of three was upgraded",
            rose.as_secs_f64()
        ));
        served(&mut field, "the rise");
        let p3 = field.peers.get("p3");
        p3.recipe = old(p3.recipe.clone());
        p3.restart();
        expect_outdated_exit(&mut field, "p3", &who, &words);
        // At the second start it knows the level before it opens anything.
        field.peers.get("p3").restart();
        expect_outdated_exit(&mut field, "p3", &who, &words);
        let log = field.peers.get("p3").log();
        assert_eq!(log_count(&log, &words), 2, "it must be logged once at each start\n{log}");
        served(&mut field, "the exit of p3");
        // The same holds for a member that goes back to the old version, and has the level only in its log.
        let two = identity(&peers[1]);
        field.peers.get("p2").kill();
        std::fs::remove_file(peers[1].state_dir().join("mesh/level")).unwrap();
        let p3 = field.peers.get("p3");
        p3.recipe = next(p3.recipe.clone());
        p3.restart();
        let p2 = field.peers.get("p2");
        p2.recipe = old(p2.recipe.clone());
        p2.restart();
        expect_outdated_exit(&mut field, "p2", &two, &words);
        let p2 = field.peers.get("p2");
        p2.recipe = next(p2.recipe.clone());
        p2.restart();
        field.peers.wait_until_formed(3, 0);
        served(&mut field, "the downgrade and the upgrade of p2");
        progress.stop();
    });
    assert_eq!((identity(&peers[2]), level_of_all(&mut field)), (who, Some(NEXT.into())), "p3 has another identity");
    check_outcome("two versions, an upgrade one by one", &outcome);
}

#[test]
fn hosts_of_both_versions_join() {
    needs!(&[Requirement::Root]);
    let mut field = TestMesh::machine();
    let recipe = field.local("p1");
    field.peers.start(recipe);
    field.peers.wait_until_formed(1, 0);
    for host in ["p2", "p3"] {
        let recipe = next(field.local(host));
        field.peers.start(recipe);
    }
    field.peers.wait_until_formed(3, 0);
    field.allow_test_keys();
    let peers = field.recipes();
    let outcome = clients::run(&peers, ClientLoad { clients: 16, ..ClientLoad::light() }, |progress| {
        let recipe = field.local("p4");
        field.peers.start(recipe);
        field.peers.wait_until_formed(3, 1);
        assert_eq!(level_of_all(&mut field), Some(OLD.into()), "two of four are old");
        // No old version is left after one upgrade and one departure.
        expect_success(&field.peers.get("p4").recipe.run_command(["cluster", "leave"]));
        assert_eq!(field.peers.get("p4").stop_with(Signal::TERM), 0);
        restart_with_version(&mut field, "p1", next);
        field.peers.0.remove("p4");
        wait_for_level(&mut field, NEXT);
        let recipe = field.local("p5");
        let late = field.peers.start(recipe);
        assert_eq!(late.wait_for_exit(), OUTDATED_EXIT_CODE, "{}", late.log_tail());
        let words = format!("uses feature level {NEXT}, but mgmt on p5 supports 0 to {OLD}: upgrade mgmt on p5");
        assert_eq!(log_count(&late.log(), &words), 1, "{}", late.log());
        late.recipe = next(late.recipe.clone());
        late.restart();
        field.peers.wait_until_formed(3, 1);
        progress.stop();
    });
    check_outcome("two versions, newcomers of both", &outcome);
}

/// Turns a recipe into one with the first release, which `.ci/upgrade` builds.
fn first_release() -> Option<impl Fn(HostRecipe) -> HostRecipe> {
    let Ok(program) = std::env::var("MGMT_FIRST_RELEASE") else {
        requirements::print_result("not run: the upgrade from the first release needs .ci/upgrade");
        return None;
    };
    let words = ["sh", "-c", r#"shift; exec "$0" "$@""#, &program].map(str::to_owned);
    Some(move |recipe| HostRecipe { replacement_program: words.to_vec(), ..recipe })
}

#[test]
fn the_first_release_has_its_agents_attached_after_the_upgrade() {
    needs!(&[Requirement::Root]);
    let Some(first) = first_release() else { return };
    let mut field = TestMesh::machine();
    for (host, masters, learners) in [("p1", 1, 0), ("p2", 1, 1), ("p3", 3, 0)] {
        let recipe = first(field.local(host));
        field.peers.start(recipe);
        field.peers.wait_until_formed(masters, learners);
    }
    let (token, status) = (field.token(&["--uses", "3"]), field.admin().status().unwrap());
    for host in ["a1", "a2", "a3"] {
        let recipe = HostRecipe::new(&field.scratch.path(host), host).with_args(&[
            "--seeds",
            status["mesh"]["address"].as_str().unwrap(),
            "--token",
            &token,
        ]);
        field.peers.start(first(recipe));
    }
    field.peers.wait_until_formed(3, 3);
    field.allow_test_keys();
    let peers = field.recipes();
    let attached = || -> Vec<_> {
        peers
            .iter()
            .filter(|peer| peer.status().is_some_and(|status| status["mesh"]["feed"]["from"].is_string()))
            .map(|peer| peer.host.as_str())
            .collect()
    };
    let outcome = clients::run(&peers, ClientLoad::light(), |progress| {
        for host in ["a1", "p1", "a2", "p2", "p3", "a3"] {
            assert!(attached().is_empty(), "while {host} has the first release");
            restart_with_version(&mut field, host, old);
            field.peers.wait_until_formed(3, 3);
        }
        assert!(wait_within(WAIT_MAX, || attached() == ["a1", "a2", "a3"]).is_some(), "{}", field.peers.describe());
        field.peers.wait_until_formed(3, 3);
        assert!(progress.wait_for_change(WAIT_MAX).is_some(), "{}", field.peers.describe());
        progress.stop();
    });
    check_outcome("from the first release, with agents in the group", &outcome);
    let before = identity(&peers[0]);
    restart_with_version(&mut field, "a1", &first);
    expect_outdated_exit(&mut field, "a1", &before, "level");
}

#[test]
fn the_first_release_is_upgraded_in_both_orders_under_load() {
    needs!(&[Requirement::Root]);
    let Some(first) = first_release() else { return };
    for leader_first in [true, false] {
        let mut field = TestMesh::machine();
        let mut order = ["p1", "p2", "p3"];
        for host in order {
            let recipe = first(field.local(host));
            field.peers.start(recipe);
        }
        field.peers.wait_until_formed(3, 0);
        field.allow_test_keys();
        wait_for_level(&mut field, 1);
        let (leader, peers) = (field.leader(), field.recipes());
        order.sort_by_key(|host| (*host == leader) != leader_first);
        let before: Vec<_> = peers.iter().map(identity).collect();
        let outcome = clients::run(&peers, ClientLoad { clients: 16, ..ClientLoad::light() }, |progress| {
            let [one, two, three] = order;
            for (host, upgrade) in [(one, true), (two, true), (one, false), (three, true), (one, true)] {
                assert_eq!(level_of_all(&mut field), Some(1), "while one host has the first release");
                restart_with_version(&mut field, host, |recipe| if upgrade { old(recipe) } else { first(recipe) });
                field.peers.wait_until_formed(3, 0);
                assert!(progress.wait_for_change(WAIT_MAX).is_some(), "after {host}\n{}", field.peers.describe());
            }
            wait_for_level(&mut field, OLD);
            restart_with_version(&mut field, "p3", &first);
            expect_outdated_exit(&mut field, "p3", &before[2], "level");
            assert!(progress.wait_for_change(WAIT_MAX).is_some(), "{}", field.peers.describe());
            progress.stop();
        });
        assert_eq!(peers.iter().map(identity).collect::<Vec<_>>(), before);
        check_outcome(&format!("from the first release, in the order {order:?}"), &outcome);
    }
}
