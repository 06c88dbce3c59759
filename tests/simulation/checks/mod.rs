//! The rules of the simulation, checked from outside. This code depends on no crate of the program: it receives the
//! answers to clients, the entries that hosts applied, and other observations.

pub(crate) mod history;
pub(crate) mod invariants;
pub(crate) mod linearizability;
pub(crate) mod log_replay;
pub(crate) mod model;
pub(crate) mod watches;

use std::fmt;

/// A broken rule, with the evidence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation {
    /// The name of the rule.
    pub(crate) rule: &'static str,
    /// What was observed.
    pub(crate) evidence: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.evidence)
    }
}

/// The result of a check.
pub(crate) type RuleResult<T = ()> = Result<T, Violation>;

/// The error for a broken rule.
pub(crate) fn violated<T>(law: &'static str, what: impl Into<String>) -> RuleResult<T> {
    Err(Violation { rule: law, evidence: what.into() })
}
