//! The types of values: what a default and `entries` demand, and what `NAME+` and `NAME-` do. Pure.

use std::sync::Arc;

use indexmap::IndexMap;
use mgmt_base::diagnostic::{Printable, SourceLocation, suggest_word};

use crate::document::{Document, YamlNode, YamlValue};
use crate::jinja::{Binding, DataEntry, DataType, Datum};

/// One `NAME: VALUE`, `NAME+: VALUE` or `NAME-: VALUE` of a layer, of `with`, or of `--set`.
#[derive(Debug, Clone)]
pub(super) struct Assignment {
    pub(super) key: String,
    pub(super) place: SourceLocation,
    pub(super) value: AssignedValue,
}

#[derive(Debug, Clone)]
pub(super) enum AssignedValue {
    /// The node with this number. Its expressions see the values after all layers.
    Node(Arc<Document>, u32),
    Evaluated(Binding),
    /// An argument as text, and as YAML if it can be read so. The type of the default decides.
    Argument(Datum, Option<Datum>),
}

/// What an assignment does with the value so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Replace,
    Add,
    Remove,
}

impl Assignment {
    pub(super) fn name(&self) -> &str {
        split_operation(&self.key).0
    }

    pub(super) fn operation(&self) -> Operation {
        let changes_member = match &self.value {
            AssignedValue::Node(document, number) => node_changes_member(document.node(*number)),
            AssignedValue::Evaluated(Ok(datum)) | AssignedValue::Argument(_, Some(datum)) => changes_member(datum),
            _ => false,
        };
        match split_operation(&self.key).1 {
            Operation::Replace if changes_member => Operation::Add,
            operation => operation,
        }
    }

    /// Whether the value so far is void after it.
    pub(super) fn replaces(&self) -> bool {
        self.operation() == Operation::Replace
    }
}

/// What a value has to be, because of its default.
#[derive(Debug, Clone, Copy)]
pub(super) struct WantedType {
    data_type: DataType,
    /// The default is a word such as `off`, so a boolean fits.
    is_switch: bool,
    /// The default is a word such as `1.5`, so a number stays one.
    is_decimal: bool,
}

impl WantedType {
    pub(super) fn of(default: &Datum) -> Self {
        Self {
            data_type: default.data_type(),
            is_switch: default.as_bool().is_some(),
            is_decimal: default.is_numeric(),
        }
    }

    /// What an argument of `--set` is. For a text, `[a]` and `80` are texts, and `no` and `1.5` are words.
    pub(super) fn read_argument(self, text: &Datum, yaml: Option<&Datum>) -> Datum {
        let word = text.as_word();
        let is_whole = yaml.is_some_and(|yaml| yaml.data_type() == DataType::Number);
        match yaml {
            Some(yaml) if self.data_type != DataType::Text => yaml.clone(),
            _ if is_whole && !self.is_decimal => text.clone(),
            _ => word,
        }
    }
}

impl From<DataType> for WantedType {
    fn from(data_type: DataType) -> Self {
        Self { data_type, is_switch: false, is_decimal: false }
    }
}

/// Why a value does not fit. The message names types and keys, never values.
pub(super) struct ShapeError {
    pub(super) place: SourceLocation,
    pub(super) message: String,
    pub(super) hint: String,
}

type Fitted = Result<Datum, Vec<ShapeError>>;

fn misfit(place: SourceLocation, message: String, hint: impl Into<String>) -> Vec<ShapeError> {
    vec![ShapeError { place, message, hint: hint.into() }]
}

/// All results, or all errors.
fn gather<T>(results: impl Iterator<Item = Result<T, Vec<ShapeError>>>) -> Result<Vec<T>, Vec<ShapeError>> {
    let mut errors = Vec::new();
    let values = results.filter_map(|result| result.map_err(|more| errors.extend(more)).ok()).collect();
    if errors.is_empty() { Ok(values) } else { Err(errors) }
}

/// Checks a value against the type of its default. A number serves as a text, and a word as its boolean or number.
pub(super) fn fit_type(datum: &Datum, wanted_type: WantedType, what: impl FnOnce() -> String) -> Fitted {
    let wanted = wanted_type.data_type;
    let hint = match (datum.data_type(), wanted) {
        (found, _) if found == wanted || wanted == DataType::Nothing => return Ok(datum.clone()),
        (DataType::Number, DataType::Text) if wanted_type.is_decimal => return Ok(datum.as_word()),
        (DataType::Number, DataType::Text) => return Ok(datum.with_text(&datum.text().unwrap_or_default())),
        _ if wanted_type.is_switch && datum.as_bool().is_some() => return Ok(datum.clone()),
        (_, DataType::Number) if datum.is_numeric() => return Ok(datum.clone()),
        (DataType::Text, DataType::Boolean) => {
            "write true or false without quotes; to allow any string, change the default to a string such as ''"
        }
        (_, DataType::Boolean) => "write true or false without quotes",
        (_, DataType::Number) => "write a number without quotes",
        (_, DataType::List) => "write a list: [a, b]",
        (_, DataType::Map) => "write a map: {key: value}",
        _ => "write a single string, in quotes",
    };
    Err(misfit(datum.place, format!("{} is {}, but must be {wanted}", what(), datum.data_type()), hint))
}

/// Checks each entry of a list or map, and adds the defaults.
pub(super) fn fit_entries(datum: &Datum, shape: &Datum, name: &str) -> Fitted {
    let fitted = match (datum.items(), datum.entries()) {
        (Some(items), _) => Datum::list(gather(items.iter().map(|item| fit_entry(item, shape, name)))?, datum.place),
        (_, Some(entries)) => {
            let fit = |entry: &DataEntry| {
                Ok(DataEntry { key: entry.key.clone(), datum: fit_entry(&entry.datum, shape, name)? })
            };
            Datum::map(gather(entries.iter().map(fit))?, datum.place)
        }
        _ => {
            return Err(misfit(
                datum.place,
                format!("'{name}' is {}, and has no entries", datum.data_type()),
                "write a list or a map",
            ));
        }
    };
    Ok(fitted.marked(datum.marks))
}

/// Checks one entry, and adds the defaults.
pub(super) fn fit_entry(entry: &Datum, shape: &Datum, name: &str) -> Fitted {
    let defaults = shape.entries().unwrap_or_default();
    if defaults.is_empty() || !(entry.is_nothing() || entry.entries().is_some()) {
        return fit_type(entry, WantedType::of(shape), || format!("an entry of '{name}'"));
    }
    let unknown =
        entry.entries().unwrap_or_default().iter().filter(|field| shape.get(field.name()).is_none()).map(|field| {
            let message = format!("an entry of '{name}' has the unknown key '{}'", Printable(field.name()));
            Err(misfit(field.key.place, message, suggest_word(field.name(), defaults.iter().map(DataEntry::name))))
        });
    let fields = defaults.iter().map(|default| {
        let key = default.name();
        let datum = match entry.get(key).filter(|given| !given.is_nothing()) {
            Some(given) => {
                fit_type(given, WantedType::of(&default.datum), || format!("'{key}' in an entry of '{name}'"))?
            }
            None if default.datum.is_nothing() => {
                return Err(misfit(
                    entry.place,
                    format!("an entry of '{name}' lacks '{key}'"),
                    "add it: it has no default in `entries`",
                ));
            }
            None => default.datum.clone(),
        };
        Ok(DataEntry { key: default.key.clone(), datum })
    });
    Ok(Datum::map(gather(unknown.chain(fields))?, entry.place).marked(entry.marks))
}

/// The name in `NAME+` or `NAME-`, and what is done to it. A key such as `g++` is a name.
pub(super) fn split_operation(key: &str) -> (&str, Operation) {
    let name = |sign| key.strip_suffix(sign).filter(|name| !name.is_empty() && !name.ends_with(sign));
    match (name('+'), name('-')) {
        (Some(name), _) => (name, Operation::Add),
        (_, Some(name)) => (name, Operation::Remove),
        _ => (key, Operation::Replace),
    }
}

/// Whether a key and its value change a member. `A+: 1` does not: only a list or a map can be added to.
fn is_change(key: &str, is_list_or_map: bool, is_nothing: bool) -> bool {
    match split_operation(key).1 {
        Operation::Replace => false,
        Operation::Add => is_list_or_map,
        Operation::Remove => is_list_or_map || is_nothing,
    }
}

/// Whether a map has a `KEY+` or `KEY-` at any depth. Then it changes the map so far, and does not replace it.
fn changes_member(datum: &Datum) -> bool {
    datum.entries().unwrap_or_default().iter().any(|entry| {
        let value = &entry.datum;
        is_change(entry.name(), value.text().is_none() && !value.is_nothing(), value.is_nothing())
            || changes_member(value)
    })
}

fn node_changes_member(node: YamlNode<'_>) -> bool {
    let YamlValue::Map(mut pairs) = node.value() else { return false };
    pairs.any(|pair| {
        let is_list_or_map = pair.value.as_text().is_none_or(|text| text.starts_with("{{"));
        is_change(pair.key, is_list_or_map, pair.value.is_null()) || node_changes_member(pair.value)
    })
}

/// `NAME+`: adds to the end of a list, or key by key to a map, and there again with `KEY+`.
pub(super) fn add(old: Option<&Datum>, new: &Datum, name: &str) -> Fitted {
    let old = old.filter(|old| !old.is_nothing());
    if let Some(old) = old.filter(|old| matches!(old.data_type(), DataType::List | DataType::Map)) {
        fit_type(new, old.data_type().into(), || format!("'{name}+'"))?;
    }
    let sum = match old.unwrap_or(new).data_type() {
        DataType::List => Datum::list([old.map_or(&[][..], Datum::as_list), new.as_list()].concat(), new.place),
        DataType::Map => add_entries(old.and_then(Datum::entries).unwrap_or_default(), new)?,
        other => {
            return Err(misfit(
                new.place,
                format!("'{name}' is {other}, and + adds only to a list or a map"),
                "remove the + to replace it",
            ));
        }
    };
    Ok(sum.marked(new.marks | old.map_or(new.marks, |old| old.marks)))
}

fn add_entries(old: &[DataEntry], new: &Datum) -> Fitted {
    let mut entries: IndexMap<_, _> = old.iter().map(|entry| (entry.name(), entry.clone())).collect();
    for entry in new.entries().unwrap_or_default() {
        let (name, operation) = match split_operation(entry.name()) {
            // Such as the blood group `A-: 6`.
            (_, Operation::Remove) if entry.datum.text().is_some() => (entry.name(), Operation::Replace),
            split => split,
        };
        let old = entries.get(name).map(|old| &old.datum);
        let datum = match (operation, old) {
            (Operation::Remove, Some(old)) if !entry.datum.is_nothing() => remove(old, &entry.datum, name)?,
            (Operation::Remove, _) => {
                entries.shift_remove(name);
                continue;
            }
            (Operation::Replace, _) if !changes_member(&entry.datum) => entry.datum.clone(),
            _ => add(old, &entry.datum, name)?,
        };
        let key = if name == entry.name() { entry.key.clone() } else { entry.key.with_text(name).as_word() };
        entries.entry(name).and_modify(|old| old.datum = datum.clone()).or_insert(DataEntry { key, datum });
    }
    Ok(Datum::map(entries.into_values().collect(), new.place))
}

/// `NAME-`: removes these items from a list, or these keys from a map.
pub(super) fn remove(old: &Datum, gone: &Datum, name: &str) -> Fitted {
    let identity =
        |datum: &Datum| datum.text().map_or_else(|| serde_json::to_string(datum).ok(), |text| Some(text.into_owned()));
    let gone_items: std::collections::HashSet<_> = gone.as_list().iter().map(identity).collect();
    let stays = |datum: &Datum| !gone_items.contains(&identity(datum));
    let rest = match (old.items(), old.entries()) {
        _ if gone.items().is_none() => {
            return Err(misfit(gone.place, format!("'{name}-' needs a list of items to remove"), "write [a, b]"));
        }
        (Some(items), _) => Datum::list(items.iter().filter(|item| stays(item)).cloned().collect(), old.place),
        (_, Some(entries)) => {
            Datum::map(entries.iter().filter(|entry| stays(&entry.key)).cloned().collect(), old.place)
        }
        _ => {
            let message = format!("'{name}' is {}, and - removes only from a list or a map", old.data_type());
            return Err(misfit(gone.place, message, "remove the - to replace it"));
        }
    };
    Ok(rest.marked(old.marks))
}
