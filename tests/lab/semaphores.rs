//! A host that holds a cluster semaphore dies or is suspended. The next host gets it when the lease has expired, not
//! before. Holders on hosts of the last release exclude those on this one.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::process::{MGMT, TestProcess, run_to_end};
use mgmt_testkit::wait::{WAIT_MAX, wait_within};
use rustix::process::Signal;

use crate::tools::releases::last_release;
use crate::tools::requirements;
use crate::tools::slots::IDLE;
use crate::tools::test_mesh::TestMesh;

/// The shortest time until the lease of a dead host expires. Its last renewal may have been a third of the lease time earlier.
const EXPIRY_TIME_MIN: Duration = Duration::from_secs(5);

/// Three hosts with a command that needs an exclusive semaphore. It runs while the file `hold-HOST` exists.
struct SemaphoreHosts {
    field: TestMesh,
    log: PathBuf,
}

impl SemaphoreHosts {
    fn new() -> Self {
        let mut field = TestMesh::machine();
        let root = field.scratch.path("");
        let log = root.join("turns");
        for host in ["a", "b", "c"] {
            let (shown, log) = (root.display(), log.display());
            let graph = format!(
                "graph: {host}\nresources:\n  exec:\n  - name: turn\n    shell: /bin/sh\n    \
                 watchfiles: [{shown}/turn-{host}]\n    \
                 cmd: echo begin {host} $MGMT_FENCE >> {log}; while [ -e {shown}/hold-{host} ]; do sleep 0.02; done; \
                 echo end {host} >> {log}\n    meta: {{sema: ['cluster/turn:1']}}\n"
            );
            let graph = field.scratch.replace(&format!("{host}.yaml"), &graph);
            let mut recipe = field.local(host).with_args(&["--zone", "here"]);
            recipe.args[0] = graph.to_str().unwrap().to_owned();
            field.peers.start(recipe);
        }
        field.peers.wait_until_formed(3, 0);
        let turns = Self { field, log };
        for host in ["a", "b", "c"] {
            turns.wait_for(host, "end", 1);
        }
        turns
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    fn count(&self, host: &str, word: &str) -> usize {
        self.text().lines().filter(|line| line.starts_with(&format!("{word} {host}"))).count()
    }

    /// Waits until the command of a host has begun or ended this many times.
    #[track_caller]
    fn wait_for(&self, host: &str, word: &str, times: usize) -> Duration {
        let waited = wait_within(WAIT_MAX, || self.count(host, word) >= times);
        waited.unwrap_or_else(|| panic!("{host}: no {word} number {times}:\n{}", self.text()))
    }

    /// Starts the command on a host and lets it run, until another host waits for the semaphore.
    fn start_and_block(&self, host: &str, other: &str) {
        let root = self.field.scratch.path("");
        let before = self.count(host, "begin");
        fs::write(root.join(format!("hold-{host}")), "").unwrap();
        fs::write(root.join(format!("turn-{host}")), before.to_string()).unwrap();
        self.wait_for(host, "begin", before + 1);
        fs::write(root.join(format!("turn-{other}")), "now").unwrap();
        let recipe = &self.field.peers.0[other].recipe;
        let waits = || recipe.status().is_some_and(|status| status["resources"][0]["awaits"] == "cluster/turn:1");
        assert!(wait_within(WAIT_MAX, waits).is_some(), "{other} does not wait: {:?}", recipe.status());
    }

    fn fences(&self) -> Vec<u64> {
        let text = self.text();
        text.lines()
            .filter(|line| line.starts_with("begin"))
            .map(|line| line.rsplit(' ').next().unwrap().parse().unwrap())
            .collect()
    }
}

impl Drop for SemaphoreHosts {
    fn drop(&mut self) {
        // A command runs until then, even if its agent was killed.
        for host in ["a", "b", "c"] {
            fs::remove_file(self.field.scratch.path(&format!("hold-{host}"))).ok();
        }
    }
}

#[test]
fn a_semaphore_of_a_killed_host_goes_to_the_next_when_its_lease_has_ended() {
    needs!(IDLE);
    let mut turns = SemaphoreHosts::new();
    turns.start_and_block("b", "c");
    turns.field.peers.get("b").kill();
    let took = turns.wait_for("c", "begin", 2);
    requirements::print_result(&format!(
        "killed while it held a semaphore: the next has it {:.1} s later",
        took.as_secs_f64()
    ));
    assert!(took >= EXPIRY_TIME_MIN, "{took:?}");
    assert!(turns.fences().is_sorted_by(|one, next| one < next), "{:?}", turns.fences());
    fs::remove_file(turns.field.scratch.path("hold-b")).unwrap();
    turns.field.peers.get("b").restart();
    turns.wait_for("b", "begin", 3);
}

#[test]
fn a_host_that_missed_its_lease_stops_its_command() {
    needs!(IDLE);
    let mut turns = SemaphoreHosts::new();
    turns.start_and_block("b", "c");
    turns.field.peers.get("b").signal(Signal::STOP);
    let took = turns.wait_for("c", "begin", 2);
    requirements::print_result(&format!(
        "suspended while it held a semaphore: the next has it {:.1} s later",
        took.as_secs_f64()
    ));
    assert!(took >= EXPIRY_TIME_MIN, "{took:?}");
    let ends = turns.count("b", "end");
    let b = turns.field.peers.get("b");
    b.signal(Signal::CONT);
    // The keeper has stopped the command meanwhile. The agent may see that before or while it cancels the action.
    let endings = ["mgmt stopped the running action: cancelled", "exit status 77"];
    for messages in [&["lost cluster/turn to another host"][..], &endings] {
        assert!(
            wait_within(WAIT_MAX, || messages.iter().any(|message| b.log().contains(message))).is_some(),
            "{messages:?} was not logged:\n{}",
            b.log_tail()
        );
    }
    assert_eq!(turns.count("b", "end"), ends, "the command ran to its end");
    fs::remove_file(turns.field.scratch.path("hold-b")).unwrap();
    fs::write(turns.field.scratch.path("turn-b"), "again").unwrap();
    turns.wait_for("b", "end", ends + 1);
    assert!(turns.fences().is_sorted_by(|one, next| one < next), "{:?}", turns.fences());
}

#[test]
fn holders_of_the_last_release_are_excluded_under_each_spelling() {
    needs!(IDLE);
    let (bench, release) = (ProgramDirectory::new(), last_release());
    // A program, and the host whose agent it asks.
    let (old, new) = ((&*release, "a"), (&**MGMT, "b"));
    let (new_with_old_agent, old_with_new_agent) = ((&**MGMT, "a"), (&*release, "b"));
    let command = |(program, host): (&str, &str), line: &str| {
        bench.command_of(&[program], line.replace("HOST", &format!("--hostname {host}")).split(' '))
    };
    let lock = |who, name: &str| run_to_end(command(who, &format!("lock HOST {name} -- true")));
    let held = bench.path("held");
    let job = bench.write_script("job", &format!("#!/bin/sh\n: >{held:?}; while [ -e {held:?} ]; do sleep 0.05; done"));
    let founder = TestProcess::spawn_logged(&mut command(old, "run HOST --new-cluster empty"));
    founder.wait_until("it grants locks", || lock(old, "ready").code == 0);
    let token = run_to_end(command(old, "token create HOST")).expect_code(0).out;
    bench.write("g.yaml", "resources: {}");
    let member = TestProcess::spawn_logged(&mut command(new, &format!("run HOST --token {} g.yaml", token.trim())));
    member.wait_until("it grants locks", || lock(new, "ready").code == 0);
    let while_held = |who, name: &str, check: &dyn Fn()| {
        let mut holder = TestProcess::spawn_logged(&mut command(who, &format!("lock HOST --ttl 1h {name} -- ./job")));
        holder.wait_until("it holds the lock", || held.exists());
        check();
        fs::remove_file(&held).unwrap();
        assert_eq!(holder.wait_for_exit(), 0, "{}", holder.log());
    };
    for (who, name) in
        [(new, "x"), (new, "cluster/x"), (new_with_old_agent, "cluster/x"), (old_with_new_agent, "cluster/x")]
    {
        for old_name in ["x", "cluster/x"] {
            while_held(who, name, &|| _ = lock(old, old_name).expect_code(75));
            while_held(old, old_name, &|| _ = lock(who, name).expect_code(75));
        }
    }
    while_held(old, "cluster/x:2", &|| _ = lock(new, "cluster/x:2").expect_code(0));
    while_held(new, "cluster/x:2", &|| _ = lock(old, "cluster/x:2").expect_code(0));

    bench.replace("g.yaml", format!("resources: {{exec: [{{name: job, cmd: {job:?}, meta: {{sema: [cluster/x]}}}}]}}"));
    member.wait_until("the resource holds the semaphore", || held.exists());
    for name in ["x", "cluster/x", "cluster/x:1"] {
        lock(old, name).expect_code(75);
    }
}
