//! Filters on lists and maps.

use indexmap::{IndexMap, IndexSet};
use minijinja::value::ValueKind;
use minijinja::{Error, ErrorKind, State, Value};

use super::arguments::{Argument, Filter, attribute, bind};
use crate::jinja::data::{DataType, invalid, whole};
use crate::jinja::mutable::{items, new_map, pairs};
use crate::jinja::words;

pub(super) const FILTERS: &[(&str, Filter)] = &[
    ("combine", combine),
    ("difference", |state, list, args| with_sets(state, list, args, |a, b| a.difference(b).cloned().collect())),
    ("intersect", |state, list, args| with_sets(state, list, args, |a, b| a.intersection(b).cloned().collect())),
    ("union", |state, list, args| with_sets(state, list, args, |a, b| a.union(b).cloned().collect())),
    ("symmetric_difference", |state, list, args| {
        with_sets(state, list, args, |a, b| a.symmetric_difference(b).cloned().collect())
    }),
    ("flatten", |state, list, args| {
        let [levels, skips_nulls] = bind(args, ["levels", "skip_nulls"])?;
        let mut flat = Vec::new();
        flatten(&read_all(state, list)?, levels.count_or(usize::MAX)?, skips_nulls.flag_or(true), &mut flat)?;
        Ok(flat.into())
    }),
    ("dict2items", |state, map, args| {
        let (key, value) = entry_keys(args)?;
        if map.kind() != ValueKind::Map && !map.is_undefined() {
            return Err(invalid(format!("`dict2items` needs a map, but this is {}", DataType::of(map))));
        }
        pairs(map)?
            .into_iter()
            .map(|pair| new_map(state, vec![(key.clone(), pair.0), (value.clone(), pair.1)]))
            .collect()
    }),
    ("items2dict", |state, list, args| {
        let (key, value) = entry_keys(args)?;
        let pair = |item: &Value| Ok((item.get_item(&key)?, defined(item.get_item(&value)?)?));
        new_map(state, items(list)?.iter().map(pair).collect::<Result<_, Error>>()?)
    }),
    ("extract", |_, key, args| {
        let [container, more] = bind(args, ["container", "morekeys"])?;
        let more = more
            .0
            .map_or(Ok(Vec::new()), |more| if more.as_str().is_some() { Ok(vec![more]) } else { items(&more) })?;
        std::iter::once(key).chain(&more).try_fold(container.required()?.clone(), |value, key| value.get_item(key))
    }),
    ("subelements", subelements),
    ("product", product),
    ("type_debug", |_, value, _| {
        let value = words::meaning(value);
        Ok(Value::from(match DataType::of(&value) {
            DataType::Nothing if value.is_undefined() => "Undefined",
            DataType::Nothing => "NoneType",
            DataType::Boolean => "bool",
            DataType::Number if value.is_integer() => "int",
            DataType::Number => "float",
            DataType::Text => "str",
            DataType::List => "list",
            DataType::Map => "dict",
        }))
    }),
];

fn defined(value: Value) -> Result<Value, Error> {
    if value.is_undefined() { Err(ErrorKind::UndefinedError.into()) } else { Ok(value) }
}

/// Checks the size and depth of a value, and counts it, before a filter recurses over it.
fn read_all(state: &State<'_, '_>, value: &Value) -> Result<Value, Error> {
    let totals = whole(value)?.totals();
    state.consume_fuel((totals.nodes / 4 + totals.bytes / 256) as u64).map(|()| value.clone())
}

fn entry_keys(args: &[Value]) -> Result<(Value, Value), Error> {
    let [key, value] = bind(args, ["key_name", "value_name"])?;
    Ok((key.text_or("key")?.into(), value.text_or("value")?.into()))
}

pub(super) fn set_of(state: &State<'_, '_>, list: &Value) -> Result<IndexSet<Value>, Error> {
    Ok(items(&read_all(state, list)?)?.into_iter().collect())
}

/// The result has each item once, in the order of the lists.
fn with_sets(
    state: &State<'_, '_>,
    list: &Value,
    args: &[Value],
    operation: fn(&IndexSet<Value>, &IndexSet<Value>) -> Value,
) -> Result<Value, Error> {
    let [other] = bind(args, ["b"])?;
    Ok(operation(&set_of(state, list)?, &set_of(state, other.required()?)?))
}

fn flatten(list: &Value, levels: usize, skips_nulls: bool, flat: &mut Vec<Value>) -> Result<(), Error> {
    for item in items(list)? {
        match DataType::of(&item) {
            DataType::List if levels > 0 => flatten(&item, levels - 1, skips_nulls, flat)?,
            _ if skips_nulls && (item.is_none() || matches!(item.as_str(), Some("None" | "null"))) => {}
            _ => flat.push(item),
        }
    }
    Ok(())
}

/// Merges maps, or lists of maps. Later keys win.
fn combine(state: &mut State<'_, '_>, first: &Value, args: &[Value]) -> Result<Value, Error> {
    let (others, options) = args.split_at(args.len() - usize::from(args.last().is_some_and(Value::is_kwargs)));
    let [is_recursive, lists] = bind(options, ["recursive", "list_merge"])?;
    let mut maps = Vec::new();
    flatten(&read_all(state, &[std::slice::from_ref(first), others].concat().into())?, 1, false, &mut maps)?;
    let merge = MapMerge { state, is_recursive: is_recursive.flag_or(false), lists: &lists.text_or("replace")? };
    merge.maps(&maps)
}

struct MapMerge<'a, 'e> {
    state: &'a State<'a, 'e>,
    is_recursive: bool,
    lists: &'a str,
}

impl MapMerge<'_, '_> {
    fn maps(&self, maps: &[Value]) -> Result<Value, Error> {
        let mut merged = IndexMap::new();
        for map in maps {
            if map.kind() != ValueKind::Map {
                return Err(invalid("`combine` needs maps"));
            }
            for (key, new) in pairs(map)? {
                let value = merged.get(&key).map_or(Ok(new.clone()), |old| self.values(old, &new))?;
                merged.insert(key, value);
            }
        }
        new_map(self.state, merged.into_iter().collect())
    }

    fn values(&self, old: &Value, new: &Value) -> Result<Value, Error> {
        match (DataType::of(old), DataType::of(new)) {
            (DataType::Map, DataType::Map) if self.is_recursive => self.maps(&[old.clone(), new.clone()]),
            (DataType::List, DataType::List) if self.lists != "replace" => {
                let (mut old, set, new) = (items(old)?, set_of(self.state, new)?, items(new)?);
                old.retain(|item| !self.lists.ends_with("_rp") || !set.contains(item));
                match self.lists {
                    "keep" => Ok(old.into()),
                    "append" | "append_rp" => Ok([old, new].concat().into()),
                    "prepend" | "prepend_rp" => Ok([new, old].concat().into()),
                    _ => Err(invalid("list_merge is replace, keep, append, prepend, append_rp or prepend_rp")),
                }
            }
            _ => Ok(new.clone()),
        }
    }
}

/// A pair for each item and each member of one of its lists.
fn subelements(state: &mut State<'_, '_>, list: &Value, args: &[Value]) -> Result<Value, Error> {
    let [path, skips_missing]: [Argument; 2] = bind(args, ["subelements", "skip_missing"])?;
    let owners = match list.kind() {
        ValueKind::Map => pairs(list)?.into_iter().map(|(_, value)| value).collect(),
        _ => items(list)?,
    };
    let mut found = Vec::new();
    for owner in owners {
        let members = match attribute(&owner, &path).and_then(defined) {
            Err(_) if skips_missing.flag_or(false) => Vec::new(),
            members => items(&members?)?,
        };
        state.consume_fuel(1 + 2 * members.len() as u64)?;
        found.extend(members.into_iter().map(|member| Value::from(vec![owner.clone(), member])));
    }
    Ok(found.into())
}

/// Every choice of one item from each list.
fn product(state: &mut State<'_, '_>, first: &Value, others: &[Value]) -> Result<Value, Error> {
    let mut choices = vec![Vec::new()];
    for list in std::iter::once(first).chain(others) {
        let items = items(list)?;
        state.consume_fuel((choices.len() * items.len()).saturating_mul(2 + others.len()) as u64)?;
        let extended = |choice: &Vec<Value>| {
            items.iter().map(|item| [choice, std::slice::from_ref(item)].concat()).collect::<Vec<_>>()
        };
        choices = choices.iter().flat_map(extended).collect();
    }
    Ok(choices.into_iter().map(Value::from).collect())
}
