//! The settings and functions that expressions and templates share.

use minijinja::value::Rest;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, Output, State, UndefinedBehavior, Value};

use super::data::is_shared;
use super::operators::OPERATOR_FILTERS;
use super::rewrite::{PATH_FUNCTION, rewritten_syntax};
use super::trace::{Marks, add_marks, with_trace};
use super::{compare, filters};

/// Deepest nesting of macros and includes, in the units of the library: about 20 includes.
const RECURSION_MAX: usize = 200;
/// The kind that stands for `error(TEXT)`. The library does not use it once its delimiters are set.
pub(super) const AUTHOR_ERROR: ErrorKind = ErrorKind::InvalidDelimiter;

pub(super) fn new_environment() -> Environment<'static> {
    let mut environment = Environment::new();
    environment.set_syntax(rewritten_syntax());
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_fuel(Some(super::limits::STEPS_MAX));
    environment.set_recursion_limit(RECURSION_MAX);
    // With it, errors would read the values of all variables.
    environment.set_debug(false);
    environment.remove_global("debug");
    environment.set_unknown_method_callback(filters::call_method);
    environment.set_formatter(print);
    environment.add_function("error", |text: String| Err::<bool, _>(Error::new(AUTHOR_ERROR, text)));
    environment.add_function(PATH_FUNCTION, begin_path);
    compare::add_comparisons(&mut environment);
    filters::add_filters(&mut environment, OPERATOR_FILTERS);
    environment
}

fn print(out: &mut Output<'_>, _: &mut State<'_, '_>, value: &Value) -> Result<(), Error> {
    // The only undefined value that gets here is that of an `if` without `else`.
    let text = if value.is_undefined() { "".into() } else { filters::text(value)? };
    // A secret may have been encoded or hashed before this.
    if with_trace(|trace| std::mem::take(&mut trace.has_unprinted_secret)) {
        mgmt_engine::redaction::add_secret(&text);
    }
    Ok(out.write_str(&text)?)
}

/// Runs before the path of `file(…)` is evaluated, and returns the marks so far. They are set aside if each variable of
/// the path will add its own. A text in a variable of the template has none, and may come from anything read before.
fn begin_path(state: &mut State<'_, '_>, variables: Rest<String>) -> u8 {
    let earlier = add_marks(Marks::NONE);
    let lookups = || with_trace(|trace| trace.scope_lookups);
    let adds_its_marks = |name: &String| {
        let before = lookups();
        let value = state.lookup(name).unwrap_or_default();
        lookups() > before || is_shared(&value)
    };
    // A list that the template has changed may contain anything too.
    if with_trace(|trace| trace.copies.is_none()) && variables.iter().all(adds_its_marks) {
        with_trace(|trace| {
            trace.set_aside = trace.set_aside | trace.marks;
            trace.marks = Marks::NONE;
        });
    }
    earlier.0
}
