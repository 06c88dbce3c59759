//! Regular expressions as Python has them, on characters.
//!
//! Templates of Ansible use look-arounds, references to groups, and a `$` that matches before the last newline. The
//! `regex` crate has none of these, and no library lets its caller count the steps of a search. Here every step
//! counts, so no pattern can exceed the limits of a template.

mod matcher;
mod parser;
mod program;

pub(super) use matcher::{Anchoring, Captures};
pub(super) use program::{RegexError, RegexFlags};

use program::Program;

/// A compiled pattern.
pub(super) struct Regex(Program);

impl Regex {
    /// Compiles a pattern, and subtracts the work from `steps`.
    pub(super) fn new(pattern: &str, flags: RegexFlags, steps: &mut u64) -> Result<Self, RegexError> {
        parser::compile(pattern, flags, steps).map(Self)
    }

    /// The number of its groups, without the whole match.
    pub(super) fn groups(&self) -> usize {
        self.0.group_names.len()
    }

    /// The group with this name or number.
    pub(super) fn group_number(&self, name: &str) -> Option<usize> {
        self.0.group_number(name)
    }

    /// The first match at or after `start`.
    pub(super) fn find(
        &self,
        text: &str,
        start: usize,
        anchoring: Anchoring,
        steps: &mut u64,
    ) -> Result<Option<Captures>, RegexError> {
        matcher::find(&self.0, text, start, anchoring, steps)
    }
}
