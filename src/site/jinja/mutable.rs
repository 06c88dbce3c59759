//! The lists and maps that a template makes. As in Python, it can change them with `append`, `update` and the like.
//!
//! They live as long as one evaluation. Whatever a template stores is made of them, so that no value can be nested
//! deeper than the stack allows without being noticed.

use std::fmt;
use std::sync::Arc;

use indexmap::IndexMap;
use minijinja::value::{Enumerator, Object, ObjectRepr, ValueKind};
use minijinja::{Error, ErrorKind, State, Value};
use parking_lot::{Mutex, MutexGuard};

use super::data::{invalid, is_shared};
use super::trace::{check_limits, with_trace};
use super::words;
use crate::document::NESTING_MAX;

/// The methods that change a list or a map.
pub(super) const CHANGING_METHODS: [&str; 9] =
    ["append", "extend", "insert", "pop", "remove", "reverse", "sort", "update", "setdefault"];

struct Mutable<T>(Mutex<T>);
type MutableList = Mutable<Vec<Value>>;
type MutableMap = Mutable<IndexMap<Value, Value>>;

impl<T: Default + Send + 'static> Mutable<T> {
    fn value(members: T) -> Value
    where
        Self: Object,
    {
        let mutable = Arc::new(Self(Mutex::new(members)));
        let own = Arc::clone(&mutable);
        with_trace(|trace| trace.cleanups.push(Box::new(move || *own.members() = T::default())));
        Value::from_dyn_object(mutable)
    }

    fn members(&self) -> MutexGuard<'_, T> {
        self.0.lock()
    }
}

impl<T> fmt::Debug for Mutable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("mutable")
    }
}

/// The members as they are now. Every recursion of the library over nested values passes here.
fn snapshot(members: impl FnOnce() -> Vec<Value>) -> Enumerator {
    check_limits().map_or(Enumerator::Empty, |()| Enumerator::Values(members()))
}

impl Object for MutableList {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.members().get(key.as_usize()?).cloned()
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        snapshot(|| self.members().clone())
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        Some(self.members().len())
    }
}

impl Object for MutableMap {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let key = checked_key(key).ok()?;
        let members = self.members();
        let as_word =
            || members.get(&words::text_or_word(&super::data::scalar_text(&key).filter(|_| key.is_number())?));
        members.get(&key).or_else(|| members.get(&words::meaning(&key))).or_else(as_word).cloned()
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        snapshot(|| self.members().keys().cloned().collect())
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        Some(self.members().len())
    }
}

/// Hashing a key that contains its map would wait for the map's own lock.
fn checked_key(key: &Value) -> Result<Value, Error> {
    let is_scalar = |value: &Value| value.as_object().is_none();
    match key {
        _ if key.is_undefined() => Err(ErrorKind::UndefinedError.into()),
        _ if is_scalar(key) || (key.is_tuple() && key.try_iter()?.all(|part| is_scalar(&part))) => Ok(key.clone()),
        _ => Err(invalid("a list or map cannot be a key")),
    }
}

/// The keys and values of a map, or of a list of pairs.
pub(super) fn pairs(map: &Value) -> Result<Vec<(Value, Value)>, Error> {
    let pair = |member: Value| match map.kind() {
        ValueKind::Map => Ok((member.clone(), map.get_item(&member)?)),
        _ if member.len() == Some(2) => Ok((member.get_item_by_index(0)?, member.get_item_by_index(1)?)),
        _ => Err(invalid("this needs a map, or a list of pairs")),
    };
    items(map)?.into_iter().map(pair).collect()
}

/// The items of a list, or the keys of a map.
pub(super) fn items(list: &Value) -> Result<Vec<Value>, Error> {
    match list.kind() {
        ValueKind::Seq | ValueKind::Iterable | ValueKind::Map => list.try_iter()?.checked().collect(),
        ValueKind::Undefined => Err(ErrorKind::UndefinedError.into()),
        _ => Err(invalid(format!("this needs a list, but got {}", super::data::DataType::of(list)))),
    }
}

pub(super) fn new_map(state: &State<'_, '_>, pairs: Vec<(Value, Value)>) -> Result<Value, Error> {
    state.consume_fuel(2 + pairs.len() as u64)?;
    let pairs = pairs.iter().map(|(key, value)| Ok((checked_key(key)?, storable(state, value)?)));
    Ok(MutableMap::value(pairs.collect::<Result<_, Error>>()?))
}

/// A value as a variable, list or map stores it.
pub(super) fn storable(state: &State<'_, '_>, value: &Value) -> Result<Value, Error> {
    store(state, value, 0)
}

fn store(state: &State<'_, '_>, value: &Value, depth: usize) -> Result<Value, Error> {
    let is_list = matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable);
    if !is_list || is_shared(value) || value.downcast_object_ref::<MutableList>().is_some() {
        return Ok(value.clone());
    } else if depth > NESTING_MAX {
        return Err(Error::new(ErrorKind::OutOfFuel, format!("a list is nested deeper than {NESTING_MAX}")));
    }
    let mut members = Vec::new();
    for member in value.try_iter()?.checked() {
        state.consume_fuel(if members.is_empty() { 2 } else { u64::from(members.len() % 3 == 0) })?;
        members.push(store(state, &member?, depth + 1)?);
    }
    // Tuples and the groups of `groupby` are more than lists.
    let is_special = value.is_tuple() || !value.get_attr("grouper")?.is_undefined();
    Ok(if is_special { value.clone() } else { MutableList::value(members) })
}

/// A copy of a value of the site that a template may change.
pub(super) fn changeable_copy(value: &Value) -> Value {
    let members = || value.try_iter().into_iter().flatten();
    match value.kind() {
        ValueKind::Seq => MutableList::value(members().map(|member| changeable_copy(&member)).collect()),
        ValueKind::Map => MutableMap::value(
            members().map(|key| (key.clone(), changeable_copy(&value.get_item(&key).unwrap_or_default()))).collect(),
        ),
        _ => value.clone(),
    }
}

/// `{% set map.key = value %}`.
pub(super) fn assign(state: &State<'_, '_>, map: &Value, key: &Value, value: &Value) -> Result<(), Error> {
    let map = map.downcast_object_ref::<MutableMap>().ok_or_else(|| invalid("only a namespace() takes attributes"))?;
    let (key, value) = (checked_key(key)?, storable(state, value)?);
    map.members().insert(key, value);
    Ok(())
}

/// Calls one of [`CHANGING_METHODS`]. Those without a result give an empty text, which is false and prints nothing.
pub(super) fn change(state: &mut State<'_, '_>, target: &Value, method: &str, args: &[Value]) -> Result<Value, Error> {
    if let Some(list) = target.downcast_object_ref::<MutableList>() {
        return change_list(state, target, list, method, args);
    }
    let Some(map) = target.downcast_object_ref::<MutableMap>() else {
        return Err(match target.kind() {
            ValueKind::Seq | ValueKind::Map => invalid(format!("`{method}` can only change a template variable")),
            _ => ErrorKind::UnknownMethod.into(),
        });
    };
    match (method, args) {
        ("update", _) => {
            for (key, value) in args.iter().map(pairs).collect::<Result<Vec<_>, _>>()?.concat() {
                state.consume_fuel(1)?;
                assign(state, target, &key, &value)?;
            }
            Ok("".into())
        }
        ("setdefault", [key, default]) => {
            let (key, default) = (checked_key(key)?, storable(state, default)?);
            Ok(map.members().entry(key).or_insert(default).clone())
        }
        ("pop", [key, default @ ..]) => {
            state.consume_fuel(target.len().unwrap_or_default() as u64 / 16)?;
            let key = checked_key(key)?;
            map.members().shift_remove(&key).or(default.first().cloned()).ok_or_else(|| invalid("`pop`: no such key"))
        }
        _ => Err(ErrorKind::UnknownMethod.into()),
    }
}

fn change_list(
    state: &mut State<'_, '_>,
    target: &Value,
    list: &MutableList,
    method: &str,
    args: &[Value],
) -> Result<Value, Error> {
    let length = list.members().len();
    let position = |index: &Value| match i64::try_from(index.clone())? {
        index @ ..0 => Ok::<_, Error>(length.saturating_sub(index.unsigned_abs() as usize)),
        index => Ok(index as usize),
    };
    state.consume_fuel(if method == "append" { 1 } else { length as u64 / 64 })?;
    // No lock is held while a value is read: it may contain this list.
    let (range, new) = match (method, args) {
        ("append", [item]) => (length..length, vec![storable(state, item)?]),
        ("extend", [more]) => (length..length, items(&storable(state, more)?)?),
        ("insert", [index, item]) => {
            let index = position(index)?.min(length);
            (index..index, vec![storable(state, item)?])
        }
        ("pop", [] | [_]) => {
            let index = args.first().map_or(Ok(length.saturating_sub(1)), position)?;
            return (index < length)
                .then(|| list.members().remove(index))
                .ok_or_else(|| invalid("`pop`: no such item"));
        }
        ("remove", [item]) => {
            let index = items(target)?.iter().position(|other| other == item);
            index.map(|index| (index..index + 1, Vec::new())).ok_or_else(|| invalid("`remove`: no such item"))?
        }
        ("reverse", []) => (0..length, items(target)?.into_iter().rev().collect()),
        ("sort", []) => (0..length, items(&state.apply_filter("sort", &[target.clone(), false.into(), true.into()])?)?),
        _ => return Err(ErrorKind::UnknownMethod.into()),
    };
    state.consume_fuel(new.len() as u64 / 2)?;
    drop(list.members().splice(range, new).collect::<Vec<_>>());
    Ok("".into())
}
