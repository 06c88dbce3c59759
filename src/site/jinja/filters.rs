//! Filters, tests and methods beyond those of the library, and those of the library that have to know about words.

mod arguments;
mod collections;
mod encodings;
mod methods;
mod numbers;
mod patterns;
mod predicates;
mod random;
mod texts;
mod yaml;

use minijinja::value::{Rest, ValueOrKwargs};
use minijinja::{Environment, State, Value};

use super::trace::check_limits;

pub(super) use arguments::{Filter, library, spelled, text};
pub(super) use methods::call_method;
pub(super) use numbers::{decimal, operand};

/// Each row has the names of a filter, with blanks between them.
const TABLES: [&[(&str, Filter)]; 6] =
    [texts::FILTERS, encodings::FILTERS, collections::FILTERS, numbers::FILTERS, patterns::FILTERS, random::FILTERS];
/// The filters of the library that are used as they are.
const LIBRARY_FILTERS: &str = "length map unique attr batch chain first groupby items last list reject rejectattr reverse select selectattr slice zip";

fn named<T: Copy>(table: &'static [(&'static str, T)]) -> impl Iterator<Item = (&'static str, T)> {
    table.iter().flat_map(|(names, filter)| names.split(' ').map(|name| (name, *filter)))
}

/// The names of all filters, for suggestions.
pub(super) fn filter_names() -> Vec<&'static str> {
    TABLES.into_iter().flat_map(named).map(|(name, _)| name).chain(LIBRARY_FILTERS.split(' ')).collect()
}

/// Adds all filters and tests, and the filters that stand for operators.
pub(super) fn add_filters(environment: &mut Environment<'static>, operators: &'static [(&'static str, Filter)]) {
    // One type of closure for all keeps the program small.
    let callable = |filter: Filter| {
        move |state: &mut State<'_, '_>, value: &Value, args: Rest<ValueOrKwargs>| {
            check_limits().and_then(|()| filter(state, value, &args.into_values()))
        }
    };
    for (name, filter) in TABLES.into_iter().chain([operators]).flat_map(named) {
        environment.add_filter(name, callable(filter));
    }
    for (name, test) in named(predicates::TESTS).chain(named(patterns::TESTS)) {
        environment.add_test(name, callable(test));
    }
}
