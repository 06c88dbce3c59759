//! A compiled pattern. Jumps are relative, so the instructions of a part can be moved and repeated.

use std::ops::RangeInclusive;

/// Why a pattern cannot be used.
#[derive(Debug, thiserror::Error)]
pub(in crate::jinja) enum RegexError {
    #[error("the pattern is invalid at character {}: {reason}", position + 1)]
    Syntax { position: usize, reason: &'static str },
    #[error("the pattern takes too many steps for this text")]
    TooManySteps,
}

/// Subtracts from the steps that are left.
pub(super) fn spend(steps: &mut u64, count: usize) -> Result<(), RegexError> {
    let left = steps.checked_sub(count as u64);
    *steps = left.unwrap_or_default();
    left.map(drop).ok_or(RegexError::TooManySteps)
}

#[derive(Debug, Clone, Copy, Default)]
pub(in crate::jinja) struct RegexFlags {
    pub(in crate::jinja) ignores_case: bool,
    pub(in crate::jinja) is_multiline: bool,
    pub(in crate::jinja) dot_matches_newline: bool,
    /// Blanks and comments in the pattern mean nothing.
    pub(in crate::jinja) is_verbose: bool,
    pub(in crate::jinja) is_ascii: bool,
}

pub(super) type CharacterTest = fn(char) -> bool;

pub(super) fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

#[derive(Clone)]
pub(super) enum SetMember {
    Range(RangeInclusive<char>),
    /// A class such as `\d`, and whether a character must be in it or not.
    Class(CharacterTest, bool),
}

/// `[…]`, or anything else that matches one character.
#[derive(Clone)]
pub(super) struct CharacterSet {
    pub(super) members: Vec<SetMember>,
    pub(super) is_negated: bool,
    pub(super) flags: RegexFlags,
}

/// The character in upper and in lower case, where that is one character.
pub(super) fn cases(c: char, flags: RegexFlags) -> [char; 3] {
    match (flags.ignores_case && (c.is_ascii() || !flags.is_ascii), c.to_lowercase(), c.to_uppercase()) {
        (true, mut lower, mut upper) => {
            [c, lower.next().unwrap_or(c), upper.next().filter(|_| upper.len() == 0).unwrap_or(c)]
        }
        _ => [c; 3],
    }
}

impl CharacterSet {
    pub(super) fn contains(&self, c: char) -> bool {
        let has = |member: &SetMember| match member {
            SetMember::Range(range) if self.flags.ignores_case => {
                cases(c, self.flags).iter().any(|c| range.contains(c))
            }
            SetMember::Range(range) => range.contains(&c),
            SetMember::Class(test, wanted) => (test(c) && (c.is_ascii() || !self.flags.is_ascii)) == *wanted,
        };
        self.members.iter().any(has) != self.is_negated
    }
}

#[derive(Clone, Copy)]
pub(super) enum Assertion {
    Start,
    End,
    EndOrLastNewline,
    LineStart,
    LineEnd,
    WordBoundary { is_wanted: bool, is_ascii: bool },
}

#[derive(Clone, Copy)]
pub(super) enum Instruction {
    /// One character of the set with this number.
    Set(usize),
    Assert(Assertion),
    /// Tries the first jump, and the second if that fails.
    Split(isize, isize),
    Jump(isize),
    /// Notes the position in the slot with this number.
    Save(usize),
    /// Jumps if nothing was matched since the slot was saved. That ends a loop such as `(a*)*`.
    JumpIfEmpty(usize, isize),
    /// The text of a group once more.
    SameAs(usize, RegexFlags),
    /// Runs the next `length` instructions on their own, from this many characters earlier.
    Look {
        behind: usize,
        is_wanted: bool,
        length: usize,
    },
    /// The same from here, and continues where they end.
    Atomic {
        length: usize,
    },
    /// The end of such a part.
    Return,
    Match,
}

/// A compiled pattern.
#[derive(Default)]
pub(in crate::jinja) struct Program {
    pub(super) instructions: Vec<Instruction>,
    pub(super) sets: Vec<CharacterSet>,
    /// For each group from the first on.
    pub(super) group_names: Vec<Option<String>>,
    /// The slot for the start of each of them. The next one is for its end.
    pub(super) group_slots: Vec<usize>,
    pub(super) slots: usize,
}

impl Program {
    /// The number of its groups, without the whole match.
    pub(in crate::jinja) fn groups(&self) -> usize {
        self.group_names.len()
    }

    /// The group with this name or number.
    pub(in crate::jinja) fn group_number(&self, name: &str) -> Option<usize> {
        let by_name = || Some(self.group_names.iter().position(|own| own.as_deref() == Some(name))? + 1);
        name.parse().ok().filter(|number| *number <= self.group_names.len()).or_else(by_name)
    }
}
