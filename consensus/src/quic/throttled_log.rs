//! Logs rejections, each kind at most once a minute and with a count, so that a flood cannot fill the log.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Delay between two log lines of the same kind.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Kinds of rejections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ThrottledKind {
    /// More concurrent handshakes than allowed.
    TooManyHandshakes,
    /// More handshakes from one source address than allowed.
    TooManyFromSource,
    /// A failed handshake, mostly because of a wrong certificate.
    Handshake,
    /// A member without a certificate, or with one that is not accepted.
    PeerRejected,
    /// A peer that violated the protocol.
    ProtocolViolation,
    /// A pre-auth request above a limit, or one that was too slow or too large.
    PreauthRejected,
    /// A lost message, because too many wait to be accepted.
    MessageLost,
    /// A lost answer, because the peer does not read.
    AnswerLost,
}

impl fmt::Display for ThrottledKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TooManyHandshakes => "too many handshakes at once",
            Self::TooManyFromSource => "too many handshakes from one address",
            Self::Handshake => "a handshake failed",
            Self::PeerRejected => "rejected a peer",
            Self::ProtocolViolation => "a peer violated the protocol",
            Self::PreauthRejected => "rejected a pre-auth request",
            Self::MessageLost => "lost a message because too many are waiting",
            Self::AnswerLost => "lost an answer",
        })
    }
}

/// When a kind was last logged, and how often it has occurred since.
#[derive(Debug, Default)]
pub struct LogThrottle {
    last_logged: Option<Instant>,
    unreported: u64,
}

impl LogThrottle {
    /// Counts one occurrence. If it is time for a log line, returns the count since the last one.
    pub fn note(&mut self, now: Instant) -> Option<u64> {
        self.unreported += 1;
        if self.last_logged.is_some_and(|last| now.duration_since(last) < LOG_INTERVAL) {
            return None;
        }
        self.last_logged = Some(now);
        Some(std::mem::take(&mut self.unreported))
    }
}

/// The rejections of all kinds.
#[derive(Debug, Default)]
pub(crate) struct ThrottledLog(Mutex<BTreeMap<ThrottledKind, LogThrottle>>);

impl ThrottledLog {
    pub(super) fn report(&self, kind: ThrottledKind, from: SocketAddr, why: &dyn fmt::Display) {
        let count = self.0.lock().entry(kind).or_default().note(Instant::now());
        match count {
            Some(count) => tracing::warn!(%from, count, "{kind}: {why}"),
            None => tracing::trace!(%from, "{kind}: {why}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_is_logged_once_a_minute_with_a_count() {
        let start = Instant::now();
        let mut tally = LogThrottle::default();
        assert_eq!(tally.note(start), Some(1), "the first one is logged at once");
        for second in 1..60 {
            assert_eq!(tally.note(start + Duration::from_secs(second)), None);
        }
        assert_eq!(tally.note(start + LOG_INTERVAL), Some(60), "59 that were not logged, and this one");
        assert_eq!(tally.note(start + LOG_INTERVAL), None);
    }
}
