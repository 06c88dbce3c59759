//! The bounds on the time and the output of a program, and how a run fails.

use std::collections::VecDeque;
use std::time::Duration;

use mgmt_engine::resource::{Fault, StopSignal};

/// When a program is stopped. By default it never is.
#[derive(Debug, Clone, Copy, Default)]
pub struct RunLimits<'a> {
    pub time: Option<Duration>,
    /// Counts both streams together.
    pub output_bytes: Option<usize>,
    pub stop: Option<&'a StopSignal>,
}

/// Appends output, of which only the last `bytes_max` bytes are kept.
pub fn push_tail(tail: &mut VecDeque<u8>, bytes: &[u8], bytes_max: usize) {
    let bytes = &bytes[bytes.len().saturating_sub(bytes_max)..];
    let excess = (tail.len() + bytes.len()).saturating_sub(bytes_max);
    tail.drain(..excess);
    tail.extend(bytes);
}

/// Why a program that was started has no result. The text follows its name.
#[derive(Debug, thiserror::Error)]
pub enum Interruption {
    #[error("cancelled")]
    Cancelled,
    #[error("ran longer than {} s", .0.as_secs_f64())]
    Time(Duration),
    #[error("printed more than {} MiB", .0 >> 20)]
    Output(usize),
    #[error("cannot be awaited: {0}")]
    Wait(#[from] std::io::Error),
}

/// Whether a program that has failed can have changed anything.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunError {
    /// No instruction of it has run.
    NotStarted(Fault),
    /// A process has run. That may be only a shell, or the copy of mgmt that changes the user.
    Failed(Fault),
}

impl From<RunError> for Fault {
    fn from((RunError::NotStarted(fault) | RunError::Failed(fault)): RunError) -> Self {
        fault
    }
}
