//! Commands with `isolate: true`, in their own scopes on a host with a real systemd.

use mgmt_testkit::wait::wait_until;

use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

/// A graph with one isolated command and these additional parameters.
fn graph(cmd: &str, more: &str) -> String {
    let cmd = format!("{{name: apart, shell: sh, isolate: true, cmd: '{cmd}', {more}}}");
    format!("graph: g\nresources:\n  exec:\n  - {cmd}\n")
}

/// The name of the command's scope, once the command has written it.
fn scope(host: &SystemdHost) -> String {
    wait_until("the command has written its scope", || {
        host.read("/srv/where").is_some_and(|text| text.ends_with('\n'))
    });
    let line = host.read("/srv/where").unwrap();
    let scope = line.trim().rsplit('/').next().unwrap().to_owned();
    assert!(scope.starts_with("mgmt-exec-apart-") && scope.ends_with(".scope"), "{line}");
    scope
}

fn sleepers(host: &SystemdHost) -> String {
    // Without zombies, which have ended.
    host.shell("ps -C sleep -o stat=,args= | grep -v ^Z")
}

const WRITE_SCOPE: &str = "grep -o \"/.*\" /proc/self/cgroup | tail -n1 >/srv/where;";

#[test]
fn an_isolated_command_has_a_scope_and_ends_with_it() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let unit = "unit: {MemoryMax: 64M, TasksMax: 50, CPUQuota: 50%, Nice: 5, OOMScoreAdjust: 300}";
    // One process has left the process group, and another has also lost its parent.
    let cmd = format!("{WRITE_SCOPE} setsid sleep 1001 & (setsid sleep 1002 &) ; sleep 1003");
    let agent = host.agent(&graph(&cmd, unit));
    let scope = scope(&host);
    wait_until("all three sleep", || sleepers(&host).lines().count() == 3);
    let shown = host.run(&["systemctl", "show", &scope, "-p", "MemoryMax,TasksMax,CPUQuotaPerSecUSec,Description"]);
    for wanted in
        ["MemoryMax=67108864", "TasksMax=50", "CPUQuotaPerSecUSec=500ms", "Description=a command of exec[apart]"]
    {
        assert!(shown.lines().any(|line| line == wanted), "{wanted}: {shown}");
    }
    let of_sleeper =
        host.shell("p=$(pgrep -f \"^sleep 1001\"); cut -d\" \" -f19 /proc/$p/stat; cat /proc/$p/oom_score_adj");
    assert_eq!(of_sleeper, "5\n300\n");
    // The first signal finishes the running command, the second one cancels it.
    agent.signal("TERM");
    wait_until("the agent has received the signal", || host.log().contains("letting running resources finish"));
    agent.stop();
    wait_until("no process of the command is left", || sleepers(&host).is_empty());
    wait_until("its scope is gone", || host.shell(&format!("systemctl is-active {scope}")).trim() == "inactive");
}

#[test]
fn a_timeout_ends_the_whole_scope_but_a_normal_exit_does_not() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let agent = host.agent(&graph(&format!("{WRITE_SCOPE} setsid sleep 1001 & sleep 1002"), "timeout: 0.5"));
    scope(&host);
    wait_until("it took too long", || host.log().contains("ran longer than 0.5 s"));
    assert_eq!(sleepers(&host), "", "{}", host.log());
    agent.stop();
    host.run(&["rm", "/srv/where"]);
    let agent = host.agent(&graph(&format!("{WRITE_SCOPE} setsid sleep 1001 >/dev/null 2>&1 &"), ""));
    let scope = scope(&host);
    wait_until("it is done", || host.log().contains("exit 0"));
    agent.stop();
    assert_eq!(host.shell(&format!("systemctl is-active {scope}")), "active\n");
    host.run(&["systemctl", "stop", &scope]);
    assert_eq!(sleepers(&host), "");
}

#[test]
fn a_command_without_its_scope_does_not_run() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.run(&["systemctl", "mask", "batch.slice"]);
    let agent = host.agent(&graph("touch /srv/ran", "unit: {Slice: batch.slice}"));
    wait_until("it fails", || host.log().contains("cannot create a scope for the command"));
    assert!(!host.path("/srv/ran").exists());
    agent.stop();
    host.write("/etc/mgmt/wrong.yaml", &graph("true", "unit: {MemoryMx: 64M}"));
    let output = host.shell("mgmt validate /etc/mgmt/wrong.yaml");
    assert!(output.contains("unit: unknown property 'MemoryMx' (did you mean 'MemoryMax'?)"), "{output}");
}
