//! Two versions of the program in one mesh, upgraded in both orders under load. The feature level rises when all hosts
//! support it. Older programs are then rejected with a reason, and lose nothing.
//!
//! The next version is this program with one more level. This test program runs it: see [`hosts_of_both_versions_join`].

use std::process::ExitCode;
use std::time::{Duration, Instant};

use mgmt::cli;
use mgmt_mesh::members::versions::SUPPORTED_LEVELS;
use mgmt_store::model::limits::LEVEL_RANGES;
use mgmt_store::model::record::FeatureLevels;
use mgmt_testkit::clients;
use mgmt_testkit::grpc::GrpcError;
use mgmt_testkit::host_process::HostRecipe;
use mgmt_testkit::process::MGMT;
use mgmt_testkit::site_operator::SiteOperator;
use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_until, wait_within};
use rustix::process::Signal;

use crate::etcd::endpoint::{self, UNAVAILABLE, when_available};
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::releases::{EarlierRelease, LAST_RELEASE, RELEASE_1, RELEASE_2, RELEASE_3, RELEASE_4};
use crate::tools::requirements::{self, Requirement};
use crate::tools::slots::MEDIUM;
use crate::tools::test_mesh::{TestMesh, check_outcome, expect_success, lab_recipe};
use crate::tools::test_size::{TIMER_DIVISOR, background_load};

/// The exit code of a program that does not support the level of the mesh.
const OUTDATED_EXIT_CODE: i32 = 76;
/// Set for this test program when it runs as a host.
const NEXT_VERSION_VARIABLE: &str = "LAB_IS_NEXT_VERSION";
const OLD: u32 = SUPPORTED_LEVELS.max;
const NEXT: u32 = OLD + 1;
/// The time from the last upgrade to the rise of the level, with the real timers.
const RISE_DELAY: Duration = Duration::from_millis(mgmt_store::state::feature_level::LEVEL_STABLE_MS);

/// The first version with today's summary of a deploy, the shorter soak, and host actions such as `recheck`.
const VERSION_0_3: [u64; 3] = [0, 3, 0];

/// The recipe of the same host with the next version.
fn next(recipe: HostRecipe) -> HostRecipe {
    let me = std::env::current_exe().unwrap();
    let words = [me.to_str().unwrap(), "rolling_upgrade::hosts_of_both_versions_join", "--exact", "--nocapture", "--"];
    HostRecipe { replacement_program: words.map(str::to_owned).to_vec(), ..recipe }.with_env(NEXT_VERSION_VARIABLE, "1")
}

/// The recipe of the same host with this version.
fn old(recipe: HostRecipe) -> HostRecipe {
    HostRecipe { program: MGMT.clone(), replacement_program: Vec::new(), ..recipe }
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
fn wait_for_level(field: &mut TestMesh, wanted: u32) {
    let waited = wait_within(WAIT_MAX, || level_of_all(field) == Some(wanted.into()));
    assert!(waited.is_some(), "the level is not {wanted}\n{}", field.peers.describe());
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
    needs!(MEDIUM);
    let words = format!("the mesh uses feature level {NEXT}, but this mgmt supports 0 to {OLD}: upgrade mgmt");
    let mut field = TestMesh::formed_locally(3, 3);
    let peers = field.recipes();
    let who = identity(&peers[2]);
    let outcome = clients::run(&peers, background_load(16), |progress| {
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
        let upgraded = Instant::now();
        restart_with_version(&mut field, "p2", next);
        wait_for_level(&mut field, NEXT);
        let rose = upgraded.elapsed();
        assert!(rose >= RISE_DELAY / *TIMER_DIVISOR, "{rose:?} after the last upgrade");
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

/// A test program can only be entered through a test, so the hosts of the next version start this one.
#[test]
fn hosts_of_both_versions_join() -> ExitCode {
    if std::env::var_os(NEXT_VERSION_VARIABLE).is_some() {
        let words = std::env::args_os().skip_while(|word| word != "--").skip(1);
        return cli::run_with_versions(FeatureLevels { max: NEXT, ..SUPPORTED_LEVELS }, words);
    }
    needs!(MEDIUM);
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
    let outcome = clients::run(&peers, background_load(16), |progress| {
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
    ExitCode::SUCCESS
}

/// Turns a recipe into one whose agent is the first release.
fn first_release() -> impl Fn(HostRecipe) -> HostRecipe {
    let program = RELEASE_1.program();
    let words = ["sh", "-c", r#"shift; exec "$0" "$@""#, &program].map(str::to_owned);
    move |recipe| HostRecipe { replacement_program: words.to_vec(), ..recipe }
}

/// The names of the hosts that are attached.
pub(crate) fn attached(peers: &[HostRecipe]) -> Vec<&str> {
    let is_attached =
        |peer: &&HostRecipe| peer.status().is_some_and(|status| status["mesh"]["feed"]["from"].is_string());
    peers.iter().filter(is_attached).map(|peer| peer.host.as_str()).collect()
}

/// Three masters and two attached hosts that obey a site. This program has made all of it, and the operator uses it too.
fn site_of_release(program: &str) -> (TestMesh, SiteOperator) {
    let mut field = TestMesh::hosts(5);
    let recipe = |field: &TestMesh, host: usize| {
        let recipe = field.remote(host).with_args(&["--listen", "0.0.0.0", "--label", &format!("name=p{host}")]);
        HostRecipe { program: program.to_owned(), ..recipe }
    };
    let founder = recipe(&field, 1);
    field.peers.start(founder.clone());
    field.peers.wait_until_formed(1, 0);
    let anna = SiteOperator::new(&field.scratch.root, "anna", &founder);
    anna.init_site();
    for (host, role) in [(2, "master"), (3, "master"), (4, "agent"), (5, "agent")] {
        let recipe = recipe(&field, host);
        recipe.run_command(anna.join_line(&format!("--role {role}"))).shows(0, &["it obeys", " prod"]);
        field.peers.start(recipe);
    }
    field.peers.wait_until_formed(3, 2);
    field.allow_test_keys();
    (field, anna)
}

/// Deploys a version with one file for each host, and checks that all hosts have it. `anna` uses this program or `release`.
#[track_caller]
fn deploy(field: &TestMesh, anna: &SiteOperator, release: &EarlierRelease, version: usize) {
    let path = field.scratch.path("deployed-{{ facts.labels.name }}");
    anna.write("site/graph.yaml", format!("resources: {{file: [{{name: it, path: {path:?}, source: it}}]}}"));
    anna.write("site/it", version.to_string());
    wait_until("all hosts obey", || anna.json("deploy status")["hosts"].as_object().unwrap().len() == 5);
    let summary = if anna.via.program == *MGMT || release.version >= VERSION_0_3 {
        format!("Deploy complete: 5 updated. All hosts run version {version}.")
    } else {
        format!("{version} is done: 5 of 5 hosts")
    };
    anna.run("deploy site --soak 1").shows(0, &[&summary]);
    for host in field.peers.0.keys() {
        assert_eq!(field.scratch.read(&format!("deployed-{host}")), version.to_string(), "{host}");
    }
}

/// Whether the current program would sign a shorter soak for later hosts.
fn offers_short_soak(anna: &SiteOperator) -> bool {
    let upgraded = SiteOperator { via: old(anna.via.clone()), ..anna.clone() };
    upgraded.json("deploy site --plan")["later_soak_ms"].is_u64()
}

/// Restarts a host, and checks that it repairs the deployed file from what the other program has stored.
fn restart_and_repair(field: &mut TestMesh, host: &str, to: impl Fn(HostRecipe) -> HostRecipe) {
    restart_with_version(field, host, to);
    let file = format!("deployed-{host}");
    let deployed = field.scratch.read(&file);
    field.scratch.write(&file, "damaged");
    field.peers.get(host).process().wait_until("it repairs its file", || field.scratch.read(&file) == deployed);
    field.peers.wait_until_formed(3, 2);
}

/// Checks that the etcd API of these hosts names the upgrade that it waits for.
fn expect_no_etcd_api(field: &TestMesh, hosts: &[usize], level: u32) {
    let words = format!("the mesh has {level}: upgrade mgmt on all hosts");
    for host in hosts {
        let refused = |result: Result<(), GrpcError>| match result.expect_err("an old host remains") {
            GrpcError::Status(UNAVAILABLE, text) if text.contains(&words) => Ok(()),
            other => Err(other),
        };
        when_available(field.network(), *host, |api| {
            refused(api.put("lab/refused", "early", 0).map(drop))?;
            refused(api.grant(60).map(drop))?;
            refused(api.get("lab/old").map(drop))
        });
    }
}

/// Checks that the etcd API of each host has the key that the earlier release wrote, and writes for the others.
fn expect_etcd_api(field: &TestMesh) {
    let get = |host, key| when_available(field.network(), host, |api| api.get(key)).kvs;
    for host in 1..=5 {
        assert_eq!(get(host, "lab/old")[0].value, "kept");
        assert_eq!(get(host, "lab/refused"), []);
        when_available(field.network(), host, |api| api.put("lab/new", &host.to_string(), 0));
        assert_eq!(get(host % 5 + 1, "lab/new")[0].value, host.to_string());
    }
}

/// Only `upgraded` and p4 run this program. `anna` uses `release`, through p1.
fn check_host_actions(release: &EarlierRelease, anna: &SiteOperator, upgraded: &str, peers: &[HostRecipe]) {
    let through = |host: &str| SiteOperator {
        via: peers.iter().find(|peer| peer.host == host).unwrap().clone(),
        home: anna.home.clone(),
    };
    if release.version >= VERSION_0_3 {
        for operator in [anna, &through(upgraded), &through("p1")] {
            operator.run("on p4,p5 -- recheck").shows(0, &["p4", "p5"]);
            operator.run("on p4,p5 -- resume --accept").shows(1, &["no held removal matches"]);
        }
        // Only an admin forwards these.
        for operator in [anna, &through("p1")] {
            operator.run("on p4,p5 -- events").shows(0, &["p4", "p5", "file[it]"]);
            operator.run("on p4,p5 -- who file[it]").shows(0, &["p4:", "p5:", "declared at graph.yaml:1"]);
        }
    } else {
        let too_old = "p5: refused: the host's mgmt is too old for this request";
        through(upgraded).run("on p4,p5 -- recheck").shows(1, &["p4: ", too_old]);
        through(upgraded).run("on p4,p5 -- resume --accept").shows(1, &["p4: no held changes", too_old]);
        through(upgraded).run("on p5 -- events").shows(1, &[too_old]);
        through("p1").run("on p4 -- who file[it]").shows(76, &["cannot forward the request", "too old", "--via"]);
    }
    for operator in [anna, &through(upgraded)] {
        operator.run("on p4,p5 -- pause").shows(0, &["paused until"]);
        operator.run("on p4,p5 -- resume").shows(0, &["resumed: everything"]);
        operator.run("on p4,p5 -- prune").shows(0, &["p4, p5: no remnants"]);
    }
}

#[test]
fn the_last_release_is_upgraded_under_load_between_deploys() {
    needs!(MEDIUM.long(), NETWORK_NEEDS, &[Requirement::Program("ssh-keygen", "openssh-client")]);
    upgrade_between_deploys(&LAST_RELEASE);
}

#[test]
#[ignore = "long: .ci/release earlier-releases"]
fn the_second_release_is_upgraded_under_load_between_deploys() {
    needs!(MEDIUM.long(), NETWORK_NEEDS, &[Requirement::Program("ssh-keygen", "openssh-client")]);
    upgrade_between_deploys(&RELEASE_2);
}

#[test]
#[ignore = "long: .ci/release earlier-releases"]
fn the_third_release_is_upgraded_under_load_between_deploys() {
    needs!(MEDIUM.long(), NETWORK_NEEDS, &[Requirement::Program("ssh-keygen", "openssh-client")]);
    upgrade_between_deploys(&RELEASE_3);
}

#[test]
#[ignore = "long: .ci/release earlier-releases"]
fn the_fourth_release_is_upgraded_under_load_between_deploys() {
    needs!(MEDIUM.long(), NETWORK_NEEDS, &[Requirement::Program("ssh-keygen", "openssh-client")]);
    upgrade_between_deploys(&RELEASE_4);
}

/// The current program refuses what the older host `p4` could not read.
fn expect_no_planned_stop_or_restart(anna: &SiteOperator) {
    let upgraded = SiteOperator { via: old(anna.via.clone()), ..anna.clone() };
    for command in ["deploy site --stop-after canary", "deploy restart nginx"] {
        upgraded.run(command).shows(76, &["nothing was changed", "not responding on p4."]);
    }
}

fn upgrade_between_deploys(release: &EarlierRelease) {
    let (mut field, mut anna) = site_of_release(&release.program());
    wait_for_level(&mut field, release.level);
    let (originals, has_etcd_api) = (field.recipes(), release.level >= LEVEL_RANGES);
    let original = |recipe: HostRecipe| originals.iter().find(|it| it.host == recipe.host).unwrap().clone();
    let with_etcd_api = |recipe| original(recipe).with_args(&["--etcd-listen", endpoint::ADDRESS]);
    let earlier = |recipe| if has_etcd_api { with_etcd_api(recipe) } else { original(recipe) };
    let current = |recipe| old(with_etcd_api(recipe));
    expect_success(&originals[0].run_command(["kv", "put", "lab/old", "kept"]));
    deploy(&field, &anna, release, 1);
    let peers: Vec<_> = field.recipes().into_iter().map(old).collect();
    wait_until("the agents are attached", || attached(&peers) == ["p4", "p5"]);
    let before: Vec<_> = peers.iter().map(identity).collect();
    let outcome = clients::run(&peers, background_load(4), |progress| {
        let restart = |field: &mut TestMesh, host: &str, to: &dyn Fn(HostRecipe) -> HostRecipe| {
            restart_and_repair(field, host, to);
            assert!(progress.wait_for_change(WAIT_MAX).is_some(), "after {host}\n{}", field.peers.describe());
        };
        // An old leader with new hosts, then a new leader with old hosts.
        let leader = field.leader();
        let follower = if leader == "p2" { "p3" } else { "p2" };
        restart(&mut field, "p4", &current);
        restart(&mut field, follower, &current);
        let admin = field.admin();
        wait_until("the new program leads", || admin.run_command(["cluster", "transfer", follower]).code == 0);
        deploy(&field, &anna, release, 2);
        if release.version >= RELEASE_4.version {
            check_host_actions(release, &anna, follower, &peers);
        }
        // The old program reads what the new one has stored.
        restart(&mut field, "p4", &earlier);
        restart(&mut field, follower, &earlier);
        for host in ["p1", "p5", "p2", "p3"] {
            restart(&mut field, host, &current);
        }
        assert_eq!(offers_short_soak(&anna), release.version >= VERSION_0_3, "p4 must be able to read the version");
        expect_no_planned_stop_or_restart(&anna);
        // One attached host holds the level back.
        delay_for(2 * RISE_DELAY / *TIMER_DIVISOR);
        wait_for_level(&mut field, release.level);
        if has_etcd_api {
            expect_etcd_api(&field);
        } else {
            expect_no_etcd_api(&field, &[1, 2, 3, 5], release.level);
        }
        restart(&mut field, "p4", &current);
        wait_for_level(&mut field, OLD);
        expect_etcd_api(&field);
        progress.stop();
    });
    check_outcome(&format!("from the release '{}'", release.name), &outcome);
    anna.via = old(anna.via);
    deploy(&field, &anna, release, 3);
    assert!(offers_short_soak(&anna));
    wait_until("the agents are attached", || attached(&peers) == ["p4", "p5"]);
    assert_eq!(peers.iter().map(identity).collect::<Vec<_>>(), before);
    let words = format!("the mesh uses feature level {OLD}, but this mgmt supports 0 to {}", release.level);
    for (host, before) in [("p3", &before[2]), ("p4", &before[3])] {
        // The way back is open unless the level has risen.
        if release.level == OLD {
            restart_and_repair(&mut field, host, earlier);
        } else {
            restart_with_version(&mut field, host, earlier);
            expect_outdated_exit(&mut field, host, before, &words);
        }
    }
}

#[test]
#[ignore = "long: .ci/release earlier-releases"]
fn the_first_release_has_its_agents_attached_after_the_upgrade() {
    needs!(MEDIUM);
    let first = first_release();
    let mut field = TestMesh::machine();
    for (host, masters, learners) in [("p1", 1, 0), ("p2", 1, 1), ("p3", 3, 0)] {
        let recipe = first(field.local(host));
        field.peers.start(recipe);
        field.peers.wait_until_formed(masters, learners);
    }
    let (token, status) = (field.token(&["--uses", "3"]), field.admin().status().unwrap());
    for host in ["a1", "a2", "a3"] {
        let recipe = lab_recipe(&field.scratch.path(host), host).with_args(&[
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
    let outcome = clients::run(&peers, background_load(4), |progress| {
        for host in ["a1", "p1", "a2", "p2", "p3", "a3"] {
            assert!(attached(&peers).is_empty(), "while {host} has the first release");
            restart_with_version(&mut field, host, old);
            field.peers.wait_until_formed(3, 3);
        }
        assert!(
            wait_within(WAIT_MAX, || attached(&peers) == ["a1", "a2", "a3"]).is_some(),
            "{}",
            field.peers.describe()
        );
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
#[ignore = "long: .ci/release earlier-releases"]
fn the_first_release_is_upgraded_in_both_orders_under_load() {
    needs!(MEDIUM);
    let first = first_release();
    for leader_first in [true, false] {
        let mut field = TestMesh::machine();
        let mut order = ["p1", "p2", "p3"];
        for host in order {
            let recipe = first(field.local(host));
            field.peers.start(recipe);
        }
        field.peers.wait_until_formed(3, 0);
        field.allow_test_keys();
        wait_for_level(&mut field, RELEASE_1.level);
        let (leader, peers) = (field.leader(), field.recipes());
        order.sort_by_key(|host| (*host == leader) != leader_first);
        let before: Vec<_> = peers.iter().map(identity).collect();
        let outcome = clients::run(&peers, background_load(16), |progress| {
            let [one, two, three] = order;
            for (host, upgrade) in [(one, true), (two, true), (one, false), (three, true), (one, true)] {
                assert_eq!(
                    level_of_all(&mut field),
                    Some(RELEASE_1.level.into()),
                    "while one host has the first release"
                );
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
