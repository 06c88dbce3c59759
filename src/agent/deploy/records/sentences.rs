//! The sentence in which a host reports a rollback. Hosts of other releases send and read the same words, so do not
//! reword it.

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
        // Reports that 0.2.0 stored say "at once".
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
        for (stored, seconds) in [("after 5 s: svc[a]: failed", 5), ("immediately: svc[a]: failed", 0)] {
            let reason = RollbackReason::decode(stored);
            assert_eq!(reason, RollbackReason { seconds, cause: "svc[a]: failed" });
            assert_eq!(reason.encode(), stored);
        }
        assert_eq!(RollbackReason::decode("at once: no disk").cause, "no disk");
        assert_eq!(RollbackReason::decode("svc[a]: failed").cause, "svc[a]: failed");
    }
}
