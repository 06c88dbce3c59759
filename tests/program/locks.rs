//! A command ends with its lock, also if the agent or `mgmt lock` dies or hangs. A single host runs on loopback.

use std::os::unix::process::CommandExt as _;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::proc_folder::{any_process_with, processes_with};
use mgmt_testkit::process::{MGMT, TestProcess};
use mgmt_testkit::wait::wait_until;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

/// The agent of a host that is a mesh alone. Its script `job` starts a daemon in another session, and waits.
struct LockHost {
    bench: ProgramDirectory,
    agent: TestProcess,
}

impl LockHost {
    /// `trap` is the first line of the daemon.
    fn new(trap: &str, graph: &str) -> Self {
        let bench = ProgramDirectory::new();
        let root = bench.path("").display().to_string();
        bench.write_script(
            "daemon",
            &format!("#!/bin/sh\n{trap}\n: >{root}held\nwhile [ -d {root} ]; do sleep 0.1; done\n"),
        );
        bench.write_script(
            "job",
            &format!("#!/bin/sh\n(setsid {root}daemon >/dev/null 2>&1 &)\n{root}daemon\n: >{root}went-on\n"),
        );
        bench.write("g.yaml", graph.replace("ROOT/", &root));
        let agent = bench.agent(["run", "--hostname", "a", "--new-cluster", "g.yaml"]);
        wait_until("the mesh has a leader", || bench.mgmt(["kv", "put", "ready", "1"]).code == 0);
        Self { bench, agent }
    }

    fn idle(trap: &str) -> Self {
        Self::new(trap, "resources: {}")
    }

    fn daemon(&self) -> String {
        self.bench.path("daemon").display().to_string()
    }

    fn wait_for_daemons(&self) {
        wait_until("both daemons run", || {
            self.bench.path("held").exists() && processes_with(&self.daemon()).len() >= 2
        });
    }

    fn hold(&self, ttl: &str) -> TestProcess {
        let holder = TestProcess::spawn_logged(&mut self.bench.command(["lock", "--ttl", ttl, "x", "--", "./job"]));
        self.wait_for_daemons();
        holder
    }

    /// Takes the lock, and checks while it is held that nothing of the job is left.
    #[track_caller]
    fn expect_next_holder_alone(&self) {
        let script = "touch next; until [ -e checked ]; do sleep 0.02; done";
        let mut next = TestProcess::spawn_logged(
            &mut self.bench.command(["lock", "--wait", "100", "x", "--", "sh", "-c", script]),
        );
        next.wait_until("the next holder begins", || self.bench.path("next").exists());
        assert!(!any_process_with(&self.daemon()) && !self.bench.path("went-on").exists());
        self.bench.write("checked", "");
        assert_eq!(next.wait_for_exit(), 0);
    }
}

const IGNORES_TERM: &str = "trap '' TERM";

#[test]
#[ignore = "slow: .ci/run"]
fn a_command_that_ignores_term_is_killed_while_its_agent_hangs() {
    let host = LockHost::idle(IGNORES_TERM);
    let mut holder = host.hold("10");
    host.agent.pause();
    assert_eq!(holder.wait_for_exit(), 75);
    assert!(holder.log().contains("it was not renewed in time; the command was stopped"), "{}", holder.log());
    assert!(!any_process_with(&host.daemon()));
    host.agent.signal(Signal::CONT);
}

#[test]
fn a_command_is_gone_before_the_next_begins_however_mgmt_lock_ends() {
    for (signal, code) in [(Signal::TERM, 143), (Signal::KILL, 137)] {
        let host = LockHost::idle("trap 'sleep 1; exit' TERM");
        let mut holder = host.hold("1h");
        holder.signal(signal);
        host.expect_next_holder_alone();
        assert_eq!(holder.wait_for_exit(), code);
    }
}

#[test]
fn a_signal_to_the_whole_process_group_leaves_nothing_either() {
    for signal in [Signal::KILL, Signal::INT] {
        let host = LockHost::idle("");
        // The test program may have been started with SIGINT ignored.
        let mut command = host.bench.command_of(&["env", "--default-signal=INT", &MGMT], ["lock", "x", "--", "./job"]);
        let mut holder = TestProcess::spawn_logged(command.process_group(0));
        host.wait_for_daemons();
        kill_process_group(Pid::from_raw(holder.pid().cast_signed()).unwrap(), signal).unwrap();
        host.expect_next_holder_alone();
        assert_eq!(holder.wait_for_exit(), 128 + signal.as_raw());
    }
}

#[test]
fn a_command_does_not_outlive_its_keeper() {
    let host = LockHost::idle(IGNORES_TERM);
    let mut holder = host.hold("1h");
    let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", holder.pid()));
    let keeper = Pid::from_raw(children.unwrap().trim().parse().unwrap()).unwrap();
    kill_process(keeper, Signal::KILL).unwrap();
    assert_eq!(holder.wait_for_exit(), 137);
    host.expect_next_holder_alone();
}

#[test]
fn a_command_that_ends_by_itself_leaves_its_daemons() {
    let host = LockHost::idle("");
    let script = format!("{} >/dev/null 2>&1 & exit 3", host.daemon());
    host.bench.mgmt(["lock", "x", "--", "sh", "-c", &script]).expect_code(3);
    wait_until("the daemon runs", || host.bench.path("held").exists());
    host.bench.mgmt(["lock", "x", "--", "true"]).expect_code(0);
    assert!(any_process_with(&host.daemon()));
}

#[test]
fn locks_are_listed_and_a_broken_one_is_free_when_its_command_has_stopped() {
    let host = LockHost::idle("trap 'sleep 1; exit' TERM");
    let mut holder = host.hold("1h");
    let mut waiter = TestProcess::spawn_logged(&mut host.bench.command(["lock", "--wait", "1h", "x", "--", "true"]));
    let states = || {
        let list = host.bench.mgmt(["locks"]).out;
        Vec::from_iter(list.lines().skip(1).map(|row| Vec::from_iter(row.split_whitespace().take(5)).join(" ")))
    };
    wait_until("one holds it and one waits", || states() == ["x 1 a holds 3600", "x 1 a waits 15"]);
    waiter.signal(Signal::TERM);
    waiter.wait_for_exit();
    wait_until("the waiter has left the queue", || states().len() == 1);
    host.bench.mgmt(["lock", "x", "--", "true"]).shows(75, &["the lock 'x' is in use on a"]);
    host.bench.mgmt(["locks", "--break", "x", "--holder", "b"]).shows(1, &["is not held by b"]);
    host.bench.mgmt(["locks", "--break", "x"]).shows(0, &["broke the lock 'x', held by a"]);
    assert!(!any_process_with(&host.daemon()));
    assert_eq!(holder.wait_for_exit(), 75);
    assert!(holder.log().contains("the lock was broken"), "{}", holder.log());
    host.bench.mgmt(["locks"]).shows(0, &["no lock is held"]);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_waiter_outlasts_a_restart_of_the_agent() {
    let mut host = LockHost::idle("");
    let mut holder = host.hold("10");
    let mut waiter = TestProcess::spawn_logged(&mut host.bench.command(["lock", "--wait", "1h", "x", "--", "true"]));
    wait_until("it waits", || host.bench.mgmt(["locks"]).out.contains("waits"));
    host.agent.signal(Signal::KILL);
    host.agent.wait_for_exit();
    assert_eq!(holder.wait_for_exit(), 75);
    host.agent = host.bench.agent(["run", "--hostname", "a", "empty"]);
    assert_eq!(waiter.wait_for_exit(), 0, "{}", waiter.log());
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_command_under_a_semaphore_ends_when_its_agent_dies_or_hangs_or_the_lock_is_broken() {
    let graph = "resources: {exec: [{name: job, cmd: ROOT/job, meta: {sema: ['cluster/x:1']}}]}";
    for signal in [Some(Signal::KILL), Some(Signal::STOP), None] {
        let host = LockHost::new("trap 'sleep 1; exit' TERM", graph);
        host.wait_for_daemons();
        match signal {
            Some(signal) => {
                host.agent.signal(signal);
                wait_until("the command is gone", || !any_process_with(&host.daemon()));
            }
            None => _ = host.bench.mgmt(["locks", "--break", "x"]).expect_code(0),
        }
        assert!(!any_process_with(&host.daemon()) && !host.bench.path("went-on").exists(), "{signal:?}");
    }
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_command_under_a_semaphore_ends_also_when_its_keeper_gets_no_time_to_run() {
    let host = LockHost::new("", "resources: {exec: [{name: job, cmd: ROOT/job, meta: {sema: ['cluster/x:1']}}]}");
    host.wait_for_daemons();
    let keepers = processes_with(&format!("--\0{}", host.bench.path("job").display()));
    assert_eq!(keepers.len(), 1);
    kill_process(keepers[0], Signal::STOP).unwrap();
    host.bench.mgmt(["locks", "--break", "x", "--force"]).expect_code(0);
    wait_until("the command is gone", || !any_process_with(&host.daemon()));
}

const UNTIL_DONE: &str = "echo $MGMT_FENCE >fence; while [ -e fence ]; do sleep 0.05; done";

#[test]
fn all_spellings_of_a_semaphore_are_one_lock() {
    let host =
        LockHost::new("", "resources: {exec: [{name: job, cmd: ROOT/job, meta: {sema: [cluster/x, 'cluster/y:2']}}]}");
    host.wait_for_daemons();
    let lock = |words: &str| host.bench.mgmt(format!("lock {words} -- true").split(' '));
    for name in ["x", "cluster/x", "cluster/x:1"] {
        lock(name).shows(75, &["the lock 'x' is in use on a:"]);
    }
    for free in ["x:1", "cluster/xx", "cluster/x:5432", "cluster/", "cluster/y:2", "cluster/y --count 2"] {
        lock(free).expect_code(0);
    }
    lock("cluster/y").shows(1, &["held with --count 2"]);
    lock("cluster/y:2 --count 3").shows(64, &["specify only one"]);

    let mut second = host.bench.agent(["lock", "cluster/y:2", "--ttl", "1h", "--", "sh", "-c", UNTIL_DONE]);
    second.wait_until("it holds the lock", || !host.bench.read("fence").is_empty());
    lock("y --count 2").expect_code(75);
    let list = host.bench.mgmt(["locks"]).out;
    assert!(list.lines().count() == 4 && list.ends_with(&format!(" {}", host.bench.read("fence"))), "{list}");
    host.bench.mgmt(["locks", "--break", "cluster/y:2"]).shows(0, &["held by a, a\n"]);
    assert_eq!(second.wait_for_exit(), 75);
}

#[test]
fn a_handover_waits_for_a_command_under_a_lock() {
    let bench = ProgramDirectory::new();
    let settings =
        |label: &str| bench.replace("agent.yaml", format!("mesh: {{new_cluster: true}}\nlabels: {{a: {label}}}"));
    settings("old");
    bench.write("graph.d/a.yaml", "resources: {}");
    let agent = bench.agent(["agent", "--config", "agent.yaml", "--hostname", "a"]);
    agent.wait_until("the mesh has a leader", || bench.mgmt(["kv", "put", "ready", "1"]).code == 0);
    let mut holder = bench.agent(["lock", "backup", "--ttl", "1h", "--", "sh", "-c", UNTIL_DONE]);
    holder.wait_until("it holds the lock", || bench.path("fence").exists());
    settings("new");
    agent
        .wait_for_log("new settings need a restart: the restart waits for the command that holds the lock 'backup'", 1);
    bench.mgmt(["status"]).expect_text("mgmt locks --break backup --holder a");
    bench.mgmt(["lock", "other", "--", "true"]).expect_code(0);
    std::fs::remove_file(bench.path("fence")).unwrap();
    assert_eq!(holder.wait_for_exit(), 0, "{}", holder.log());
    agent.wait_for_log("restarting the agent in place", 1);
    agent.wait_until("the lock is free", || bench.mgmt(["lock", "backup", "--", "true"]).code == 0);
}

/// A lease ends while its host is down, so the next host would reboot too soon.
#[test]
fn the_help_does_not_recommend_a_lock_for_reboots() {
    for command in [["lock", "--help"], ["explain", "meta"]] {
        let help = ProgramDirectory::new().mgmt(command).shows(0, &["mgmt lock"]).out;
        assert!(!help.contains("reboot"), "{help}");
    }
}
