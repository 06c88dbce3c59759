//! The types of values: what a default and `entries` demand, and what `NAME+` does. Pure.

use mgmt_base::diagnostic::{Printable, SourceLocation, suggest_word};

use crate::jinja::{DataEntry, DataType, Datum};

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

/// Checks a value against the type of its default. A number serves as a text.
pub(super) fn fit_type(datum: &Datum, wanted: DataType, what: impl FnOnce() -> String) -> Fitted {
    let hint = match (datum.data_type(), wanted) {
        (found, _) if found == wanted || wanted == DataType::Nothing => return Ok(datum.clone()),
        (DataType::Number, DataType::Text) => return Ok(datum.with_text(&datum.text().unwrap_or_default())),
        (_, DataType::Boolean) => "write true or false without quotes; yes and no are texts",
        (_, DataType::Number) => "write a whole number without quotes",
        (_, DataType::List) => "write a list: [a, b]",
        (_, DataType::Map) => "write a map: {key: value}",
        _ => "write one text, in quotes",
    };
    Err(misfit(datum.place, format!("{} is {}, and has to be {wanted}", what(), datum.data_type()), hint))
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
        return fit_type(entry, shape.data_type(), || format!("an entry of '{name}'"));
    }
    let unknown =
        entry.entries().unwrap_or_default().iter().filter(|field| shape.get(field.name()).is_none()).map(|field| {
            let message = format!("an entry of '{name}' has the unknown key '{}'", Printable(field.name()));
            Err(misfit(field.key.place, message, suggest_word(field.name(), defaults.iter().map(DataEntry::name))))
        });
    let fields = defaults.iter().map(|default| {
        let key = default.name();
        let datum = match entry.get(key).filter(|given| !given.is_nothing()) {
            Some(given) => fit_type(given, default.datum.data_type(), || format!("'{key}' in an entry of '{name}'"))?,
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

/// The name in `NAME+`, and whether it has the plus. A key such as `g++` is a name.
pub(super) fn split_plus(key: &str) -> (&str, bool) {
    key.strip_suffix('+').filter(|name| !name.ends_with('+')).map_or((key, false), |name| (name, true))
}

/// `NAME+`: adds to the end of a list, or key by key to a map, and there again with `KEY+`.
pub(super) fn add(old: Option<&Datum>, new: &Datum, name: &str) -> Fitted {
    let old = old.filter(|old| !old.is_nothing());
    if let Some(old) = old.filter(|old| matches!(old.data_type(), DataType::List | DataType::Map)) {
        fit_type(new, old.data_type(), || format!("'{name}+'"))?;
    }
    let sum = match old.unwrap_or(new).data_type() {
        DataType::List => Datum::list([old.map_or(&[][..], Datum::as_list), new.as_list()].concat(), new.place),
        DataType::Map => {
            let mut entries = old.and_then(Datum::entries).unwrap_or_default().to_vec();
            let mut numbers: std::collections::HashMap<_, _> =
                entries.iter().map(|entry| entry.name().to_owned()).zip(0..).collect();
            for entry in new.entries().unwrap_or_default() {
                let (key, adds) = split_plus(entry.name());
                let number = *numbers.entry(key.to_owned()).or_insert(entries.len());
                let datum = if adds {
                    add(entries.get(number).map(|old| &old.datum), &entry.datum, key)?
                } else {
                    entry.datum.clone()
                };
                match entries.get_mut(number) {
                    Some(old) => old.datum = datum,
                    None => entries.push(DataEntry { key: entry.key.with_text(key), datum }),
                }
            }
            Datum::map(entries, new.place)
        }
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
