//! What all filters share: their form, their arguments, and how a value becomes a text.

use std::borrow::Cow;
use std::sync::LazyLock;

use minijinja::value::ValueKind;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, State, UndefinedBehavior, Value};

use crate::jinja::data::{invalid, scalar_text, whole};
use crate::jinja::limits::STEPS_MAX;
use crate::jinja::mutable::pairs;
use crate::jinja::words;

/// A filter or test. Keyword arguments are one map at the end.
pub(in crate::jinja) type Filter = fn(&mut State<'_, '_>, &Value, &[Value]) -> Result<Value, Error>;

/// The library's own filters and tests, under the names that ours have taken.
static LIBRARY: LazyLock<Environment<'static>> = LazyLock::new(|| {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_fuel(Some(STEPS_MAX));
    environment.set_debug(false);
    environment
});

/// Applies a filter of the library.
pub(in crate::jinja) fn library(
    state: &State<'_, '_>,
    name: &str,
    value: &Value,
    args: &[Value],
) -> Result<Value, Error> {
    let mut inner = LIBRARY.empty_state();
    let result = inner.apply_filter(name, &[std::slice::from_ref(value), args].concat());
    state.consume_fuel(inner.fuel_levels().map_or(0, |(consumed, _)| consumed))?;
    result
}

pub(super) fn library_test(name: &str, value: &Value, args: &[Value]) -> Result<Value, Error> {
    LIBRARY.empty_state().perform_test(name, &[std::slice::from_ref(value), args].concat()).map(Value::from)
}

/// An argument that may be left out.
#[derive(Default)]
pub(super) struct Argument(pub(super) Option<Value>);

impl Argument {
    pub(super) fn required(&self) -> Result<&Value, Error> {
        self.0.as_ref().ok_or_else(|| ErrorKind::MissingArgument.into())
    }

    fn given(&self) -> Option<&Value> {
        self.0.as_ref().filter(|value| !value.is_none())
    }

    pub(super) fn text(&self) -> Result<Cow<'_, str>, Error> {
        text(self.required()?)
    }

    pub(super) fn text_or<'a>(&'a self, default: &'a str) -> Result<Cow<'a, str>, Error> {
        self.given().map_or(Ok(default.into()), text)
    }

    pub(super) fn flag_or(&self, default: bool) -> bool {
        self.given().map_or(default, |value| words::meaning(value).is_true())
    }

    pub(super) fn count_or(&self, default: usize) -> Result<usize, Error> {
        self.given().map_or(Ok(default), |value| words::meaning(value).try_into())
    }
}

/// The arguments with these names. As in Python, each can be given by its position or by its name.
pub(super) fn bind<const N: usize>(args: &[Value], names: [&str; N]) -> Result<[Argument; N], Error> {
    let mut bound = names.map(|_| Argument::default());
    for (position, argument) in args.iter().enumerate() {
        if !argument.is_kwargs() {
            bound.get_mut(position).ok_or(ErrorKind::TooManyArguments)?.0 = Some(argument.clone());
            continue;
        }
        for (name, value) in pairs(argument)? {
            let unknown = || Error::new(ErrorKind::TooManyArguments, format!("unknown keyword argument '{name}'"));
            bound[names.iter().position(|known| name.as_str() == Some(known)).ok_or_else(unknown)?].0 = Some(value);
        }
    }
    Ok(bound)
}

/// Counts a text that is about to be made.
pub(super) fn charge_bytes(state: &State<'_, '_>, bytes: usize) -> Result<(), Error> {
    state.consume_fuel(bytes as u64 / 64)
}

fn null_error() -> Error {
    invalid("a null value cannot be printed")
}

/// A value as it is printed: lists and maps as JSON.
pub(in crate::jinja) fn text(value: &Value) -> Result<Cow<'_, str>, Error> {
    match scalar_text(value) {
        Some(text) => Ok(text),
        None if value.is_none() => Err(null_error()),
        None => serde_json::to_string(&whole(value)?).map(Cow::Owned).map_err(invalid),
    }
}

/// Prepares a value for the library, which would write `True` and `None`, and pass on the mark of a word.
pub(in crate::jinja) fn spelled(state: &State<'_, '_>, value: &Value) -> Result<Value, Error> {
    match value.kind() {
        ValueKind::None => Err(null_error()),
        ValueKind::Bool | ValueKind::String if value.is_safe() || value.as_str().is_none() => Ok(text(value)?.into()),
        ValueKind::Seq | ValueKind::Iterable | ValueKind::Map if !value.is_kwargs() => {
            let totals = whole(value)?.totals();
            state.consume_fuel((totals.nodes + totals.bytes / 64) as u64)?;
            python_text(value).map(Value::from)
        }
        _ => Ok(value.clone()),
    }
}

/// A list or map as Python writes it, but for `true` and `null`. Its size has been checked.
fn python_text(value: &Value) -> Result<String, Error> {
    let join = |parts: Result<Vec<String>, Error>| parts.map(|parts| parts.join(", "));
    Ok(match value.kind() {
        ValueKind::None => "null".to_owned(),
        ValueKind::String => format!("{value:?}"),
        ValueKind::Map => {
            let pair = |(key, value): &(Value, Value)| Ok(format!("{}: {}", python_text(key)?, python_text(value)?));
            format!("{{{}}}", join(pairs(value)?.iter().map(pair).collect())?)
        }
        ValueKind::Seq | ValueKind::Iterable => {
            let items = join(value.try_iter()?.map(|item| python_text(&item)).collect())?;
            if value.is_tuple() { format!("({items})") } else { format!("[{items}]") }
        }
        _ => text(value)?.into_owned(),
    })
}

/// What `attribute='a.b'` chooses of an item.
pub(super) fn attribute(item: &Value, path: &Argument) -> Result<Value, Error> {
    let path = path.text_or("")?;
    path.split('.').filter(|name| !name.is_empty()).try_fold(item.clone(), |item, name| match name.parse() {
        Ok(index) if item.kind() != ValueKind::Map => item.get_item_by_index(index),
        _ => item.get_attr(name),
    })
}
