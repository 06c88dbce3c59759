//! Runs a program of the user for another kind, and returns what it prints. As a command of `exec`, it ends with its
//! whole process group, and before the lease of its lock.

use std::collections::BTreeMap;
use std::time::Duration;

use mgmt_engine::resource::{ApplyContext, Fault, Signal};
use mgmt_host::HostRef;
use mgmt_host::system::process::{BackgroundProcesses, OutputStream, RunError, RunLimits};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::command::CommandLine;
use super::output::{OutputLevel, logged_output};
use super::settings::{CommandSettings, ExecTuning, LoggedOutput, describe_exit};

/// The most output of a question, and of a change. Installers print much more than any state needs.
const QUESTION_BYTES_MAX: usize = 1 << 20;
const CHANGE_BYTES_MAX: usize = 16 << 20;
/// The output of a watcher is not read for this long after an event, which slows down one that floods.
const EVENT_INTERVAL: Duration = Duration::from_millis(200);

/// A program with its arguments and environment.
pub(crate) struct CapturedCommand {
    settings: CommandSettings,
    line: CommandLine,
}

/// What a run is for.
#[derive(Clone, Copy)]
pub(crate) enum RunMode<'a> {
    /// It changes nothing, and leaves no process behind. Dropping the future stops it.
    Question { is_read_only: bool },
    /// It is a repair.
    Change(&'a ApplyContext),
}

/// The result of a program that has ended by itself.
pub(crate) struct CapturedOutput {
    pub(crate) code: Option<i32>,
    /// Such as `exit status 3`.
    pub(crate) ending: String,
    /// The standard output of a question.
    pub(crate) answer: Vec<u8>,
    /// The end of all other output, to be appended to a message.
    pub(crate) last_lines: String,
}

impl CapturedCommand {
    /// `id` names the resource in the log. `words` begin with the program.
    pub(crate) fn new(host: &HostRef, id: &str, mut words: Vec<String>, env: BTreeMap<String, String>) -> Self {
        let settings = CommandSettings {
            id: id.to_owned(),
            cwd: Some("/".into()),
            env,
            user: None,
            group: None,
            umask: None,
            sensitive: false,
            log_output: LoggedOutput::Always,
            isolation: None,
            host: host.clone(),
            tuning: ExecTuning::default(),
        };
        Self {
            settings,
            line: CommandLine { program: words.remove(0), args: words, script: None, cwd: None, input: None },
        }
    }

    /// Keeps the output out of the log.
    pub(crate) fn sensitive(mut self, is_sensitive: bool) -> Self {
        self.settings.sensitive = is_sensitive;
        self
    }

    /// # Errors
    /// It cannot be started, or was stopped: for its time, for its output, or with the repair.
    pub(crate) async fn run(&self, mode: RunMode<'_>, limit: Duration) -> Result<CapturedOutput, RunError> {
        let mut settings = self.settings.check_settings().await.map_err(RunError::NotStarted)?;
        let (stop, background, bytes_max) = match mode {
            RunMode::Question { .. } => (None, BackgroundProcesses::Kill, QUESTION_BYTES_MAX),
            RunMode::Change(context) => {
                settings = settings.under_lock_of(context).map_err(RunError::NotStarted)?;
                (Some(&context.stop), BackgroundProcesses::Keep, CHANGE_BYTES_MAX)
            }
        };
        let child = match mode {
            RunMode::Question { is_read_only: true } => settings.start_read_only(&self.line).await,
            _ => settings.start(&self.line).await,
        };
        let mut output = logged_output(&self.settings.id, self.settings.log_level(OutputLevel::Debug));
        let mut answer = Vec::new();
        let mut sink = |stream, bytes: &[u8]| match (stream, mode) {
            (OutputStream::Stdout, RunMode::Question { .. }) => answer.extend_from_slice(bytes),
            _ => output.push(stream, bytes),
        };
        let limits = RunLimits { time: Some(limit), output_bytes: Some(bytes_max), stop };
        let result = child.map_err(RunError::NotStarted)?.finish(&[], limits, background, &mut sink).await;
        output.finish();
        let last_lines = output.last_lines();
        let status = result.map_err(|why| RunError::Failed(Fault::new(format!("{why}{last_lines}"))))?;
        Ok(CapturedOutput { code: status.code(), ending: describe_exit(status), answer, last_lines })
    }

    /// Raises the signal whenever the program prints, until it ends. Returns how it has ended.
    ///
    /// # Errors
    /// It cannot be started.
    pub(crate) async fn follow(&self, signal: &Signal) -> Result<String, Fault> {
        let mut child = self.settings.check_settings().await?.start(&self.line).await?;
        let mut output = logged_output(&self.settings.id, self.settings.log_level(OutputLevel::Debug));
        let event = Notify::new();
        let mut sink = |stream, bytes: &[u8]| match stream {
            OutputStream::Stdout => event.notify_one(),
            OutputStream::Stderr => output.push(stream, bytes),
        };
        let status = loop {
            tokio::select! {
                biased;
                () = event.notified() => signal.raise(),
                status = child.wait(BackgroundProcesses::Kill, &mut sink) => break status,
            }
            sleep(EVENT_INTERVAL).await;
        };
        output.finish();
        let status = status.map_err(|error| Fault::new(format!("cannot wait for the command: {error}")))?;
        Ok(format!("{}{}", describe_exit(status), self.settings.shown_lines(&mut output)))
    }
}
