//! Why a resource is not repaired, and what follows from each reason for the schedule.
//!
//! What a reason means for the health of a host is decided outside of the engine.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::redaction::blank_in_message;
use crate::vertex_state::VertexState;

/// Declares the reasons together with their list and their words, so that none can be left out.
macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident = $word:literal,)*) => {
        /// Why a resource is not repaired now.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Reason {
            $($(#[$doc])* $name,)*
        }

        impl Reason {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The word in JSON. Scripts depend on it.
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$name => $word,)*
                }
            }
        }
    };
}

reasons! {
    /// Its declaration has a key that must not be ignored.
    UnknownKey = "unknown-key",
    /// An upgrade of mgmt has changed what its declaration comes to.
    UpgradeHold = "upgrade-hold",
    /// A value of another host is not there.
    Value = "value",
    /// This host cannot open a secret.
    Secret = "secret",
    /// A file of this host that the declaration reads is not there.
    HostFile = "host-file",
    Window = "window",
    Period = "period",
    /// It writes to a disk that is not mounted.
    Mount = "mount",
    AgentRestart = "agent-restart",
    Semaphore = "semaphore",
    ClusterSemaphore = "cluster-semaphore",
    /// Its check cannot answer yet.
    NotReady = "not-ready",
    ReportedOnlyError = "left-alone-error",
    ReportedOnlyWarning = "left-alone-warning",
    Noop = "noop",
    /// The settings or the pauses cannot be read. To the schedule, that is a pause of everything.
    Unreadable = "unreadable",
    Pause = "pause",
    /// Packages of the same graph are being installed.
    OwnPackages = "own-packages",
    PackageTool = "package-tool",
    /// A program of `yield_to` is at work.
    Program = "program",
    Shutdown = "shutdown",
    /// Another program is writing the file that it edits.
    OpenWriter = "open-writer",
    /// It would remove more than the limit allows.
    Removals = "removals",
    RunsLast = "runs-last",
    /// Something keeps changing it back.
    Contested = "contest",
    Failed = "failed",
    /// Its repair has failed, and its check cannot see what is left to do.
    Unfinished = "unfinished",
    /// An account cannot be removed until its processes end. It is disabled meanwhile.
    InUse = "in-use",
}

/// What the schedule does with a vertex that has a reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    /// Its state between checks.
    pub state: VertexState,
    pub successors_run: bool,
    /// Whether a refresh that it receives meanwhile happens afterwards.
    pub keeps_refresh: bool,
    /// Whether the engine converges meanwhile, so that a batch run ends.
    pub is_idle: bool,
}

impl Reason {
    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|reason| reason.word() == word)
    }

    pub const fn rule(self) -> Rule {
        const WAITS: Rule =
            Rule { state: VertexState::Waiting, successors_run: false, keeps_refresh: true, is_idle: false };
        const STEPS_ASIDE: Rule = Rule { successors_run: true, is_idle: true, ..WAITS };
        match self {
            Self::UnknownKey | Self::Failed | Self::Unfinished | Self::InUse => {
                Rule { state: VertexState::Failed, is_idle: true, ..WAITS }
            }
            // Only a new graph ends these.
            Self::Value | Self::Secret | Self::HostFile => Rule { is_idle: true, ..WAITS },
            Self::UpgradeHold | Self::Removals => Rule { state: VertexState::Held, ..STEPS_ASIDE },
            Self::Window | Self::Period => Rule { state: VertexState::Clean, ..STEPS_ASIDE },
            Self::ReportedOnlyError => Rule { state: VertexState::Failed, ..STEPS_ASIDE },
            Self::ReportedOnlyWarning => Rule { state: VertexState::WouldChange, ..STEPS_ASIDE },
            Self::Noop => Rule { state: VertexState::WouldChange, keeps_refresh: false, ..STEPS_ASIDE },
            Self::Unreadable | Self::Pause => Rule { state: VertexState::Paused, ..STEPS_ASIDE },
            Self::Semaphore | Self::OpenWriter => Rule { state: VertexState::Busy, ..WAITS },
            Self::Contested => Rule { state: VertexState::Contested, ..WAITS },
            Self::Mount
            | Self::AgentRestart
            | Self::ClusterSemaphore
            | Self::NotReady
            | Self::OwnPackages
            | Self::PackageTool
            | Self::Program
            | Self::Shutdown
            | Self::RunsLast => WAITS,
        }
    }

    /// Whether a healthy host has this reason every day. An earlier failure stays in sight behind it.
    pub const fn is_routine(self) -> bool {
        matches!(self, Self::Window | Self::Period | Self::Semaphore | Self::Program | Self::OpenWriter)
    }

    /// Whether the resource's own check or repair has failed, and is retried as usual.
    pub const fn is_own_failure(self) -> bool {
        matches!(self, Self::Failed | Self::InUse)
    }

    /// Whether the check has found the resource wrong, and will not repair it.
    pub const fn is_reported_only(self) -> bool {
        matches!(self, Self::ReportedOnlyError | Self::ReportedOnlyWarning)
    }
}

/// A reason, with the words for this resource.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Deferral {
    pub reason: Reason,
    /// A fragment that follows "waits for". For a resource that is held or left alone: what is wrong, and the remedy.
    pub text: Arc<str>,
    /// The time until the next check. `None`: a watch or a gate ends the wait.
    pub ask_again: Option<Duration>,
    /// The file of [`Reason::HostFile`].
    pub missing_file: Option<Arc<Path>>,
}

impl Deferral {
    pub fn new(reason: Reason, text: impl Into<Arc<str>>) -> Self {
        Self { reason, text: text.into(), ask_again: None, missing_file: None }
    }

    /// Without secrets. See [`Meta::hides_faults`](crate::Meta::hides_faults).
    #[must_use]
    pub fn redacted(self, is_sensitive: bool, hides_faults: bool) -> Self {
        let text = match hides_faults && self.reason.is_reported_only() {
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
