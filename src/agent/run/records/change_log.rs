//! What the engine did since the last change began. It is filled as the events happen, so it misses none.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_engine::Id;
use mgmt_engine::report::{Report, ReportKind};
use parking_lot::Mutex;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(in crate::run) struct ChangeEntries {
    /// The resources that changed, each with the time of its last change.
    pub(in crate::run) changed: BTreeMap<Id, Instant>,
    /// The resources that failed. A failed command may have had effects too.
    pub(in crate::run) failed: BTreeSet<Id>,
}

/// Records nothing before the first change.
#[derive(Default)]
pub(in crate::run) struct ChangeLog(Mutex<Option<ChangeEntries>>);

impl ChangeLog {
    pub(in crate::run) fn restart(&self) {
        *self.0.lock() = Some(ChangeEntries::default());
    }

    pub(super) fn observe(&self, report: &Report) {
        let Some(entries) = &mut *self.0.lock() else { return };
        match &report.kind {
            ReportKind::Changed { .. } | ReportKind::Refreshed { .. } => {
                entries.changed.insert(report.id.clone(), Instant::now());
            }
            ReportKind::Failed { .. } => _ = entries.failed.insert(report.id.clone()),
            _ => {}
        }
    }

    pub(in crate::run) fn read<T>(&self, read: impl FnOnce(&ChangeEntries) -> T) -> T {
        read(self.0.lock().get_or_insert_default())
    }

    pub(in crate::run) fn changed(&self) -> BTreeSet<Id> {
        self.read(|entries| entries.changed.keys().cloned().collect())
    }
}
