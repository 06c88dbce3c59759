//! Holds a repair that would remove many files which the graph does not name, whose source has become empty, or that
//! would lose a file without a backup.

use mgmt_engine::Id;
use mgmt_engine::gate::{Gate, GateAnswer, GateQuestion, Stage};
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{BoxedFuture, Fault, Removals};

use crate::safety::held_change::HeldChange;
use crate::safety::removals::{RemovalOwner, verb};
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
        let owner = RemovalOwner { resource: question.id.to_string(), limit: self.limit };
        let Some(reason) = guard.objection(&owner, removals) else { return GateAnswer::Open };
        GateAnswer::Closed(match question.signal {
            // A plan stores nothing.
            None => {
                Deferral::new(Reason::Removals, format!("{reason}. It would {}: {}", verb(removals), listed(removals)))
            }
            Some(_) => guard.hold(&HeldChange::removal(&owner.resource, reason, removals.items.clone())),
        })
    }

    /// Consent counts once.
    fn note_success(&self, id: &Id) -> Option<BoxedFuture<Result<(), Fault>>> {
        self.host.safety.removals.as_ref().filter(|_| !self.host.noop)?.release(id);
        None
    }
}
