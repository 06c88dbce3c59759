//! Holds a repair that would remove many files which the graph does not name, or whose source has become empty.

use mgmt_engine::Id;
use mgmt_engine::gate::{Gate, GateAnswer, GateQuestion, Stage};
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{BoxedFuture, Fault, Removals};

use crate::safety::removals::{DEFAULT_REMOVALS_MAX, HeldRemoval, RemovalOwner};
use crate::safety::undo::NO_UNDO;
use crate::services::HostRef;

/// The most entries that a plan names, and the most files, of which a tree may have thousands.
const LISTED_ENTRIES_MAX: usize = 100;
const LISTED_FILES_MAX: usize = 5;

fn listed(Removals { items, among, .. }: &Removals) -> String {
    let most = if among.is_some() { LISTED_ENTRIES_MAX } else { LISTED_FILES_MAX };
    let rest = (items.len() > most).then(|| format!("and {} more", items.len() - most));
    let shown = items.iter().take(most).map(|item| item.replace(char::is_control, "?"));
    shown.chain(rest).collect::<Vec<_>>().join(", ")
}

#[derive(Debug)]
pub struct RemovalGate {
    pub host: HostRef,
    /// That of `meta.removals`.
    pub limit: Option<u32>,
}

impl Gate for RemovalGate {
    fn ask(&self, question: &GateQuestion<'_>) -> GateAnswer {
        let Stage::BeforeChange(Some(drift)) = question.stage else { return GateAnswer::Open };
        let Some((removals, guard)) = drift.removals().zip(self.host.safety.removals.as_ref()) else {
            return GateAnswer::Open;
        };
        let Removals { items, added, unkept, suspicion, among } = removals;
        let owner = RemovalOwner { resource: question.id.to_string(), limit: self.limit };
        if items.is_subset(&guard.accepted(&owner.resource)) {
            return GateAnswer::Open;
        }
        let amount = match (items.len(), among) {
            (count, Some(all)) => format!("{count} of {all} entries"),
            (1, None) => "1 file".to_owned(),
            (count, None) => format!("{count} files"),
        };
        let loss = items.len().saturating_sub(*added);
        let why = match (suspicion, guard.limit_for(&owner)) {
            (Some(why), _) => why.clone(),
            (None, Some(limit)) if loss > limit as usize => format!("the limit of `removals` is {limit}"),
            (None, None) if loss > DEFAULT_REMOVALS_MAX as usize => {
                tracing::warn!(
                    id = owner.resource,
                    "the purge removes {amount}; `mgmt agent` would hold it for confirmation"
                );
                return GateAnswer::Open;
            }
            _ => return GateAnswer::Open,
        };
        let mut reason = format!("would remove {amount}: {why}");
        reason.extend((*unkept > 0).then(|| format!("; {unkept} of the removals {NO_UNDO}")));
        GateAnswer::Closed(match question.signal {
            // A plan stores nothing.
            None => Deferral::new(Reason::Removals, format!("{reason}. It would remove: {}", listed(removals))),
            Some(_) => guard.hold(&HeldRemoval { resource: owner.resource, reason, items: items.clone() }),
        })
    }

    /// Consent counts once.
    fn note_success(&self, id: &Id) -> Option<BoxedFuture<Result<(), Fault>>> {
        self.host.safety.removals.as_ref().filter(|_| !self.host.noop)?.release(&id.to_string());
        None
    }
}
