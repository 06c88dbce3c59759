//! Runs the host's own programs for a kind: `useradd`, `apt-get`, `mount`. They run without a terminal and with a
//! small, fixed environment. Their output is bounded and returned with the exit status.
//!
//! Checks and hooks run in the same way. This module must not know what any program does.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};
use tokio::process::Command;

use mgmt_engine::redaction::blank_secrets;
use mgmt_engine::resource::{Fault, StopSignal, Urgency};

use crate::system::process::{BackgroundProcesses, ChildProcess, ProcessRole, RunError, RunLimits, push_tail};

/// The search path for these programs, and the `PATH` that they get.
pub const TOOL_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
pub const PROXY_VARIABLES: [[&str; 2]; 5] = [
    ["http_proxy", "HTTP_PROXY"],
    ["https_proxy", "HTTPS_PROXY"],
    ["ftp_proxy", "FTP_PROXY"],
    ["all_proxy", "ALL_PROXY"],
    ["no_proxy", "NO_PROXY"],
];
/// How much is kept of each output stream by default: the last bytes.
const OUTPUT_BYTES_MAX: usize = 64 * 1024;
/// The most output that is parsed: room for the paths of a million files.
const WHOLE_OUTPUT_BYTES_MAX: usize = 128 << 20;
/// A fault shows this many of the last output lines, and this much of each.
const SHOWN_LINES_MAX: usize = 3;
const SHOWN_CHARS_MAX: usize = 300;
/// The default time limit.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// A command to run: a program with its arguments, environment, input and limits.
#[derive(Debug, Clone)]
pub struct Tool {
    pub(crate) name: Cow<'static, str>,
    /// What faults call the program, if not by its name.
    label: Option<&'static str>,
    arguments: Vec<OsString>,
    environment: Vec<(&'static str, OsString)>,
    input: Vec<u8>,
    time_limit: Option<Duration>,
    output_bytes_max: usize,
    is_output_whole: bool,
    /// The arguments of a copy of mgmt that starts the program. Empty: it is started directly.
    launcher: Vec<String>,
    /// `None`: the root directory.
    working_directory: Option<Arc<OwnedFd>>,
    stop: StopSignal,
}

/// The exit status of a program and the end of its output.
#[derive(Debug)]
pub struct ToolOutput {
    /// The exit status.
    pub status: ExitStatus,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl ToolOutput {
    /// Returns itself if the program succeeded.
    ///
    /// # Errors
    /// The exit status is not 0. The fault contains the last lines of output.
    pub fn require_success(self, name: &str) -> Result<Self, Fault> {
        if self.status.success() {
            return Ok(self);
        }
        let lines = self.last_lines();
        let colon = if lines.is_empty() { "" } else { ": " };
        Err(Fault::new(format!("{name} failed with {}{colon}{lines}", format_status(self.status))))
    }

    /// The last lines of standard error, or else of standard output, joined into one line for messages.
    #[must_use]
    pub fn last_lines(&self) -> String {
        let text = if self.stderr.trim().is_empty() { &self.stdout } else { &self.stderr };
        let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        let shown = &lines[lines.len().saturating_sub(SHOWN_LINES_MAX)..];
        let shorten = |line: &&str| {
            blank_secrets(line).chars().filter(|c| !c.is_control()).take(SHOWN_CHARS_MAX).collect::<String>()
        };
        shown.iter().map(shorten).collect::<Vec<_>>().join("; ")
    }
}

/// The proxy variables of this process, each in both spellings.
pub fn proxies() -> impl Iterator<Item = (&'static str, OsString)> {
    let both = |names: [&'static str; 2]| {
        let value = names.iter().find_map(std::env::var_os)?;
        Some(names.map(|name| (name, value.clone())))
    };
    PROXY_VARIABLES.into_iter().filter_map(both).flatten()
}

/// Whether the host has this program.
#[must_use]
pub fn is_installed(name: &str) -> bool {
    find_tool(name).is_some()
}

/// The path of a program in the search path.
#[must_use]
pub fn find_tool(name: &str) -> Option<PathBuf> {
    TOOL_PATH.split(':').map(|directory| PathBuf::from(directory).join(name)).find(|path| {
        path.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
    })
}

impl Tool {
    /// A command without arguments.
    #[must_use]
    pub fn new(name: impl Into<Cow<'static, str>>) -> Self {
        Self {
            name: name.into(),
            label: None,
            arguments: Vec::new(),
            environment: Vec::new(),
            input: Vec::new(),
            time_limit: Some(DEFAULT_TIMEOUT),
            output_bytes_max: OUTPUT_BYTES_MAX,
            is_output_whole: false,
            launcher: Vec::new(),
            working_directory: None,
            stop: StopSignal::never(),
        }
    }

    /// Sets what faults call the program, for one whose path would tell the reader nothing.
    #[must_use]
    pub fn labelled(self, label: &'static str) -> Self {
        Self { label: Some(label), ..self }
    }

    fn label(&self) -> &str {
        self.label.unwrap_or(&self.name)
    }

    /// Starts it through a copy of mgmt with these arguments, which changes to another user first.
    #[must_use]
    pub fn through_mgmt(self, launcher: Vec<String>) -> Self {
        Self { launcher, ..self }
    }

    /// Lets another program start it, which gets `options` and then this command.
    pub(crate) fn through(self, program: &'static str, options: &[&str]) -> Self {
        Self { name: program.into(), arguments: Vec::new(), ..self }.args(options).arg(&*self.name).args(self.arguments)
    }

    /// Lets this signal end the whole process group, unless the program is [uninterrupted](Self::uninterrupted).
    #[must_use]
    pub fn stopped_by(self, stop: &StopSignal) -> Self {
        Self { stop: stop.clone(), ..self }
    }

    /// Starts it in an open directory, whatever has happened to that directory's path. This needs `/proc`.
    #[must_use]
    pub fn in_directory(self, directory: Arc<OwnedFd>) -> Self {
        Self { working_directory: Some(directory), ..self }
    }

    /// Adds an argument.
    #[must_use]
    pub fn arg(mut self, argument: impl AsRef<OsStr>) -> Self {
        self.arguments.push(argument.as_ref().to_owned());
        self
    }

    /// Adds arguments.
    #[must_use]
    pub fn args<A: AsRef<OsStr>>(mut self, arguments: impl IntoIterator<Item = A>) -> Self {
        self.arguments.extend(arguments.into_iter().map(|argument| argument.as_ref().to_owned()));
        self
    }

    /// Sets an environment variable, besides PATH, HOME and LANG=C.UTF-8.
    #[must_use]
    pub fn env(mut self, name: &'static str, value: impl AsRef<OsStr>) -> Self {
        self.environment.push((name, value.as_ref().to_owned()));
        self
    }

    pub(crate) fn envs(self, variables: &[(&'static str, &str)]) -> Self {
        variables.iter().fold(self, |tool, (name, value)| tool.env(name, value))
    }

    /// Passes on the proxy variables of this process, in both spellings: apt reads only the lower-case one. They may
    /// contain a password, so only programs that download get them.
    #[must_use]
    pub fn with_proxies(mut self) -> Self {
        self.environment.extend(proxies());
        self
    }

    /// Sets the standard input, which is otherwise empty.
    #[must_use]
    pub fn input(mut self, input: impl Into<Vec<u8>>) -> Self {
        self.input = input.into();
        self
    }

    /// Sets the time limit. When it expires, the whole process group is stopped.
    #[must_use]
    pub fn within(mut self, time: Duration) -> Self {
        self.time_limit = Some(time);
        self
    }

    /// Removes the time limit, and lets the program run on if the future is dropped or mgmt ends. For work that must
    /// not stop half way.
    #[must_use]
    pub fn uninterrupted(mut self) -> Self {
        self.time_limit = None;
        self
    }

    /// Sets how much of each output stream is kept: the last `bytes` bytes.
    #[must_use]
    pub fn output_bytes_max(mut self, bytes: usize) -> Self {
        self.output_bytes_max = bytes;
        self
    }

    /// Keeps all output, for a caller that parses it. A program that floods fails instead of being misread.
    #[must_use]
    pub fn whole_output(self) -> Self {
        Self { output_bytes_max: WHOLE_OUTPUT_BYTES_MAX, is_output_whole: true, ..self }
    }

    /// Runs the program to its end, whatever its exit status. If the future is dropped, its process group is stopped,
    /// unless it is [uninterrupted](Self::uninterrupted).
    ///
    /// # Errors
    /// The program does not exist, cannot be started, is cancelled, or exceeds a limit.
    pub async fn run(self) -> Result<ToolOutput, Fault> {
        Ok(Box::pin(self.attempt()).await?)
    }

    /// Like [`run`](Self::run), with an error that tells whether the program was started.
    pub async fn attempt(self) -> Result<ToolOutput, RunError> {
        let name = self.label();
        let bytes_max = self.output_bytes_max;
        let (child, files) = self.start().await.map_err(RunError::NotStarted)?;
        let output_bytes = self.is_output_whole.then_some(bytes_max);
        let limits = RunLimits { time: self.time_limit, output_bytes, stop: self.time_limit.and(Some(&self.stop)) };
        let mut tails = [VecDeque::new(), VecDeque::new()];
        let mut sink = |stream, bytes: &[u8]| push_tail(&mut tails[stream as usize], bytes, bytes_max);
        let result = child.finish(&self.input, limits, BackgroundProcesses::Keep, &mut sink).await;
        let failure = |message| RunError::Failed(Fault::new(message));
        let status = result.map_err(|why| failure(format!("{name} {why}")))?;
        for (tail, file) in tails.iter_mut().zip(&files) {
            *tail = read_end(file, bytes_max).map_err(|error| failure(format!("cannot read from {name}: {error}")))?;
        }
        let [stdout, stderr] = tails.map(|mut tail| String::from_utf8_lossy(tail.make_contiguous()).into_owned());
        Ok(ToolOutput { status, stdout, stderr })
    }

    /// Also returns the files that take the output, if no pipes do.
    async fn start(&self) -> Result<(ChildProcess, Vec<File>), Fault> {
        let Some(path) = find_tool(&self.name) else {
            let message = format!("the program '{}' is not installed (looked in {TOOL_PATH})", self.label());
            return Err(Fault::missing(message));
        };
        let mut command = Command::new(&path);
        if !self.launcher.is_empty() {
            command = Command::new("/proc/self/exe");
            command.args(&self.launcher).arg(&path);
        }
        command.args(&self.arguments).env_clear().env("PATH", TOOL_PATH).env("HOME", "/root").env("LANG", "C.UTF-8");
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command.stdin(if self.input.is_empty() { Stdio::null() } else { Stdio::piped() });
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).current_dir("/");
        if let Some(directory) = &self.working_directory {
            // The child still has the descriptor when it changes its directory, just before `exec`.
            command.current_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()));
        }
        let cannot_run = |error| Fault::path("run", self.label.map_or(&path, Path::new), error);
        let (role, files) = match self.time_limit {
            None => (ProcessRole::Uninterruptible, redirect_to_memory(&mut command).map_err(cannot_run)?),
            Some(_) if self.stop.urgency() < Urgency::Cancel => (ProcessRole::Tool, Vec::new()),
            Some(_) => return Err(Fault::new(format!("{} cancelled before it started", self.label()))),
        };
        Ok((ChildProcess::start(&mut command, role).await.map_err(cannot_run)?, files))
    }

    /// Runs the program and requires success.
    ///
    /// # Errors
    /// Those of [`run`](Self::run), and an exit status other than 0. The fault contains the last lines of output.
    pub async fn run_successfully(self) -> Result<ToolOutput, Fault> {
        let name = self.name.clone();
        self.run().await?.require_success(&name)
    }
}

/// Sends both streams to files in memory. A pipe would break when mgmt ends, and an uninterrupted program with it.
fn redirect_to_memory(command: &mut Command) -> std::io::Result<Vec<File>> {
    let memory_file = || memfd_create("output", MemfdFlags::CLOEXEC).map(File::from);
    let (out, err) = (memory_file()?, memory_file()?);
    command.stdout(out.try_clone()?).stderr(err.try_clone()?);
    Ok(vec![out, err])
}

fn read_end(file: &File, bytes_max: usize) -> std::io::Result<VecDeque<u8>> {
    let length = file.metadata()?.len();
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(bytes_max).min(bytes_max)];
    let start = length - bytes.len() as u64;
    file.read_exact_at(&mut bytes, start)?;
    Ok(bytes.into())
}

/// Makes systemd read its unit files, for a caller without a connection to it.
///
/// # Errors
/// `systemctl` fails.
pub async fn daemon_reload() -> Result<(), Fault> {
    Tool::new("systemctl").arg("daemon-reload").run_successfully().await.map(drop)
}

/// Formats an exit status: `exit status 9`, `signal 15`.
pub fn format_status(status: ExitStatus) -> String {
    match status.signal() {
        Some(signal) => format!("signal {signal}"),
        None => format!("exit status {}", status.code().unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn all_output_of_a_program_is_returned() {
        let output = Tool::new("sh").args(["-c", "cat; echo oops >&2; exit 3"]).input("hello").run().await.unwrap();
        assert_eq!(
            (output.status.code(), output.stdout.as_str(), output.stderr.as_str()),
            (Some(3), "hello", "oops\n")
        );
        assert_eq!(Tool::new("b").arg("c").through("echo", &["a"]).run().await.unwrap().stdout, "a b c\n");
        let fault = Tool::new("sh").args(["-c", "echo a; echo b >&2; exit 3"]).run_successfully().await.unwrap_err();
        assert_eq!(fault.to_string(), "sh failed with exit status 3: b");
    }

    #[tokio::test]
    async fn missing_hanging_and_verbose_programs_are_handled() {
        let fault = Tool::new("no-such-tool").run_successfully().await.unwrap_err().to_string();
        assert!(fault.starts_with("the program 'no-such-tool' is not installed"), "{fault}");
        let fault =
            Tool::new("sleep").arg("1000").within(Duration::from_millis(20)).run_successfully().await.unwrap_err();
        assert_eq!(fault.to_string(), "sleep ran longer than 0.02 s");
        let output = Tool::new("sh").args(["-c", "echo a; echo b >&2; sleep 3 & exit 3"]).uninterrupted().run().await;
        let output = output.unwrap();
        assert_eq!((output.status.code(), output.stdout.as_str(), output.stderr.as_str()), (Some(3), "a\n", "b\n"));
        let output =
            Tool::new("sh").args(["-c", "yes | head -c 100000; echo end"]).output_bytes_max(8).run_successfully().await;
        assert_eq!(output.unwrap().stdout, "y\ny\nend\n");
    }

    #[tokio::test]
    async fn a_program_starts_in_an_open_directory_that_has_moved() {
        let scratch = tempfile::tempdir().unwrap();
        std::fs::create_dir(scratch.path().join("old")).unwrap();
        let directory = Arc::new(OwnedFd::from(File::open(scratch.path().join("old")).unwrap()));
        std::fs::rename(scratch.path().join("old"), scratch.path().join("new")).unwrap();
        shell(": >file").in_directory(directory).run_successfully().await.unwrap();
        assert!(scratch.path().join("new/file").exists());
    }

    fn shell(script: &str) -> Tool {
        Tool::new("sh").args(["-c", script])
    }

    #[tokio::test]
    async fn large_input_and_output_are_whole_while_a_child_holds_the_pipes() {
        let text = "0123456789\n".repeat(300_000);
        // The child ends at its first write after the pipe is closed.
        let child = "exec 3<&0; (while sleep 0.3; do echo >&2 || exit; done) <&3 &";
        let run = |rest| shell(&format!("{child} {rest}")).input(&*text).whole_output().run_successfully();
        assert!(run("cat").await.unwrap().stdout == text);
        assert_eq!(run("echo unread").await.unwrap().stdout, "unread\n");
    }

    #[tokio::test]
    async fn the_error_tells_whether_the_program_was_started() {
        assert_matches!(Tool::new("no-such-tool").attempt().await, Err(RunError::NotStarted(_)));
        assert_matches!(shell("\0").attempt().await, Err(RunError::NotStarted(_)));
        let flood = Tool::new("yes").whole_output().attempt().await.unwrap_err();
        assert_eq!(flood, RunError::Failed(Fault::new("yes printed more than 128 MiB")));
    }

    #[tokio::test]
    async fn a_dropped_run_stops_the_whole_group_unless_it_is_uninterrupted() {
        for expected in ["stopped", "finished"] {
            let directory = tempfile::tempdir().unwrap();
            let appears = async |name| {
                while !directory.path().join(name).exists() {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            let child = "trap ': >stopped; exit' TERM; : >runs; while [ -e runs ]; do sleep 0.01; done; : >finished";
            let tool = shell(&format!("cd \"$0\"; ({child}) & wait")).arg(directory.path());
            let tool = if expected == "finished" { tool.uninterrupted() } else { tool };
            tokio::select! {
                result = tool.run() => panic!("{result:?}"),
                () = appears("runs") => {}
            }
            crate::system::reaper::wait_for_stopping_groups().await;
            std::fs::remove_file(directory.path().join("runs")).unwrap();
            tokio::time::timeout(DEFAULT_TIMEOUT, appears(expected)).await.expect(expected);
        }
    }
}
