//! Records what one evaluation reads. The library gives values no access to the running evaluation, so the record
//! belongs to the thread.

use std::cell::RefCell;
use std::collections::HashMap;
use std::ops::BitOr;
use std::sync::Arc;

use minijinja::{Error, ErrorKind, Value};

use mgmt_base::diagnostic::SourceLocation;
use mgmt_engine::reason::Deferral;

use super::limits::{EXPANSION_TIME_MAX, is_out_of_cpu_time, is_stack_deep};

/// What a value was made from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Marks(pub(super) u8);

impl Marks {
    pub(crate) const NONE: Self = Self(0);
    /// A value of a secret file.
    pub(crate) const SECRET: Self = Self(1);
    /// A key of a map in a secret file. It may name a resource.
    pub(crate) const SECRET_KEY: Self = Self(2);
    /// A file that some users may not read.
    pub(crate) const PRIVATE: Self = Self(4);
    /// A text that another host has chosen.
    pub(crate) const FOREIGN: Self = Self(8);
    /// Anything from the mesh or from a file of the host. The author cannot rule out failures with it.
    pub(crate) const OUTSIDE: Self = Self(16);
    /// Must not be shown.
    pub(crate) const HIDDEN: Self = Self(Self::SECRET.0 | Self::PRIVATE.0);
    /// Makes a resource sensitive.
    pub(crate) const SENSITIVE: Self = Self(Self::HIDDEN.0 | Self::SECRET_KEY.0);

    /// Whether it has any of these marks.
    pub(crate) const fn has(self, marks: Self) -> bool {
        self.0 & marks.0 != 0
    }

    pub(crate) const fn only(self, marks: Self) -> Self {
        Self(self.0 & marks.0)
    }
}

impl BitOr for Marks {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// Why there is no value.
#[derive(Debug, Clone)]
pub(crate) enum Unavailable {
    /// It is not there yet.
    Waiting(Deferral),
    /// A value has no default and was not given.
    NotGiven(MissingValue),
    /// It has an error, which has been reported.
    Reported,
}

/// A value that was not given.
#[derive(Debug, Clone)]
pub(crate) struct MissingValue {
    pub(crate) name: Arc<str>,
    /// Where it is declared.
    pub(crate) place: SourceLocation,
    /// Whether it was set to null, and not only left empty. Then it is false, and `none`.
    pub(crate) is_null: bool,
}

/// Something that a template has read.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum TemplateInput {
    Name(Value),
    Fact(Value),
    Template(Arc<str>),
    HostFile,
}

/// The last name or key that was not found.
pub(super) struct FailedLookup {
    pub(super) name: Value,
    /// The map that lacks it; `None` for the name of a value.
    pub(super) map: Option<Value>,
    /// Whether the author wrote the name, and decides which names exist.
    pub(super) is_certain: bool,
    /// The value that would have to be given.
    pub(super) not_given: Option<MissingValue>,
}

/// An offset in a template, or in an expression.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SourcePoint {
    pub(super) source_name: String,
    pub(super) offset: usize,
}

/// The record of one evaluation.
#[derive(Default)]
pub(super) struct EvaluationTrace {
    pub(super) marks: Marks,
    /// Marks that were left out while the path of a file was evaluated.
    pub(super) set_aside: Marks,
    /// The first value that waits or has an error. The result is then void.
    pub(super) unavailable: Option<Unavailable>,
    pub(super) failed_lookup: Option<FailedLookup>,
    /// Whether the words of another host were about to become a path.
    pub(super) has_foreign_path: bool,
    /// Number of names that were looked up in the scope.
    pub(super) scope_lookups: u64,
    pub(super) inputs: Vec<TemplateInput>,
    /// Whether a secret was read since the last print.
    pub(super) has_unprinted_secret: bool,
    /// The offset of the last condition.
    pub(super) condition_offset: usize,
    /// Where a text that looks like a boolean was used as one.
    pub(super) doubtful_conditions: Vec<SourcePoint>,
    /// The limit that has ended it.
    pub(super) exceeded_limit: Option<String>,
    /// Once a template changes lists or maps: its own copies of the values that it has read.
    pub(super) copies: Option<HashMap<String, Value>>,
    /// Each empties a list or map of this evaluation. They may contain each other, or be too deep to drop recursively.
    pub(super) cleanups: Vec<Box<dyn Fn()>>,
}

impl EvaluationTrace {
    pub(super) fn add_input(&mut self, input: TemplateInput) {
        if !self.inputs.contains(&input) {
            self.inputs.push(input);
        }
    }
}

thread_local! {
    static TRACE: RefCell<EvaluationTrace> = RefCell::default();
}

/// Accesses the record of the running evaluation.
pub(super) fn with_trace<T>(access: impl FnOnce(&mut EvaluationTrace) -> T) -> T {
    TRACE.with_borrow_mut(access)
}

/// Adds marks to the running evaluation, and returns all that it has.
pub(super) fn add_marks(marks: Marks) -> Marks {
    with_trace(|trace| {
        trace.marks = trace.marks | marks;
        trace.has_unprinted_secret |= marks.has(Marks::HIDDEN);
        trace.marks
    })
}

/// Ends the running evaluation if it is out of time or stack. Its steps and memory are counted by the library.
pub(super) fn check_limits() -> Result<(), Error> {
    with_trace(|trace| {
        if trace.exceeded_limit.is_none() && is_stack_deep() {
            trace.exceeded_limit = Some("a list or map contains itself, or is nested too deeply".to_owned());
        } else if trace.exceeded_limit.is_none() && is_out_of_cpu_time() {
            trace.exceeded_limit =
                Some(format!("the expansion takes longer than {} s of CPU time", EXPANSION_TIME_MAX.as_secs()));
        }
        trace.exceeded_limit.clone().map_or(Ok(()), |limit| Err(Error::new(ErrorKind::OutOfFuel, limit)))
    })
}

/// Runs an evaluation that starts with these marks.
pub(super) fn traced<T>(
    marks: Marks,
    evaluate: impl FnOnce() -> Result<T, Error>,
) -> (Result<T, Error>, EvaluationTrace) {
    TRACE.set(EvaluationTrace { marks, ..EvaluationTrace::default() });
    let (result, trace) = (evaluate(), TRACE.take());
    trace.cleanups.iter().for_each(|cleanup| cleanup());
    match (&trace.exceeded_limit, result) {
        (_, Err(error)) if error.kind() == ErrorKind::OutOfFuel => (Err(error), trace),
        // The library takes a list that has refused to be read for an empty one.
        (Some(limit), _) => (Err(Error::new(ErrorKind::OutOfFuel, limit.clone())), trace),
        (None, result) => (result, trace),
    }
}
