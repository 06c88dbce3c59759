//! `mgmt ssh-worker`: the end of `--ssh` and `enroll` on the host. It runs as root, and answers one request at a time.

pub mod commands;
mod enrollment;
mod job;
mod lock;
mod network;
mod places;
mod recovery;
mod site;
mod survey;

use std::io::{self, BufRead as _, Read as _, Write};
use std::path::Path;
use std::sync::mpsc;

use mgmt_agent::run::SentApply;
use mgmt_base::control::mesh::MeshControlReply;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_base::json::to_json;
use serde_json::Value;

use crate::advice::PROGRAM_LINK;
use crate::login::MARKER;

use super::protocol::{HEARTBEAT_INTERVAL, LINE_BYTES_MAX, WORKER_GREETING, WorkerRequest, out_of_order};
use commands::HostCommands;
use lock::HostLock;
use network::Echoes;
use places::{host_dir_of, remove_old_programs};
use site::StagedSite;

/// The heartbeats that may be missed.
const SILENT_BEATS_MAX: u32 = 6;

#[derive(Default)]
struct Worker {
    /// From the survey.
    name: Option<String>,
    lock: Option<HostLock>,
    /// Who has asked for the lock.
    operator: String,
    site: Option<StagedSite>,
    echoes: Echoes,
}

/// What one process of the worker does.
#[derive(Clone, Copy)]
pub enum WorkerTask<'a> {
    /// Answers the requests on standard input.
    Requests,
    /// Applies the site that is prepared in this directory.
    Job(&'a Path),
    /// Rolls back the interrupted apply of the host with this name.
    Rescue(&'a str),
}

pub fn serve(task: WorkerTask<'_>, commands: &dyn HostCommands, out: &mut dyn Write) -> Result<Exit, Failure> {
    // Commands start as they do in the service, for any user who logs in.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    std::env::set_current_dir("/").map_err(|error| Failure::path("enter", Path::new("/"), &error))?;
    match task {
        WorkerTask::Requests => {}
        WorkerTask::Job(directory) => return job::run(directory, commands),
        WorkerTask::Rescue(name) => return recovery::rescue(&host_dir_of(name)),
    }
    let mut say =
        |text: &dyn std::fmt::Display| writeln!(out, "{MARKER}{text}").map_err(|error| Failure::output(&error));
    say(&WORKER_GREETING)?;
    if let Err(error) = remove_old_programs() {
        tracing::warn!("cannot remove older mgmt binaries: {error}");
    }
    if let Err(error) = places::link_program() {
        tracing::warn!("cannot create {PROGRAM_LINK}: {error}");
    }
    let mut worker = Worker::default();
    let lines = read_lines();
    while let Ok(line) = lines.recv_timeout(HEARTBEAT_INTERVAL * SILENT_BEATS_MAX) {
        if !line.trim().is_empty() {
            // The error of the parser could quote a token.
            let request =
                serde_json::from_str(&line).map_err(|_| Failure::new(Exit::Outdated, "the request is not valid"));
            let answer = request.and_then(|request| worker.answer(request, commands));
            say(&to_json(answer.map_or_else(MeshControlReply::failed, MeshControlReply::Ok)))?;
        }
    }
    Ok(Exit::Done)
}

fn read_lines() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        loop {
            let mut line = String::new();
            let read = io::stdin().lock().take(LINE_BYTES_MAX).read_line(&mut line);
            // A line without its end is from a broken connection, and is not carried out.
            if read.is_err() || !line.ends_with('\n') || sender.send(line).is_err() {
                return;
            }
        }
    });
    lines
}

impl Worker {
    fn host_dir(&self) -> Result<HostDir, Failure> {
        self.name.as_deref().map(host_dir_of).ok_or_else(out_of_order)
    }

    /// For a request that changes the host.
    fn locked_host_dir(&self) -> Result<HostDir, Failure> {
        self.lock.as_ref().ok_or_else(out_of_order).and_then(|_| self.host_dir())
    }

    fn answer(&mut self, request: WorkerRequest, commands: &dyn HostCommands) -> Result<Value, Failure> {
        Ok(match request {
            WorkerRequest::Survey { name } => {
                self.name = Some(survey::choose_name(name)?);
                to_json(survey::survey(&self.host_dir()?)?)
            }
            WorkerRequest::Lock { wait, operator } => {
                self.lock = Some(HostLock::for_operator(wait, &operator)?);
                self.operator = operator;
                to_json(recovery::recover(&self.host_dir()?)?)
            }
            WorkerRequest::Unlock => {
                self.lock = None;
                Value::Null
            }
            WorkerRequest::Relock { planned } => {
                self.lock = Some(HostLock::for_operator(std::time::Duration::ZERO, &self.operator)?);
                SentApply::load(&self.host_dir()?)?.history().check_installed(planned.as_deref()).map(to_json)?
            }
            WorkerRequest::Stage { list, contents } => match StagedSite::new(&self.host_dir()?, list, &contents)? {
                Ok(site) => {
                    self.site = Some(site);
                    Value::Array(Vec::new())
                }
                Err(lacking) => to_json(lacking),
            },
            WorkerRequest::Plan { options, sender, is_enrolled } => {
                let site = self.site.as_ref().ok_or_else(out_of_order)?;
                to_json(site.plan(&self.host_dir()?, &options, sender, is_enrolled, commands)?)
            }
            WorkerRequest::PlanAsMember(member) => to_json(
                self.site.as_ref().ok_or_else(out_of_order)?.plan_as_member(&self.host_dir()?, &member, commands)?,
            ),
            WorkerRequest::Act { action, operator } => {
                let host_dir = if action.is_decision() { self.locked_host_dir() } else { self.host_dir() }?;
                commands.act(&host_dir, &action, &operator)?
            }
            WorkerRequest::Start { run, job } => {
                job::start(&self.locked_host_dir()?, self.site.take().ok_or_else(out_of_order)?, &run, *job)?;
                // The run has a lock of its own. This worker may outlive its connection.
                self.lock = None;
                Value::Null
            }
            WorkerRequest::Await { run, stops } => to_json(job::await_end(&run, stops)?),
            WorkerRequest::Decide { run, answer } => to_json(job::pass_answer(&run, answer)?),
            WorkerRequest::Echo(addresses) => to_json(self.echoes.listen_at(&addresses)?),
            WorkerRequest::Probe(addresses) => to_json(network::probe(&addresses)?),
            WorkerRequest::Enroll(enrollment) => {
                self.echoes.listen_at(&[])?;
                to_json(enrollment::enroll(&self.locked_host_dir()?, &enrollment)?)
            }
            WorkerRequest::CheckWithdrawal => to_json(enrollment::check_withdrawal(&self.host_dir()?)?),
            WorkerRequest::Withdraw => to_json(enrollment::withdraw(&self.locked_host_dir()?)?),
            WorkerRequest::Upgrade => to_json(enrollment::upgrade(&self.locked_host_dir()?)?),
        })
    }
}
