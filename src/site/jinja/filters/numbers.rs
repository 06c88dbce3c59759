//! Filters on booleans and numbers, and those that order values. A word counts as its boolean or number.

use minijinja::value::Kwargs;
use minijinja::{Error, ErrorKind, State, Value};

use super::arguments::{Argument, Filter, attribute, bind, library, text};
use crate::jinja::data::invalid;
use crate::jinja::mutable::items;
use crate::jinja::words;

pub(super) const FILTERS: &[(&str, Filter)] = &[
    ("default d", |state, value, args| {
        let [other, if_false] = bind(args, ["default_value", "boolean"])?;
        let is_missing = value.is_undefined() || (if_false.flag_or(false) && !words::is_true(state, value));
        Ok(if is_missing { other.0.unwrap_or_else(|| "".into()) } else { value.clone() })
    }),
    ("mandatory", |_, value, args| match bind(args, ["msg"])? {
        _ if !value.is_undefined() => Ok(value.clone()),
        [Argument(Some(message))] => Err(invalid(message)),
        _ => Err(ErrorKind::UndefinedError.into()),
    }),
    ("ternary", |state, value, args| match bind(args, ["true_val", "false_val", "none_val"])? {
        _ if value.is_undefined() => Err(ErrorKind::UndefinedError.into()),
        [.., Argument(Some(if_none))] if value.is_none() && !if_none.is_none() => Ok(if_none),
        [if_true, if_false, _] => if words::is_true(state, value) { if_true } else { if_false }.required().cloned(),
    }),
    ("bool", |_, value, _| boolean(value).map(Value::from)),
    ("int", |state, value, args| {
        let grouped = || words::number(value).filter(|_| value.as_str().is_some_and(|text| text.contains('_')));
        let meant = words::truth(value).map(Value::from).or_else(grouped);
        library(state, "int", meant.as_ref().unwrap_or(value), args)
    }),
    ("float", |state, value, args| library(state, "float", &words::meaning(value), args)),
    ("abs", |state, value, args| library(state, "abs", &operand(value)?, args)),
    ("round", |state, value, args| library(state, "round", &operand(value)?, args)),
    ("pow", |_, value, args| on_decimals(value, args, 1.0, f64::powf)),
    ("log", |_, value, args| {
        on_decimals(
            value,
            args,
            std::f64::consts::E,
            |x, base| if base == 10.0 { x.log10() } else { x.ln() / base.ln() },
        )
    }),
    ("root", |_, value, args| {
        on_decimals(value, args, 2.0, |x, n| if n == 2.0 { x.sqrt() } else { x.powf(n.recip()) })
    }),
    ("sum", |state, list, args| {
        let [path, start] = bind(args, ["attribute", "start"])?;
        let terms = items(list)?.iter().map(|item| operand(&attribute(item, &path)?)).collect::<Result<Value, _>>()?;
        library(state, "sum", &terms, &[Kwargs::from_iter(start.0.map(|start| ("start", start))).into()])
    }),
    ("min", |state, list, args| extreme(state, "min", list, args)),
    ("max", |state, list, args| extreme(state, "max", list, args)),
    ("sort", |state, list, args| {
        let [reverse, case_sensitive, path] = bind(args, ["reverse", "case_sensitive", "attribute"])?;
        if let Some(sorted) = sort_by_number(state, list, &path, reverse.flag_or(false))? {
            return Ok(sorted.into());
        }
        library(
            state,
            "sort",
            list,
            &[keywords([("reverse", reverse), ("case_sensitive", case_sensitive), ("attribute", path)])],
        )
    }),
    ("dictsort", |state, map, args| {
        let [case_sensitive, by, reverse] = bind(args, ["case_sensitive", "by", "reverse"])?;
        let part = Argument(Some(usize::from(by.text_or("key")? == "value").into()));
        if let Some(sorted) = sort_by_number(state, &library(state, "items", map, &[])?, &part, reverse.flag_or(false))?
        {
            return Ok(sorted.into());
        }
        library(
            state,
            "dictsort",
            map,
            &[keywords([("case_sensitive", case_sensitive), ("by", by), ("reverse", reverse)])],
        )
    }),
];

/// An operand of arithmetic.
pub(in crate::jinja) fn operand(value: &Value) -> Result<Value, Error> {
    match words::as_word(value).filter(|_| words::number(value).is_none()) {
        Some(word) if word.starts_with(|c: char| c.is_ascii_digit()) => {
            Err(invalid("a number with a leading zero or a colon is a string: convert it with |int"))
        }
        _ => Ok(words::meaning(value)),
    }
}

pub(in crate::jinja) fn decimal(number: &Value) -> Option<f64> {
    match number.is_integer() {
        true => i128::try_from(number.clone()).ok().map(|whole| whole as f64),
        false => f64::try_from(number.clone()).ok(),
    }
}

fn on_decimals(value: &Value, args: &[Value], default: f64, compute: fn(f64, f64) -> f64) -> Result<Value, Error> {
    let number = |value: &Value| decimal(&operand(value)?).ok_or_else(|| invalid("this needs a number"));
    let [base] = bind(args, ["base"])?;
    Ok(compute(number(value)?, base.0.as_ref().map_or(Ok(default), number)?).into())
}

/// The library takes every text as true, including `no`.
pub(super) fn boolean(value: &Value) -> Result<bool, Error> {
    if let Some(truth) = words::truth(value).or(value.is_none().then_some(false)) {
        return Ok(truth);
    }
    match text(value)?.to_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" | "" => Ok(false),
        _ => Err(invalid("`bool` takes true, false, yes, no, on, off, 1 or 0")),
    }
}

fn keywords<const N: usize>(arguments: [(&str, Argument); N]) -> Value {
    arguments.into_iter().filter_map(|(name, argument)| Some((name, argument.0?))).collect::<Kwargs>().into()
}

/// The items in the order of their numbers, if all have one and some are words. The library would order those as texts.
fn sort_by_number(
    state: &State<'_, '_>,
    list: &Value,
    path: &Argument,
    reverse: bool,
) -> Result<Option<Vec<Value>>, Error> {
    let (mut keyed, mut has_words) = (Vec::new(), false);
    for item in list.try_iter()?.checked() {
        let item = item?;
        let Ok(key) = attribute(&item, path) else { return Ok(None) };
        let Some(number) = words::number(&key) else { return Ok(None) };
        has_words |= !key.is_number();
        state.consume_fuel(1)?;
        keyed.push((number, item));
    }
    if !has_words {
        return Ok(None);
    }
    keyed.sort_by(|(a, _), (b, _)| if reverse { b.cmp(a) } else { a.cmp(b) });
    Ok(Some(keyed.into_iter().map(|(_, item)| item).collect()))
}

fn extreme(state: &State<'_, '_>, name: &str, list: &Value, args: &[Value]) -> Result<Value, Error> {
    let [case_sensitive, path] = bind(args, ["case_sensitive", "attribute"])?;
    match sort_by_number(state, list, &path, name == "max")? {
        Some(sorted) => Ok(sorted.into_iter().next().unwrap_or_default()),
        None => library(state, name, list, &[keywords([("case_sensitive", case_sensitive), ("attribute", path)])]),
    }
}
