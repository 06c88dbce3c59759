//! Shows the plan of a handover with its risks, asks the operator, and derives the terms that the agent gets.

use std::io::{IsTerminal as _, Write as _};

use mgmt_agent::handover::CopyDestination;
use mgmt_agent::handover::terms::{ApplyTerms, DEFAULT_SOAK, LoginTerms, OnFailure};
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
    let options = handover.verification;
    let can_ask = asks(handover.yes);
    let needs_consent = plan.has_changes || !plan.corrected.is_empty() || !plan.site.warnings.is_empty();
    let is_prompted = can_ask && (needs_consent || handover.restores.is_some());
    let rolls_back = options.rolls_back(is_prompted);
    let terms = ApplyTerms {
        source: plan.site.source.clone(),
        on_failure: match (rolls_back, can_ask) {
            (false, _) => OnFailure::Keep,
            (true, true) => OnFailure::Ask,
            (true, false) => OnFailure::RollBack,
        },
        soak: options.soak.unwrap_or(DEFAULT_SOAK),
        runs_checks: !options.no_checks,
        only_changes_files: plan.effects.only_changes_files && !plan.access.needs_login_test,
        login: login_terms(handover, plan, rolls_back),
        irreversible: plan.effects.irreversible.clone(),
        access: plan.access.effects.clone(),
        corrected: plan.corrected.clone(),
        ends_pauses: is_prompted,
    };
    let text = format!("{}{}", plan.text, notes(&terms, style));
    if !handover.output.is_data() {
        Failure::unless_closed(std::io::stdout().write_all(text.as_bytes()))?;
    } else if is_prompted {
        print_message(&text);
    }
    match plan.access.lockout.as_ref().filter(|_| !options.accept_lockout) {
        Some(_) if is_prompted => confirm_lockout(&destination.hostname)?,
        Some(lockout) if options.rollback => return Err(lockout_refusal(lockout)),
        _ if is_prompted => confirm(&question(handover, rolls_back), false)?,
        _ => {}
    }
    Ok(terms)
}

fn login_terms(handover: &Handover<'_>, plan: &CopyPlan, rolls_back: bool) -> LoginTerms {
    let has_lockout = plan.access.lockout.is_some();
    let is_accepted = handover.verification.accept_lockout || (has_lockout && asks(handover.yes));
    if !plan.access.needs_login_test && !has_lockout {
        LoginTerms::Unaffected
    } else if is_accepted {
        LoginTerms::LockoutAccepted
    } else if rolls_back && std::io::stdin().is_terminal() && SshSession::of_this_process() != SshSession::None {
        LoginTerms::Test
    } else {
        LoginTerms::Untested
    }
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
