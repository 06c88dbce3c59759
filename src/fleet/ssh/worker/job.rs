//! An apply that outlives its login. It runs as the unit `mgmt-apply`, and leaves its result in the directory of its run.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use mgmt_agent::handover::answers::OperatorAnswer;
use mgmt_agent::handover::version::VersionResult;
use mgmt_agent::run::{SentApply, applied_site};
use mgmt_base::attempts::attempts;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_base::host_name;
use mgmt_host::system::files::state::{Damage, StateFile};
use mgmt_host::system::tools::TOOL_PATH;
use rustix::process::{Signal, kill_process};
use serde::{Deserialize, Serialize};

use crate::ssh::protocol::{ApplyJob, JobResult, JobState, out_of_order};

use super::commands::{GraphCommand, HostCommands};
use super::lock::HostLock;
use super::places::{WORK_DIRECTORY, host_dir_of};
use super::recovery;
use super::site::{StagedSite, relative_to};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// One request waits this long, so that the operator can pass on a ^C.
const AWAIT_TIME: Duration = Duration::from_millis(300);
const START_TIME_MAX: Duration = Duration::from_secs(30);
/// SELinux lets systemd start `env`, but no program below /var.
const LAUNCHER: &str = "/usr/bin/env";
const RUN_FORMAT: u32 = 1;
const ON_DAMAGE: Damage = Damage::Refuse("Apply again");

/// The file `job` of a run. It may have the values of `--set`, and is removed when the run has read it.
#[derive(Serialize, Deserialize)]
struct JobFile {
    hostname: String,
    graph: String,
    job: ApplyJob,
}

/// The file `change` of a run. It tells a worker on a new connection which change is that of the run.
#[derive(Serialize, Deserialize)]
struct RunChange {
    hostname: String,
    serial: u64,
}

fn change_file(directory: &Path) -> StateFile<RunChange> {
    StateFile::new(directory.join("change"), RUN_FORMAT, ON_DAMAGE)
}

fn result_file(directory: &Path) -> StateFile<JobResult> {
    StateFile::new(directory.join("result"), RUN_FORMAT, ON_DAMAGE)
}

fn run_directory(run: &str) -> Result<PathBuf, Failure> {
    let is_valid = run.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    is_valid.then(|| Path::new(WORK_DIRECTORY).join(format!("run-{run}"))).ok_or_else(out_of_order)
}

/// Returns when the run holds its lock.
pub(super) fn start(host_dir: &HostDir, site: StagedSite, run: &str, job: ApplyJob) -> Result<(), Failure> {
    let directory = run_directory(run)?;
    let file = JobFile { hostname: host_dir.hostname.clone(), graph: site.graph, job };
    StateFile::new(site.directory.path().join("job"), RUN_FORMAT, ON_DAMAGE).save(&file)?;
    fs::rename(site.directory.keep(), &directory).map_err(|error| Failure::path("create", &directory, &error))?;
    let cannot =
        |why: &dyn std::fmt::Display| Failure::new(Exit::Unavailable, format!("cannot start the apply: {why}"));
    spawn(&directory).map_err(|error| cannot(&error))?;
    for () in attempts(START_TIME_MAX, POLL_INTERVAL) {
        if HostLock::process_of(run)?.is_some() || directory.join("result").exists() {
            break;
        }
    }
    Ok(())
}

fn spawn(directory: &Path) -> io::Result<()> {
    let has_systemd = matches!(sd_notify::booted(), Ok(true));
    let mut command = Command::new(if has_systemd { "systemd-run" } else { "env" });
    let unit = [
        "--quiet",
        "--collect",
        "--unit=mgmt-apply",
        // Daemons that commands start live on.
        "--property=KillMode=process",
        // needrestart would restart the unit after the upgrade of a library that one of its commands uses.
        "--property=RefuseManualStop=yes",
        LAUNCHER,
    ];
    command.args(unit.into_iter().filter(|_| has_systemd)).arg(std::env::current_exe()?);
    command.args(["ssh-worker", "--job"]).arg(directory).env_clear().env("PATH", TOOL_PATH).stdin(Stdio::null());
    if !has_systemd {
        return command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(drop);
    }
    match command.output()? {
        output if output.status.success() => Ok(()),
        output => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}

pub(super) fn await_end(run: &str, stops: usize) -> Result<JobState, Failure> {
    let (directory, mut process) = (run_directory(run)?, None);
    for () in attempts(AWAIT_TIME, POLL_INTERVAL) {
        // In this order: a run writes its result before it releases the lock.
        process = HostLock::process_of(run)?;
        let result = result_file(&directory).load()?;
        // A file for each signal, so that a request which is repeated over a new connection sends none twice.
        let is_new = |number: &usize| File::create_new(directory.join(format!("stop-{number}"))).is_ok();
        match (process, result) {
            (None, Some(result)) => return Ok(JobState::Ended(Box::new(result))),
            // It may have ended just now.
            (Some(process), None) if (0..stops).any(|number| is_new(&number)) => {
                kill_process(process, Signal::TERM).ok();
            }
            _ => {}
        }
    }
    let Some(RunChange { hostname, serial }) = change_file(&directory).load()? else {
        return Ok(if process.is_some() { JobState::Running(None) } else { JobState::Absent });
    };
    let host_dir = host_dir_of(&hostname);
    let progress = SentApply::load(&host_dir)?.progress(serial);
    if process.is_some() {
        return Ok(JobState::Running(progress));
    }
    // The run was killed, or the host rebooted.
    match progress.map(|_| recovery::recover(&host_dir)) {
        Some(Err(failure)) if failure.exit == Exit::TryAgain => return Ok(JobState::Running(None)),
        Some(Err(failure)) => return Err(failure),
        Some(Ok(_)) | None => {}
    }
    let outcome = SentApply::load(&host_dir)?.outcome(serial);
    Ok(match outcome.filter(|outcome| outcome.result == VersionResult::RolledBack) {
        Some(outcome) => JobState::Ended(Box::new(JobResult { run: Err(String::new()), outcome: Some(outcome) })),
        None => JobState::Absent,
    })
}

pub(super) fn pass_answer(run: &str, answer: OperatorAnswer) -> Result<(), Failure> {
    let RunChange { hostname, serial } = change_file(&run_directory(run)?).load()?.ok_or_else(out_of_order)?;
    SentApply::load(&host_dir_of(&hostname))?.answer(serial, answer)
}

/// The process of a run.
pub(super) fn run(directory: &Path, commands: &dyn HostCommands) -> Result<Exit, Failure> {
    // Under systemd, it leads a session already.
    rustix::process::setsid().ok();
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let lock = HostLock::for_run(name.trim_start_matches("run-"));
    let result = lock.as_ref().map_err(Clone::clone).and_then(|_| apply_site(directory, commands));
    let result = result.unwrap_or_else(|failure| JobResult { run: Err(failure.to_string()), outcome: None });
    result_file(directory).save(&result)?;
    Ok(Exit::Done)
}

fn apply_site(directory: &Path, commands: &dyn HostCommands) -> Result<JobResult, Failure> {
    let job_file = StateFile::new(directory.join("job"), RUN_FORMAT, ON_DAMAGE);
    let JobFile { hostname, graph, job } = job_file.load()?.ok_or_else(out_of_order)?;
    job_file.remove()?;
    let host_dir = host_dir_of(&hostname);
    host_name::remember(&host_dir.prefix, &hostname)
        .map_err(|error| Failure::path("write", &host_dir.prefix, &error))?;
    let program = std::env::current_exe().map_err(|error| Failure::new(Exit::Unavailable, error))?;
    let rescue_command = [LAUNCHER, &program.to_string_lossy(), "ssh-worker", "--rescue", &hostname];
    let ApplyJob { options, sender, terms } = job;
    let operator = terms.operator.clone();
    let change = SentApply::load(&host_dir)?;
    change_file(directory).save(&RunChange { hostname: hostname.clone(), serial: change.serial() + 1 })?;
    change.begin(&directory.join("site"), graph.as_ref(), terms, &rescue_command)?;
    let site = applied_site(&host_dir);
    let command =
        GraphCommand { host_dir: &host_dir, graph: &site.join(graph), options: &options, prune: sender.into() };
    let run = commands.apply(command, operator, change.clone());
    let outcome = change.finish(run.as_ref().map(|summary| &summary.resources))?;
    relative_to(&site, &JobResult { run: run.map_err(|failure| failure.to_string()), outcome })
}
