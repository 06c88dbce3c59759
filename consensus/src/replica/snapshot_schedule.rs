//! When a snapshot is worth writing, on members and on attached hosts. No clock and no disk.
//!
//! A snapshot costs as much as the state is large, so the log since the last one must be in proportion to that. A host
//! then writes a bounded multiple of what is put, however large the state is.

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::replica::settings::RaftSettings;

/// What an entry costs besides its command, in bytes: its place in the log, and the work of applying it.
const ENTRY_COST: u64 = 256;
/// A state of this size is saved for any change: it costs little more than any other synced file.
const SMALL_STATE_BYTES: u64 = 32 << 10;
/// A new host replays a log of this cost sooner than a snapshot is written and fetched.
const SHORT_LOG_COST: u64 = 64 << 10;

/// The entries that were applied after a snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct UnsavedLog {
    entries: u64,
    bytes: u64,
}

impl UnsavedLog {
    /// Counts an entry whose command has this size.
    pub(crate) const fn add(&mut self, command_bytes: usize) {
        self.entries += 1;
        self.bytes += command_bytes as u64;
    }

    const fn cost(self) -> u64 {
        self.bytes + self.entries * ENTRY_COST
    }

    /// Whether the regular snapshot is due.
    pub(crate) const fn is_long(self, settings: &RaftSettings, state_bytes: u64) -> bool {
        (self.entries >= settings.snapshot_entries || self.bytes >= settings.snapshot_bytes)
            && self.cost() >= state_bytes
    }

    /// Whether an attached host saves its state in an idle moment.
    pub(crate) const fn is_worth_saving(self, state_bytes: u64) -> bool {
        self.entries > 0 && (state_bytes <= SMALL_STATE_BYTES || 2 * self.cost() >= state_bytes)
    }

    /// Whether a feeder writes a snapshot for a new host, so that the host need not replay these entries.
    const fn is_long_for_new_host(self, state_bytes: u64) -> bool {
        self.cost() >= SHORT_LOG_COST + state_bytes / 4
    }
}

/// How much was applied since the last snapshots.
pub(super) struct Compaction {
    settings: RaftSettings,
    sizes: Mutex<LogSizes>,
    pub(super) due: Notify,
}

#[derive(Default)]
struct LogSizes {
    since_any: UnsavedLog,
    /// Snapshots for new hosts do not count here, so that they do not shorten the log.
    since_regular: UnsavedLog,
    state_bytes: u64,
}

impl Compaction {
    pub(super) fn new(settings: RaftSettings) -> Self {
        Self { settings, sizes: Mutex::default(), due: Notify::new() }
    }

    pub(super) fn record_entry(&self, command_bytes: usize) {
        let mut sizes = self.sizes.lock();
        sizes.since_any.add(command_bytes);
        sizes.since_regular.add(command_bytes);
    }

    /// Records the size of the state after a batch of entries.
    pub(super) fn record_state(&self, bytes: u64) {
        let mut sizes = self.sizes.lock();
        sizes.state_bytes = bytes;
        if sizes.since_regular.is_long(&self.settings, bytes) {
            sizes.since_regular = UnsavedLog::default();
            self.due.notify_one();
        }
    }

    /// Records that a snapshot of the present state has begun.
    pub(super) fn record_snapshot(&self) {
        self.sizes.lock().since_any = UnsavedLog::default();
    }

    pub(super) fn is_outdated_for_new_host(&self) -> bool {
        let sizes = self.sizes.lock();
        sizes.since_any.is_long_for_new_host(sizes.state_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes of snapshots for each byte that is put, if each put is followed by an idle moment.
    fn written_for_each_byte(first_state: u64, value: u64, adds_keys: bool) -> f64 {
        let (mut state, mut unsaved, mut written, puts) = (first_state, UnsavedLog::default(), 0, 20_000);
        for _ in 0..puts {
            state += if adds_keys { value + 128 } else { 0 };
            unsaved.add(value as usize + 200);
            if unsaved.is_long(&RaftSettings::LAN, state) || unsaved.is_worth_saving(state) {
                (written, unsaved) = (written + state, UnsavedLog::default());
            }
        }
        written as f64 / (puts * value) as f64
    }

    #[test]
    fn a_host_writes_at_most_four_times_what_is_put() {
        for (first_state, value) in [(10_000, 10_000), (32_000, 10_000), (500_000, 10_000), (64 << 20, 250_000)] {
            for adds_keys in [false, true] {
                let factor = written_for_each_byte(first_state, value, adds_keys);
                assert!(factor > 0.0 && factor <= 4.0, "{factor} for {first_state}, {value}, {adds_keys}");
            }
        }
    }

    #[test]
    fn small_writes_do_not_rewrite_a_large_state() {
        let mut unsaved = UnsavedLog::default();
        (0..5_000).for_each(|_| unsaved.add(300));
        assert_eq!([1 << 20, 250 << 20].map(|state| unsaved.is_long(&RaftSettings::LAN, state)), [true, false]);
    }
}
