//! The reasons why a resource is not repaired now, and how the scheduler treats each one.
//!
//! A gate, a check or a failed repair gives the reason. [`Reason::rule`] then decides the resource's state, and whether
//! its successors run. What a reason means for the host's health is decided outside the engine.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::redaction::blank_in_message;
use crate::vertex_state::VertexState;

/// Declares the reasons, their list and their JSON names together, so that none can be left out.
macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident = $word:literal,)*) => {
        /// Why a resource is not repaired now.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Reason {
            $($(#[$doc])* $name,)*
        }

        impl Reason {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The reason's name in JSON. Scripts depend on it.
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$name => $word,)*
                }
            }
        }
    };
}

reasons! {
    /// The declaration has an unknown key that is not safe to ignore.
    UnknownKey = "unknown-key",
    /// The declaration uses a value that another host has not published yet.
    Value = "value",
    /// This host cannot decrypt a secret that the declaration uses.
    Secret = "secret",
    /// The declaration reads a file on this host that does not exist.
    HostFile = "host-file",
    /// The resource's maintenance window is closed.
    Window = "window",
    /// The resource runs once per period, and is not due yet.
    Period = "period",
    /// The resource writes to a file system that is not mounted.
    Mount = "mount",
    /// The resource waits for the agent to restart.
    AgentRestart = "agent-restart",
    /// Another resource on this host holds a semaphore that the resource needs.
    Semaphore = "semaphore",
    /// The resource waits for a semaphore that the hosts of the mesh share.
    ClusterSemaphore = "cluster-semaphore",
    /// The resource's check has no result yet.
    NotReady = "not-ready",
    /// The kind does not repair the difference, and an operator must.
    ReportedOnlyError = "left-alone-error",
    /// The kind does not repair the difference, and expects something else to.
    ReportedOnlyWarning = "left-alone-warning",
    /// The resource is as declared, but the last run of its scheduled job failed.
    FailedJob = "failed-job",
    /// The resource or the agent is in dry-run mode.
    Noop = "noop",
    /// The agent's settings or pauses cannot be read. The scheduler treats this as a pause of everything.
    Unreadable = "unreadable",
    /// An operator paused the resource with `mgmt pause`.
    Pause = "pause",
    /// mgmt is installing packages of the same graph.
    OwnPackages = "own-packages",
    /// A package tool, such as apt or dnf, is running outside mgmt.
    PackageTool = "package-tool",
    /// A program listed in `yield_to` is running.
    Program = "program",
    /// The host is shutting down.
    Shutdown = "shutdown",
    /// Another program is writing the file that the resource edits.
    OpenWriter = "open-writer",
    /// The repair would remove more than the limit allows, so it needs confirmation.
    Removals = "removals",
    /// The resource waits until all other resources are idle.
    RunsLast = "runs-last",
    /// The resource is flapping: something keeps changing it back, so repairs slow down.
    Contested = "contest",
    /// The resource's watch, check or repair failed.
    Failed = "failed",
    /// The repair failed, and the check cannot detect what is left to do.
    Unfinished = "unfinished",
    /// An account cannot be removed until its processes end. It is disabled meanwhile.
    InUse = "in-use",
}

/// How the scheduler treats a resource for as long as a reason applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    /// The resource's state between checks.
    pub state: VertexState,
    /// Whether the resources that depend on this one run anyway.
    pub successors_run: bool,
    /// Whether a notification that arrives meanwhile is kept, so that the refresh runs later.
    pub keeps_refresh: bool,
    /// Whether the engine can converge meanwhile, which ends a batch run.
    pub is_idle: bool,
}

impl Reason {
    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|reason| reason.word() == word)
    }

    pub const fn rule(self) -> Rule {
        const BLOCKING: Rule =
            Rule { state: VertexState::Waiting, successors_run: false, keeps_refresh: true, is_idle: false };
        const NON_BLOCKING: Rule = Rule { successors_run: true, is_idle: true, ..BLOCKING };
        match self {
            Self::UnknownKey | Self::Failed | Self::Unfinished | Self::InUse => {
                Rule { state: VertexState::Failed, is_idle: true, ..BLOCKING }
            }
            // When the missing input arrives, the agent builds a new graph, which ends the wait.
            Self::Value | Self::Secret | Self::HostFile => Rule { is_idle: true, ..BLOCKING },
            Self::Removals => Rule { state: VertexState::Held, ..NON_BLOCKING },
            Self::Window | Self::Period => Rule { state: VertexState::Clean, ..NON_BLOCKING },
            Self::ReportedOnlyError => Rule { state: VertexState::Failed, ..NON_BLOCKING },
            Self::ReportedOnlyWarning | Self::FailedJob => Rule { state: VertexState::WouldChange, ..NON_BLOCKING },
            Self::Noop => Rule { state: VertexState::WouldChange, keeps_refresh: false, ..NON_BLOCKING },
            Self::Unreadable | Self::Pause => Rule { state: VertexState::Paused, ..NON_BLOCKING },
            Self::Semaphore | Self::OpenWriter => Rule { state: VertexState::Busy, ..BLOCKING },
            Self::Contested => Rule { state: VertexState::Contested, ..BLOCKING },
            Self::Mount
            | Self::AgentRestart
            | Self::ClusterSemaphore
            | Self::NotReady
            | Self::OwnPackages
            | Self::PackageTool
            | Self::Program
            | Self::Shutdown
            | Self::RunsLast => BLOCKING,
        }
    }

    /// Whether this reason occurs daily on a healthy host. A routine reason does not hide an earlier failure.
    pub const fn is_routine(self) -> bool {
        matches!(self, Self::Window | Self::Period | Self::Semaphore | Self::Program | Self::OpenWriter)
    }

    /// Whether the resource's own check or repair returned a fault, and the usual retries apply.
    pub const fn is_own_failure(self) -> bool {
        matches!(self, Self::Failed | Self::InUse)
    }

    /// Whether the check found a difference that mgmt does not repair.
    pub const fn is_reported_only(self) -> bool {
        matches!(self, Self::ReportedOnlyError | Self::ReportedOnlyWarning | Self::FailedJob)
    }
}

/// A reason, with the message for one resource.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Deferral {
    pub reason: Reason,
    /// For a waiting resource: a fragment that follows "waits for". For one that is held or reported only: the problem
    /// and its remedy.
    pub text: Arc<str>,
    /// The time until the next check. `None` if a watch or a gate ends the wait.
    pub ask_again: Option<Duration>,
    /// The file of [`Reason::HostFile`].
    pub missing_file: Option<Arc<Path>>,
}

impl Deferral {
    pub fn new(reason: Reason, text: impl Into<Arc<str>>) -> Self {
        Self { reason, text: text.into(), ask_again: None, missing_file: None }
    }

    /// Removes secrets from the message. See [`Meta::hides_faults`](crate::Meta::hides_faults).
    #[must_use]
    pub fn redacted(self, is_sensitive: bool, hides_faults: bool) -> Self {
        let text = match hides_faults && self.reason.is_reported_only() && self.reason != Reason::FailedJob {
            true => "drift detected; the reason is hidden: sensitive resource".into(),
            false => blank_in_message(&self.text, is_sensitive).into(),
        };
        Self { text, ..self }
    }
}

impl fmt::Display for Deferral {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
