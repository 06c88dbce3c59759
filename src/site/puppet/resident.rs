//! The Ruby process that stays. It reads one request a line, and writes one answer a line; `ruby/resident.rb` is its side.
//!
//! It starts with the first request, and ends when mgmt closes its input.

use std::io::{BufRead as _, BufReader, Read as _, Seek as _, Write as _};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Stdio};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Mutex, PoisonError, TryLockError};
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::program::{error_lines, join_module_path, kill_group, puppet_command};

/// Longest time for the start, and for an answer that changes nothing.
pub(super) const ANSWER_TIME_MAX: Duration = Duration::from_secs(600);
const ANSWER_BYTES_MAX: u64 = 32 << 20;

static RESIDENT: Mutex<Option<RubyProcess>> = Mutex::new(None);
/// The id of the Ruby process while it runs a batch, and 0 at other times.
static WORKING_PROCESS: AtomicU32 = AtomicU32::new(0);
/// Rises when the code of modules may have changed.
static CODE_VERSION: AtomicU64 = AtomicU64::new(0);

/// What Puppet knows about a resource.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct TypeDescription {
    /// No module has its type.
    pub unknown: bool,
    /// Why its parameters are wrong.
    pub error: Option<String>,
    /// It makes further resources, so it has to know the others of its catalog.
    pub generates: bool,
    /// A refresh does something.
    pub refreshes: bool,
    /// Its automatic relations: a word such as `require`, and a reference. The other resource need not exist.
    pub relations: Vec<(String, String)>,
}

struct RubyProcess {
    child: Child,
    input: ChildStdin,
    answers: Receiver<String>,
    code: (Vec<PathBuf>, u64),
}

impl RubyProcess {
    fn start(code: (Vec<PathBuf>, u64)) -> Result<Self, String> {
        let (mut command, _ruby_files) = puppet_command()?;
        let failed = |error: std::io::Error| format!("cannot start Puppet: {error}");
        let mut messages = tempfile::tempfile().map_err(failed)?;
        command.args(["mgmt", "--color=false", "--modulepath"]).arg(join_module_path(&code.0));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(messages.try_clone().map_err(failed)?);
        let mut child = command.spawn().map_err(failed)?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
        let (sender, answers) = mpsc::sync_channel(1);
        let process = Self { child, input, answers, code };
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
        // Puppet may print notices while it starts.
        while let Ok(line) = process.answers.recv_timeout(ANSWER_TIME_MAX) {
            if line == "ready\n" {
                return Ok(process);
            }
        }
        let mut bytes = Vec::new();
        messages.rewind().and_then(|()| messages.take(ANSWER_BYTES_MAX).read_to_end(&mut bytes)).map_err(failed)?;
        Err(format!("cannot start Puppet: {}", error_lines(&String::from_utf8_lossy(&bytes))))
    }

    fn ask(&mut self, request: &Value, time_max: Duration) -> Result<String, String> {
        let ended = "Puppet has ended without an answer";
        self.input.write_all(format!("{request}\n").as_bytes()).map_err(|error| format!("{ended}: {error}"))?;
        self.answers.recv_timeout(time_max).map_err(|error| match error {
            RecvTimeoutError::Timeout => format!("Puppet has not answered within {} s", time_max.as_secs()),
            RecvTimeoutError::Disconnected => ended.to_owned(),
        })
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

/// Sends a request to the process in `place`. Starts a new one if that has ended or has other modules.
fn ask_in<T: DeserializeOwned>(
    place: &mut Option<RubyProcess>,
    module_path: &[PathBuf],
    request: &Value,
    time_max: Duration,
    working: &AtomicU32,
) -> Result<T, String> {
    let code = (module_path.to_vec(), CODE_VERSION.load(Ordering::Relaxed));
    let usable = place.take().and_then(|mut process| (process.code == code && process.is_running()).then_some(process));
    let mut process = usable.map_or_else(|| RubyProcess::start(code), Ok)?;
    working.store(process.child.id(), Ordering::Relaxed);
    let answer = process.ask(request, time_max);
    working.store(0, Ordering::Relaxed);
    if answer.is_err() && process.is_running() {
        kill_group(process.child.id());
    }
    let answer: Result<T, String> =
        serde_json::from_str(&answer?).map_err(|error| format!("Puppet's answer cannot be read: {error}"))?;
    *place = Some(process);
    answer
}

/// Asks the process that stays. Blocks.
pub(super) fn ask<T: DeserializeOwned>(
    module_path: &[PathBuf],
    request: &Value,
    time_max: Duration,
) -> Result<T, String> {
    let mut resident = RESIDENT.lock().unwrap_or_else(PoisonError::into_inner);
    ask_in(&mut resident, module_path, request, time_max, &WORKING_PROCESS)
}

/// Kills the process and its commands, if it works on a batch. That batch fails.
pub fn cancel_batch() {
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
pub fn describe(module_path: &[PathBuf], resources: &[Value]) -> Result<Vec<TypeDescription>, String> {
    static LAST: Mutex<Option<(Value, Vec<TypeDescription>)>> = Mutex::new(None);
    let version = CODE_VERSION.load(Ordering::Relaxed);
    let request =
        json!({"action": "describe", "resources": resources, "code": [join_module_path(module_path), version]});
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((_, answer)) = last.as_ref().filter(|(question, _)| *question == request) {
        return Ok(answer.clone());
    }
    let ask = |place: &mut _| ask_in(place, module_path, &request, ANSWER_TIME_MAX, &AtomicU32::new(0));
    let answer: Vec<TypeDescription> = match RESIDENT.try_lock() {
        Ok(mut resident) => ask(&mut resident),
        Err(TryLockError::Poisoned(resident)) => ask(&mut resident.into_inner()),
        // A batch may take minutes.
        Err(TryLockError::WouldBlock) => ask(&mut None),
    }?;
    if answer.len() != resources.len() {
        return Err("Puppet has not described all resources".to_owned());
    }
    // A missing module may be installed before the next question.
    *last = answer.iter().all(|description| !description.unknown).then(|| (request, answer.clone()));
    Ok(answer)
}
