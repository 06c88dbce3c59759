//! Filters and tests that configuration files need, beyond those of the library.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mgmt_base::diagnostic::SourceLocation;
use mgmt_base::hex::hex;
use minijinja::value::{Kwargs, Rest};
use minijinja::{Environment, Error, ErrorKind, State, Value};
use regex::bytes::{Regex, RegexBuilder};
use sha2::{Digest, Sha256};

use super::data::{DataType, Datum, scalar_text};
use super::trace::add_marks;

/// The names of all filters, for suggestions.
pub(super) const FILTER_NAMES: &str = "default join json yaml quote int string length map sort unique replace abs attr b64encode basename \
    batch bool capitalize chain combine dictsort dirname first float format groupby indent items last lines list lower max min \
    regex_replace reject rejectattr reverse round select selectattr sha256 slice split sum title trim upper urlencode zip";

pub(super) fn add_filters(environment: &mut Environment<'static>) {
    for name in ["json", "tojson", "to_json"] {
        environment.add_filter(name, json);
    }
    environment.add_filter("yaml", |value: &Value| serde_yaml::to_string(&whole(value)?).map_err(invalid));
    environment.add_filter("string", |value: &Value| text(value).map(Cow::into_owned));
    environment
        .add_filter("quote", |value: &Value| text(value).map(|text| format!("'{}'", text.replace('\'', r"'\''"))));
    environment.add_filter("b64encode", |value: &Value| text(value).map(|text| STANDARD.encode(&*text)));
    environment.add_filter("sha256", |value: &Value| text(value).map(|text| hex(&Sha256::digest(&*text))));
    environment.add_filter("basename", |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned());
    environment
        .add_filter("dirname", |path: &str| path.rfind('/').map_or("", |slash| &path[..slash.max(1)]).to_owned());
    environment.add_filter("bool", boolean);
    environment.add_filter("join", join);
    environment.add_filter("combine", combine);
    environment.add_filter("regex_replace", regex_replace);
    environment
        .add_test("search", |text: &str, pattern: &str| regex(pattern).map(|regex| regex.is_match(text.as_bytes())));
    environment.add_test("match", |text: &str, pattern: &str| {
        regex(&format!("^(?:{pattern})")).map(|regex| regex.is_match(text.as_bytes()))
    });
}

fn invalid(reason: impl ToString) -> Error {
    Error::new(ErrorKind::InvalidOperation, reason.to_string())
}

/// A value as it is printed: lists and maps as JSON.
pub(super) fn text(value: &Value) -> Result<Cow<'_, str>, Error> {
    match scalar_text(value) {
        Some(text) => Ok(text),
        None if value.is_none() => Err(invalid("this is nothing, which cannot be printed")),
        None => json(value).map(Cow::Owned),
    }
}

/// Reads a value with all its members.
fn whole(value: &Value) -> Result<Datum, Error> {
    Datum::from_result(value.clone(), SourceLocation::START).inspect(|datum| _ = add_marks(datum.totals().marks))
}

fn json(value: &Value) -> Result<String, Error> {
    serde_json::to_string(&whole(value)?).map_err(invalid)
}

/// The library takes every text as true, including `no`.
fn boolean(value: &Value) -> Result<bool, Error> {
    match text(value)?.to_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" | "" => Ok(false),
        _ => Err(invalid("`bool` takes true, false, yes, no, on, off, 1 or 0")),
    }
}

/// The library joins undefined items as empty texts, and the letters of a text.
fn join(state: &mut State<'_, '_>, list: &Value, separator: Option<&str>, options: Kwargs) -> Result<String, Error> {
    let attribute: Option<&str> = options.get("attribute")?;
    options.assert_all_used()?;
    if !matches!(DataType::of(list), DataType::List | DataType::Map) {
        whole(list)?;
        return Err(invalid(format!("`join` needs a list, and this is {}", DataType::of(list))));
    }
    let mut joined = String::new();
    for (number, item) in list.try_iter()?.checked().enumerate() {
        let item =
            attribute.into_iter().flat_map(|path| path.split('.')).try_fold(item?, |item, name| item.get_attr(name))?;
        let length = joined.len();
        joined.extend([separator.filter(|_| number > 0).unwrap_or_default(), &text(&item)?]);
        state.consume_fuel(1 + (joined.len() - length) as u64 / 16)?;
    }
    Ok(joined)
}

/// Merges maps. Later keys win.
fn combine(maps: Rest<Value>) -> Result<Value, Error> {
    let mut pairs = Vec::new();
    for map in maps.iter() {
        let map = whole(map)?;
        let entries = map.entries().ok_or_else(|| invalid("`combine` needs maps"))?;
        pairs.extend(entries.iter().map(|entry| (entry.key.read(), entry.datum.read())));
    }
    Ok(Value::from_pairs(pairs))
}

fn regex(pattern: &str) -> Result<Regex, Error> {
    RegexBuilder::new(pattern).unicode(false).build().map_err(invalid)
}

/// Replaces all matches. `\1` in the replacement is the first group.
fn regex_replace(state: &mut State<'_, '_>, text: &str, pattern: &str, replacement: &str) -> Result<String, Error> {
    let regex = regex(pattern)?;
    state.consume_fuel(100 + (regex.find_iter(text.as_bytes()).count() * replacement.len()) as u64 / 16)?;
    let with_group = |text: String, group| text.replace(&format!("\\{group}"), &format!("${{{group}}}"));
    let replacement = (1..10).fold(replacement.replace('$', "$$"), with_group);
    String::from_utf8(regex.replace_all(text.as_bytes(), replacement.as_bytes()).into_owned()).map_err(invalid)
}
