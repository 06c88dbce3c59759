//! What the engine did while `mgmt apply --agent` is verified. It is filled as the events happen, so it misses none.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_base::event_log::EventRecord;
use mgmt_base::wording::{EventCause, EventKind, RecordedDrift};
use mgmt_engine::Id;
use mgmt_engine::report::{Report, ReportKind};
use mgmt_engine::resource::Cause;
use mgmt_host::HostServices;
use mgmt_resources::traits::Subject;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::kinds::subject_of;

/// The service and its drift, if the event says that a service stopped unexpectedly and was started again.
pub(in crate::run) fn stopped_service(event: &EventRecord) -> Option<(String, RecordedDrift)> {
    let is_repair = event.event == EventKind::Changed && event.cause == Some(EventCause::Local(Cause::Drift));
    let is_unit = || Id::parse(&event.resource).is_some_and(|id| subject_of(&id) == Subject::Unit);
    (is_repair && is_unit()).then(|| Some((event.resource.clone(), event.drift.clone()?))).flatten()
}

#[derive(Default)]
struct Entries {
    opened_at: Option<Instant>,
    changed: BTreeSet<Id>,
    /// For each resource, how often it failed without a retry being due, and its first fault.
    failed: BTreeMap<Id, (u32, String)>,
    stopped: Vec<(String, RecordedDrift)>,
}

#[derive(Default)]
pub(in crate::run) struct ChangeLog(Mutex<Option<Entries>>);

impl ChangeLog {
    /// Starts an empty log. From now on, a started service has to prove that it keeps running.
    pub(in crate::run) fn open(&self, host: &HostServices) {
        *self.0.lock() = Some(Entries { opened_at: Some(Instant::now()), ..Entries::default() });
        host.safety.set_verifying(true);
    }

    pub(in crate::run) fn close(&self, host: &HostServices) {
        host.safety.set_verifying(false);
        *self.0.lock() = None;
    }

    pub(super) fn observe(&self, report: &Report, event: &EventRecord) {
        let Some(entries) = &mut *self.0.lock() else { return };
        match &report.kind {
            ReportKind::Changed { .. } | ReportKind::Refreshed { .. } => {
                entries.changed.insert(report.id.clone());
                entries.stopped.extend(stopped_service(event));
            }
            ReportKind::Failed { fault, again: None } => {
                entries.failed.entry(report.id.clone()).or_insert_with(|| (0, fault.clone())).0 += 1;
            }
            _ => {}
        }
    }

    fn read<T: Default>(&self, read: impl FnOnce(&mut Entries) -> T) -> T {
        self.0.lock().as_mut().map(read).unwrap_or_default()
    }

    pub(in crate::run) fn opened_at(&self) -> Option<Instant> {
        self.read(|entries| entries.opened_at)
    }

    pub(in crate::run) fn changed(&self) -> BTreeSet<Id> {
        self.read(|entries| entries.changed.clone())
    }

    /// The resources that changed or failed.
    pub(in crate::run) fn attempted(&self) -> BTreeSet<Id> {
        self.read(|entries| entries.changed.iter().chain(entries.failed.keys()).cloned().collect())
    }

    /// The units that failed, with their faults. A crashing unit never rests, so nobody should wait for these. A unit in
    /// `ignored` was failing before, and may have failed once more before its fix arrived.
    pub(in crate::run) fn failed_units(&self, ignored: &BTreeSet<String>) -> BTreeMap<Id, String> {
        self.read(|entries| {
            let units = entries.failed.iter().filter(|(id, _)| subject_of(id) == Subject::Unit);
            let failed = units.filter(|(id, (count, _))| *count > u32::from(ignored.contains(&id.to_string())));
            failed.map(|(id, (_, fault))| (id.clone(), fault.clone())).collect()
        })
    }

    /// Forgets the starts that belonged to the change itself, and the failures of what was failing before.
    pub(in crate::run) fn start_soak(&self, ignored: &BTreeSet<String>) {
        self.read(|entries| {
            entries.stopped.clear();
            entries.failed.retain(|id, _| !ignored.contains(&id.to_string()));
        });
    }

    pub(in crate::run) fn take_stopped(&self) -> Vec<(String, RecordedDrift)> {
        self.read(|entries| std::mem::take(&mut entries.stopped))
    }
}
