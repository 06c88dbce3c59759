//! The two sentences in a host's report that have a structure. Hosts of other releases send and read the same words, so
//! do not reword them.

use std::fmt;

use serde::{Deserialize, Serialize};

const SOAK_PREFIX: &str = "the end of its soak";

/// What a verification is waiting for. `Display` gives the words that follow "waiting for".
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum VerificationWait {
    /// The routine wait for the end of the soak. The string gives the duration, such as ` of 2 min`.
    Soak(String),
    Other(String),
}

impl fmt::Display for VerificationWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Soak(length) => write!(f, "{SOAK_PREFIX}{length}"),
            Self::Other(text) => f.write_str(text),
        }
    }
}

impl From<String> for VerificationWait {
    fn from(stored: String) -> Self {
        match stored.strip_prefix(SOAK_PREFIX) {
            Some(length) => Self::Soak(length.to_owned()),
            None => Self::Other(stored),
        }
    }
}

impl From<VerificationWait> for String {
    fn from(wait: VerificationWait) -> Self {
        wait.to_string()
    }
}

/// When and why a host rolled back. A report has both in one string, such as `after 5 s: CAUSE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RollbackReason<'r> {
    /// The seconds since the host began to apply the version.
    pub seconds: u64,
    pub cause: &'r str,
}

impl<'r> RollbackReason<'r> {
    pub fn encode(self) -> String {
        match self.seconds {
            0 => format!("immediately: {}", self.cause),
            seconds => format!("after {seconds} s: {}", self.cause),
        }
    }

    pub fn decode(stored: &'r str) -> Self {
        let without_time = Self { seconds: 0, cause: stored };
        let Some((time, cause)) = stored.split_once(": ") else { return without_time };
        // 0.2.0 sends "at once".
        if matches!(time, "immediately" | "at once") {
            return Self { seconds: 0, cause };
        }
        let seconds = time.strip_prefix("after ").and_then(|rest| rest.strip_suffix(" s")?.parse().ok());
        seconds.map_or(without_time, |seconds| Self { seconds, cause })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_sentences_keep_their_meaning() {
        let soak = VerificationWait::from("the end of its soak of 2 min".to_owned());
        assert_eq!(soak, VerificationWait::Soak(" of 2 min".to_owned()));
        assert_eq!(String::from(soak), "the end of its soak of 2 min");

        for (stored, seconds) in [("after 5 s: svc[a]: failed", 5), ("immediately: svc[a]: failed", 0)] {
            let reason = RollbackReason::decode(stored);
            assert_eq!(reason, RollbackReason { seconds, cause: "svc[a]: failed" });
            assert_eq!(reason.encode(), stored);
        }
        assert_eq!(RollbackReason::decode("at once: no disk").cause, "no disk");
        assert_eq!(RollbackReason::decode("svc[a]: failed").cause, "svc[a]: failed");
    }
}
