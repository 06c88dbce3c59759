//! Comparisons. Jinja compares values of any types without a word, so `version == 12` is false for the text `12`. Here
//! that is an error. A word such as `no` or `1.5` counts as the boolean or number that it is compared with.

use std::cmp::Ordering;

use minijinja::value::ValueKind;
use minijinja::{Environment, Error, ErrorKind, State, Value};

use super::data::{DataType, invalid, scalar_text};
use super::trace::check_limits;
use super::words;

/// The names of each comparison, and the results that satisfy it.
const OPERATORS: [(&[&str], &[Ordering]); 6] = [
    (&["==", "eq", "equalto", "="], &[Ordering::Equal]),
    (&["!=", "ne", "<>"], &[Ordering::Less, Ordering::Greater]),
    (&["<", "lt", "lessthan"], &[Ordering::Less]),
    (&["<=", "le"], &[Ordering::Less, Ordering::Equal]),
    (&[">", "gt", "greaterthan"], &[Ordering::Greater]),
    (&[">=", "ge"], &[Ordering::Greater, Ordering::Equal]),
];

/// How the message about different types begins.
const MIXED_TYPES: &str = "cannot compare ";

pub(super) fn add_comparisons(environment: &mut Environment<'static>) {
    for name in OPERATORS.iter().flat_map(|(names, _)| *names) {
        environment
            .add_test(*name, |state: &State<'_, '_>, left: &Value, right: &Value| compare(state, left, name, right));
    }
}

/// Evaluates a first operand, and further ones that each follow their operator.
pub(super) fn compare_chain(state: &mut State<'_, '_>, first: &Value, rest: &[Value]) -> Result<Value, Error> {
    let mut left = first;
    for [operator, right] in rest.as_chunks().0 {
        let operator = operator.as_str().unwrap_or_default();
        let holds = match operator.ends_with("in") {
            true => contains(state, right, left, true)? == (operator == "in"),
            false => compare(state, left, operator, right)?,
        };
        if !holds {
            return Ok(false.into());
        }
        left = right;
    }
    Ok(true.into())
}

fn compare(state: &State<'_, '_>, left: &Value, operator: &str, right: &Value) -> Result<bool, Error> {
    check_limits()?;
    let orders = satisfying_orders(operator)?;
    let is_equality = orders.contains(&Ordering::Less) == orders.contains(&Ordering::Greater);
    check_types(left, right, is_equality)?;
    let order = match (words::number(left), words::number(right)) {
        _ if is_equality => {
            if equals(state, left, right) {
                Ordering::Equal
            } else {
                Ordering::Less
            }
        }
        (Some(left), Some(right)) => left.cmp(&right),
        _ => left.cmp(right),
    };
    Ok(orders.contains(&order))
}

/// Two words are equal if they are the same boolean, or written alike: the versions 1.10 and 1.1 differ.
pub(super) fn equals(state: &State<'_, '_>, left: &Value, right: &Value) -> bool {
    match (left.kind(), right.kind()) {
        (ValueKind::Bool, _) => words::equals_boolean(state, right, left.is_true()),
        (_, ValueKind::Bool) => words::equals_boolean(state, left, right.is_true()),
        (ValueKind::Number, _) | (_, ValueKind::Number) => words::meaning(left) == words::meaning(right),
        _ => words::truth(left).zip(words::truth(right)).map_or_else(|| left == right, |(left, right)| left == right),
    }
}

/// `item in container`. If it `is_strict`, a list must have an item that can be compared with this one.
pub(super) fn contains(state: &State<'_, '_>, container: &Value, item: &Value, is_strict: bool) -> Result<bool, Error> {
    check_limits()?;
    if container.is_undefined() || (is_strict && item.is_undefined()) {
        return Err(ErrorKind::UndefinedError.into());
    }
    match DataType::of(container) {
        DataType::Map => Ok(!container.get_item(item)?.is_undefined()),
        DataType::Text => {
            let text = container.as_str().unwrap_or_default();
            state.consume_fuel(text.len() as u64 / 64)?;
            if is_strict && item.is_number() {
                return Err(mixed_types(item, container));
            }
            Ok(scalar_text(item).is_some_and(|part| text.contains(&*part)))
        }
        DataType::List => {
            state.consume_fuel(container.len().unwrap_or_default() as u64 / 64)?;
            let (mut first_error, mut is_comparable) = (None, !is_strict);
            for other in container.try_iter()?.checked() {
                let other = other?;
                match check_types(item, &other, true) {
                    Ok(()) if equals(state, item, &other) => return Ok(true),
                    Ok(()) => is_comparable = true,
                    Err(error) => _ = first_error.get_or_insert(error),
                }
            }
            first_error.filter(|_| !is_comparable).map_or(Ok(false), Err)
        }
        _ if !is_strict => Ok(false),
        other => Err(invalid(format!("`in` cannot search {other}"))),
    }
}

fn mixed_types(left: &Value, right: &Value) -> Error {
    invalid(format!("{MIXED_TYPES}{} with {}", DataType::of(left), DataType::of(right)))
}

/// Whether a message is exactly one of [`mixed_types`]. An author's message may begin alike, and go on with a secret.
pub(super) fn is_about_mixed_types(message: &str) -> bool {
    use DataType::{Boolean, List, Map, Nothing, Number, Text};
    let is_type = |text: &str| [Nothing, Boolean, Number, Text, List, Map].iter().any(|it| it.to_string() == text);
    let types = message.strip_prefix(MIXED_TYPES).and_then(|rest| rest.split_once(" with "));
    types.is_some_and(|(left, right)| is_type(left) && is_type(right))
}

/// A number may be tested for equality with a text such as `''` or `'auto'`, which does not look like a number.
fn check_types(left: &Value, right: &Value, is_equality: bool) -> Result<(), Error> {
    let misleads = |number: &Value, text: &Value| {
        let looks_numeric = |text: &str| text.trim_start_matches([' ', '-', '+', '.']).starts_with(char::is_numeric);
        number.is_number()
            && words::number(text).is_none()
            && text.as_str().is_some_and(|text| !is_equality || looks_numeric(text))
    };
    match () {
        () if left.is_undefined() || right.is_undefined() => Err(ErrorKind::UndefinedError.into()),
        () if misleads(left, right) || misleads(right, left) => Err(mixed_types(left, right)),
        () => Ok(()),
    }
}

fn satisfying_orders(operator: &str) -> Result<&'static [Ordering], Error> {
    let orders = OPERATORS.iter().find(|(names, _)| names.contains(&operator));
    orders.map(|(_, orders)| *orders).ok_or_else(|| invalid("the operator must be one of == != < <= > >="))
}

/// `left is version(right, operator)`: runs of digits are compared as numbers, so 1.10 comes after 1.9.
/// In the schemes other than `loose`, 1.0 is 1.0.0.
pub(super) fn compare_versions(left: &Value, right: &Value, operator: &str, scheme: &str) -> Result<bool, Error> {
    if !["loose", "strict", "semver", "semantic", "pep440"].contains(&scheme) {
        return Err(invalid("version_type is one of loose, strict, semver, semantic and pep440"));
    }
    let parts = |version: &Value| -> Result<Vec<Result<u128, String>>, Error> {
        if version.is_number() && !version.is_integer() {
            return Err(invalid("a version needs quotes: as numbers, 1.10 and 1.1 are equal"));
        }
        let text = scalar_text(version).ok_or(ErrorKind::UndefinedError)?;
        let words = text.as_bytes().split(u8::is_ascii_punctuation);
        let runs = words.flat_map(|word| word.chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()));
        let mut parts: Vec<_> =
            runs.map(String::from_utf8_lossy).map(|run| run.parse().map_err(|_| run.into_owned())).collect();
        if scheme != "loose" {
            if !text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
                return Err(invalid(format!(
                    "a {scheme} version can have only digits and dots here: cut off the rest with |regex_search('^[0-9.]+')"
                )));
            }
            while parts.pop_if(|part| *part == Ok(0)).is_some() {}
        }
        Ok(parts)
    };
    Ok(satisfying_orders(operator)?.contains(&parts(left)?.cmp(&parts(right)?)))
}
