//! Decides how often a leader sends heartbeats. Followers need not know the interval: their timeouts stay the same.

use std::time::Duration;

use crate::replica::settings::RaftSettings;
use crate::types::LogId;

/// A group is idle after this time without a new entry and without a late answer.
const IDLE_AFTER_MS: u64 = 2_000;

/// What the leader sees before a heartbeat.
#[derive(Debug, Clone, Copy)]
pub(super) struct GroupActivity {
    pub(super) last_log: Option<LogId>,
    /// Time since the last answered message was sent, for the member where this is longest.
    pub(super) longest_silence: Duration,
}

/// Remembers when the group was last busy or in trouble.
#[derive(Debug, Default)]
pub(super) struct HeartbeatPace {
    last_log: Option<LogId>,
    idle_from_ms: u64,
}

impl HeartbeatPace {
    /// The longest time from this heartbeat to the next.
    pub(super) fn interval(&mut self, settings: &RaftSettings, now_ms: u64, activity: GroupActivity) -> Duration {
        let is_late = activity.longest_silence > settings.late_heartbeat();
        if is_late || activity.last_log != self.last_log {
            *self = Self { last_log: activity.last_log, idle_from_ms: now_ms + IDLE_AFTER_MS };
        }
        if now_ms < self.idle_from_ms { settings.heartbeat } else { settings.idle_heartbeat() }
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;

    use super::*;
    use crate::types::CommittedLeaderId;

    #[test]
    fn heartbeats_slow_down_only_without_entries_and_late_answers() {
        let mut pace = HeartbeatPace::default();
        for (now_ms, index, silence_ms, expected_ms, why) in [
            (0, 1, 0, 100, "a new leader has a new entry"),
            (1_900, 1, 100, 100, "not idle yet"),
            (2_000, 1, 100, 250, "idle"),
            (2_250, 1, 251, 250, "all have answered the last heartbeat"),
            (2_500, 1, 500, 100, "an answer is missing"),
            (4_400, 1, 100, 100, "the member is back, but not for long"),
            (4_500, 1, 100, 250, "idle again"),
            (4_750, 2, 10, 100, "a new entry"),
        ] {
            let last_log = Some(LogId::new(CommittedLeaderId::new(1, 1), index));
            let activity = GroupActivity { last_log, longest_silence: Duration::from_millis(silence_ms) };
            assert_eq!(pace.interval(&RaftSettings::LAN, now_ms, activity).as_millis(), expected_ms, "{why}");
        }
    }
}
