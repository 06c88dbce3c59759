//! The signals that stop the program in three steps, and the signal that reloads the graph file.

use tokio::signal::unix::{Signal, SignalKind, signal};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignalRequest {
    /// Reload the graph file.
    Reload,
    /// Stop: the first signal lets work finish, the second cancels it, the third kills it.
    Stop {
        /// Number of stop signals so far, starting at 1.
        count: u8,
        /// Name of the signal.
        signal: &'static str,
    },
}

/// Listens for signals.
#[derive(Debug)]
pub struct ProcessSignals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
    stop_count: u8,
}

impl ProcessSignals {
    /// Installs the signal handlers. From now on, the signals do not end the process by themselves.
    ///
    /// # Errors
    /// The handlers cannot be installed.
    pub fn listen() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
            stop_count: 0,
        })
    }

    /// Whether a stop was requested, including a signal that has not been taken yet.
    pub fn is_stopping(&mut self) -> bool {
        while futures_util::FutureExt::now_or_never(self.next()).is_some() {}
        self.stop_count > 0
    }

    /// Waits for the next signal. Cancel safe.
    pub async fn next(&mut self) -> SignalRequest {
        let signal = tokio::select! {
            biased;
            _ = self.interrupt.recv() => "^C",
            _ = self.terminate.recv() => "TERM",
            _ = self.hangup.recv() => return SignalRequest::Reload,
        };
        self.stop_count = self.stop_count.saturating_add(1);
        SignalRequest::Stop { count: self.stop_count, signal }
    }
}
