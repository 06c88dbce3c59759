//! Judges the resources while an apply is verified. Unlike in a deploy, the first failure counts, and nothing waits for a
//! pause or a confirmation to end.

use std::collections::BTreeSet;

use mgmt_base::verdict::{Consumer, Grade, HealthFacts, ResourceFacts, VerificationRole, verdict};
use mgmt_base::wording::state_label;
use mgmt_engine::Id;
use mgmt_engine::reason::Reason;
use mgmt_engine::report::{VertexDetails, VertexState};

use crate::change::failing_services::is_failing_or_down;
use crate::handover::open_apply::OpenApply;
use crate::run::control_handler::AgentControlHandler;

/// Whether a resource has a problem of its own, for which a later change is not to blame.
pub(super) fn is_existing_problem(resource: &ResourceFacts) -> bool {
    resource.is_wrong() && resource.reason.is_some_and(|reason| reason != Reason::Pause)
}

/// What the engine reports, as verification has to see it.
pub(super) struct AppliedHealth {
    pub(super) facts: HealthFacts,
    /// The resources that verification cannot judge, each with the cause.
    pub(super) unverified: Vec<String>,
}

/// Why verification passes over a resource that is not OK.
fn exemption(resource: &ResourceFacts, open: &OpenApply, is_dry_run: bool) -> Option<&'static str> {
    match resource.reason {
        _ if resource.lasting_state() == VertexState::Held => Some("needs confirmation"),
        _ if open.ignored.contains(&resource.name) && is_failing_or_down(resource) => Some("was already failing"),
        _ if open.terms.is_unrelated(&resource.name) && resource.is_failing() => {
            Some("failing, and unrelated to the revocation")
        }
        Some(Reason::Pause) => Some("paused"),
        Some(Reason::Noop) if is_dry_run => Some("noop"),
        Some(Reason::Mount) if !resource.is_failing() => Some("waiting for a mount"),
        // It only waits, as it did before, so there is nothing to report.
        _ if open.ignores(&resource.name) => Some(""),
        _ => None,
    }
}

/// `changed` are the resources whose declarations the apply changed.
pub(super) fn applied_health(control: &AgentControlHandler, open: &OpenApply, changed: &BTreeSet<Id>) -> AppliedHealth {
    let index = control.records.index();
    let mut failed_units = control.records.change_log.failed_units(&open.ignored);
    failed_units.retain(|id, _| !open.ignores(&id.to_string()));
    let mut unverified = Vec::new();
    let mut resources = Vec::new();
    for vertex in control.snapshot_where(VertexDetails::is_notable).vertices {
        let Some(mut facts) = ResourceFacts::of_vertex(&vertex) else { continue };
        facts.makers = index.inputs.makers_for(&vertex.id);
        let is_new = !facts.is_tried && changed.contains(&vertex.id);
        facts.role = if is_new { VerificationRole::New } else { VerificationRole::Known };
        if let Some(cause) = exemption(&facts, open, control.host.noop) {
            facts.role = VerificationRole::Ignored;
            let has_nothing_to_do =
                facts.reason == Some(Reason::Pause) && !facts.has_kept_drift && !facts.has_kept_refresh;
            if !cause.is_empty() && !has_nothing_to_do {
                unverified.push(format!("{} ({cause})", facts.name));
            }
        } else if facts.lasting_state() == VertexState::Contested {
            facts.state = VertexState::Failed;
            facts.text = Some("something keeps undoing its repair".to_owned());
        }
        if !failed_units.contains_key(&vertex.id) {
            resources.push(facts);
        }
    }
    // systemd may be restarting such a unit, which would then look OK for a moment.
    let failed = failed_units.into_iter().map(|(id, fault)| ResourceFacts {
        text: Some(fault),
        ..ResourceFacts::new(id.to_string(), Some(Reason::Failed))
    });
    resources.extend(failed);
    for mut export in control.exchange_report.export_problems(&resources) {
        if exemption(&export, open, control.host.noop).is_some() {
            export.role = VerificationRole::Ignored;
            unverified.push(format!("{} (was already failing)", export.name));
        }
        resources.push(export);
    }
    let facts = HealthFacts { conditions: control.conditions(), resources };
    let judged = verdict(&facts, Consumer::Verification);
    let waiting = judged.resources_with(Grade::Unverified).chain(judged.resources_with(Grade::Unmet));
    unverified.extend(waiting.map(|it| format!("{} ({})", it.name, state_label(it.state.word()))));
    AppliedHealth { facts, unverified }
}
