//! The Python process that stays while there is work, and forks for each call. `python/mgmt_resident.py` is its side.
//!
//! Calls run one at a time, as the tasks of a playbook do: modules take no locks, and do not say which files they edit.
//! Only a slow call lets the next one begin, in a further process, so that a module which hangs fails alone.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use mgmt_engine::resource::{Fault, StopSignal, Urgency};
use mgmt_host::system::reaper::ensure_sweeper;
use mgmt_host::system::tools::{PROXY_VARIABLES, TOOL_PATH};
use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::installation::Installation;
use crate::kinds::exec::identity::read_only_command;

const SOURCES: [(&str, &str); 2] = [
    ("mgmt_lookup", include_str!("python/mgmt_lookup.py")),
    ("mgmt_resident", include_str!("python/mgmt_resident.py")),
];
/// Reads [`SOURCES`] from its input, so that no file is written. It imports nothing from the working directory.
const LOADER: &str = "import sys; sys.path.remove(''); import json
for name, code in json.loads(input()): exec(code, vars(sys.modules.setdefault(name, type(sys)(name))))";
/// The process holds 30 MiB, and takes a few tenths of a second to start.
const IDLE_TIME: Duration = Duration::from_secs(10);
/// For the start, and for the imports of a module.
const LOAD_TIME_MAX: Duration = Duration::from_secs(120);
/// The time between SIGTERM and SIGKILL.
const STOP_GRACE: Duration = Duration::from_secs(5);
/// Above what the limits of the other side allow.
const ANSWER_BYTES_MAX: u64 = 4 << 20;
/// How long a call keeps the others waiting. An edit of a file takes a hundredth of this.
const TURN_TIME_MAX: Duration = Duration::from_secs(5);
/// Bounds the memory of slow calls.
const PROCESSES_MAX: usize = 8;

static TURN: Semaphore = Semaphore::const_new(1);
static PROCESSES: Semaphore = Semaphore::const_new(PROCESSES_MAX);

fn residents() -> MutexGuard<'static, Residents> {
    static RESIDENTS: Mutex<Residents> = Mutex::new(Residents { idle: BTreeMap::new(), idle_timer: None });
    RESIDENTS.lock()
}

struct Residents {
    /// Checks with a read-only view of the files have a process of their own.
    idle: BTreeMap<(Installation, bool), PythonProcess>,
    idle_timer: Option<JoinHandle<()>>,
}

#[derive(Serialize)]
pub(super) struct ModuleCall<'a> {
    #[serde(skip)]
    pub(super) module: &'a str,
    /// A map as JSON.
    pub(super) args: &'a str,
    pub(super) env: &'a BTreeMap<String, String>,
    pub(super) user: Option<&'a str>,
    pub(super) check: bool,
    pub(super) read_only: bool,
    /// The members of `args` with this text are left out.
    pub(super) omitted: &'a str,
    #[serde(skip)]
    pub(super) time_max: Duration,
}

/// The result of a module that has succeeded.
#[derive(Debug, Deserialize)]
pub(super) struct ModuleResult {
    pub(super) changed: bool,
    /// The names of the properties that differ, if the module tells them.
    pub(super) differences: Vec<String>,
    /// A text before and after the change.
    pub(super) contents: Option<(String, String)>,
    pub(super) warnings: Vec<String>,
}

/// How a call has ended.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CallOutcome {
    Done(ModuleResult),
    Failed(String),
    /// It has failed because it cannot write.
    NeedsWriting(String),
    /// The module does not accept the arguments.
    Invalid(String),
    Skipped(String),
    /// The module has given no result, for this reason.
    Broken(String),
    NoCollection(String),
    NoModule,
    /// With the advice of its collection.
    Removed(String),
    /// With its full name.
    NeedsPlugin(String),
    NotPython,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum PythonMessage {
    Ready,
    /// Ansible, a collection or a library has changed since the process has read it.
    Outdated,
    /// The fork leads this process group, and waits for its arguments.
    Started(i32),
    #[serde(untagged)]
    Ended(CallOutcome),
}

/// The right to call modules. The first call acquires it, and it lasts until it is dropped or a call is slow.
#[derive(Default)]
pub(super) struct CallTurn {
    permit: Option<SemaphorePermit<'static>>,
    /// Whether a module has begun to run in this turn.
    pub(super) has_started: bool,
}

impl ModuleCall<'_> {
    /// Waits for its turn, and calls the module. If the future is dropped, the module and its children are killed.
    pub(super) async fn run(
        &self,
        turn: &mut CallTurn,
        installation: &Installation,
        stop: &StopSignal,
    ) -> Result<CallOutcome, Fault> {
        let acquire = async {
            if turn.permit.is_none() {
                turn.permit = Some(TURN.acquire().await.expect("the semaphore is never closed"));
            }
            PROCESSES.acquire().await
        };
        let _process = tokio::select! {
            biased;
            () = stop.wait_for(Urgency::Cancel) => return Err(Fault::new("cancelled")),
            permit = acquire => permit,
        };
        let mut call = Box::pin(self.run_now(installation, stop, &mut turn.has_started));
        if let Ok(outcome) = timeout(TURN_TIME_MAX, &mut call).await {
            return outcome;
        }
        turn.permit = None;
        call.await
    }

    async fn run_now(
        &self,
        installation: &Installation,
        stop: &StopSignal,
        has_started: &mut bool,
    ) -> Result<CallOutcome, Fault> {
        let too_slow = |_| Fault::new(format!("Python did not load the module within {} s", LOAD_TIME_MAX.as_secs()));
        let (mut process, answer) = tokio::select! {
            biased;
            () = stop.wait_for(Urgency::Cancel) => return Err(Fault::new("cancelled")),
            loaded = timeout(LOAD_TIME_MAX, self.load(installation)) => loaded.map_err(too_slow)??,
        };
        *has_started |= matches!(answer, Some(PythonMessage::Started(_)));
        let outcome = match answer {
            Some(PythonMessage::Started(group)) => process.run_fork(group, self, stop).await,
            Some(PythonMessage::Ended(outcome)) => outcome,
            _ => return Err(Fault::missing("Python exited during startup, or its libraries changed")),
        };
        if !matches!(outcome, CallOutcome::Broken(_)) {
            process.fork = None;
            residents().add_idle((installation.clone(), self.read_only), process);
        }
        Ok(outcome)
    }

    /// Replaces a process that is outdated or was killed. The module has done nothing yet.
    async fn load(&self, installation: &Installation) -> Result<(PythonProcess, Option<PythonMessage>), Fault> {
        let idle = residents().idle.remove(&(installation.clone(), self.read_only));
        if let Some(mut process) = idle
            && let answer @ Some(PythonMessage::Started(_) | PythonMessage::Ended(_)) = process.ask(&self.module).await
        {
            return Ok((process, answer));
        }
        let mut process = PythonProcess::start(installation, self.read_only).await?;
        let answer = process.ask(&self.module).await;
        Ok((process, answer))
    }
}

impl Residents {
    fn add_idle(&mut self, key: (Installation, bool), process: PythonProcess) {
        self.idle.insert(key, process);
        let timer = tokio::spawn(async {
            sleep(IDLE_TIME).await;
            residents().idle.clear();
        });
        if let Some(earlier) = self.idle_timer.replace(timer) {
            earlier.abort();
        }
    }
}

struct PythonProcess {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    /// The process group of a call that has no result yet.
    fork: Option<Pid>,
}

impl PythonProcess {
    async fn start(Installation { python, home }: &Installation, is_read_only: bool) -> Result<Self, Fault> {
        let is_passed = |name: &str| name.starts_with("ANSIBLE_") || PROXY_VARIABLES.as_flattened().contains(&name);
        let mut command = if is_read_only { read_only_command(python) } else { Command::new(python) };
        // The last word names the process for `ps`.
        command.args(["-B", "-X", "utf8", "-c", LOADER, "mgmt-ansible"]).current_dir("/").process_group(0);
        command.env_clear().env("PATH", TOOL_PATH).env("HOME", home).env("LANG", "C.UTF-8");
        command.envs(std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_passed)));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        ensure_sweeper();
        let mut child = command.spawn().map_err(|error| Fault::path("run", python, error))?;
        let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
        let ((input, output), errors) = pipes.expect("all three are pipes");
        let mut process = Self { child, input, output: BufReader::new(output), fork: None };
        let (mut errors, mut text) = (errors.take(ANSWER_BYTES_MAX), Vec::new());
        let (answer, read) = tokio::join!(process.ask(&SOURCES), errors.read_to_end(&mut text));
        if matches!(answer, Some(PythonMessage::Ready)) {
            return Ok(process);
        }
        let text = read.map_or_else(|error| error.to_string(), |_| String::from_utf8_lossy_owned(text));
        let reason = text.lines().last().unwrap_or("the process exited");
        Err(Fault::missing(format!("{} cannot load Ansible: {reason}", python.display())))
    }

    /// `None` if the process has ended, or sends no message of the protocol.
    async fn ask(&mut self, request: &(impl Serialize + Sync)) -> Option<PythonMessage> {
        let request = serde_json::to_string(request).expect("texts and maps of texts are JSON") + "\n";
        self.input.write_all(request.as_bytes()).await.ok()?;
        let mut line = String::new();
        (&mut self.output).take(ANSWER_BYTES_MAX).read_line(&mut line).await.ok()?;
        serde_json::from_str(&line).ok()
    }

    async fn run_fork(&mut self, group: i32, call: &ModuleCall<'_>, stop: &StopSignal) -> CallOutcome {
        let group = Some(group).filter(|group| *group > 1).and_then(Pid::from_raw);
        self.fork = group;
        let mut answer = std::pin::pin!(self.ask(call));
        let reason = tokio::select! {
            answer = &mut answer => return match answer {
                Some(PythonMessage::Ended(outcome)) => outcome,
                _ => CallOutcome::Broken("the Python process exited during the call".to_owned()),
            },
            () = sleep(call.time_max) => {
                format!("it took longer than {} s and was killed; `timeout` sets the limit", call.time_max.as_secs_f64())
            }
            () = stop.wait_for(Urgency::Cancel) => "it was stopped".to_owned(),
        };
        signal_group(group, Signal::TERM);
        tokio::select! {
            _ = timeout(STOP_GRACE, answer) => {}
            () = stop.wait_for(Urgency::Kill) => {}
        }
        CallOutcome::Broken(reason)
    }
}

fn signal_group(group: Option<Pid>, signal: Signal) {
    if let Some(group) = group {
        // The group may have ended by itself.
        kill_process_group(group, signal).ok();
    }
}

impl Drop for PythonProcess {
    fn drop(&mut self) {
        signal_group(self.fork, Signal::KILL);
        // During a call, it removes the temporary files of the module and ends, because its input closes. After an
        // error, the reaper of orphans was faster, and the id may belong to another process.
        if self.fork.is_none() && matches!(self.child.try_wait(), Ok(None)) {
            self.child.start_kill().ok();
        }
    }
}
