//! The methods of Python's texts, lists and maps, beyond those of the library.

use minijinja::value::ValueKind;
use minijinja::{Error, State, Value};
use minijinja_contrib::pycompat::unknown_method_callback as library_method;

use super::arguments::{bind, text};
use super::texts::{pad, with_format_arguments};
use crate::jinja::data::invalid;
use crate::jinja::mutable::{CHANGING_METHODS, change, items, new_map, pairs, storable};
use crate::jinja::trace::check_limits;

pub(in crate::jinja) fn call_method(
    state: &mut State<'_, '_>,
    value: &Value,
    method: &str,
    args: &[Value],
) -> Result<Value, Error> {
    check_limits()?;
    match (value.kind(), method, args) {
        (ValueKind::String, ..) => text_method(state, &text(value)?, method, args),
        _ if CHANGING_METHODS.contains(&method) => change(state, value, method, args),
        (ValueKind::Map, "copy", []) => new_map(state, pairs(value)?),
        (ValueKind::Seq, "copy", []) => storable(state, &items(value)?.into()),
        (ValueKind::Seq | ValueKind::Iterable, "index", [item]) => items(value)?
            .iter()
            .position(|other| other == item)
            .map(Value::from)
            .ok_or_else(|| invalid("`index`: no such item")),
        _ => library_method(state, value, method, args),
    }
}

fn text_method(state: &mut State<'_, '_>, own: &str, method: &str, args: &[Value]) -> Result<Value, Error> {
    match (method, args) {
        ("format", _) => {
            with_format_arguments(state, args, |state, args| library_method(state, &own.into(), method, args))
        }
        ("join", [list]) if list.as_str().is_none() => state.apply_filter("join", &[list.clone(), own.into()]),
        ("ljust" | "rjust" | "center" | "zfill", _) => {
            let [width, filler] = bind(args, ["width", "fillchar"])?;
            pad(state, method, own, width.count_or(0)?, &filler.text_or(if method == "zfill" { "0" } else { " " })?)
        }
        ("title", []) => {
            let words = own.split_inclusive(|c: char| !c.is_alphabetic()).map(|word| {
                let (first, rest) = word.split_at(word.chars().next().map_or(0, char::len_utf8));
                first.to_uppercase() + &rest.to_lowercase()
            });
            Ok(words.collect::<String>().into())
        }
        ("removeprefix", [part]) => Ok(own.strip_prefix(&*text(part)?).unwrap_or(own).into()),
        ("removesuffix", [part]) => Ok(own.strip_suffix(&*text(part)?).unwrap_or(own).into()),
        ("partition" | "rpartition", [separator]) => {
            let separator = text(separator)?;
            let parts = if method == "partition" { own.split_once(&*separator) } else { own.rsplit_once(&*separator) };
            let unparted = if method == "partition" { [own, "", ""] } else { ["", "", own] };
            Ok(Value::from_iter(parts.map_or(unparted, |(before, after)| [before, &separator, after])))
        }
        ("rsplit", [_, ..]) => {
            let [separator, most] = bind(args, ["sep", "maxsplit"])?;
            let (separator, most) = (separator.text()?, most.count_or(usize::MAX - 1)?);
            let parts: Vec<_> = own.rsplitn(most.saturating_add(1), &*separator).collect();
            Ok(parts.into_iter().rev().collect())
        }
        ("rsplit", []) => Ok(own.split_whitespace().collect()),
        ("index", [part]) => {
            let offset = own.find(&*text(part)?).ok_or_else(|| invalid("`index`: substring not found"))?;
            Ok(own[..offset].chars().count().into())
        }
        _ => library_method(state, &own.into(), method, args),
    }
}
