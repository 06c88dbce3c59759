//! Shows the plan of a handover with its risks, and asks the operator.

use std::io::{IsTerminal as _, Write as _};

use mgmt_agent::change::consent::{LockoutRule, LoginProof};
use mgmt_agent::handover::CopyDestination;
use mgmt_agent::handover::terms::{ApplyTerms, LoginTerms};
use mgmt_agent::restored_access::ONLY_REVOKES_NOTE;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Failure, print_message};
use mgmt_base::plural::some_of;
use mgmt_fleet::console::lockout_refusal;
use mgmt_host::system::process::tree::SshSession;

use super::copy_plan::CopyPlan;
use super::outcome::origin_text;
use super::request::Handover;
use crate::cli::operate::dialog::{asks, confirm, confirm_lockout};
use crate::cli::print::{Colour, ResultStyle};

/// Prints the plan, and asks for confirmation where that is needed.
pub(super) fn agree_on_terms(
    handover: &Handover<'_>,
    plan: &CopyPlan,
    destination: &CopyDestination,
    style: ResultStyle,
) -> Result<ApplyTerms, Failure> {
    let needs_consent = plan.has_changes || !plan.corrected.is_empty() || !plan.site.warnings.is_empty();
    let consent = handover.verification.consent(asks(handover.yes), needs_consent || handover.restores.is_some());
    let can_confirm = std::io::stdin().is_terminal() && SshSession::of_this_process() != SshSession::None;
    let terms = ApplyTerms {
        source: plan.site.source.clone(),
        corrected: plan.corrected.clone(),
        ends_pauses: consent.is_prompted,
        ..consent.terms(&plan.risks, if can_confirm { LoginProof::Confirmation } else { LoginProof::None })
    };
    let text = format!("{}{}", plan.text, notes(&terms, style));
    if !handover.output.is_data() {
        Failure::unless_closed(std::io::stdout().write_all(text.as_bytes()))?;
    } else if consent.is_prompted {
        print_message(&text);
    }
    match (&plan.risks.access.lockout, consent.lockout_rule()) {
        (Some(_), LockoutRule::Ask) => confirm_lockout(&destination.hostname)?,
        (Some(lockout), LockoutRule::Refuse) => return Err(lockout_refusal(lockout)),
        _ if consent.is_prompted => confirm(&question(handover, consent.rolls_back), false)?,
        _ => {}
    }
    Ok(terms)
}

/// What the operator should know about the terms before agreeing.
fn notes(terms: &ApplyTerms, style: ResultStyle) -> String {
    let mut notes = Vec::new();
    let corrected = some_of(terms.corrected.iter().map(|id| &id.0));
    if !corrected.is_empty() && terms.ends_pauses {
        notes.push(format!("this apply ends the `undo` or `edit` pause of {corrected}, whose declaration changed"));
    } else if !corrected.is_empty() {
        notes.push(format!("{corrected} stays paused by `mgmt undo` or `mgmt edit`, although its declaration changed"));
    }
    if terms.can_roll_back() && !terms.irreversible.is_empty() {
        notes.push(format!("a rollback cannot undo {}", some_of(terms.irreversible.iter().map(|id| &id.0))));
    }
    if terms.can_roll_back() && terms.only_revokes() {
        notes.push(ONLY_REVOKES_NOTE.to_owned());
    }
    if terms.login == LoginTerms::Test {
        notes.push(
            "this change affects access, so it is kept only after you log in over a new SSH connection".to_owned(),
        );
    }
    notes.iter().map(|note| style.line(Colour::Yellow, "note: ", &Escaped(note).to_string())).collect()
}

fn question(handover: &Handover<'_>, rolls_back: bool) -> String {
    match handover.restores {
        Some(version) => {
            let status = version.status();
            format!(
                "Return to version {} ({}, {})?",
                version.number,
                status.result.replace('-', " "),
                origin_text(&status)
            )
        }
        None if rolls_back => "Apply these changes, and roll back if verification fails?".to_owned(),
        None => "Apply these changes?".to_owned(),
    }
}
