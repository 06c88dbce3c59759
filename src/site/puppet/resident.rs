//! The Ruby process that stays. It reads one request a line, and writes one answer a line; `ruby/resident.rb` is its side.
//!
//! It is the process of the last compilation, which has modules and facts loaded, or else starts with the first request.
//! It ends when mgmt closes its input.

use std::io::{BufRead as _, BufReader, Read as _, Seek as _, Write as _};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::Instant;

use super::known::KnownResources;
use super::program::{BASE_MODULE_PATH, error_lines, join_module_path, kill_group, puppet_command};

/// Longest time for the start, and for an answer that changes nothing.
pub(super) const ANSWER_TIME_MAX: Duration = Duration::from_secs(600);
const ANSWER_BYTES_MAX: u64 = 32 << 20;
/// The facts of a process are as old as it is. This is just below the time between two checks.
const AGE_MAX: Duration = Duration::from_secs(1700);

static RESIDENT: Mutex<Option<RubyProcess>> = Mutex::new(None);
/// The process of the last compilation, until the next request makes it the resident one.
static SUCCESSOR: Mutex<Option<RubyProcess>> = Mutex::new(None);
/// The id of the Ruby process while it runs a batch, and 0 at other times.
static WORKING_PROCESS: AtomicU32 = AtomicU32::new(0);
/// Rises when the code of modules may have changed.
static CODE_VERSION: AtomicU64 = AtomicU64::new(0);

/// What Puppet knows about a resource.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct TypeDescription {
    /// No module has its type.
    pub unknown: bool,
    /// Why its parameters are wrong.
    pub error: Option<String>,
    /// It makes further resources, so it has to know the others of its catalog.
    pub generates: bool,
    /// The code of its type goes through the resources of the catalog.
    pub searches: bool,
    /// A refresh does something.
    pub refreshes: bool,
    /// Its automatic relations: a word such as `require`, and a reference. The other resource need not exist.
    pub relations: Vec<(String, String)>,
}

pub(super) struct RubyProcess {
    child: Child,
    input: ChildStdin,
    answers: Receiver<String>,
    /// The output of the process during its start. `None` once it is ready.
    messages: Option<std::fs::File>,
    directory: TempDir,
    module_path: Vec<PathBuf>,
    code_version: u64,
    /// `None` if it has compiled: the next compilation replaces it.
    started: Option<Instant>,
    /// The digest of the resources that it got last.
    known: Option<String>,
}

impl RubyProcess {
    /// Starts a command of [`puppet_command`]. Does not block.
    pub(super) fn start(mut command: Command, directory: TempDir) -> Result<Self, String> {
        let failed = |error: std::io::Error| format!("cannot start Puppet: {error}");
        let messages = tempfile::tempfile().map_err(failed)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(messages.try_clone().map_err(failed)?);
        let mut child = command.spawn().map_err(failed)?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
        let (sender, answers) = mpsc::sync_channel(1);
        let process = Self {
            child,
            input,
            answers,
            messages: Some(messages),
            directory,
            module_path: Vec::new(),
            code_version: CODE_VERSION.load(Ordering::Relaxed),
            started: Some(Instant::now()),
            known: None,
        };
        let read_answers = move || {
            let mut output = BufReader::new(output);
            loop {
                let mut line = String::new();
                let is_read = output.by_ref().take(ANSWER_BYTES_MAX).read_line(&mut line).is_ok();
                if !is_read || !line.ends_with('\n') || sender.send(line).is_err() {
                    return;
                }
            }
        };
        std::thread::Builder::new().name("puppet-answers".to_owned()).spawn(read_answers).map_err(failed)?;
        Ok(process)
    }

    fn with_modules(module_path: &[PathBuf]) -> Result<Self, String> {
        let (mut command, directory) = puppet_command()?;
        command.arg("--modulepath").arg(join_module_path(module_path));
        let mut process = Self::start(command, directory)?;
        process.module_path = module_path.to_vec();
        Ok(process)
    }

    pub(super) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(super) fn directory(&self) -> &std::path::Path {
        self.directory.path()
    }

    /// Lets it serve the next requests, after it has compiled code with these modules.
    pub(super) fn offer(mut self, module_path: Vec<PathBuf>) {
        (self.module_path, self.started) = (module_path, None);
        *SUCCESSOR.lock() = Some(self);
    }

    fn can_serve(&mut self, module_path: &[PathBuf]) -> bool {
        let is_base = |path: &PathBuf| BASE_MODULE_PATH.iter().any(|base| path.as_os_str() == *base);
        let has_modules = match self.started {
            Some(started) => self.module_path == module_path && started.elapsed() < AGE_MAX,
            None => module_path.iter().all(|path| is_base(path) || self.module_path.contains(path)),
        };
        has_modules && self.code_version == CODE_VERSION.load(Ordering::Relaxed) && self.is_running()
    }

    fn wait_until_ready(&mut self) -> Result<(), String> {
        let Some(mut messages) = self.messages.take() else { return Ok(()) };
        // Puppet may print notices while it starts.
        if std::iter::from_fn(|| self.answers.recv_timeout(ANSWER_TIME_MAX).ok()).any(|line| line == "ready\n") {
            return Ok(());
        }
        let mut bytes = Vec::new();
        let read = messages.rewind().and_then(|()| messages.take(ANSWER_BYTES_MAX).read_to_end(&mut bytes));
        let reason = read.map_or_else(|error| error.to_string(), |_| error_lines(&String::from_utf8_lossy(&bytes)));
        Err(format!("cannot start Puppet: {reason}"))
    }

    /// Blocks. After the outer error, the process is of no further use.
    pub(super) fn ask<T: DeserializeOwned>(
        &mut self,
        request: &str,
        time_max: Duration,
    ) -> Result<Result<T, String>, String> {
        self.wait_until_ready()?;
        let ended = "Puppet exited without a response";
        self.input.write_all(format!("{request}\n").as_bytes()).map_err(|error| format!("{ended}: {error}"))?;
        let answer = self.answers.recv_timeout(time_max).map_err(|error| match error {
            RecvTimeoutError::Timeout => format!("Puppet did not respond within {} s", time_max.as_secs()),
            RecvTimeoutError::Disconnected => {
                format!("{ended}, or the response exceeded {} MiB", ANSWER_BYTES_MAX >> 20)
            }
        });
        if answer.is_err() && self.is_running() {
            kill_group(self.id());
        }
        serde_json::from_str(&answer?).map_err(|error| format!("Puppet's answer cannot be read: {error}"))
    }

    /// Also reaps it. An error means that the reaper of orphans was faster.
    fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for RubyProcess {
    fn drop(&mut self) {
        // Only Ruby itself is killed: a provider may have started a daemon in its group.
        if self.is_running() && self.child.kill().is_ok() {
            self.child.wait().ok();
        }
    }
}

/// The process for a request: that of a new compilation, the one in `place`, or a new one.
fn take_process(place: &mut Option<RubyProcess>, module_path: &[PathBuf]) -> Result<RubyProcess, String> {
    let successor = SUCCESSOR.lock().take_if(|process| process.can_serve(module_path));
    let usable = place.take().and_then(|mut process| process.can_serve(module_path).then_some(process));
    successor.or(usable).map_or_else(|| RubyProcess::with_modules(module_path), Ok)
}

/// Has the process that stays run a batch. Blocks.
pub(super) fn run_batch<T: DeserializeOwned>(
    module_path: &[PathBuf],
    (request, known): (&Value, &KnownResources),
    time_max: Duration,
) -> Result<T, String> {
    let mut resident = RESIDENT.lock();
    let mut process = take_process(&mut resident, module_path)?;
    let mut request = request.to_string();
    if process.known.replace(known.digest.clone()).as_ref() != Some(&known.digest) {
        request = format!("{{\"known\":{},{}", known.json, &request[1..]);
    }
    WORKING_PROCESS.store(process.id(), Ordering::Relaxed);
    let answer = process.ask(&request, time_max);
    WORKING_PROCESS.store(0, Ordering::Relaxed);
    process.known.take_if(|_| matches!(answer, Ok(Err(_))));
    *resident = answer.is_ok().then_some(process);
    answer?
}

/// Ends the process of the last compilation, unless a request has used it. It takes more than 100 MiB.
pub fn release_compiler() {
    SUCCESSOR.lock().take();
}

/// Kills the process and its commands, if it works on a batch. That batch fails.
pub(super) fn cancel_batch() {
    kill_group(WORKING_PROCESS.load(Ordering::Relaxed));
}

/// Lets the next request start a new process, which loads the modules again.
pub fn forget_code() {
    CODE_VERSION.fetch_add(1, Ordering::Relaxed);
}

/// Describes resources, and changes nothing. Blocks, unless the last question was the same.
///
/// # Errors
/// Puppet is not installed, or does not work.
pub(super) fn describe(module_path: &[PathBuf], resources: &[Value]) -> Result<Vec<TypeDescription>, String> {
    static LAST: Mutex<Option<(Value, Vec<TypeDescription>)>> = Mutex::new(None);
    let version = CODE_VERSION.load(Ordering::Relaxed);
    let request =
        json!({"action": "describe", "resources": resources, "code": [join_module_path(module_path), version]});
    let mut last = LAST.lock();
    if let Some((_, answer)) = last.as_ref().filter(|(question, _)| *question == request) {
        return Ok(answer.clone());
    }
    let ask = |place: &mut Option<RubyProcess>| {
        let mut process = take_process(place, module_path)?;
        let answer = process.ask(&request.to_string(), ANSWER_TIME_MAX)?;
        *place = Some(process);
        answer
    };
    let answer: Vec<TypeDescription> = match RESIDENT.try_lock() {
        Some(mut resident) => ask(&mut resident),
        // A batch may take minutes.
        None => ask(&mut None),
    }?;
    if answer.len() != resources.len() {
        return Err("Puppet did not describe all resources".to_owned());
    }
    // A missing module may be installed before the next question.
    *last = answer.iter().all(|description| !description.unknown).then(|| (request, answer.clone()));
    Ok(answer)
}
