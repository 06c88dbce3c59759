//! Two versions of the program in one mesh, upgraded in both orders under load. The feature level rises when all hosts
//! support it. Older programs are then rejected with a reason, and lose nothing.
//!
//! The next version is this program with one more level. This test program runs it: see [`hosts_of_both_versions_join`].

use std::process::ExitCode;
use std::time::{Duration, Instant};

use mgmt::cli;
use mgmt_mesh::members::versions::SUPPORTED_LEVELS;
use mgmt_store::model::record::FeatureLevels;
use mgmt_testkit::clients;
use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::host_process::{HostProcesses, HostRecipe};
use mgmt_testkit::process::MGMT;
use mgmt_testkit::site_operator::SiteOperator;
use mgmt_testkit::wait::{WAIT_MAX, wait_until, wait_within};
use rustix::process::Signal;

use crate::etcd::endpoint::{self, when_available};
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::releases::last_release;
use crate::tools::requirements::{self, Requirement};
use crate::tools::slots::{LIGHT, MEDIUM};
use crate::tools::test_mesh::{TestMesh, check_outcome, expect_success};
use crate::tools::test_size::{TIMER_DIVISOR, background_load};

/// The exit code of a program that does not support the level of the mesh.
const OUTDATED_EXIT_CODE: i32 = 76;
/// Set for this test program when it runs as a host.
const NEXT_VERSION_VARIABLE: &str = "LAB_IS_NEXT_VERSION";
const OLD: u32 = SUPPORTED_LEVELS.max;
const NEXT: u32 = OLD + 1;
/// The time from the last upgrade to the rise of the level, with the real timers.
const RISE_DELAY: Duration = Duration::from_millis(mgmt_store::state::feature_level::LEVEL_STABLE_MS);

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

/// Deploys a version with one file for each host, and checks that all hosts have it.
#[track_caller]
fn deploy(field: &TestMesh, anna: &SiteOperator, version: usize) {
    let path = field.scratch.path("deployed-{{ facts.labels.name }}");
    anna.write("site/graph.yaml", format!("resources: {{file: [{{name: it, path: {path:?}, source: it}}]}}"));
    anna.write("site/it", version.to_string());
    wait_until("all hosts obey", || anna.json("deploy status")["hosts"].as_object().unwrap().len() == 5);
    let summary = format!("Deploy complete: 5 updated. All hosts run version {version}.");
    anna.run("deploy site --soak 1").shows(0, &[&summary]);
    for host in field.peers.0.keys() {
        assert_eq!(field.scratch.read(&format!("deployed-{host}")), version.to_string(), "{host}");
    }
}

/// Upgrades a host, and checks that it repairs the deployed file from what the last release stored.
fn upgrade_and_repair(field: &mut TestMesh, host: &str) {
    restart_with_version(field, host, |recipe| old(recipe).with_args(&["--etcd-listen", endpoint::ADDRESS]));
    let file = format!("deployed-{host}");
    let deployed = field.scratch.read(&file);
    field.scratch.write(&file, "damaged");
    field.peers.get(host).process().wait_until("it repairs its file", || field.scratch.read(&file) == deployed);
    field.peers.wait_until_formed(3, 2);
}

/// Checks that the etcd API of each host has the key that the earlier release wrote, and writes for the others.
fn expect_etcd_api(field: &TestMesh) {
    let get = |host, key| when_available(field.network(), host, |api| api.get(key)).kvs;
    for host in 1..=5 {
        assert_eq!(get(host, "lab/old")[0].value, "kept");
        when_available(field.network(), host, |api| api.put("lab/new", &host.to_string(), 0));
        assert_eq!(get(host % 5 + 1, "lab/new")[0].value, host.to_string());
    }
}

/// Checks the views and actions of a mesh in which p4 runs this program, and p5 the last release.
fn check_host_actions(anna: &SiteOperator) {
    wait_until("all hosts are OK", || anna.run("status --check --fleet").code == 0);
    anna.run("on p4,p5 -- status").shows(0, &["p4: converged", "p5: converged", "health OK"]);
    anna.run("on p4,p5 -- recheck").shows(0, &["p4", "p5"]);
    anna.run("on p4,p5 -- resume --accept").shows(1, &["no held"]);
    anna.run("on p4,p5 -- pause").shows(0, &["paused until"]);
    anna.run("on p4,p5 -- resume").shows(0, &["resumed: everything"]);
    anna.run("on p4,p5 -- prune").shows(0, &["p4, p5: no remnants"]);
    // Only an admin forwards these.
    if anna.via.host == "p1" {
        anna.run("on p4,p5 -- events").shows(0, &["p4", "p5", "file[it]"]);
        anna.run("on p4,p5 -- who file[it]").shows(0, &["p4:", "p5:", "declared at graph.yaml:1"]);
    }
}

/// Checks that hosts of both releases plan alike, so that they form one group with one diff.
fn check_plan(anna: &SiteOperator) {
    anna.write("site/it", "planned");
    anna.run("deploy site --plan").shows(0, &["5 hosts (p1, p2, p3, p4, p5): 1 change each"]);
    assert!(anna.json("deploy site --plan")["later_soak_ms"].is_u64());
}

#[test]
fn the_last_release_is_upgraded_under_load_between_deploys() {
    needs!(MEDIUM.long(), NETWORK_NEEDS, &[Requirement::Program("ssh-keygen", "openssh-client")]);
    let (mut field, anna) = site_of_release(&last_release());
    let originals = field.recipes();
    let workstation = |via: HostRecipe| SiteOperator { via, ..anna.clone() };
    let (old_anna, new_anna) = (&anna, &workstation(old(anna.via.clone())));
    expect_success(&originals[0].run_command(["kv", "put", "lab/old", "kept"]));
    deploy(&field, old_anna, 1);
    let peers: Vec<_> = field.recipes().into_iter().map(old).collect();
    wait_until("the agents are attached", || attached(&peers) == ["p4", "p5"]);
    let before: Vec<_> = peers.iter().map(identity).collect();
    let outcome = clients::run(&peers, background_load(4), |progress| {
        let upgrade = |field: &mut TestMesh, host: &str| {
            upgrade_and_repair(field, host);
            assert!(progress.wait_for_change(WAIT_MAX).is_some(), "after {host}\n{}", field.peers.describe());
        };
        let lead = |leader: &str| {
            wait_until("the leader changes", || originals[0].run_command(["cluster", "transfer", leader]).code == 0);
        };
        upgrade(&mut field, "p4");
        upgrade(&mut field, "p2");
        // Each workstation deploys with a leader of each release.
        for (leader, first_version) in [("p3", 2), ("p2", 4)] {
            lead(leader);
            deploy(&field, old_anna, first_version);
            deploy(&field, new_anna, first_version + 1);
        }
        // Each workstation also goes through an upgraded agent.
        for operator in [old_anna, new_anna, &workstation(originals[1].clone()), &workstation(peers[1].clone())] {
            check_host_actions(operator);
            check_plan(operator);
        }
        for host in ["p1", "p5", "p3"] {
            upgrade(&mut field, host);
        }
        wait_for_level(&mut field, OLD);
        expect_etcd_api(&field);
        progress.stop();
    });
    check_outcome("from the last release", &outcome);
    deploy(&field, old_anna, 6);
    deploy(&field, new_anna, 7);
    wait_until("the agents are attached", || attached(&peers) == ["p4", "p5"]);
    assert_eq!(peers.iter().map(identity).collect::<Vec<_>>(), before);
}

#[test]
fn a_site_is_handed_to_an_agent_of_the_other_release() {
    needs!(LIGHT);
    for (agent_program, command_program) in [(last_release(), MGMT.clone()), (MGMT.clone(), last_release())] {
        let bench = ProgramDirectory::new();
        let host = |program| HostRecipe { program, ..HostRecipe::new(&bench.path("state"), "solo") };
        let (mut agent, operator) = (host(agent_program), host(command_program));
        bench.write("etc/agent.yaml", "{}");
        agent.run_command = "agent".to_owned();
        agent.args = vec!["--config".to_owned(), bench.path("etc/agent.yaml").display().to_string()];
        let mut agents = HostProcesses::default();
        agents.start(agent).process().wait_until("the agent answers", || operator.status().is_some());
        let apply = |content: &str, more: &str| {
            let file = format!("{{path: {:?}, content: {content}}}", bench.path("motd"));
            bench.write("site/graph.yaml", format!("resources: {{file: [{file}], {more}}}"));
            operator.run_command(["apply", bench.path("site").to_str().unwrap(), "--agent", "--yes", "--rollback"])
        };
        apply("one", "").expect_code(0);
        apply("two", "").expect_code(0);
        apply("broken", "exec: [{name: bad, cmd: 'false'}]").shows(1, &["Rolled back to version 2"]);
        assert_eq!(bench.read("motd"), "two");
        operator.run_command(["rollback", "--yes"]).expect_code(0);
        assert_eq!(bench.read("motd"), "one");
        operator.run_command(["status", "--check"]).expect_code(0);
    }
}
