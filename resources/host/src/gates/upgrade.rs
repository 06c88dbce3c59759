//! Holds the repair of a difference that an earlier release called right, so that an upgrade alone changes no host.

use mgmt_engine::Id;
use mgmt_engine::gate::{Gate, GateAnswer, GateQuestion, Stage};
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::redaction::blank_in_message;
use mgmt_engine::resource::{BoxedFuture, Fault};

use crate::safety::held_change::{HeldChange, HoldKind, UpgradeCause, upgrade_hold_name};
use crate::safety::removals::RemovalGuard;
use crate::services::HostRef;

#[derive(Debug)]
pub struct UpgradeGate {
    pub host: HostRef,
    pub is_sensitive: bool,
}

impl UpgradeGate {
    /// The place and the name of its record, if the hold covers the resource.
    fn record_of(&self, id: &Id) -> Option<(&RemovalGuard, String)> {
        let guard = self.host.safety.removals.as_ref()?;
        self.host.safety.inherited.is_held(id).then(|| (guard, upgrade_hold_name(id)))
    }
}

impl Gate for UpgradeGate {
    fn ask(&self, question: &GateQuestion<'_>) -> GateAnswer {
        let Stage::BeforeChange(Some(drift)) = question.stage else { return GateAnswer::Open };
        let is_new = drift.fixed_in().is_some_and(|release| self.host.safety.inherited.predates(release));
        let record = is_new.then(|| self.record_of(question.id)).flatten();
        // The confirmation is for the fixed rule, so it covers later differences of the resource too.
        let Some((guard, _)) = record.filter(|(guard, name)| guard.accepted(name).is_empty()) else {
            return GateAnswer::Open;
        };
        let difference = match self.is_sensitive {
            true => "differs (sensitive)".to_owned(),
            false => blank_in_message(&drift.to_string(), false).into_owned(),
        };
        let text = format!(
            "the upgrade of mgmt found drift that the previous release ignored ({difference}). See `mgmt plan`. To \
             continue: mgmt confirm"
        );
        let held = HeldChange {
            subject: question.id.to_string(),
            kind: HoldKind::Upgrade(UpgradeCause::FixedRule),
            items: [difference].into(),
        };
        // A plan stores nothing.
        match question.signal.map_or(Ok(()), |_| guard.record_held(&held)) {
            Ok(()) => GateAnswer::Closed(Deferral::new(Reason::UpgradeHold, text)),
            Err(error) => GateAnswer::Failed(Fault::new(format!(
                "cannot record that the resource is held after the upgrade: {error}"
            ))),
        }
    }

    fn note_success(&self, id: &Id) -> Option<BoxedFuture<Result<(), Fault>>> {
        let (guard, name) = self.record_of(id).filter(|_| !self.host.noop)?;
        guard.withdraw(&name);
        None
    }
}
