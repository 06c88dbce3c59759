//! Shows the risks of the plans, asks the operator, and derives the terms on which each host verifies its change.

use std::collections::BTreeSet;

use mgmt_agent::handover::terms::{ApplyTerms, DEFAULT_SOAK, LoginTerms, OnFailure};
use mgmt_agent::restored_access::ONLY_REVOKES_NOTE;
use mgmt_base::failure::Failure;
use mgmt_base::plural::some_of;

use super::planned_host::PlannedHost;
use crate::console::{Console, lockout_refusal};
use crate::options::ApplyVerificationArgs;
use crate::ssh::protocol::PlanRisks;

/// When a host applies the site.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// Alone, before the other hosts with its changes.
    Canary,
    Later,
}

pub(super) struct Consent<'a> {
    options: &'a ApplyVerificationArgs,
    /// The first canary. `None` if no host would change.
    canary: Option<String>,
    /// Whether an operator at a terminal answers questions.
    asks: bool,
}

impl<'a> Consent<'a> {
    pub(super) const fn new(options: &'a ApplyVerificationArgs, canary: Option<String>, asks: bool) -> Self {
        Self { options, canary, asks }
    }

    const fn is_prompted(&self) -> bool {
        self.asks && self.canary.is_some()
    }

    const fn rolls_back(&self) -> bool {
        self.options.rolls_back(self.is_prompted())
    }

    /// What the operator should know about a rollback before agreeing.
    pub(super) fn notes(&self, hosts: &[PlannedHost]) -> Vec<String> {
        if !self.rolls_back() {
            return Vec::new();
        }
        let irreversible: BTreeSet<_> = hosts.iter().flat_map(|host| &host.plan.risks.effects.irreversible).collect();
        let irreversible = some_of(irreversible.into_iter().map(|id| &id.0));
        let revoking = hosts.iter().filter(|host| host.plan.risks.access.effects.revocations.is_some());
        let revoking = some_of(revoking.map(PlannedHost::name));
        let irreversible = (!irreversible.is_empty()).then(|| format!("note: a rollback cannot undo {irreversible}"));
        let revoking = (!revoking.is_empty()).then(|| format!("note on {revoking}: {ONLY_REVOKES_NOTE}"));
        irreversible.into_iter().chain(revoking).collect()
    }

    /// Fails if the operator declines, or has not accepted a lockout.
    pub(super) fn obtain(&self, hosts: &[PlannedHost], console: &dyn Console) -> Result<(), Failure> {
        let mut lockouts =
            hosts.iter().filter_map(|host| Some((host.name(), host.plan.risks.access.lockout.as_ref()?)));
        match lockouts.clone().next() {
            _ if self.options.accept_lockout => {}
            Some(_) if self.is_prompted() => return lockouts.try_for_each(|(name, _)| console.confirm_lockout(name)),
            Some((name, lockout)) if self.options.rollback => {
                return Err(lockout_refusal(&format!("on {name}, {lockout}")));
            }
            _ => {}
        }
        let Some(canary) = &self.canary else { return Ok(()) };
        let question = if self.rolls_back() {
            format!("Apply, starting with {canary}, and roll back each host that fails verification?")
        } else {
            format!("Apply, starting with {canary}? There is no automatic rollback.")
        };
        console.confirm(&question, !self.asks)
    }

    pub(super) fn terms(&self, host: &PlannedHost, turn: Turn) -> ApplyTerms {
        let PlanRisks { effects, access, .. } = &host.plan.risks;
        let only_changes_files = effects.only_changes_files && !access.needs_login_test;
        let login = if self.options.accept_lockout || (access.lockout.is_some() && self.is_prompted()) {
            LoginTerms::LockoutAccepted
        } else if turn == Turn::Canary || access.needs_login_test {
            LoginTerms::Test
        } else if only_changes_files {
            LoginTerms::Unaffected
        } else {
            // A command or a service can cut the connection in ways that no plan shows.
            LoginTerms::Contact
        };
        let on_failure = if !self.rolls_back() {
            OnFailure::Keep
        } else if self.asks && turn == Turn::Canary {
            OnFailure::Ask
        } else {
            OnFailure::RollBack
        };
        ApplyTerms {
            on_failure,
            soak: self.options.soak.unwrap_or(DEFAULT_SOAK),
            runs_checks: !self.options.no_checks,
            only_changes_files,
            login,
            irreversible: effects.irreversible.clone(),
            access: access.effects.clone(),
            ..ApplyTerms::default()
        }
    }
}
