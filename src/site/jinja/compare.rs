//! Comparisons. Jinja compares values of any types without a word, so `version == 12` is false for the text `12`. Here
//! that is an error.

use std::cmp::Ordering;

use minijinja::value::Rest;
use minijinja::{Environment, Error, ErrorKind, State, Value};

use super::data::{DataType, scalar_text};
use super::rewrite::COMPARE_FUNCTION;

/// The names of each comparison, and the results that satisfy it.
const OPERATORS: [(&[&str], &[Ordering]); 6] = [
    (&["==", "eq", "equalto", "="], &[Ordering::Equal]),
    (&["!=", "ne"], &[Ordering::Less, Ordering::Greater]),
    (&["<", "lt", "lessthan"], &[Ordering::Less]),
    (&["<=", "le"], &[Ordering::Less, Ordering::Equal]),
    (&[">", "gt", "greaterthan"], &[Ordering::Greater]),
    (&[">=", "ge"], &[Ordering::Greater, Ordering::Equal]),
];

/// How the message about different types begins.
pub(super) const MIXED_TYPES: &str = "cannot compare";

pub(super) fn add_comparisons(environment: &mut Environment<'static>) {
    environment.add_function(COMPARE_FUNCTION, compare_chain);
    environment.add_test("version", compare_versions);
    for name in OPERATORS.iter().flat_map(|(names, _)| *names) {
        environment.add_test(*name, |left: &Value, right: &Value| compare(left, name, right));
    }
}

/// Evaluates operands with operators between them.
fn compare_chain(state: &mut State<'_, '_>, chain: Rest<Value>) -> Result<bool, Error> {
    for step in chain.windows(3).step_by(2) {
        let (left, operator, right) = (&step[0], step[1].as_str().unwrap_or_default(), &step[2]);
        state.consume_fuel(right.len().unwrap_or_default() as u64 / 64)?;
        let holds = match operator.ends_with("in") {
            true => contains(state, right, left)? == (operator == "in"),
            false => compare(left, operator, right)?,
        };
        if !holds {
            return Ok(false);
        }
    }
    Ok(true)
}

fn compare(left: &Value, operator: &str, right: &Value) -> Result<bool, Error> {
    check_types(left, right)?;
    satisfies(if left == right { Ordering::Equal } else { left.cmp(right) }, operator)
}

fn contains(state: &mut State<'_, '_>, container: &Value, item: &Value) -> Result<bool, Error> {
    check_types(item, container)?;
    if !matches!(DataType::of(container), DataType::Text | DataType::List | DataType::Map) {
        return Err(Error::new(ErrorKind::InvalidOperation, format!("`in` cannot search {}", DataType::of(container))));
    }
    if DataType::of(container) == DataType::List
        && container.try_iter()?.all(|other| check_types(item, &other).is_err())
    {
        container.try_iter()?.try_for_each(|other| check_types(item, &other))?;
    }
    state.perform_test("in", &[item.clone(), container.clone()])
}

fn check_types(left: &Value, right: &Value) -> Result<(), Error> {
    match (DataType::of(left), DataType::of(right)) {
        _ if left.is_undefined() || right.is_undefined() => Err(ErrorKind::UndefinedError.into()),
        (left @ DataType::Number, right @ DataType::Text) | (left @ DataType::Text, right @ DataType::Number) => {
            Err(Error::new(ErrorKind::InvalidOperation, format!("{MIXED_TYPES} {left} with {right}")))
        }
        _ => Ok(()),
    }
}

fn satisfies(order: Ordering, operator: &str) -> Result<bool, Error> {
    let orders = OPERATORS.iter().find(|(names, _)| names.contains(&operator));
    orders
        .map(|(_, orders)| orders.contains(&order))
        .ok_or_else(|| Error::new(ErrorKind::InvalidOperation, "the operator must be one of == != < <= > >="))
}

/// `left is version(right, operator)`: runs of digits are compared as numbers, so 1.10 comes after 1.9.
fn compare_versions(left: &Value, right: &Value, operator: Option<&str>) -> Result<bool, Error> {
    let parts = |version: &Value| -> Result<Vec<Result<u128, String>>, Error> {
        if version.is_number() && !version.is_integer() {
            return Err(Error::new(
                ErrorKind::InvalidOperation,
                "a version needs quotes: as numbers, 1.10 and 1.1 are equal",
            ));
        }
        let text = scalar_text(version).ok_or(ErrorKind::UndefinedError)?;
        let words = text.as_bytes().split(u8::is_ascii_punctuation);
        let runs = words.flat_map(|word| word.chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()));
        Ok(runs.map(String::from_utf8_lossy).map(|run| run.parse().map_err(|_| run.into_owned())).collect())
    };
    satisfies(parts(left)?.cmp(&parts(right)?), operator.unwrap_or("=="))
}
