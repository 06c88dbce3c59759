//! Makes a thread handle a burst of events in batches, so that it does not take a core from their writer for each.

use std::time::Duration;

use tokio::time::Instant;

/// After this many waits in a row that were shorter than [`BURST_GAP`], the thread rests for [`BURST_DELAY`]. A single
/// repair causes fewer events.
const BURST_TURNS: u32 = 12;
const BURST_GAP: Duration = Duration::from_micros(300);
const BURST_DELAY: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub(super) struct BurstDamper {
    quick_turns: u32,
}

impl BurstDamper {
    /// Notes a wait that has just ended.
    pub(super) fn note_wait(&mut self, start: Instant, has_events: bool) {
        let is_quick = has_events && start.elapsed() < BURST_GAP;
        self.quick_turns = if is_quick { BURST_TURNS.min(self.quick_turns + 1) } else { 0 };
    }

    /// Sleeps if a burst is under way.
    pub(super) fn rest(&self) {
        if self.quick_turns == BURST_TURNS {
            std::thread::sleep(BURST_DELAY);
        }
    }
}
