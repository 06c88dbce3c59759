//! Tests of the `exec` kind with real processes.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

use mgmt_host::system::reaper;
use mgmt_testkit::wait::WAIT_MAX;
use rustix::process::Pid;
use tokio::sync::Notify;

use mgmt_engine::resource::{PlannedEffect, SignalReceiver, StopSignal, Urgency, VertexTicket};

mod guards;
mod results;
mod watch;

use super::*;
use crate::kind::{BuildContext, BuiltResource, DependencyKey, ParamValue, Params};
use crate::kinds::exec::declaration;
use crate::kinds::exec::settings;

/// For commands that ignore SIGTERM, so that the test waits all of it.
const GRACE: Duration = Duration::from_millis(200);
/// A time limit that no test reaches.
const HOUR: Duration = Duration::from_secs(3_600);

/// A temporary directory with an exec resource in it.
struct Bed {
    directory: tempfile::TempDir,
    exec: Exec,
}

impl std::ops::Deref for Bed {
    type Target = Exec;
    fn deref(&self) -> &Exec {
        &self.exec
    }
}

fn text(text: &str) -> ParamValue {
    ParamValue::Text(text.to_owned())
}

fn built(name: &str, directory: &Path, set: &[(&'static str, ParamValue)]) -> Result<BuiltResource, Vec<String>> {
    let mut params = Params::default();
    set.iter().for_each(|(field, value)| params.set(field, value.clone()));
    let host = test_host(directory);
    let context = BuildContext::new(&host, name);
    declaration::build(&mut params, &context)
        .map_err(|problems| problems.into_iter().map(|p| format!("{}: {}", p.field, p.message)).collect())
}

/// An exec that runs `script` with `sh -c` in a new directory, modified by `change`.
fn shell(script: &str, change: impl FnOnce(&mut Exec, &mut CommandSettings, &Path)) -> Bed {
    // Like the agent, so that orphans of a command are reaped here, however slow this machine's init is.
    reaper::become_subreaper().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let mut settings = CommandSettings {
        id: "exec[test]".into(),
        cwd: Some(directory.path().to_path_buf()),
        env: BTreeMap::new(),
        user: None,
        group: None,
        umask: None,
        sensitive: false,
        log_output: settings::LoggedOutput::Always,
        isolation: None,
        host: mgmt_host::HostRef(test_host(directory.path())),
        tuning: settings::ExecTuning {
            grace: GRACE,
            restart_delay: Duration::from_millis(10),
            ..settings::ExecTuning::default()
        },
    };
    let mut exec = Exec {
        name: "test".into(),
        settings: Arc::new(settings.clone()),
        command: sh(script),
        refreshcmd: None,
        returns: vec![0],
        timeout: None,
        tries: (1, Duration::ZERO),
        guard_rules: run::GuardRules::default(),
        refreshonly: false,
        watchcmd: None,
        watchfiles: Vec::new(),
        ifcmd: None,
        ifequals: None,
        nifcmd: None,
        creates: None,
        watches_creates: false,
        mtimes: Vec::new(),
        donecmd: None,
    };
    change(&mut exec, &mut settings, directory.path());
    exec.settings = Arc::new(settings);
    Bed { directory, exec }
}

fn plain(script: &str) -> Bed {
    shell(script, |_, _, _| {})
}

/// An exec whose processes get as long as they need to end after SIGTERM.
fn unhurried(script: &str) -> Bed {
    shell(script, |_, settings, _| settings.tuning.grace = HOUR)
}

fn sh(script: &str) -> CommandLine {
    CommandLine::with_shell("sh", script).0.unwrap()
}

impl Bed {
    fn at(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.at(name)).unwrap_or_default()
    }

    async fn run(&self) -> Result<Applied, String> {
        self.run_until(StopSignal::never()).await
    }

    async fn run_until(&self, stop: StopSignal) -> Result<Applied, String> {
        let context = ApplyContext { stop, ..ApplyContext::for_cause(Cause::First) };
        self.exec.apply(RunReason::NotRun, &context).await.map_err(|fault| fault.to_string())
    }

    async fn check_text(&self, context: CheckContext) -> Result<String, String> {
        Ok(match self.exec.check(&context).await.map_err(|fault| fault.to_string())? {
            CheckResult::Converged => "converged".to_owned(),
            CheckResult::Drifted(reason) => reason.to_string(),
            CheckResult::Unknown(why) => format!("unknown {why}"),
            CheckResult::Deferred(what) => unreachable!("a command waits for nothing: {what}"),
        })
    }

    async fn first_check(&self) -> Result<String, String> {
        self.check_text(CheckContext::for_cause(Cause::First)).await
    }

    /// Waits until the command has written its process ID, which shows that it runs.
    async fn pid(&self, name: &str) -> Pid {
        loop {
            if let Some(pid) = self.read(name).strip_suffix('\n').and_then(|pid| pid.parse().ok()) {
                return Pid::from_raw(pid).unwrap();
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

fn is_alive(pid: Pid) -> bool {
    let Ok(stat) = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())) else { return false };
    // A zombie counts as dead, even if nothing on this machine reaps it.
    !stat.rsplit(')').next().unwrap().trim_start().starts_with('Z')
}

async fn wait_until(mut condition: impl FnMut() -> bool) {
    let waited = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(WAIT_MAX, waited).await.expect("the condition never came true");
}

#[test]
fn a_command_is_required_and_empty_values_count_as_unset() {
    let directory = Path::new("/nonexistent");
    assert_eq!(built("x", directory, &[]).unwrap_err(), ["cmd: is required"]);
    assert_eq!(built("x", directory, &[("cmd", text(""))]).unwrap_err(), ["cmd: is required"]);
    assert_eq!(built("x", directory, &[("cmd", text("  "))]).unwrap_err(), ["cmd: does not specify a program"]);
    let empty = ["shell", "cwd", "user", "group", "watchcmd", "watchshell", "ifcmd", "nifcmd", "creates", "donecmd"];
    let mut set: Vec<(&str, ParamValue)> = empty.into_iter().map(|field| (field, text(""))).collect();
    set.push(("cmd", text("true")));
    let with_empty = built("x", directory, &set).unwrap();
    let without = built("x", directory, &[("cmd", text("true"))]).unwrap();
    assert!(with_empty.resource.equals(&*without.resource));
    assert!(with_empty.warnings.is_empty());
}

#[test]
fn invalid_parameters_are_problems_and_useless_ones_are_warnings() {
    let directory = Path::new("/nonexistent");
    let list = ParamValue::Texts(vec!["a".into()]);
    let problems = built("x", directory, &[("cmd", text("true")), ("shell", text("sh")), ("args", list)]).unwrap_err();
    assert_eq!(problems, ["args: cannot be combined with shell: put the arguments into cmd"]);
    let env = ParamValue::Map(BTreeMap::from([("A=B".to_owned(), String::new())]));
    assert_eq!(built("x", directory, &[("cmd", text("true")), ("env", env)]).unwrap_err().len(), 1);
    assert_eq!(built("x", directory, &[("cmd", text("a\0b"))]).unwrap_err().len(), 1);
    let built_exec = built("x", directory, &[("cmd", text("echo it's")), ("ifshell", text("sh"))]).unwrap();
    assert_eq!(built_exec.warnings.iter().map(|p| p.field).collect::<Vec<_>>(), ["cmd", "ifshell"]);
}

#[test]
fn shell_syntax_without_a_shell_is_a_mistake_that_names_the_remedy() {
    let directory = Path::new("/nonexistent");
    let command = "test -e /a || test -e /b";
    let set = [("cmd", text("echo secret > file")), ("ifcmd", text(command)), ("nifcmd", text("grep 'a|b' f"))];
    let warnings = built("x", directory, &set).unwrap().warnings;
    let shown: Vec<_> = warnings.iter().map(|problem| (problem.field, problem.is_mistake)).collect();
    assert_eq!(shown, [("cmd", true), ("ifcmd", true)]);
    assert!(warnings[0].message.contains("`>`") && warnings[0].message.contains("add `shell: /bin/sh`"));
    assert!(!warnings[0].message.contains("secret"));
    assert!(warnings[1].message.contains("`||`") && warnings[1].message.contains("add `ifshell: /bin/sh`"));
    let set = [("cmd", text("true")), ("ifcmd", text(command)), ("ifshell", text("/bin/sh"))];
    assert!(built("x", directory, &set).unwrap().warnings.is_empty());
}

#[test]
fn an_exec_comes_after_its_programs_directory_user_and_group() {
    let set = [
        ("cmd", text("/opt/a x")),
        ("ifcmd", text("/opt/b/../c --y")),
        ("ifshell", text("/bin/sh")),
        ("cwd", text("/srv/app")),
        ("user", text("web")),
        ("group", text("www")),
    ];
    let wants = built("x", Path::new("/nonexistent"), &set).unwrap().relations.wants;
    let path = |path: &str| DependencyKey::Path(path.into());
    let parent = DependencyKey::NearestParent("/srv/app".into());
    let accounts = [DependencyKey::User("web".into()), DependencyKey::Group("www".into())];
    let mut expected = vec![path("/bin/sh"), path("/opt/a"), path("/opt/c"), path("/srv/app"), parent];
    expected.extend(["/bin/sh", "/opt/a", "/opt/c"].map(|path| DependencyKey::PackageOf(path.into())));
    expected.extend(accounts);
    assert_eq!(wants, expected);
    let wants = built("x", Path::new("/nonexistent"), &[("cmd", text("nginx -t"))]).unwrap().relations.wants;
    assert_eq!(wants, ["/bin/nginx", "/sbin/nginx"].map(|path| DependencyKey::PackageOf(path.into())));
}

// Running.

#[tokio::test]
async fn a_success_reports_its_duration_and_counts_as_refreshed() {
    let Ok(Applied::Changed { summary, refreshed }) = plain("exit 0").run().await else { panic!("failed") };
    assert!(summary.starts_with("exit 0, ") && summary.ends_with("ms"), "{summary}");
    assert!(refreshed);
}

#[tokio::test]
async fn a_failure_reports_the_exit_status_and_last_lines() {
    assert_eq!(plain("exit 3").run().await.unwrap_err(), "exit status 3");
    let bed = plain("echo out; echo one >&2; echo two >&2; exit 4");
    assert_eq!(bed.run().await.unwrap_err(), "exit status 4: one | two");
    assert_eq!(plain("echo only; exit 5").run().await.unwrap_err(), "exit status 5: only");
    assert_eq!(plain("kill -9 $$").run().await.unwrap_err(), "killed by signal 9 (KILL)");
    assert_eq!(plain("printf '\\377\\033'; exit 1").run().await.unwrap_err(), "exit status 1: \u{fffd}\\u{1b}");
}

#[tokio::test]
async fn a_script_with_windows_line_ends_names_the_cause() {
    use std::os::unix::fs::PermissionsExt as _;
    for (first_line, with_shell) in [("#!/bin/sh", false), ("#!/bin/sh", true), ("#!/usr/bin/env sh", false)] {
        let bed = shell("", |exec, _, directory| {
            let script = directory.join("script");
            fs::write(&script, format!("{first_line}\r\necho a\r\n")).unwrap();
            fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
            let path = script.display().to_string();
            exec.command = if with_shell { sh(&path) } else { CommandLine::parse(&path, Vec::new()).0.unwrap() };
        });
        let failure = bed.run().await.unwrap_err();
        assert!(failure.contains("its lines end with CR LF, as on Windows: convert it with `sed"), "{failure}");
    }
}

#[tokio::test]
async fn without_a_shell_arguments_are_passed_unchanged() {
    let bed = shell("", |exec, _, directory| {
        let extra_args = vec!["$HOME *".to_owned(), directory.join("b").display().to_string()];
        exec.command = CommandLine::parse("sh -c 'echo \"$0\" > \"$1\"'", extra_args).0.unwrap();
    });
    bed.run().await.unwrap();
    assert_eq!(bed.read("b"), "$HOME *\n");
}

#[tokio::test]
async fn the_environment_is_small_and_input_is_empty() {
    let bed = shell("env | sort > env; cat > input; pwd > pwd", |_, settings, _| {
        settings.env.insert("EXTRA".into(), "a b".into());
        settings.env.insert("USER".into(), "me".into());
    });
    bed.run().await.unwrap();
    let env = bed.read("env");
    // A shell adds some variables itself.
    let names: Vec<&str> = env.lines().filter_map(|line| line.split('=').next()).collect();
    let names: Vec<&str> = names.into_iter().filter(|name| !["PWD", "OLDPWD", "SHLVL", "_"].contains(name)).collect();
    assert_eq!(names, ["EXTRA", "HOME", "LANG", "PATH", "USER"]);
    assert!(env.contains("EXTRA=a b\n") && env.contains("USER=me\n") && env.contains("LANG=C.UTF-8\n"));
    assert_eq!(bed.read("input"), "");
    assert_eq!(Path::new(bed.read("pwd").trim()), bed.directory.path().canonicalize().unwrap());
}

#[tokio::test]
async fn a_text_can_be_the_input_of_the_command() {
    let long = "line\n".repeat(100_000);
    let bed = shell("cat >out", |exec, _, _| exec.command.input = Some(long.clone()));
    bed.run().await.unwrap();
    assert!(bed.read("out") == long);
}

#[tokio::test]
async fn a_program_is_looked_up_in_the_path_of_its_own_environment() {
    let bed = shell("", |exec, settings, directory| {
        fs::create_dir(directory.join("bin")).unwrap();
        std::os::unix::fs::symlink("/bin/sh", directory.join("bin/own")).unwrap();
        exec.command = CommandLine::parse("own -c 'exit 7'", Vec::new()).0.unwrap();
        settings.env.insert("PATH".into(), directory.join("bin").display().to_string());
    });
    assert_eq!(bed.first_check().await.unwrap(), "has not run");
    assert_eq!(bed.run().await.unwrap_err(), "exit status 7");
}

#[tokio::test]
async fn donecmd_runs_after_success_only_and_its_failure_counts() {
    let bed = shell("exit 0", |exec, _, _| exec.donecmd = Some(sh("touch done; exit 2")));
    assert_eq!(bed.run().await.unwrap_err(), "donecmd: exit status 2");
    assert!(bed.at("done").exists());
    let bed = shell("exit 1", |exec, _, _| exec.donecmd = Some(sh("touch done")));
    assert_eq!(bed.run().await.unwrap_err(), "exit status 1");
    assert!(!bed.at("done").exists());
}

#[tokio::test]
async fn large_output_takes_little_memory() {
    let size = if mgmt_testkit::is_slow_run() { 300_000_000 } else { 2_000_000 };
    let bed = plain(&format!("head -c {size} /dev/zero; echo; yes | head -c {size}; echo end >&2; exit 1"));
    assert_eq!(bed.run().await.unwrap_err(), "exit status 1: end");
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    let peak: u64 = peak.trim().trim_end_matches(" kB").parse().unwrap();
    assert!(peak < 200_000, "peak memory is {peak} kB");
}

#[tokio::test]
async fn background_processes_keep_running_and_do_not_delay_the_command() {
    let bed = plain("sleep 300 & echo $! > pid; echo said");
    bed.run().await.unwrap();
    let pid = bed.pid("pid").await;
    assert!(is_alive(pid));
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
}

#[tokio::test]
async fn a_printing_background_process_does_not_delay_the_command() {
    let bed = plain("(while sleep 0.01; do echo loud || exit; done) & echo $! > pid");
    tokio::time::timeout(WAIT_MAX, bed.run()).await.expect("it ends").unwrap();
    let pid = bed.pid("pid").await;
    wait_until(|| !is_alive(pid)).await;
}

// Stopping.

#[tokio::test]
async fn a_timeout_ends_the_whole_group() {
    let bed = shell("echo waiting; sleep 300 & echo $! > pid; wait", |exec, _, _| exec.timeout = Some(HOUR));
    let an_hour_passes = async {
        let pid = bed.pid("pid").await;
        tokio::time::pause();
        tokio::time::advance(HOUR).await;
        tokio::time::resume();
        pid
    };
    let (result, pid) = tokio::join!(bed.run(), an_hour_passes);
    assert_eq!(result.unwrap_err(), "ran longer than 3600 s: waiting");
    assert!(!is_alive(pid));
}

#[tokio::test]
async fn a_cancelled_command_can_shut_down_by_itself() {
    let bed = unhurried("trap 'echo orderly > end; exit 0' TERM; echo $$ > pid; while :; do sleep 0.01; done");
    let (urgency_sender, stop) = StopSignal::new();
    let cancel = async {
        bed.pid("pid").await;
        urgency_sender.send(Urgency::Cancel).unwrap();
    };
    let (result, ()) = tokio::join!(bed.run_until(stop), cancel);
    assert!(result.unwrap_err().starts_with("cancelled"), "a shell may add that it was terminated");
    assert_eq!(bed.read("end"), "orderly\n");
}

#[tokio::test]
async fn all_processes_of_the_group_get_the_grace_period() {
    let child = "trap 'sleep 0.05; echo orderly > end; exit 0' TERM; echo $$ > pid; while :; do sleep 0.01; done";
    let bed = unhurried(&format!("sh -c \"$(cat <<'E'\n{child}\nE\n)\" & wait"));
    let (urgency_sender, stop) = StopSignal::new();
    let cancel = async {
        bed.pid("pid").await;
        urgency_sender.send(Urgency::Cancel).unwrap();
    };
    let (result, ()) = tokio::join!(bed.run_until(stop), cancel);
    assert!(result.unwrap_err().starts_with("cancelled"));
    assert_eq!(bed.read("end"), "orderly\n");
}

#[tokio::test]
async fn processes_that_ignore_sigterm_are_killed_after_the_grace_period() {
    let bed = plain("trap '' TERM; sleep 60 & echo $! > child; echo $$ > pid; while :; do sleep 60; done");
    let (urgency_sender, stop) = StopSignal::new();
    let cancel = async {
        bed.pid("pid").await;
        urgency_sender.send(Urgency::Cancel).unwrap();
    };
    let (result, ()) = tokio::join!(bed.run_until(stop), cancel);
    assert!(result.unwrap_err().starts_with("cancelled"), "a shell may add that it was terminated");
    assert!(!is_alive(bed.pid("pid").await) && !is_alive(bed.pid("child").await));
}

#[tokio::test]
async fn a_kill_does_not_wait_for_the_grace_period() {
    let bed = shell("trap '' TERM; echo $$ > pid; while :; do sleep 60; done", |_, settings, _| {
        settings.tuning.grace = HOUR;
    });
    let (urgency_sender, stop) = StopSignal::new();
    let cancel = async {
        bed.pid("pid").await;
        urgency_sender.send(Urgency::Cancel).unwrap();
        tokio::task::yield_now().await;
        urgency_sender.send(Urgency::Kill).unwrap();
    };
    let (result, ()) = tokio::join!(bed.run_until(stop), cancel);
    assert!(result.unwrap_err().starts_with("cancelled"), "a shell may add that it was terminated");
    assert!(!is_alive(bed.pid("pid").await));
}

#[tokio::test]
async fn a_command_that_is_cancelled_before_its_start_does_not_run() {
    let bed = plain("touch ran");
    let (urgency_sender, stop) = StopSignal::new();
    urgency_sender.send(Urgency::Cancel).unwrap();
    assert_eq!(bed.run_until(stop).await.unwrap_err(), "cancelled before it started");
    assert!(!bed.at("ran").exists());
}

#[tokio::test]
async fn a_process_that_left_the_group_is_not_waited_for() {
    let bed = plain("setsid sleep 300 & echo $! > pid; wait");
    let (urgency_sender, stop) = StopSignal::new();
    let cancel = async {
        let pid = bed.pid("pid").await;
        wait_until(|| rustix::process::getpgid(Some(pid)) == Ok(pid)).await;
        urgency_sender.send(Urgency::Cancel).unwrap();
        pid
    };
    let run = tokio::time::timeout(WAIT_MAX, bed.run_until(stop));
    let (result, pid) = tokio::join!(run, cancel);
    assert!(result.expect("it ends").is_err());
    assert!(is_alive(pid), "a process in its own session is not stopped");
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
}

#[tokio::test]
async fn a_program_that_is_being_written_is_waited_for() {
    use std::io::Write as _;
    use std::os::unix::fs::OpenOptionsExt as _;
    let bed = shell("", |exec, _, directory| {
        exec.command = CommandLine::parse(&directory.join("script").display().to_string(), Vec::new()).0.unwrap();
    });
    let mut script = fs::OpenOptions::new().write(true).create_new(true).mode(0o755).open(bed.at("script")).unwrap();
    script.write_all(b"#!/bin/sh\nexit 6\n").unwrap();
    let close = async {
        tokio::task::yield_now().await;
        drop(script);
    };
    let (result, ()) = tokio::join!(bed.run(), close);
    assert_eq!(result.unwrap_err(), "exit status 6");
}

// Checking.

#[test]
fn processes_are_killed_when_the_runtime_shuts_down() {
    let script = "trap '' TERM; echo $$ > pid; while :; do sleep 60; done";
    let bed = shell("true", |exec, settings, _| {
        exec.ifcmd = Some(sh(script));
        settings.tuning.grace = HOUR;
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let pid = runtime.block_on(async {
        tokio::select! {
            _ = bed.first_check() => panic!("the guard hangs"),
            pid = bed.pid("pid") => pid,
        }
    });
    drop(runtime);
    while is_alive(pid) {
        std::thread::yield_now();
    }
}

#[test]
fn a_command_may_change_anything() {
    assert_eq!(RunReason::NotRun.planned_effects(), [(PathBuf::from("/"), PlannedEffect::Anything)]);
}

// Watching.
