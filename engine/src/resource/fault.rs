//! The reason of a failure.

use std::fmt::Display;
use std::path::Path;

/// Why something failed: a lowercase fragment that follows "failed: ", with a remedy if there is one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Fault {
    message: String,
    missing: bool,
    held: bool,
    directory: Option<Box<Path>>,
}

/// How the standard library ends the message of an error for a path that does not exist.
const NOT_FOUND_ENDING: &str = "(os error 2)";

impl Fault {
    /// Creates a fault from its message.
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), missing: false, held: false, directory: None }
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

    /// Creates a fault for a repair that needs the consent of an operator. It is not retried, and blocks no successor.
    pub fn held(message: impl Into<String>) -> Self {
        Self { held: true, ..Self::new(message) }
    }

    /// Whether the repair needs the consent of an operator.
    pub const fn is_held(&self) -> bool {
        self.held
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
    pub fn path(operation: &str, path: &Path, error: impl Display) -> Self {
        let message = format!("cannot {operation} {}: {error}", path.display());
        Self { missing: message.ends_with(NOT_FOUND_ENDING), ..Self::new(message) }
    }
}
