//! Words: unquoted scalars such as `no`, `1.10` and `0644`, which YAML 1.1 does not read as texts.
//!
//! A word is a text: it prints as it is written, and equals that text. It also keeps its meaning as a boolean or a
//! number. The library's flag for safe HTML marks it, because that flag stays with a text wherever the library puts
//! it, and nothing is escaped here.

use minijinja::value::ValueKind;
use minijinja::{State, Value};

use super::trace::{SourcePoint, with_trace};

/// The value of a text that was written without quotes.
pub(crate) fn text_or_word(text: &str) -> Value {
    if needs_quotes_in_yaml(text) { Value::from_safe_string(text.to_owned()) } else { text.into() }
}

pub(super) fn as_word(value: &Value) -> Option<&str> {
    value.as_str().filter(|_| value.is_safe())
}

/// The words that a boolean parameter takes.
fn boolean_of(text: &str) -> Option<bool> {
    match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => Some(true),
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => Some(false),
        _ => None,
    }
}

/// A boolean, or the one that a word stands for. `NO` may be Norway.
pub(super) fn truth(value: &Value) -> Option<bool> {
    match value.kind() {
        ValueKind::Bool => Some(value.is_true()),
        _ => as_word(value).filter(|word| *word != "NO").and_then(boolean_of),
    }
}

/// The value as a number. A word such as `0644` does not count, because it may be octal or decimal.
pub(super) fn number(value: &Value) -> Option<Value> {
    if value.is_number() {
        return Some(value.clone());
    }
    let word = as_word(value)?.replace('_', "");
    match word.parse::<i128>() {
        Ok(whole) => (whole.to_string() == word).then(|| whole.into()),
        Err(_) if word.contains('.') => word.parse::<f64>().ok().filter(|decimal| decimal.is_finite()).map(Value::from),
        Err(_) => None,
    }
}

/// The same, if the number prints like the word. `1.10` may be a version.
pub(super) fn exact_number(value: &Value) -> Option<Value> {
    number(value).filter(|number| value.as_str().is_none_or(|word| number.to_string() == word))
}

/// The boolean or number that a word stands for. Any other value stays.
pub(super) fn meaning(value: &Value) -> Value {
    truth(value).map(Value::from).or_else(|| number(value)).unwrap_or_else(|| value.clone())
}

/// Whether a value counts as true. A text such as `'no'` does, with a warning.
pub(super) fn is_true(state: &State<'_, '_>, value: &Value) -> bool {
    truth(value).unwrap_or_else(|| {
        // The number 0 becomes a string when it overrides a default that is one.
        if value.as_str().is_some_and(|text| text == "0" || boolean_of(text) == Some(false)) {
            warn_of_text(state);
        }
        value.is_true()
    })
}

/// Compares a value with a boolean. A text such as `'yes'` equals none, with a warning.
pub(super) fn equals_boolean(state: &State<'_, '_>, value: &Value, boolean: bool) -> bool {
    if truth(value).is_none() && value.as_str().and_then(boolean_of) == Some(boolean) {
        warn_of_text(state);
    }
    truth(value).map_or_else(|| *value == Value::from(boolean), |truth| truth == boolean)
}

fn warn_of_text(state: &State<'_, '_>) {
    with_trace(|trace| {
        let point = SourcePoint { source_name: state.name().to_owned(), offset: trace.condition_offset };
        if trace.doubtful_conditions.len() < mgmt_base::diagnostic::PROBLEMS_SHOWN_MAX
            && !trace.doubtful_conditions.contains(&point)
        {
            trace.doubtful_conditions.push(point);
        }
    });
}

/// Whether a reader of YAML 1.1 takes this text for something else, unless it has quotes.
pub(super) fn needs_quotes_in_yaml(text: &str) -> bool {
    boolean_of(text).is_some()
        || matches!(text, "" | "~" | "null" | "Null" | "NULL" | "<<" | "=" | ".nan" | ".NaN" | ".NAN")
        || is_yaml_number(text.strip_prefix(['-', '+']).unwrap_or(text))
        || is_yaml_date(text)
}

fn is_yaml_number(text: &str) -> bool {
    let has_only = |text: &str, radix: u32| text.chars().all(|c| c.is_digit(radix) || c == '_');
    if let Some((digits, radix)) = text.strip_prefix("0x").zip(Some(16)).or(text.strip_prefix("0b").zip(Some(2))) {
        return !digits.is_empty() && has_only(digits, radix);
    }
    if !text.strip_prefix('.').unwrap_or(text).starts_with(|c: char| c.is_ascii_digit()) {
        return matches!(text, ".inf" | ".Inf" | ".INF");
    }
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let (fraction, exponent) = fraction.split_once(['e', 'E']).unwrap_or((fraction, "+0"));
    let mut sixties = whole.split(':');
    sixties.next().is_some_and(|first| has_only(first, 10))
        && sixties.all(|part| part.len() <= 2 && part.parse::<u8>().is_ok_and(|part| part < 60))
        && (text.contains('.') || !(text.starts_with('0') && text.contains(':')))
        && has_only(fraction, 10)
        && exponent.strip_prefix(['-', '+']).is_some_and(|digits| !digits.is_empty() && has_only(digits, 10))
}

fn is_yaml_date(text: &str) -> bool {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let (date, time) = text.split_once(['T', 't', ' ']).map_or((text, None), |(date, time)| (date, Some(time)));
    let Some((year, (month, day))) = date.split_once('-').and_then(|(year, rest)| Some((year, rest.split_once('-')?)))
    else {
        return false;
    };
    let is_time =
        |time: &str| time.matches(':').count() >= 2 && time.chars().all(|c| c.is_ascii_digit() || " :.+-Z".contains(c));
    year.len() == 4 && [year, month, day].into_iter().all(is_digits) && time.map_or(date.len() == 10, is_time)
}
