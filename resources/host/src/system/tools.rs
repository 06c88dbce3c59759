//! Runs the host's own programs for a kind: `useradd`, `apt-get`, `mount`. They run without a terminal and with a
//! small, fixed environment. Their output is bounded and returned with the exit status.
//!
//! Commands from graph files run in `exec` instead. This module must not know what any program does.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use mgmt_engine::redaction::blank_secrets;
use mgmt_engine::resource::{Fault, StopSignal, Urgency};

use crate::system::reaper::ensure_sweeper;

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
/// A fault shows this many of the last output lines, and this much of each.
const SHOWN_LINES_MAX: usize = 3;
const SHOWN_CHARS_MAX: usize = 300;
/// The default time limit.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a cancelled program may take to remove its lock files.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// A command to run: a program with its arguments, environment, input and limits.
#[derive(Debug)]
pub struct Tool {
    name: Cow<'static, str>,
    arguments: Vec<OsString>,
    environment: Vec<(&'static str, OsString)>,
    input: Vec<u8>,
    time_limit: Option<Duration>,
    output_bytes_max: usize,
    /// The arguments of a copy of mgmt that starts the program. Empty: it is started directly.
    launcher: Vec<String>,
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
            arguments: Vec::new(),
            environment: Vec::new(),
            input: Vec::new(),
            time_limit: Some(DEFAULT_TIMEOUT),
            output_bytes_max: OUTPUT_BYTES_MAX,
            launcher: Vec::new(),
            stop: StopSignal::never(),
        }
    }

    /// Starts it through a copy of mgmt with these arguments, which changes to another user first.
    #[must_use]
    pub fn through_mgmt(self, launcher: Vec<String>) -> Self {
        Self { launcher, ..self }
    }

    /// Lets this signal end the whole process group, unless the program is [uninterrupted](Self::uninterrupted).
    #[must_use]
    pub fn stopped_by(self, stop: &StopSignal) -> Self {
        Self { stop: stop.clone(), ..self }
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

    /// Sets the time limit. When it expires, the whole process group gets SIGKILL.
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

    /// Runs the program to its end, whatever its exit status. If the future is dropped, the program is killed, unless
    /// it is [uninterrupted](Self::uninterrupted).
    ///
    /// # Errors
    /// The program does not exist, cannot be started, or exceeds its time limit.
    pub async fn run(self) -> Result<ToolOutput, Fault> {
        let Some(path) = find_tool(&self.name) else {
            let message = format!("the program '{}' is not installed (looked in {TOOL_PATH})", self.name);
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
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).current_dir("/").process_group(0);
        command.kill_on_drop(self.time_limit.is_some());
        let (name, bytes_max) = (&*self.name, self.output_bytes_max);
        let files = if self.time_limit.is_none() {
            Some(OutputFiles::of(&mut command).map_err(output_fault(name))?)
        } else {
            None
        };
        ensure_sweeper();
        let mut child = command.spawn().map_err(|error| Fault::path("run", &path, error))?;
        let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let communication = communicate(&mut child, self.input, bytes_max);
        let result = match self.time_limit {
            None => match (communication.await, files) {
                (Ok(output), Some(files)) => files.read_output(output.status, bytes_max),
                (result, _) => result,
            },
            Some(time) => {
                // The group may have ended by itself just now.
                let signal = |signal| group.and_then(|group| kill_process_group(group, signal).ok());
                let mut communication = Box::pin(communication);
                tokio::select! {
                    biased;
                    result = &mut communication => result,
                    () = self.stop.wait_for(Urgency::Cancel) => {
                        signal(Signal::TERM);
                        if timeout(STOP_GRACE, communication).await.is_err() {
                            signal(Signal::KILL);
                        }
                        return Err(Fault::new(format!("{name} was cancelled")));
                    }
                    () = tokio::time::sleep(time) => {
                        signal(Signal::KILL);
                        return Err(Fault::new(format!("{name} took longer than {} s and was killed", time.as_secs())));
                    }
                }
            }
        };
        result.map_err(output_fault(name))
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

fn output_fault(name: &str) -> impl Fn(std::io::Error) -> Fault {
    move |error| Fault::new(format!("cannot read the output of {name}: {error}"))
}

/// Files in memory that take the output of an uninterrupted program. A pipe would break when mgmt ends, and the program
/// with it. A background process of the program could also hold a pipe open and keep mgmt waiting.
struct OutputFiles {
    out: File,
    err: File,
}

impl OutputFiles {
    fn of(command: &mut Command) -> std::io::Result<Self> {
        let memory_file = || Ok::<_, std::io::Error>(File::from(memfd_create("output", MemfdFlags::CLOEXEC)?));
        let files = Self { out: memory_file()?, err: memory_file()? };
        command.stdout(files.out.try_clone()?).stderr(files.err.try_clone()?);
        Ok(files)
    }

    fn read_output(self, status: ExitStatus, bytes_max: usize) -> std::io::Result<ToolOutput> {
        let read_end = |file: File| {
            let length = file.metadata()?.len();
            let mut bytes = vec![0; usize::try_from(length).unwrap_or(bytes_max).min(bytes_max)];
            let start = length - bytes.len() as u64;
            file.read_exact_at(&mut bytes, start)?;
            Ok::<_, std::io::Error>(String::from_utf8_lossy(&bytes).into_owned())
        };
        Ok(ToolOutput { status, stdout: read_end(self.out)?, stderr: read_end(self.err)? })
    }
}

/// Formats an exit status: `exit status 9`, `signal 15`.
pub fn format_status(status: ExitStatus) -> String {
    match status.signal() {
        Some(signal) => format!("signal {signal}"),
        None => format!("exit status {}", status.code().unwrap_or_default()),
    }
}

async fn communicate(child: &mut Child, input: Vec<u8>, bytes_max: usize) -> std::io::Result<ToolOutput> {
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let write_input = async {
        if let Some(mut stdin) = stdin {
            // A program may exit without reading all of its input. Its exit status tells whether that is a failure.
            stdin.write_all(&input).await.ok();
        }
    };
    let (status, stdout, stderr, ()) =
        tokio::join!(child.wait(), read_tail(stdout, bytes_max), read_tail(stderr, bytes_max), write_input);
    Ok(ToolOutput { status: status?, stdout: stdout?, stderr: stderr? })
}

/// Reads a stream to its end and returns its last bytes.
async fn read_tail(stream: Option<impl AsyncRead + Unpin>, bytes_max: usize) -> std::io::Result<String> {
    let Some(mut stream) = stream else { return Ok(String::new()) };
    let (mut tail, mut buffer) = (VecDeque::new(), vec![0; 16 * 1024]);
    loop {
        let count = stream.read(&mut buffer).await?;
        if count == 0 {
            return Ok(String::from_utf8_lossy(tail.make_contiguous()).into_owned());
        }
        tail.extend(&buffer[..count]);
        tail.drain(..tail.len().saturating_sub(bytes_max));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_output_of_a_program_is_returned() {
        let output = Tool::new("sh").args(["-c", "cat; echo oops >&2; exit 3"]).input("hello").run().await.unwrap();
        assert_eq!(
            (output.status.code(), output.stdout.as_str(), output.stderr.as_str()),
            (Some(3), "hello", "oops\n")
        );
        let fault = Tool::new("sh").args(["-c", "echo a; echo b >&2; exit 3"]).run_successfully().await.unwrap_err();
        assert_eq!(fault.to_string(), "sh failed with exit status 3: b");
    }

    #[tokio::test]
    async fn missing_hanging_and_verbose_programs_are_handled() {
        let fault = Tool::new("no-such-tool").run_successfully().await.unwrap_err().to_string();
        assert!(fault.starts_with("the program 'no-such-tool' is not installed"), "{fault}");
        let fault =
            Tool::new("sleep").arg("1000").within(Duration::from_millis(20)).run_successfully().await.unwrap_err();
        assert_eq!(fault.to_string(), "sleep took longer than 0 s and was killed");
        let output = Tool::new("sh").args(["-c", "echo a; echo b >&2; sleep 3 & exit 3"]).uninterrupted().run().await;
        let output = output.unwrap();
        assert_eq!((output.status.code(), output.stdout.as_str(), output.stderr.as_str()), (Some(3), "a\n", "b\n"));
        let output =
            Tool::new("sh").args(["-c", "yes | head -c 100000; echo end"]).output_bytes_max(8).run_successfully().await;
        assert_eq!(output.unwrap().stdout, "y\ny\nend\n");
    }
}
