//! The settings and functions that expressions and templates share.

use mgmt_base::diagnostic::SourceLocation;
use minijinja::value::Rest;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, State, UndefinedBehavior};

use super::data::Datum;
use super::rewrite::{PATH_FUNCTION, SYNTAX};
use super::trace::{Marks, add_marks, with_trace};
use super::{compare, filters};

/// Most steps of one expression or template. 64 bytes of new text count as a step, so this also limits memory.
pub(super) const STEPS_MAX: u64 = 3_000_000;
/// Deepest nesting of macros and includes, in the units of the library: about 20 includes.
const RECURSION_MAX: usize = 200;
/// The kind that stands for `error(TEXT)`. The library does not use it once its delimiters are set.
pub(super) const AUTHOR_ERROR: ErrorKind = ErrorKind::InvalidDelimiter;

pub(super) fn new_environment() -> Environment<'static> {
    let mut environment = Environment::new();
    environment.set_syntax(SYNTAX.clone());
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_fuel(Some(STEPS_MAX));
    environment.set_recursion_limit(RECURSION_MAX);
    // With it, errors would read the values of all variables.
    environment.set_debug(false);
    environment.remove_global("debug");
    environment.set_unknown_method_callback(minijinja_contrib::pycompat::unknown_method_callback);
    // The only undefined value that gets here is that of an `if` without `else`.
    environment.set_formatter(
        |out, _, value| if value.is_undefined() { Ok(()) } else { Ok(out.write_str(&filters::text(value)?)?) },
    );
    environment.add_function("error", |text: String| Err::<bool, _>(Error::new(AUTHOR_ERROR, text)));
    environment.add_function(PATH_FUNCTION, begin_path);
    compare::add_comparisons(&mut environment);
    filters::add_filters(&mut environment);
    environment
}

/// Runs before the path of `file(…)` is evaluated, and returns the marks so far. They are set aside if each variable of
/// the path will add its own. A text in a variable of the template has none, and may come from anything read before.
fn begin_path(state: &mut State<'_, '_>, variables: Rest<String>) -> u8 {
    let earlier = add_marks(Marks::NONE);
    let lookups = || with_trace(|trace| trace.scope_lookups);
    let adds_its_marks = |name: &String| {
        let before = lookups();
        let value = state.lookup(name).unwrap_or_default();
        lookups() > before || Datum::new(value, SourceLocation::START).has_own_marks()
    };
    if variables.iter().all(adds_its_marks) {
        with_trace(|trace| {
            trace.set_aside = trace.set_aside | trace.marks;
            trace.marks = Marks::NONE;
        });
    }
    earlier.0
}
