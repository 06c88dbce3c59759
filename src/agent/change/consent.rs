//! Decides what an operator is asked before a change, and on which terms the change is then verified. Pure.

use std::time::Duration;

use super::risks::PlanRisks;
use crate::handover::terms::{ApplyTerms, DEFAULT_SOAK, LoginTerms, OnFailure};

/// What happens to a plan that would certainly lock the operator out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockoutRule {
    Proceed,
    /// The operator has to type the host's name.
    Ask,
    Refuse,
}

impl LockoutRule {
    /// `is_guarded` tells whether the command promises to protect the host, even if nobody can be asked.
    pub const fn of(is_accepted: bool, can_ask: bool, is_guarded: bool) -> Self {
        match (is_accepted, can_ask, is_guarded) {
            (false, true, _) => Self::Ask,
            (false, false, true) => Self::Refuse,
            _ => Self::Proceed,
        }
    }
}

/// How the operator can show that they still have access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginProof {
    None,
    /// With `mgmt confirm` in a new session.
    Confirmation,
    /// The command logs in itself. On a canary, it always does.
    Command {
        is_canary: bool,
    },
}

/// The operator's options, and whether they are at a terminal.
#[derive(Debug, Clone, Copy)]
pub struct Consent {
    /// Whether they can answer questions.
    pub can_ask: bool,
    /// Whether they confirm this plan.
    pub is_prompted: bool,
    pub rolls_back: bool,
    pub accepts_lockout: bool,
    pub soak: Option<Duration>,
    pub runs_checks: bool,
}

impl Consent {
    pub const fn lockout_rule(&self) -> LockoutRule {
        LockoutRule::of(self.accepts_lockout, self.is_prompted, self.rolls_back)
    }

    pub fn terms(&self, risks: &PlanRisks, proof: LoginProof) -> ApplyTerms {
        let is_asked = self.can_ask && proof != LoginProof::Command { is_canary: false };
        ApplyTerms {
            on_failure: match (self.rolls_back, is_asked) {
                (false, _) => OnFailure::Keep,
                (true, true) => OnFailure::Ask,
                (true, false) => OnFailure::RollBack,
            },
            soak: self.soak.unwrap_or(DEFAULT_SOAK),
            runs_checks: self.runs_checks,
            only_changes_files: risks.only_changes_files,
            login: self.login_terms(risks, proof),
            irreversible: risks.irreversible.clone(),
            access: risks.access.effects.clone(),
            ..ApplyTerms::default()
        }
    }

    fn login_terms(&self, risks: &PlanRisks, proof: LoginProof) -> LoginTerms {
        let has_lockout = risks.access.lockout.is_some();
        let affects_access = risks.access.needs_login_test || has_lockout;
        match proof {
            LoginProof::None | LoginProof::Confirmation if !affects_access => LoginTerms::Unaffected,
            _ if self.accepts_lockout || (has_lockout && self.is_prompted) => LoginTerms::LockoutAccepted,
            LoginProof::Confirmation if self.rolls_back => LoginTerms::Test,
            LoginProof::None | LoginProof::Confirmation => LoginTerms::Untested,
            LoginProof::Command { is_canary } if is_canary || affects_access => LoginTerms::Test,
            LoginProof::Command { .. } if risks.only_changes_files => LoginTerms::Unaffected,
            // A command or a service can cut the connection in ways that no plan shows.
            LoginProof::Command { .. } => LoginTerms::Contact,
        }
    }
}
