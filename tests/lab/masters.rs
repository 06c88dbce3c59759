//! Automatic choice of masters: eight hosts with five masters lose some of them.

use std::time::{Duration, Instant};

use mgmt_testkit::clients::{self, LoadProgress};
use mgmt_testkit::host_process::{HostProcesses, HostRecipe, MemberList};
use mgmt_testkit::wait::{WAIT_MAX, wait_within};
use rustix::process::Signal;

use crate::tools::requirements;
use crate::tools::slots::{HEAVY, IDLE, MEDIUM};
use crate::tools::test_mesh::{TestMesh, check_outcome, expect_success, format_times, masters_by_zone};
use crate::tools::test_size::{background_load, short_or_full};

fn start_eight_hosts() -> TestMesh {
    let mut field = TestMesh::machine();
    for number in 1..=8 {
        let zone = format!("z{}", number % 4);
        let recipe = field.local(&format!("p{number}")).with_args(&["--zone", &zone]);
        field.peers.start(recipe);
    }
    let took = field.peers.wait_until_formed(5, 3);
    requirements::print_result(&format!("eight peers at once: five masters after {:.1} s", took.as_secs_f64()));
    let spread = masters_by_zone(&field.peers.members());
    assert!(spread.len() == 4 && spread.values().all(|masters| *masters <= 2), "masters are not spread: {spread:?}");
    field.allow_test_keys();
    field
}

/// Kills some hosts, and returns the time until the next change.
fn kill_hosts(peers: &mut HostProcesses, hosts: &[String], progress: &LoadProgress) -> Duration {
    let before = Instant::now();
    hosts.iter().for_each(|host| peers.get(host).kill());
    let took = progress.wait_for_change(WAIT_MAX);
    assert!(took.is_some(), "no change after {:?} and the end of {hosts:?}\n{}", before.elapsed(), peers.describe());
    took.unwrap_or_default()
}

fn is_master(members: &MemberList, host: &str) -> bool {
    members.masters().contains(&host)
}

#[test]
fn eight_hosts_replace_lost_masters() {
    needs!(MEDIUM);
    let mut field = start_eight_hosts();
    let outcome = clients::run(&field.recipes(), background_load(4), |progress| {
        // The leader dies and returns before it is replaced.
        let leader = field.leader();
        let gap = kill_hosts(&mut field.peers, std::slice::from_ref(&leader), progress);
        requirements::print_result(&format!("leader killed: changes after {:.2} s", gap.as_secs_f64()));
        let shown_after =
            field.peers.wait_for_members(WAIT_MAX, "the dead leader is shown as such, and another leads", |members| {
                let dead = members.members.iter().find(|member| member.host == leader);
                dead.is_some_and(|dead| dead.state != "up") && members.leader.as_ref().is_some_and(|now| *now != leader)
            });
        requirements::print_result(&format!("all hosts show that {:.2} s later", shown_after.as_secs_f64()));
        field.peers.get(&leader).restart();
        field.peers.wait_until_formed(5, 3);
        // Two masters stay down: learners replace them.
        let members = field.peers.members();
        let leads = members.leader.clone().expect("the members have a leader");
        let two: Vec<String> =
            members.masters().into_iter().filter(|host| *host != leads).take(2).map(str::to_owned).collect();
        kill_hosts(&mut field.peers, &two, progress);
        let what = "two dead masters are replaced";
        let took = field.peers.wait_for_members(WAIT_MAX, what, |members| {
            members.masters().len() == 5 && two.iter().all(|host| !is_master(members, host))
        });
        requirements::print_result(&format!("two masters killed: replaced after {:.1} s", took.as_secs_f64()));
        two.iter().for_each(|host| field.peers.get(host).restart());
        field.peers.wait_until_formed(5, 3);
        // The loss of a learner has no effect on the others.
        let learner = field.peers.members().learners()[0].to_owned();
        kill_hosts(&mut field.peers, std::slice::from_ref(&learner), progress);
        field.peers.get(&learner).restart();
        field.peers.wait_until_formed(5, 3);
        progress.stop();
    });
    check_outcome("eight peers under kills", &outcome);
}

#[test]
fn with_its_real_timers_a_mesh_replaces_a_master_after_half_a_minute() {
    needs!(IDLE.long());
    let mut field = TestMesh::machine();
    for host in ["p1", "p2", "p3", "p4"] {
        field.peers.start(HostRecipe::new(&field.scratch.prefix(), host));
    }
    field.peers.wait_until_formed(3, 1);
    let members = field.peers.members();
    let lost = members.masters().into_iter().find(|host| Some(*host) != members.leader.as_deref()).unwrap();
    let start = Instant::now();
    field.peers.get(lost).kill();
    field.peers.wait_for_members(WAIT_MAX, "the learner has replaced it", |members| {
        members.masters().len() == 3 && !is_master(members, lost)
    });
    let took = start.elapsed();
    requirements::print_result(&format!("with the real timers, a master is replaced after {took:.1?}"));
    // Its silence counts from its last answer, which may have come a few seconds before the kill.
    assert!(took > Duration::from_secs(25), "a reboot would have replaced it: {took:?}");
}

#[test]
fn eight_hosts_continue_through_restarts() {
    needs!(MEDIUM);
    let mut field = start_eight_hosts();
    let outcome = clients::run(&field.recipes(), background_load(4), |progress| {
        // All hosts are killed at the same time.
        let hosts: Vec<String> = field.recipes().into_iter().map(|recipe| recipe.host).collect();
        hosts.iter().for_each(|host| field.peers.get(host).kill());
        hosts.iter().for_each(|host| field.peers.get(host).restart());
        let took = progress.wait_for_change(WAIT_MAX).expect("changes continue after a kill of all");
        requirements::print_result(&format!("all eight killed and started: changes after {:.2} s", took.as_secs_f64()));
        field.peers.wait_until_formed(5, 3);
        // Each host is stopped and started in turn.
        let mut gaps = Vec::new();
        for host in &hosts {
            assert_eq!(field.peers.get(host).stop_with(Signal::INT), 0, "{}", field.peers.get(host).log_tail());
            gaps.push(progress.wait_for_change(WAIT_MAX).expect("changes continue while one host is down"));
            field.peers.get(host).restart();
            field.peers.wait_until_formed(5, 3);
        }
        requirements::print_result(&format!("^C of each in turn, to the next change: {}", format_times(&gaps)));
        progress.stop();
    });
    check_outcome("eight peers under restarts", &outcome);
}

#[test]
fn the_ideal_size_goes_down_and_up_under_writes() {
    needs!(MEDIUM);
    let mut field = TestMesh::formed_locally(5, 5);
    let outcome = clients::run(&field.recipes(), background_load(4), |progress| {
        for size in [3, 1, 5].repeat(short_or_full(1, 2)) {
            let admin = field.admin();
            expect_success(&admin.run_command(["cluster", "size", &size.to_string()]));
            let took = field.peers.wait_until_formed(size, 5 - size);
            requirements::print_result(&format!("ideal size {size}: after {:.1} s", took.as_secs_f64()));
        }
        progress.stop();
    });
    requirements::print_result(&format!("{} operations of unknown outcome meanwhile", outcome.unknown_count()));
    check_outcome("sizes under writes", &outcome);
}

#[test]
fn twenty_join_at_once() {
    needs!(HEAVY);
    let mut field = TestMesh::formed_locally(1, 1);
    let joining = short_or_full(8, 20);
    for number in 2..=joining + 1 {
        let recipe = field.local(&format!("p{number}"));
        field.peers.start(recipe);
    }
    let took = field.peers.wait_until_formed(5, joining - 4);
    requirements::print_result(&format!("{joining} join at once: all are in after {:.1} s", took.as_secs_f64()));
}

#[test]
fn batch_runs_never_become_masters_and_leave_nothing() {
    needs!(MEDIUM);
    let mut field = TestMesh::formed_locally(1, 1);
    // Two short runs at a time, in a mesh that would like two more masters.
    let listed = field.scratch.path("listed");
    let wait = format!("{{name: wait, cmd: 'until [ -e {} ]; do sleep 0.1; done', shell: /bin/sh}}", listed.display());
    let graph = field.scratch.graph(&format!("graph: batch\nresources:\n  exec:\n  - {wait}\n"));
    for round in 0..short_or_full(3, 5) {
        let hosts = ["b1", "b2"].map(|name| format!("{name}-{}", round % 2));
        for host in &hosts {
            let mut recipe = field.local(host);
            let options = ["--converged-timeout", "2", "--zone", "z"].map(str::to_owned);
            recipe.args = options.into_iter().chain([graph.to_str().unwrap().to_owned()]).collect();
            field.peers.start(recipe);
        }
        let first = field.recipes().into_iter().find(|recipe| recipe.host == "p1").expect("it was started");
        // The runs go on until both are listed, and then for longer than a host needs to become a master.
        let ended = wait_within(WAIT_MAX, || {
            if let Some(members) = first.members() {
                assert_eq!(members.masters(), ["p1"], "a batch run is a master");
                if hosts.iter().all(|host| members.hosts().contains(&host.as_str())) && !listed.exists() {
                    std::fs::write(&listed, "").unwrap();
                }
            }
            hosts.iter().all(|host| !field.peers.get(host).is_running())
        });
        assert!(ended.is_some(), "the batch runs did not join the mesh, or did not end\n{}", field.peers.describe());
        for host in &hosts {
            assert_eq!(field.peers.get(host).wait_for_exit(), 0, "{}", field.peers.get(host).log_tail());
            field.peers.0.remove(host);
        }
        std::fs::remove_file(&listed).unwrap();
    }
    let took = field
        .peers
        .wait_for_members(WAIT_MAX, "only the long-running host is listed", |members| members.hosts() == ["p1"]);
    requirements::print_result(&format!("the batch runs have left nothing {:.1} s after the last", took.as_secs_f64()));
}
