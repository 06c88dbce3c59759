//! Tells waiting tasks that a package transaction ended.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

use mgmt_engine::resource::{SignalReceiver, VertexTicket};

/// Signals that any package may have changed.
#[derive(Debug, Default)]
pub(super) struct PackageChangeNotifier {
    pub changed: Notify,
    notifications: AtomicU64,
}

impl PackageChangeNotifier {
    pub(super) fn notify(&self) {
        self.notifications.fetch_add(1, Ordering::SeqCst);
        self.changed.notify_one();
    }

    /// The number of notifications so far. Data that was read at a lower number is outdated.
    pub(super) fn notifications(&self) -> u64 {
        self.notifications.load(Ordering::SeqCst)
    }
}

impl SignalReceiver for PackageChangeNotifier {
    fn raised(&self, _: &[VertexTicket]) {
        self.notify();
    }
    fn ticked(&self, _: VertexTicket) {}
}
