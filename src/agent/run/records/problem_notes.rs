//! Remembers what the engine reports once and does not keep: since when a resource fails, the difference that `noop`
//! has left, and the time of the last change.

use std::collections::BTreeMap;

use mgmt_base::wording::RecordedDrift;
use mgmt_engine::Id;
use mgmt_engine::report::ReportKind;

/// The notes about one resource. Times are in RFC 3339, so they compare as texts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::run) struct ProblemNote {
    /// The first failure or hold since the resource was last right.
    pub(in crate::run) failing_since: Option<String>,
    pub(in crate::run) contested_since: Option<String>,
    pub(in crate::run) drift: Option<String>,
    /// The time of the last report.
    updated: String,
}

/// A resource that is right has no note.
#[derive(Debug, Default)]
pub(in crate::run) struct ProblemNotes {
    notes: BTreeMap<Id, ProblemNote>,
    pub(in crate::run) last_change: Option<String>,
}

impl ProblemNotes {
    pub(in crate::run) fn get(&self, id: &Id) -> Option<&ProblemNote> {
        self.notes.get(id)
    }

    pub(in crate::run) fn observe(&mut self, id: &Id, kind: &ReportKind, time: &str) {
        let mut note = self.notes.remove(id).unwrap_or_default();
        match kind {
            ReportKind::Changed { .. } | ReportKind::Refreshed { .. } => {
                (note.failing_since, note.drift, self.last_change) = (None, None, Some(time.to_owned()));
            }
            ReportKind::Recovered | ReportKind::Deferred { .. } => (note.failing_since, note.drift) = (None, None),
            ReportKind::WouldChange { drift, .. } => {
                note.failing_since = None;
                note.drift = match RecordedDrift::from(drift.as_str()) {
                    // The status has the reason in a field of its own.
                    RecordedDrift::ReportedOnly(difference) => Some(difference),
                    _ => Some(drift.clone()),
                };
            }
            ReportKind::Failed { .. } | ReportKind::Held { .. } => {
                note.failing_since.get_or_insert_with(|| time.to_owned());
            }
            ReportKind::Contested => note.contested_since = Some(time.to_owned()),
            ReportKind::Settled => note.contested_since = None,
        }
        if note.failing_since.is_some() || note.contested_since.is_some() || note.drift.is_some() {
            time.clone_into(&mut note.updated);
            self.notes.insert(id.clone(), note);
        }
    }

    /// Forgets the past of the resources that a new graph has replaced or removed at `time`. The engine does not report
    /// their recovery, and may have reported on their successors already.
    pub(in crate::run) fn forget_replaced(&mut self, time: &str, is_kept: impl Fn(&Id) -> bool) {
        self.notes.retain(|id, note| {
            if is_kept(id) {
                return true;
            }
            note.failing_since.iter_mut().for_each(|since| since.clone_from(&note.updated));
            note.updated.as_str() >= time
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_keeps_its_first_time_until_the_resource_is_right_or_replaced() {
        let (id, mut notes) = (Id::parse("exec[a]").unwrap(), ProblemNotes::default());
        let failed = ReportKind::Failed { fault: "exit 1".to_owned(), again: None };
        let since = |notes: &ProblemNotes| notes.get(&id).and_then(|note| note.failing_since.clone());
        notes.observe(&id, &failed, "1");
        notes.observe(&id, &failed, "2");
        notes.forget_replaced("3", |_| true);
        assert_eq!(since(&notes).unwrap(), "1");
        notes.observe(&id, &ReportKind::Recovered, "3");
        assert_eq!((notes.get(&id), &notes.last_change), (None, &None));
        notes.observe(&id, &failed, "4");
        notes.observe(&id, &failed, "6");
        notes.forget_replaced("5", |_| false);
        assert_eq!(since(&notes).unwrap(), "6", "its successor has failed");
        notes.forget_replaced("7", |_| false);
        assert_eq!(since(&notes), None);
        notes.observe(&id, &ReportKind::Refreshed { summary: String::new() }, "8");
        assert_eq!(notes.last_change.unwrap(), "8");
    }
}
