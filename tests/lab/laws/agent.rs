//! The laws that need a running agent: rest, damage and going back.

use std::fs;
use std::process::Command;
use std::time::Duration;

use mgmt_testkit::wait::WAIT_MAX;
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use serde_json::json;

use super::case::{Cost, Damage, Law, Trigger};
use super::host::quoted;
use super::trial::{Trial, expect_words, retry_within};
use crate::tools::requirements::print_result;
use crate::tools::test_size::short_or_full;

/// Longer than the default poll of a kind.
const POLL_WAIT_MAX: Duration = Duration::from_secs(420);

#[derive(Deserialize)]
struct StatusJson {
    converged: bool,
    in_desired_state: bool,
}

fn with_log(trial: &Trial<'_>, failure: &str) -> String {
    format!("{failure}\nThe agent's log: {}", trial.host.sh("journalctl -qu mgmt -o cat -n 15"))
}

pub(super) fn wait_until_settled(trial: &Trial<'_>) {
    retry_within(WAIT_MAX, || {
        let (_, output) = trial.host.run("mgmt status --local --json");
        match serde_json::from_str::<StatusJson>(&output) {
            Ok(status) if status.converged && (status.in_desired_state || !trial.case.converges()) => Ok(()),
            _ => Err(with_log(trial, "the agent does not converge")),
        }
    });
}

pub(super) fn start_agent(trial: &Trial<'_>) {
    trial.host.sh(&format!("laws_start_agent {} {}", trial.graph(), trial.case.options));
    wait_until_settled(trial);
}

/// A poll, or the echo of the last repair, may fall into a window. Work that goes on falls into each.
fn wait_for_rest(trial: &Trial<'_>, seconds: u32) {
    retry_within(WAIT_MAX, || match trial.host.run(&format!("laws_rests {seconds}")) {
        (0, _) => Ok(()),
        (_, output) => Err(with_log(trial, &format!("the agent does not rest: {output}"))),
    });
}

pub(super) fn check_rest(trial: &Trial<'_>) {
    wait_for_rest(trial, short_or_full(3, 12));
    if let Some(Cost { run, processes_max }) = &trial.case.costs {
        let count = count_processes(trial, run.as_deref());
        print_result(&format!(
            "`{}` costs the agent {count} processes",
            run.as_deref().map_or("an idle minute", str::trim)
        ));
        assert!(count <= *processes_max, "that is more than {processes_max}");
    }
}

fn count_processes(trial: &Trial<'_>, command: Option<&str>) -> usize {
    let pids = fs::read_to_string(trial.host.path("/sys/fs/cgroup/system.slice/mgmt.service/cgroup.procs")).unwrap();
    let trace = tempfile::NamedTempFile::new().unwrap();
    let options = ["-fqq", "--trace=fork,vfork,clone,clone3", "--signal=none", "--successful-only", "-p", pids.trim()];
    let mut strace = Command::new("strace").args(options).arg("-o").arg(trace.path()).spawn().unwrap();
    let is_untraced =
        |pid| fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|it| it.contains("TracerPid:\t0"));
    retry_within(
        WAIT_MAX,
        || if pids.lines().any(is_untraced) { Err("strace does not attach".into()) } else { Ok(()) },
    );
    trial.host.sh(command.unwrap_or("sleep 60"));
    if command.is_some() {
        wait_for_rest(trial, 4);
    }
    // After SIGTERM, strace can wait forever to detach from a thread in `vfork`. It flushes each line, so none is lost.
    kill_process(Pid::from_child(&strace), Signal::KILL).unwrap();
    strace.wait().unwrap();
    let is_process =
        |line: &&str| (line.contains("fork(") || line.contains("flags=")) && !line.contains("CLONE_THREAD");
    fs::read_to_string(trace).unwrap().lines().filter(is_process).count()
}

fn confirm_data_loss(trial: &Trial<'_>, resource: &str) {
    let command = format!("mgmt confirm '{resource}'");
    retry_within(WAIT_MAX, || match trial.host.run("mgmt status --local") {
        (_, status) if status.contains(&command) => Ok(()),
        (_, status) => Err(with_log(trial, &format!("{resource} does not warn about its lost data: {status}"))),
    });
    assert_eq!(trial.host.run("mgmt status --local --check").0, 1, "the host's health is not WARNING");
    trial.host.sh(&format!("{command} --yes"));
}

pub(super) fn check_damages(trial: &Trial<'_>) {
    let (host, probes) = (trial.host, trial.case.first_state().probes);
    let polled_repairs = || host.sh("mgmt events --local --json --last 1000").matches("\"poll\"").count();
    let signal_agent = |command| host.sh(&format!("{command} $(systemctl show --value -p MainPID mgmt)"));
    for damage in &trial.case.damages {
        let (command, trigger, emptied) = match damage {
            Damage::WithEvent(run) => (run, Trigger::Event, None),
            Damage::Detailed { run, noticed_by, loses_data_of } => (run, *noticed_by, loses_data_of.as_deref()),
        };
        // Otherwise a check that the last repair has caused could find the damage.
        if trial.case.is_held_to(Law::Rest) {
            wait_for_rest(trial, 1);
        }
        let polled_before = polled_repairs();
        if trial.case.needs_mesh {
            // The command needs the agent, so the repair may come before any judge.
            host.sh(command);
        } else {
            // The agent is suspended until a judge has seen the damage. Its events wait in the kernel.
            signal_agent("suspend_process");
            host.sh(command);
            assert!(trial.ask(&probes).is_err(), "no judge notices `{command}`");
            signal_agent("kill -CONT");
        }
        if trigger == Trigger::Recheck {
            host.sh("mgmt recheck");
        }
        retry_within(if trigger == Trigger::Poll { POLL_WAIT_MAX } else { WAIT_MAX }, || {
            trial.ask(&probes).map_err(|failure| with_log(trial, &format!("after `{command}`: {failure}")))
        });
        if let Some(resource) = emptied {
            confirm_data_loss(trial, resource);
        }
        wait_until_settled(trial);
        assert!(trigger != Trigger::Event || polled_repairs() == polled_before, "only a poll noticed `{command}`");
    }
}

/// `apply` has no mesh, so an agent brings such a case through its states.
pub(super) fn check_in_mesh(trial: &Trial<'_>) {
    let case = trial.case;
    trial.declare(&case.declare);
    start_agent(trial);
    trial.expect_agreement(&case.first_state().probes, "the start");
    assert!(trial.was_notified(), "the start has changed nothing");
    trial.host.sh("systemctl restart mgmt");
    wait_until_settled(trial);
    assert!(!trial.was_notified(), "the second start has changed something");
    check_damages(trial);
    if case.is_held_to(Law::Rest) {
        check_rest(trial);
    }
    let others = case.states.iter().flat_map(|other| [case.other_state(other), case.first_state()]);
    for state in others.chain(case.absent.iter().map(|absent| case.other_state(absent))) {
        trial.declare(&state.declare);
        trial.expect_agreement(&state.probes, &state.declare.to_string());
    }
    trial.expect_kept();
}

/// Makes the host a mesh of its own, which obeys a site without a version.
fn become_site(trial: &Trial<'_>) {
    let host = trial.host;
    host.sh("laws_start_agent empty --new-cluster --listen 127.0.0.1
             mkdir -p /run/laws/anna/.ssh; ssh-keygen -qt ed25519 -N '' -C anna -f /run/laws/anna/.ssh/id_ed25519");
    let steps = [
        "mgmt deploy keys init prod --key ~/.ssh/id_ed25519.pub >~/site",
        "mgmt obey \"$(<~/site)\"",
        "mgmt deploy status | tee ~/status; grep -q '1 host' ~/status",
    ];
    for step in steps {
        retry_within(WAIT_MAX, || match host.run(&format!("HOME=/run/laws/anna; {step}")) {
            (0, _) => Ok(()),
            (_, output) => Err(with_log(trial, &format!("`{step}`: {output}"))),
        });
    }
}

pub(super) fn check_rollback(trial: &Trial<'_>) {
    let (host, case) = (trial.host, trial.case);
    become_site(trial);
    let judge = || host.sh(&trial.judges());
    let before = judge();
    // The version fails once the judges have seen its work.
    let wait_and_fail = "echo >/run/laws/applied; until test -e /run/laws/judged; do sleep 0.3; done; false";
    trial.declare_with_witness(&case.declare, &json!({"cmd": wait_and_fail}));
    let deploy = "HOME=/run/laws/anna mgmt deploy /srv/site --soak 1s --accept-removals; echo >/run/laws/ended";
    host.sh(&format!("sh -c {} >/run/laws/deploy 2>&1 &", quoted(deploy)));
    let wait_for = |test| host.sh(&format!("until [[ {test} ]]; do sleep 0.3; done; cat /run/laws/deploy"));
    trial.expect_agreement(&case.first_state().probes, &wait_for("-e /run/laws/applied || -e /run/laws/ended"));
    host.sh("echo >/run/laws/judged");
    let output = wait_for("-e /run/laws/ended");
    expect_words(&output, "rolled back to");
    if let Some(words) = &case.not_restored {
        let is_confession = |line: &&str| ["cannot be undone", "not restored"].iter().any(|it| line.contains(it));
        let is_named = output.lines().filter(is_confession).any(|line| line.contains(words));
        assert!(is_named, "{words:?} is not named as lost: {output}");
    } else {
        assert!(!output.contains("not restored"), "{output}");
        retry_within(WAIT_MAX / 2, || match judge() {
            after if after == before => Ok(()),
            after => Err(format!("{before:?} has become {after:?}, which nothing names: {output}")),
        });
    }
    trial.expect_kept();
}
