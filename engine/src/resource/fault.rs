//! Why a watch, a check or a repair has failed, and what that means for the next attempt.

use std::fmt::Display;
use std::io;
use std::path::Path;

use rustix::io::Errno;

use crate::reason::Reason;

/// Why something failed: a lowercase fragment that follows "failed: ", with a remedy if there is one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Fault {
    message: String,
    missing: bool,
    effect: FaultEffect,
    reason: Reason,
    forecast: Option<Forecast>,
    directory: Option<Box<Path>>,
}

/// What a plan expects of a resource that cannot be checked until an earlier change has brought what it lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forecast {
    /// It changes something.
    Change,
    /// It changes something, unless the thing arrives as wanted.
    LikelyChange,
    /// It changes something because of its pending refresh.
    Refresh,
}

/// What a failed repair has done to the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultEffect {
    /// It may have done a part of its work.
    Partial,
    /// The same, in a step that the check does not see whole, although it is proof of the others.
    Unseen,
    /// Nothing: a draft was refused, or a program never started. No notification is owed.
    Untouched,
    /// It ran to its end, and has not helped. Only an operator or a changed predecessor makes it run again.
    Futile,
    /// It has stopped because the host is no longer as the check found it. That is no failure: a new check follows.
    Outdated,
}

/// Follows the message of [`Fault::missing_directory`] once it is certain that nothing will bring the directory.
pub const DIRECTORY_REMEDY: &str = ". To create that directory, declare a file with `state: exists` and a path that ends in \
                                a slash, or give a file in it `parents: true`";

/// Why an operation on a path failed: an error, or a reason in words.
pub trait PathProblem: Display {
    /// Whether the system reported that the path does not exist.
    fn is_not_found(&self) -> bool {
        false
    }
}

impl PathProblem for str {}

impl PathProblem for String {}

impl PathProblem for Errno {
    fn is_not_found(&self) -> bool {
        *self == Self::NOENT
    }
}

impl PathProblem for io::Error {
    fn is_not_found(&self) -> bool {
        self.kind() == io::ErrorKind::NotFound
    }
}

impl<P: PathProblem + ?Sized> PathProblem for &P {
    fn is_not_found(&self) -> bool {
        P::is_not_found(self)
    }
}

impl Fault {
    /// Creates a fault from its message.
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            missing: false,
            effect: FaultEffect::Partial,
            reason: Reason::Failed,
            forecast: None,
            directory: None,
        }
    }

    /// Creates a fault for something that does not exist, and that a package may bring: a file, a directory, a unit, an
    /// account or a program.
    pub fn missing(message: impl Into<String>) -> Self {
        Self { missing: true, ..Self::new(message) }
    }

    /// Creates a fault for a path that cannot be created because its directory does not exist.
    pub fn missing_directory(path: &Path, directory: &Path) -> Self {
        let message = format!("cannot create {}: its directory {} does not exist", path.display(), directory.display());
        Self { directory: Some(directory.into()), ..Self::missing(message) }
    }

    /// See [`FaultEffect::Untouched`].
    #[must_use]
    pub fn untouched(self) -> Self {
        self.with_effect(FaultEffect::Untouched)
    }

    /// For a caller that knows whether the whole repair has changed nothing. `Futile` and `Outdated` stay.
    #[must_use]
    pub fn untouched_if(self, is_untouched: bool) -> Self {
        match self.effect {
            FaultEffect::Unseen | FaultEffect::Futile | FaultEffect::Outdated => self,
            _ if is_untouched => self.untouched(),
            _ => self.with_effect(FaultEffect::Partial),
        }
    }

    /// For a later step of a repair: it is not untouched if an earlier step has changed something.
    #[must_use]
    pub fn after_change(self, has_changed: bool) -> Self {
        if has_changed { self.untouched_if(false) } else { self }
    }

    #[must_use]
    pub fn with_effect(self, effect: FaultEffect) -> Self {
        Self { effect, ..self }
    }

    /// Gives it a more exact reason than [`Reason::Failed`].
    #[must_use]
    pub fn with_reason(self, reason: Reason) -> Self {
        Self { reason, ..self }
    }

    /// Only in a plan: ends a check that has nothing to compare yet, but knows the outcome. The plan shows the words as
    /// a change without effects on paths, so they must name each condition.
    pub fn with_forecast(forecast: Forecast, words: impl Into<String>) -> Self {
        Self { forecast: Some(forecast), ..Self::new(words) }
    }

    /// See [`with_forecast`](Self::with_forecast).
    pub const fn forecast(&self) -> Option<Forecast> {
        self.forecast
    }

    pub const fn effect(&self) -> FaultEffect {
        self.effect
    }

    pub const fn reason(&self) -> Reason {
        self.reason
    }

    /// The directory that does not exist, if that is the reason.
    pub fn directory(&self) -> Option<&Path> {
        self.directory.as_deref()
    }

    /// Whether something does not exist that a package may bring.
    pub const fn is_missing(&self) -> bool {
        self.missing
    }

    /// Replaces the message.
    #[must_use]
    pub fn with_message(self, message: impl Into<String>) -> Self {
        Self { message: message.into(), ..self }
    }

    /// Creates a fault for an operation on a path: `cannot OPERATION PATH: REASON`.
    pub fn path(operation: &str, path: &Path, problem: impl PathProblem) -> Self {
        let message = format!("cannot {operation} {}: {problem}", path.display());
        Self { missing: problem.is_not_found(), ..Self::new(message) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_type_of_an_error_makes_a_path_missing() {
        let path = Path::new("/etc/app.conf");
        assert!(Fault::path("read", path, Errno::NOENT).is_missing());
        assert!(Fault::path("read", path, io::Error::from(Errno::NOENT)).is_missing());
        assert!(!Fault::path("read", path, Errno::ACCESS).is_missing());
        assert!(!Fault::path("read", path, "a program printed (os error 2)").is_missing());
    }
}
