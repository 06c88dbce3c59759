//! Records what one evaluation reads. The library gives values no access to the running evaluation, so the record
//! belongs to the thread.

use std::cell::RefCell;
use std::ops::BitOr;
use std::sync::Arc;

use minijinja::Value;

use mgmt_base::diagnostic::SourceLocation;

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
    /// It is not there yet. The text follows "waits for".
    Waiting(Arc<str>),
    /// The value with this name has no default and was not given.
    NotGiven(Arc<str>, SourceLocation),
    /// It has an error, which has been reported.
    Reported,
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
    pub(super) not_given: Option<(Arc<str>, SourceLocation)>,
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
        trace.marks
    })
}

/// Runs an evaluation that starts with these marks.
pub(super) fn traced<T>(marks: Marks, evaluate: impl FnOnce() -> T) -> (T, EvaluationTrace) {
    TRACE.set(EvaluationTrace { marks, ..EvaluationTrace::default() });
    (evaluate(), TRACE.take())
}
