//! Commands that fail, hang, ignore signals or print too much.
//!
//! Wall-clock time matters only for `mtimes`, so these tests give it timestamps that go back. They cannot set the clock
//! of the machine without harm to other programs. A time namespace shifts only the monotonic and the boot-time clock,
//! and a preloaded library does not affect a static program.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use mgmt_testkit::proc_folder::{any_process_with, processes_with};
use mgmt_testkit::wait;
use rustix::process::{Signal, kill_process};

use crate::tools::agent::LabAgent;
use crate::tools::directory::{LabDirectory, temporary_files};
use crate::tools::requirements::{self, Requirement};
use crate::tools::slots::{HEAVY, IDLE};
use crate::tools::test_size::short_or_full;
use crate::tools::watchdog::test_time_max;

/// A graph of commands, each with a name and further fields.
fn commands(list: &[(&str, &str)]) -> String {
    let mut text = "graph: lab\nresources:\n  exec:\n".to_owned();
    for (name, fields) in list {
        text.push_str(&format!("  - {{name: {name}, {fields}}}\n"));
    }
    text
}

/// A number of seconds that no other test uses, so that the `sleep` process can be found by it.
fn unique_seconds(salt: u32) -> String {
    format!("{}.{salt}", 7_000_000 + std::process::id())
}

#[test]
fn failed_commands_report_the_reason() {
    needs!(IDLE);
    let scratch = LabDirectory::new();
    let graph = scratch.graph(&commands(&[
        ("missing", "cmd: no-such-command-anywhere"),
        ("directory", "cmd: /"),
        ("killed", "cmd: 'kill -KILL $$', shell: /bin/sh"),
        ("failed", "cmd: 'echo it is so >&2; exit 7', shell: /bin/sh"),
        ("late", "cmd: sleep 1000, timeout: 1"),
        ("bytes", r#"cmd: "printf 'a\\377\\376b\\033[2Jc\\n' >&2; exit 3", shell: /bin/sh"#),
    ]));
    let ended =
        scratch.apply(&graph).expect_code(1).expect_text("6 failed").expect_text("no-such-command-anywhere' not found");
    let ended = ended
        .expect_text("killed by signal 9")
        .expect_text("exec[failed]: failed: ")
        .expect_text("it is so")
        .expect_text("a\u{fffd}\u{fffd}b");
    assert!(!ended.out.contains('\x1b') && !ended.err.contains('\x1b'), "escape sequences reach the terminal");
    scratch.plan(&graph).expect_code(0).expect_text("no-such-command-anywhere");
}

#[test]
fn background_processes_of_a_command_are_not_waited_for() {
    needs!(IDLE);
    let scratch = LabDirectory::new();
    let seconds = unique_seconds(1);
    let fields = format!("cmd: 'sleep {seconds} & echo started', shell: /bin/sh");
    let graph = scratch.graph(&commands(&[("daemon", &fields)]));
    let ended = scratch.apply(&graph);
    let daemons = processes_with(&format!("sleep\0{seconds}"));
    daemons.iter().for_each(|pid| kill_process(*pid, Signal::KILL).unwrap());
    ended.expect_code(0);
    assert_eq!(daemons.len(), 1, "the background process was killed");
}

#[test]
fn a_command_that_ignores_sigterm_is_killed_after_the_grace_period() {
    needs!(IDLE);
    let scratch = LabDirectory::new();
    let seconds = unique_seconds(2);
    let started = scratch.path("started");
    // A shell and its child, which both ignore SIGTERM.
    let script = format!("trap '' TERM\ntouch {}\nsleep {seconds} &\nwait\nsleep {seconds}\n", started.display());
    fs::write(scratch.path("script"), script).unwrap();
    let fields = format!("cmd: '/bin/sh {}'", scratch.path("script").display());
    let mut agent = LabAgent::start(&scratch, &scratch.graph(&commands(&[("deaf", &fields)])));
    agent.wait_until("its command runs", || any_process_with(&seconds));
    agent.signal(Signal::TERM);
    agent.wait_for_log("TERM: letting running resources finish", 1);
    let start = Instant::now();
    agent.signal(Signal::TERM);
    agent.wait_for_exit();
    let took = start.elapsed();
    assert!(took >= Duration::from_secs(10), "the grace period is 10 s, but it took {took:?}");
    assert!(!any_process_with(&seconds), "a process of the command's group is left");
    requirements::print_result(&format!("a command that ignores SIGTERM ended {took:?} after the second SIGTERM"));
}

#[test]
fn a_gigabyte_of_output_needs_little_memory() {
    needs!(HEAVY);
    let scratch = LabDirectory::new();
    let size = short_or_full("100M", "1G");
    let done = scratch.path("done");
    let fields = format!(
        "cmd: 'yes a line of output that is as long as lines often are, and a little longer | head -c {size}; touch {}', \
         shell: /bin/sh",
        done.display()
    );
    let agent = LabAgent::start(&scratch, &scratch.graph(&commands(&[("flood", &fields)])));
    agent.wait_until_within(test_time_max(), "all output is written", || done.exists());
    agent.wait_until_converged();
    let peak = agent.proc_folder().private_peak_kib();
    requirements::print_result(&format!(
        "memory at most {peak} KiB with {size} of output; log of {} bytes",
        agent.log().len()
    ));
    assert!(peak < 64 << 10, "{peak} KiB");
    assert!(agent.log().len() < 1 << 20, "the log holds {} bytes", agent.log().len());
    assert_eq!(agent.stop(), 0);
}

#[test]
fn timestamps_that_go_back_do_not_confuse_mtimes() {
    needs!(IDLE);
    let scratch = LabDirectory::new();
    let (input, runs) = (scratch.path("input"), scratch.path("runs"));
    let dated = |ago: u64| {
        let time = SystemTime::now() - Duration::from_secs(ago);
        fs::File::options().create(true).append(true).open(&input).unwrap().set_modified(time).unwrap();
    };
    let count = || fs::read_to_string(&runs).unwrap_or_default().lines().count();
    let fields = format!("cmd: 'echo >> {}', shell: /bin/sh, mtimes: [{input:?}], creates: {runs:?}", runs.display());
    let graph = scratch.graph(&commands(&[("build", &fields)]));
    dated(0);
    scratch.apply(&graph).expect_code(0);
    assert_eq!(count(), 1);
    // The clock was set back by an hour: the file is now older than at the last success, so the command must not run.
    dated(3600);
    scratch.apply(&graph).expect_code(0);
    assert_eq!(count(), 1, "an older timestamp must not start the command");
    // One second behind the clock. Whether this counts as newer depends on the duration of the steps before.
    dated(1);
    scratch.apply(&graph).expect_code(0);
    let before = count();
    dated(0);
    scratch.apply(&graph).expect_code(0);
    assert_eq!(count(), before + 1, "a newer timestamp must start the command");
    // After a clock was set forward, the command must not run again and again.
    fs::File::options()
        .append(true)
        .open(&input)
        .unwrap()
        .set_modified(SystemTime::now() + Duration::from_secs(3600))
        .unwrap();
    scratch.apply(&graph).expect_code(0);
    let before = count();
    scratch.apply(&graph).expect_code(0);
    assert_eq!(count(), before, "a timestamp in the future starts the command only once");
}

#[test]
fn a_shifted_monotonic_clock_has_no_effect() {
    let shifted = ["-T", "--boottime", "864000", "--monotonic", "864000"];
    needs!(IDLE, &[Requirement::Program("unshare", "util-linux")]);
    let scratch = LabDirectory::new();
    let path = scratch.path("a");
    let inner = scratch.graph_command("run", &scratch.graph(&crate::tools::directory::file(&path, "good\n")));
    let mut command = Command::new("unshare");
    command.args(shifted).arg(inner.get_program()).args(inner.get_args()).stdin(Stdio::null());
    let agent = LabAgent::start_as(&scratch, command, &scratch.prefix());
    agent.wait_until_converged();
    fs::write(&path, "bad\n").unwrap();
    agent.wait_until("it heals", || fs::read_to_string(&path).is_ok_and(|is| is == "good\n"));
    wait::wait_until("no temporary file is left", || temporary_files(Path::new(path.parent().unwrap())).is_empty());
    assert_eq!(agent.stop(), 0);
}
