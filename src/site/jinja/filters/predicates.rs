//! Tests, as in `x is boolean`. A word has the type of its meaning.

use minijinja::value::ValueKind;
use minijinja::{Error, State, Value};

use super::arguments::{Filter, bind, library_test, text};
use super::collections::set_of;
use super::numbers::boolean;
use crate::jinja::compare::{compare_versions, contains};
use crate::jinja::mutable::items;
use crate::jinja::words::{self, meaning};

pub(super) const TESTS: &[(&str, Filter)] = &[
    ("boolean", |_, value, _| Ok(words::truth(value).is_some().into())),
    ("true", |_, value, _| Ok((words::truth(value) == Some(true)).into())),
    ("false", |_, value, _| Ok((words::truth(value) == Some(false)).into())),
    ("sameas", |_, value, args| match args.first().map(Value::kind) {
        Some(ValueKind::Bool) => library_test("sameas", &meaning(value), args),
        _ => library_test("sameas", value, args),
    }),
    ("number", |_, value, args| library_test("number", &meaning(value), args)),
    ("float", |_, value, args| library_test("float", &meaning(value), args)),
    ("integer int", |_, value, args| library_test("integer", &meaning(value), args)),
    ("odd", |_, value, args| library_test("odd", &meaning(value), args)),
    ("even", |_, value, args| library_test("even", &meaning(value), args)),
    ("string", |_, value, _| Ok(is_text(value).into())),
    ("sequence iterable", |_, value, _| Ok(is_collection(value).into())),
    ("truthy", |state, value, args| is_truthy(state, value, args).map(Value::from)),
    ("falsy", |state, value, args| Ok((!is_truthy(state, value, args)?).into())),
    ("any", |state, list, _| Ok(items(list)?.iter().any(|item| words::is_true(state, item)).into())),
    ("all", |state, list, _| Ok(items(list)?.iter().all(|item| words::is_true(state, item)).into())),
    ("in", |state, item, args| contains(state, bind(args, ["seq"])?[0].required()?, item, false).map(Value::from)),
    ("contains", |state, list, args| {
        contains(state, list, bind(args, ["value"])?[0].required()?, false).map(Value::from)
    }),
    ("subset issubset", |state, list, args| is_subset(state, list, bind(args, ["b"])?[0].required()?)),
    ("superset issuperset", |state, list, args| is_subset(state, bind(args, ["b"])?[0].required()?, list)),
    ("abs is_abs", |_, path, _| Ok(text(path)?.starts_with('/').into())),
    ("version version_compare", |_, version, args| {
        let [other, operator, is_strict, scheme] = bind(args, ["version", "operator", "strict", "version_type"])?;
        let scheme = scheme.text_or(if is_strict.flag_or(false) { "strict" } else { "loose" })?;
        compare_versions(version, other.required()?, &operator.text_or("==")?, &scheme).map(Value::from)
    }),
];

/// `1.10` is a text too, because no number is written so.
fn is_text(value: &Value) -> bool {
    value.as_str().is_some() && words::truth(value).is_none() && words::exact_number(value).is_none()
}

/// In Python, a text and a map are sequences too.
fn is_collection(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable | ValueKind::Map) || is_text(value)
}

fn is_truthy(state: &State<'_, '_>, value: &Value, args: &[Value]) -> Result<bool, Error> {
    let [converts] = bind(args, ["convert_bool"])?;
    let converted = converts.flag_or(false).then(|| boolean(value).ok()).flatten();
    Ok(converted.unwrap_or_else(|| words::is_true(state, value)))
}

fn is_subset(state: &State<'_, '_>, part: &Value, whole: &Value) -> Result<Value, Error> {
    Ok(set_of(state, part)?.is_subset(&set_of(state, whole)?).into())
}
