//! Repairs wait for the programs of `yield_to`. A lock and a link on the test's machine stand in for them.

use std::fs::File;

use mgmt_testkit::process::{MACHINE_ROOT, MGMT, ProgramOutput, TestProcess};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::process::{Pid, Signal, kill_process};

use crate::site::{SiteDirectory, assert_has, site};

const GRAPH: &str = "
resources:
  file:
  - {name: a, path: web/a, content: right}
  - {name: free, path: free, content: right, notify: ['exec[count]']}
  exec:
  - {name: count, cmd: 'printf x >>runs', shell: /bin/sh, cwd: ., refreshonly: true}
== web/a
right";
const SETTINGS: &str = "machine/etc/mgmt/agent.yaml";
const LOCK: &str = "machine/etc/letsencrypt/.certbot.lock";
const LINK: &str = "machine/run/systemd/units/invocation:logrotate.service";
const AGENT: &str = "agent --config machine/etc/mgmt --graph graph.yaml --hostname h";

/// `$` stands for the directory of the test.
fn set_programs(host: &SiteDirectory, programs: &str) {
    host.directory("machine/etc/mgmt");
    host.replace(SETTINGS, format!("yield_to: {{{}}}\n", programs.replace('$', host.root.to_str().unwrap())));
}

fn on_machine(host: &SiteDirectory, line: &str) -> std::process::Command {
    let mut command = host.command(line.split(' '));
    command.env(MACHINE_ROOT, host.path("machine"));
    command
}

fn start_agent(host: &SiteDirectory) -> TestProcess {
    let agent = TestProcess::spawn_logged(&mut on_machine(host, AGENT));
    agent.wait_for_log("converged after", 1);
    agent
}

fn start_logrotate(host: &SiteDirectory, invocation: &str) {
    host.directory("machine/run/systemd/units");
    std::os::unix::fs::symlink(invocation, host.path("link")).unwrap();
    std::fs::rename(host.path("link"), host.path(LINK)).unwrap();
}

fn take_lock(host: &SiteDirectory, operation: FlockOperation) -> File {
    host.write(LOCK, "");
    let lock = File::options().read(true).write(true).open(host.path(LOCK)).unwrap();
    fcntl_lock(&lock, operation).unwrap();
    lock
}

#[track_caller]
fn assert_repaired(host: &SiteDirectory, path: &str) {
    host.replace(path, "borrowed");
    host.wait_for_file(path, "right");
}

#[track_caller]
fn assert_deferred(host: &SiteDirectory, path: &str) {
    host.wait_until_idle();
    host.replace(path, "borrowed");
    host.wait_for_output("status", "1 waiting");
    assert_eq!(host.read(path), "borrowed");
}

/// An agent that does not descend from the test, and so waits for its locks.
struct OrphanAgent {
    shell: TestProcess,
    pid: Pid,
}

impl OrphanAgent {
    fn start(host: &SiteDirectory) -> Self {
        let mut command = host.command_of(&["sh", "-c", &format!(r#""$0" {AGENT} & printf $! >pid"#)], [&*MGMT]);
        let mut shell =
            TestProcess::spawn_logged_to(command.env(MACHINE_ROOT, host.path("machine")), &host.path("log"));
        assert_eq!(shell.wait_for_exit(), 0);
        let agent = Self { shell, pid: Pid::from_raw(host.read("pid").parse().unwrap()).unwrap() };
        agent.shell.wait_for_log("converged after", 1);
        agent
    }
}

impl Drop for OrphanAgent {
    fn drop(&mut self) {
        kill_process(self.pid, Signal::KILL).ok();
    }
}

#[test]
fn only_covered_repairs_and_refreshes_wait_and_a_new_check_follows() {
    let host = site(GRAPH);
    set_programs(&host, "logrotate: {covers: [$/web/, 'exec[c*]']}");
    let agent = start_agent(&host);
    start_logrotate(&host, "1");
    assert_deferred(&host, "web/a");
    assert_repaired(&host, "free");
    // A hook of the program may run these, so none may wait for it.
    assert_has(&host.ok("recheck"), &["file[a]", "exec[count]", "logrotate (unit logrotate.service)"]);
    host.ok("pause file[a]");
    host.ok("resume file[a]");
    assert_has(&ProgramOutput::run(&mut on_machine(&host, "plan --hostname h")).out, &["~ file[a]"]);
    assert_eq!([host.read("web/a"), host.read("runs")], ["borrowed", "x"]);
    host.replace("web/a", "right");
    let repairs = host.json("status")["changes"].as_u64().unwrap();
    std::fs::remove_file(host.path(LINK)).unwrap();
    host.wait_for_file("runs", "xx");
    host.wait_until_idle();
    assert_eq!(host.json("status")["changes"], repairs + 1);
    assert_eq!(agent.log_count("at most: repairs"), 1);
}

#[test]
fn only_a_write_lock_that_other_users_cannot_take_delays_a_repair() {
    let host = site(GRAPH);
    set_programs(&host, "certbot: {covers: $/web}");
    let agent = OrphanAgent::start(&host);
    let lock = take_lock(&host, FlockOperation::LockShared);
    assert_repaired(&host, "web/a");
    fcntl_lock(&lock, FlockOperation::LockExclusive).unwrap();
    assert_deferred(&host, "web/a");
    assert_has(&host.ok("status"), &[&format!("certbot (process {})", std::process::id())]);
    drop(lock);
    host.wait_for_file("web/a", "right");

    host.shell("chmod g+w machine/etc/letsencrypt");
    let _lock = take_lock(&host, FlockOperation::LockExclusive);
    assert_repaired(&host, "web/a");
    agent.shell.wait_for_log("not waiting for certbot: other users may write", 1);
    host.shell(&format!("rm {LOCK}; mkfifo {LOCK}"));
    assert_repaired(&host, "web/a");
}

#[test]
fn each_run_of_the_program_has_its_own_limit() {
    let host = site(GRAPH);
    set_programs(&host, "logrotate: {covers: $/web, limit: 300ms}");
    let agent = start_agent(&host);
    for run in 1..=2 {
        start_logrotate(&host, &run.to_string());
        assert_repaired(&host, "web/a");
        assert_repaired(&host, "web/a");
        agent.wait_for_log("raise yield_to.logrotate.limit", run);
        assert_eq!([agent.log_count("300ms at most"), agent.log_count("is still running after 300ms")], [run, run]);
    }
}

#[test]
fn a_wait_follows_the_settings_and_the_graph() {
    let host = site(GRAPH);
    host.write("source/logs/a", "right");
    set_programs(&host, "logrotate: {covers: $/web}");
    let _agent = start_agent(&host);
    start_logrotate(&host, "1");
    assert_deferred(&host, "web/a");
    set_programs(&host, "logrotate: {covers: $/tree/logs}");
    host.wait_for_file("web/a", "right");
    host.wait_until_idle();
    host.edit("graph.yaml", "  exec:", "  - {name: above, path: tree/, source: source/, recurse: true}\n  exec:");
    host.wait_for_output("status", "logrotate (unit");
    assert!(!host.path("tree").exists());
    set_programs(&host, "logrotate: false");
    host.wait_for_file("tree/logs/a", "right");
}

#[test]
fn a_check_that_fails_meanwhile_is_no_failure() {
    let host = site("resources: {file: [{name: a, path: a, source: original}]}\n== original\nright");
    set_programs(&host, "logrotate: {covers: 'file[a]'}");
    let _agent = start_agent(&host);
    start_logrotate(&host, "1");
    host.shell("rm original");
    host.wait_for_output("status", "logrotate (unit");
    assert_eq!(host.json("status")["failures"], 0);
    std::fs::remove_file(host.path(LINK)).unwrap();
    host.wait_for_output("status", "1 failed");
}

#[test]
fn a_single_run_waits_unless_the_program_has_started_it() {
    let host = site(GRAPH);
    set_programs(&host, "certbot: {covers: $/web}, logrotate: {covers: $/web}");
    let _lock_of_the_parent = take_lock(&host, FlockOperation::LockExclusive);
    for line in ["apply graph.yaml", "run graph.yaml --no-network --converged-timeout 0"] {
        start_logrotate(&host, "1");
        host.write("web/a", "borrowed");
        ProgramOutput::run(on_machine(&host, line).env("INVOCATION_ID", "1")).expect_code(0);
        assert_eq!(host.read("web/a"), "right");

        host.write("web/a", "borrowed");
        let mut run = TestProcess::spawn_logged(on_machine(&host, line).stdout(std::process::Stdio::null()));
        run.wait_for_log("waiting for logrotate", 1);
        assert_eq!(host.read("web/a"), "borrowed");
        std::fs::remove_file(host.path(LINK)).unwrap();
        assert_eq!((run.wait_for_exit(), &*host.read("web/a")), (0, "right"));
    }
}

#[test]
fn entries_are_merged_by_key_and_mistakes_have_a_place_and_a_remedy() {
    let host = site(GRAPH);
    let print = || ProgramOutput::run(&mut on_machine(&host, "agent --config machine/etc/mgmt --print-config"));
    set_programs(&host, "certbot: {unit: renew}, logrotate: false, db-dump: {lock: /run/a, covers: /srv}");
    host.write("machine/etc/mgmt/agent.d/b.yaml", "yield_to:\n  db-dump:\n    limit: 2h\n");
    let text = print().expect_code(0).out.replace(host.path("machine/etc/mgmt/").to_str().unwrap(), "");
    let lines = [
        "certbot.unit: renew.service # agent.yaml:1",
        "certbot.limit: 15m # built-in",
        "logrotate: false # agent.yaml:1",
        "db-dump.lock: /run/a # agent.yaml:1",
        "db-dump.limit: 2h # agent.d/b.yaml:3",
    ];
    assert_has(&text.split_whitespace().collect::<Vec<_>>().join(" "), &lines);
    assert!(!text.contains("certbot.lock"), "{text}");

    host.shell("cd machine; rm -r etc/mgmt/agent.d; mkdir -m 1777 tmp; ln -s tmp in; ln -s ../etc tmp/out");
    host.shell("touch machine/open; chmod 666 machine/open");
    for (wrong, message) in [
        ("certbt: false", "did you mean 'certbot'"),
        ("certbt: {limit: 1h}", "did you mean 'certbot'"),
        ("certbot: 1h", "expected false, or a map"),
        ("limit: 1h", "below the name of a program"),
        ("certbot: {cover: /a}", "did you mean 'covers'"),
        ("certbot: {limit: 15}", "with its unit"),
        ("certbot: {limit: 0}", "to false"),
        ("certbot: {covers: [nginx]}", "neither an absolute path"),
        ("certbot: {covers: '/a, /b'}", "need a list"),
        ("certbot: {covers: 'svc[a] svc[b]'}", "need a list"),
        ("certbot: {unit: certbot.timer}", "such as certbot.service"),
        ("certbot: {unit: a/b}", "cannot contain '/'"),
        ("certbot: {unit: a, lock: /a}", "two entries"),
        ("certbot: {lock: a.lock}", "the absolute path"),
        ("certbot: {lock: /etc}", "not a regular file"),
        ("certbot: {lock: /open}", "other users may write"),
        ("certbot: {lock: /tmp/a/b}", "other users may write"),
        ("certbot: {lock: /in/a}", "other users may write"),
        ("certbot: {lock: /tmp/out/a}", "other users may write"),
        ("backup: {covers: /a}", "needs `lock` or `unit`"),
        ("backup: {unit: a}", "`covers` must list"),
    ] {
        set_programs(&host, wrong);
        print().shows(65, &["agent.yaml:1:", "yield_to.", message]);
    }
    ProgramOutput::run(&mut on_machine(&host, "apply graph.yaml")).shows(0, &["`yield_to` list may be incomplete"]);
}
