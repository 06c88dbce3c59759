//! The directory, user, environment and limits with which all commands of one resource run.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};
use tokio::process::Command;

use mgmt_engine::resource::{ApplyContext, Fault, StopSignal};
use mgmt_host::HostRef;
use mgmt_host::system::keeper::feed::LeaseFeed;
use mgmt_host::system::process::{ChildProcess, OutputStream, ProcessRole, STOP_GRACE, SystemdScope};
use mgmt_host::system::tools::TOOL_PATH;

use crate::kinds::exec::command::{CommandLine, find_program};
use crate::kinds::exec::identity::{CommandIdentity, PreExecSetup, ProcessIds};
use crate::kinds::exec::output::{CommandOutput, OutputLevel};
use crate::kinds::exec::scope::Isolation;
use crate::kinds::exec::start_errors::explain_start_error;

/// The environment variable for the fencing token; `mgmt lock` uses the same name.
const FENCE_VARIABLE: &str = "MGMT_FENCE";

/// The settings that all commands of one resource share.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct CommandSettings {
    /// `exec[name]`, for the log.
    pub(super) id: String,
    pub(super) cwd: Option<PathBuf>,
    pub(super) env: BTreeMap<String, String>,
    pub(super) user: Option<String>,
    pub(super) group: Option<String>,
    /// `None` keeps the umask of mgmt.
    pub(super) umask: Option<u32>,
    /// Whether output must not be logged or reported.
    pub(super) sensitive: bool,
    pub(super) log_output: LoggedOutput,
    /// Set if `cmd` and `donecmd` run in their own scopes.
    pub(super) isolation: Option<Isolation>,
    pub(super) host: HostRef,
    pub(super) tuning: ExecTuning,
}

/// Which output of its commands a resource shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LoggedOutput {
    Always,
    /// Only the last lines, in the error.
    OnFailure,
    Never,
}

/// Values that tests change to run faster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ExecTuning {
    /// The mgmt program, for a second copy of itself. This path works even after the file has been replaced by an
    /// upgrade.
    pub(super) mgmt_program: PathBuf,
    pub(super) grace: Duration,
    /// The first delay before a failed `watchcmd` is restarted.
    pub(super) restart_delay: Duration,
    /// How long `creates` has to be gone before the command runs again. A program may replace it in two steps.
    pub(super) creates_grace: Duration,
}

impl Default for ExecTuning {
    fn default() -> Self {
        Self {
            mgmt_program: PathBuf::from("/proc/self/exe"),
            grace: STOP_GRACE,
            restart_delay: Duration::from_secs(1),
            creates_grace: Duration::from_secs(3),
        }
    }
}

/// Settings that have been checked: the user, group and working directory exist.
#[derive(Debug)]
pub(super) struct CheckedSettings<'a> {
    settings: &'a CommandSettings,
    change_to: Option<ProcessIds>,
    env: BTreeMap<&'a str, String>,
    lease_feed: Option<LeaseFeed>,
}

impl CommandSettings {
    /// The log level for output: `level`, unless the resource hides it.
    pub(super) const fn log_level(&self, level: OutputLevel) -> OutputLevel {
        if self.sensitive || !matches!(self.log_output, LoggedOutput::Always) { OutputLevel::Hidden } else { level }
    }

    /// The end of the output, for an error.
    pub(super) fn shown_lines(&self, output: &mut CommandOutput<impl FnMut(OutputStream, &str)>) -> String {
        if self.log_output == LoggedOutput::Never { String::new() } else { output.last_lines() }
    }

    /// The working directory of `line`, to which relative program paths refer.
    ///
    /// # Errors
    /// The working directory of mgmt has been removed.
    pub(super) fn directory(&self, line: &CommandLine) -> Result<PathBuf, Fault> {
        match line.cwd.as_ref().or(self.cwd.as_ref()) {
            Some(cwd) => Ok(cwd.clone()),
            None => std::env::current_dir().map_err(|error| Fault::new(format!("no working directory: {error}"))),
        }
    }

    /// The `PATH` in which programs are looked up.
    pub(super) fn path(&self) -> &str {
        self.env.get("PATH").map_or(TOOL_PATH, String::as_str)
    }

    /// Checks that the settings can be used.
    ///
    /// # Errors
    /// The directory, user or group does not exist, or mgmt may not change to the user or group.
    pub(super) async fn check_settings(&self) -> Result<CheckedSettings<'_>, Fault> {
        let CommandIdentity { home, name, change_to } =
            CommandIdentity::lookup(self.user.as_deref(), self.group.as_deref(), &self.host).await?;
        self.cwd.as_deref().map_or(Ok(()), check_directory)?;
        let mut env: BTreeMap<&str, String> = BTreeMap::new();
        env.insert("PATH", TOOL_PATH.to_owned());
        env.insert("HOME", home);
        env.insert("USER", name);
        env.insert("LANG", "C.UTF-8".to_owned());
        env.extend(self.env.iter().map(|(key, value)| (key.as_str(), value.clone())));
        Ok(CheckedSettings { settings: self, change_to, env, lease_feed: None })
    }
}

impl CheckedSettings<'_> {
    /// If the action holds a lock: adds its fencing token, and gives each command a keeper.
    ///
    /// # Errors
    /// The socket for the keepers cannot be opened.
    pub(super) fn under_lock_of(mut self, context: &ApplyContext) -> Result<Self, Fault> {
        if let Some(fence) = context.fence {
            self.env.insert(FENCE_VARIABLE, fence.to_string());
        }
        let feed = context.lease.clone().map(LeaseFeed::start).transpose();
        self.lease_feed = feed.map_err(|error| Fault::new(format!("cannot bind the command to its lock: {error}")))?;
        Ok(self)
    }

    /// The path of the program that `line` would run.
    ///
    /// # Errors
    /// The program does not exist or is not executable.
    pub(super) fn locate(&self, line: &CommandLine) -> Result<PathBuf, Fault> {
        line.cwd.as_deref().map_or(Ok(()), check_directory)?;
        find_program(line, self.settings.path(), &self.settings.directory(line)?)
    }

    /// Starts `line`.
    ///
    /// # Errors
    /// The program cannot be started.
    pub(super) async fn start(&self, line: &CommandLine) -> Result<ChildProcess, Fault> {
        let program = self.locate(line)?;
        self.spawn(&mut self.command(line, &program, &self.setup())?, &program).await
    }

    /// Like [`Self::start`], with a read-only view of the files. Only root can have one.
    pub(super) async fn start_read_only(&self, line: &CommandLine) -> Result<ChildProcess, Fault> {
        let is_read_only = rustix::process::geteuid().is_root() && self.settings.tuning.mgmt_program.exists();
        let (program, setup) = (self.locate(line)?, PreExecSetup { is_read_only, ..self.setup() });
        self.spawn(&mut self.command(line, &program, &setup)?, &program).await
    }

    /// The part of the setup that all commands of the resource share.
    fn setup(&self) -> PreExecSetup {
        let lease_feed = self.lease_feed.as_ref().map(|feed| feed.name().to_owned());
        PreExecSetup {
            change_to: self.change_to.clone(),
            lease_feed,
            umask: self.settings.umask,
            ..PreExecSetup::default()
        }
    }

    /// Starts `line`, in its own scope if the resource is isolated.
    ///
    /// # Errors
    /// The program cannot be started, or its scope cannot be created. In both cases, no instruction of it has run.
    pub(super) async fn start_isolated(&self, line: &CommandLine, stop: &StopSignal) -> Result<ChildProcess, Fault> {
        let Some(isolation) = &self.settings.isolation else { return self.start(line).await };
        let program = self.locate(line)?;
        let manager = isolation.manager(&self.settings.host, &self.settings.id);
        let (nice, oom_score) = (isolation.nice, isolation.oom_score);
        let setup = PreExecSetup { wait_for_input: manager.is_some(), nice, oom_score, ..self.setup() };
        let mut command = self.command(line, &program, &setup)?;
        let Some(manager) = manager else { return self.spawn(&mut command, &program).await };
        let mut child = self.spawn(command.stdin(Stdio::piped()), &program).await?;
        // If creating the scope fails, dropping `child` ends the waiting process.
        let (properties, grace) = (isolation.properties.clone(), self.settings.tuning.grace);
        let scope = SystemdScope::create(child.pid(), properties, &self.settings.id, manager, grace, stop).await?;
        child.resume_in_scope(scope).await.map_err(|error| Fault::path("run", &program, error))?;
        Ok(child)
    }

    async fn spawn(&self, command: &mut Command, program: &Path) -> Result<ChildProcess, Fault> {
        let role = ProcessRole::Command { grace: self.settings.tuning.grace, is_keeper: self.lease_feed.is_some() };
        let result = ChildProcess::start(command, role).await;
        result.map_err(|error| Fault::path("run", program, explain_start_error(program, &error)))
    }

    /// Builds the command. Nothing here may need code between fork and exec: no uid, no gid, no `pre_exec`.
    fn command(&self, line: &CommandLine, program: &Path, setup: &PreExecSetup) -> Result<Command, Fault> {
        let mut command = if setup.is_empty() {
            let mut command = Command::new(program);
            command.arg0(&line.program);
            command
        } else {
            let mut command = Command::new(&self.settings.tuning.mgmt_program);
            command.args(setup.arguments()).arg(program);
            command
        };
        command.args(&line.args).env_clear().envs(&self.env);
        let input = line.input.as_deref().map_or_else(|| Ok(empty_input()), text_input);
        command.stdin(input.map_err(|error| Fault::new(format!("cannot provide stdin: {error}")))?);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        if let Some(cwd) = line.cwd.as_ref().or(self.settings.cwd.as_ref()) {
            command.current_dir(cwd);
        }
        Ok(command)
    }
}

fn check_directory(cwd: &Path) -> Result<(), Fault> {
    match std::fs::metadata(cwd) {
        Ok(metadata) if metadata.is_dir() => Ok(()),
        Ok(_) => Err(Fault::path("run in", cwd, "it is not a directory")),
        Err(error) => Err(Fault::path("run in", cwd, error)),
    }
}

/// A standard input with this text. It is a file in memory, so that no task has to write while the command reads.
fn text_input(text: &str) -> io::Result<Stdio> {
    let file = File::from(memfd_create("stdin", MemfdFlags::CLOEXEC)?);
    file.write_all_at(text.as_bytes(), 0)?;
    Ok(file.into())
}

/// An empty standard input. Without `/dev/null`, in a root directory without devices, this is a pipe that has no
/// writer. Otherwise the missing `/dev/null` would look as if the program were missing.
fn empty_input() -> Stdio {
    if Path::new("/dev/null").exists() {
        return Stdio::null();
    }
    std::io::pipe().map_or_else(|_| Stdio::null(), |(reader, _)| reader.into())
}

/// Describes how a command ended: `exit status 3`, `killed by signal 9`.
pub(super) fn describe_exit(status: ExitStatus) -> String {
    use std::os::unix::process::ExitStatusExt as _;
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => format!("killed by signal {signal} ({})", signal_name(signal)),
        (None, None) => status.to_string(),
    }
}

fn signal_name(signal: i32) -> &'static str {
    match signal {
        libc::SIGHUP => "HUP",
        libc::SIGINT => "INT",
        libc::SIGQUIT => "QUIT",
        libc::SIGILL => "ILL",
        libc::SIGTRAP => "TRAP",
        libc::SIGABRT => "ABRT",
        libc::SIGBUS => "BUS",
        libc::SIGFPE => "FPE",
        libc::SIGKILL => "KILL",
        libc::SIGUSR1 => "USR1",
        libc::SIGSEGV => "SEGV",
        libc::SIGUSR2 => "USR2",
        libc::SIGPIPE => "PIPE",
        libc::SIGALRM => "ALRM",
        libc::SIGTERM => "TERM",
        libc::SIGXCPU => "XCPU",
        libc::SIGXFSZ => "XFSZ",
        libc::SIGSYS => "SYS",
        _ => "unnamed",
    }
}
