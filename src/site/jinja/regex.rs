//! Regular expressions as Python has them, on characters.
//!
//! Templates of Ansible use look-arounds, references to groups, and a `$` that matches before the last newline. The
//! `regex` crate has none of these, and no library lets its caller count the steps of a search. Here every step
//! counts, so no pattern can exceed the limits of a template.

mod matcher;
mod parser;
mod program;

pub(super) use matcher::{Anchoring, Captures, find};
pub(super) use parser::compile;
pub(super) use program::{Program, RegexError, RegexFlags};
