//! The table of exit codes, and failures that carry one.

use std::fmt::{self, Display};
use std::io::Write as _;

use mgmt_host::system::files::state::StateError;

use crate::journal::{Priority, is_journal};

/// An exit code of the program. Codes up to 6 describe the result of a graph, those from 64 follow `sysexits.h`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Success.
    Done = 0,
    /// A resource failed, or the graph did not converge.
    Failed = 1,
    /// With `--detailed-exitcode`: changes were made or are pending.
    Changes = 2,
    /// `--max-runtime` passed.
    TimedOut = 3,
    /// With `--detailed-exitcode`: a resource failed.
    Failures = 4,
    /// A deploy has stopped, or has gone back.
    DeployStopped = 5,
    /// With `--detailed-exitcode`: both changes and failures.
    ChangesAndFailures = 6,
    /// The arguments are wrong.
    Usage = 64,
    /// The graph is wrong.
    Graph = 65,
    /// No agent runs, or it is not in a mesh.
    Unavailable = 69,
    /// A bug in this program.
    Bug = 70,
    /// The state directory or another file cannot be created.
    CannotCreate = 73,
    /// The disk failed, or output cannot be written.
    Disk = 74,
    /// Try again: this host name already runs, or there is no quorum now.
    TryAgain = 75,
    /// The mesh uses a feature level that this program does not support.
    Outdated = 76,
    NotAllowed = 77,
}

/// An exit code in words, for help texts and the manual.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExitDoc {
    /// When a command ends with this code.
    pub meaning: &'static str,
    /// What an administrator or a script does then; empty if there is nothing to do.
    pub remedy: &'static str,
}

const fn exit_doc(meaning: &'static str, remedy: &'static str) -> ExitDoc {
    ExitDoc { meaning, remedy }
}

impl Exit {
    /// All exit codes, in ascending order.
    pub const ALL: [Self; 16] = [
        Self::Done,
        Self::Failed,
        Self::Changes,
        Self::TimedOut,
        Self::Failures,
        Self::DeployStopped,
        Self::ChangesAndFailures,
        Self::Usage,
        Self::Graph,
        Self::Unavailable,
        Self::Bug,
        Self::CannotCreate,
        Self::Disk,
        Self::TryAgain,
        Self::Outdated,
        Self::NotAllowed,
    ];

    /// The exit code with this number, as received from an agent.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|exit| *exit as u8 == number)
    }

    /// Describes the exit code.
    pub const fn doc(self) -> ExitDoc {
        match self {
            Self::Done => exit_doc("success", ""),
            Self::Failed => exit_doc(
                "a resource failed, the graph did not converge, or a key, host or token does not exist",
                "Read the message. For a graph, `mgmt status` and the log show the resource and the reason.",
            ),
            Self::Changes => exit_doc("with --detailed-exitcode: changes were made or are pending", ""),
            Self::TimedOut => {
                exit_doc("--max-runtime exceeded", "Allow more time, or find the slow resource with `mgmt run -v`.")
            }
            Self::Failures => exit_doc("with --detailed-exitcode: a resource failed", "As for 1."),
            Self::DeployStopped => exit_doc(
                "a deploy stopped; with --require-all: not all hosts run the new version",
                "`mgmt deploy status` shows the host and the reason.",
            ),
            Self::ChangesAndFailures => exit_doc("with --detailed-exitcode: both 2 and 4", "As for 1."),
            Self::Usage => exit_doc("invalid arguments", "See `mgmt VERB --help`."),
            Self::Graph => exit_doc(
                "invalid graph file",
                "Fix the graph. `mgmt validate FILE` lists all errors with their line numbers.",
            ),
            Self::Unavailable => exit_doc(
                "the agent is not running, is not in a mesh, or cannot reach the mesh",
                "Start the agent, or join a mesh with `mgmt join`. Use the same `--hostname` and `--prefix` as the \
                 agent.",
            ),
            Self::Bug => exit_doc(
                "a bug in mgmt",
                "Report it to the maintainers, with all messages, the command, and `mgmt --version`.",
            ),
            Self::CannotCreate => exit_doc(
                "the state directory or another file cannot be created; `cluster init`: this host is already a member",
                "Check the path in the message and its permissions, or use another `--prefix`.",
            ),
            Self::Disk => exit_doc(
                "a disk failed or is full, or output cannot be written",
                "Free some space, or replace the disk. For a member of a mesh, run `mgmt doctor`.",
            ),
            Self::TryAgain => exit_doc(
                "try again: there is no quorum now, another deploy is in progress, or the lock or host name is in use",
                "Repeat the command later. `mgmt members` shows which hosts are down.",
            ),
            Self::Outdated => exit_doc(
                "this mgmt is too old for the mesh, or a host is too old for this mgmt",
                "Upgrade the older mgmt, as the message says.",
            ),
            Self::NotAllowed => exit_doc(
                "not allowed",
                "Run the command as root or as the agent's user, or on a host with the role given in the message.",
            ),
        }
    }

    /// The exit code for the result of a run. With `detailed`, it tells changes and failures apart.
    pub const fn from_result(failed: bool, changed: bool, detailed: bool) -> Self {
        match (detailed, failed, changed) {
            (false, false, _) | (true, false, false) => Self::Done,
            (false, true, _) => Self::Failed,
            (true, false, true) => Self::Changes,
            (true, true, false) => Self::Failures,
            (true, true, true) => Self::ChangesAndFailures,
        }
    }
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// An error that ends a command. `Display` gives the problem and the hint as one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub exit: Exit,
    /// What failed and why: a clause that starts in lower case and has no final full stop.
    problem: String,
    /// What to do about it: sentences that start in upper case. The last one has no full stop.
    hint: Option<String>,
}

impl Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.problem)?;
        self.hint.iter().try_for_each(|hint| write!(f, ". {hint}"))
    }
}

impl From<StateError> for Failure {
    fn from(error: StateError) -> Self {
        match &error {
            StateError::Io { operation, path, error } => Self::path(operation, path, error),
            StateError::Damaged { .. } => Self::new(Exit::Disk, error),
            StateError::TooNew(path) => Self::too_new(path.display()),
        }
    }
}

impl Failure {
    pub fn new(exit: Exit, problem: impl Display) -> Self {
        Self { exit, problem: problem.to_string(), hint: None }
    }

    /// Adds advice, after any that the failure already has.
    #[must_use]
    pub fn with_hint(self, hint: impl Display) -> Self {
        let hint = match self.hint {
            Some(earlier) => format!("{earlier}. {hint}"),
            None => hint.to_string(),
        };
        Self { hint: Some(hint), ..self }
    }

    /// Puts `context` and a colon before the problem.
    #[must_use]
    pub fn with_context(self, context: impl Display) -> Self {
        Self { problem: format!("{context}: {}", self.problem), ..self }
    }

    /// The failure for data that a newer version wrote.
    pub fn too_new(what: impl Display) -> Self {
        Self::new(Exit::Outdated, format!("{what}: written by a newer mgmt"))
            .with_hint("Upgrade mgmt on this host; its data is unchanged")
    }

    /// The failure of an operation on a path: `cannot OPERATION PATH: REASON`.
    pub fn path(operation: &str, path: &std::path::Path, error: &std::io::Error) -> Self {
        let is_denied = error.kind() == std::io::ErrorKind::PermissionDenied;
        let message = format!("cannot {operation} {}: {error}", path.to_string_lossy().escape_debug());
        Self::new(if is_denied { Exit::NotAllowed } else { Exit::Disk }, message)
    }

    /// A failure to write output. A closed pipe, as in `| head`, has no message and is not reported.
    pub fn output(error: &std::io::Error) -> Self {
        let message = if error.kind() == std::io::ErrorKind::BrokenPipe {
            String::new()
        } else {
            format!("cannot write output: {error}")
        };
        Self::new(Exit::Disk, message)
    }

    /// Like [`Failure::output`], for commands whose exit code tells a result: a closed pipe does not change that.
    ///
    /// # Errors
    /// Output cannot be written, for another reason than a closed pipe.
    pub fn unless_closed(result: std::io::Result<()>) -> Result<(), Self> {
        match result {
            Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(Self::output(&error)),
            _ => Ok(()),
        }
    }

    /// Prints the message on standard error, and returns the exit code.
    pub fn print(&self) -> Exit {
        if self.problem.is_empty() && self.hint.is_none() {
            return Exit::Done;
        }
        let priority = if is_journal(std::io::stderr()) { Priority::Error.prefix() } else { "" };
        print_message(format_args!("{priority}error: {self}\n"));
        self.exit
    }
}

/// Prints a text on standard error. Unlike `eprint!`, it does not panic if that fails: there is nowhere left to report
/// it, and the exit code still tells the result.
pub fn print_message(text: impl Display) {
    write!(std::io::stderr(), "{text}").ok();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn context_precedes_the_problem_and_hints_follow_it() {
        let failure = Failure::new(Exit::Disk, "the disk is full").with_hint("Free some space");
        let failure = failure.with_context("cannot save").with_hint("Then try again");
        assert_eq!(failure.to_string(), "cannot save: the disk is full. Free some space. Then try again");
    }
}
