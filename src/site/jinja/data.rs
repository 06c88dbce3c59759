//! Values with their positions and marks. Lists and maps are shared, so a value is cheap to clone.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::{Arc, LazyLock, OnceLock};

use mgmt_base::diagnostic::SourceLocation;
use minijinja::value::{Enumerator, Object, ObjectRepr, ValueKind};
use minijinja::{Error, ErrorKind, Value};
use serde::{Serialize, Serializer};
use serde_json::Value as Json;

use super::trace::{FailedLookup, Marks, add_marks, with_trace};
use super::words::{self, text_or_word};
use crate::document::{GRAPH_FILE_BYTES_MAX, NESTING_MAX, NODES_MAX};

/// Maps with more keys get an index.
const LINEAR_SEARCH_MAX: usize = 12;

/// A value.
#[derive(Debug, Clone)]
pub(crate) struct Datum {
    pub(super) value: Value,
    /// Its own marks. The members of a list or map have theirs.
    pub(crate) marks: Marks,
    pub(crate) place: SourceLocation,
    /// Whether it was written in quotes, and so is no number even where one is wanted.
    pub(crate) is_quoted: bool,
    /// Whether it is nothing because an `if` has no `else`. In a nested parameter, that differs from a null.
    is_omitted: bool,
}

/// A key of a map, which is a text, with its value.
#[derive(Debug, Clone)]
pub(crate) struct DataEntry {
    pub(crate) key: Datum,
    pub(crate) datum: Datum,
}

impl DataEntry {
    pub(crate) fn new(key: &str, datum: Datum) -> Self {
        Self { key: Datum::new(key, datum.place), datum }
    }

    pub(crate) fn name(&self) -> &str {
        self.key.value.as_str().unwrap_or_default()
    }
}

/// The type of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum DataType {
    Nothing,
    Boolean,
    Number,
    Text,
    List,
    Map,
}

impl DataType {
    pub(super) fn of(value: &Value) -> Self {
        match value.kind() {
            ValueKind::Bool => Self::Boolean,
            ValueKind::Number => Self::Number,
            ValueKind::String => Self::Text,
            ValueKind::Seq | ValueKind::Iterable => Self::List,
            ValueKind::Map => Self::Map,
            _ => Self::Nothing,
        }
    }
}

impl fmt::Display for DataType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nothing => "nothing",
            Self::Boolean => "true or false",
            Self::Number => "a number",
            Self::Text => "a string",
            Self::List => "a list",
            Self::Map => "a map",
        })
    }
}

/// The size and marks of a value with all its members.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DataTotals {
    pub(crate) marks: Marks,
    pub(crate) nodes: usize,
    pub(crate) bytes: usize,
    depth: usize,
}

impl DataTotals {
    fn of<'a>(members: impl Iterator<Item = &'a Datum>) -> Self {
        members.map(Datum::totals).fold(Self { nodes: 1, ..Self::default() }, |sum, member| Self {
            marks: sum.marks | member.marks,
            nodes: sum.nodes.saturating_add(member.nodes),
            bytes: sum.bytes.saturating_add(member.bytes),
            depth: sum.depth.max(member.depth + 1),
        })
    }

    /// The limit that a value of this size exceeds.
    pub(crate) fn exceeded_limit(self) -> Option<String> {
        match self {
            _ if self.nodes > NODES_MAX => Some(format!("the result has more than {NODES_MAX} parts")),
            _ if self.bytes > GRAPH_FILE_BYTES_MAX => {
                Some(format!("the result is larger than {} MiB", GRAPH_FILE_BYTES_MAX >> 20))
            }
            _ if self.depth > NESTING_MAX => Some(format!("the result is nested deeper than {NESTING_MAX}")),
            _ => None,
        }
    }
}

#[derive(Debug)]
struct DataList {
    items: Vec<Datum>,
    totals: DataTotals,
    fingerprint: OnceLock<u64>,
}

#[derive(Debug)]
struct DataMap {
    entries: Vec<DataEntry>,
    key_marks: Marks,
    totals: DataTotals,
    fingerprint: OnceLock<u64>,
    index: OnceLock<HashMap<Box<str>, usize>>,
}

impl Datum {
    /// A text, number or boolean; `()` is nothing.
    pub(crate) fn new(scalar: impl Into<Value>, place: SourceLocation) -> Self {
        Self { value: scalar.into(), marks: Marks::NONE, place, is_quoted: false, is_omitted: false }
    }

    /// The value of a text without quotes. Only whole numbers, `true` and `false` have a type. `no` and `1.10` are words.
    pub(crate) fn typed(text: &str, place: SourceLocation) -> Self {
        match (text, text.parse::<i64>()) {
            (_, Ok(number)) if number.to_string() == text => Self::new(number, place),
            ("true" | "false", _) => Self::new(text == "true", place),
            _ => Self::new(text_or_word(text), place),
        }
    }

    pub(crate) fn list(items: Vec<Self>, place: SourceLocation) -> Self {
        let totals = DataTotals::of(items.iter());
        Self::new(Value::from_object(DataList { items, totals, fingerprint: OnceLock::new() }), place)
    }

    pub(crate) fn map(entries: Vec<DataEntry>, place: SourceLocation) -> Self {
        let totals = DataTotals::of(entries.iter().flat_map(|entry| [&entry.key, &entry.datum]));
        let key_marks = entries.iter().fold(Marks::NONE, |marks, entry| marks | entry.key.marks);
        let map = DataMap { entries, key_marks, totals, fingerprint: OnceLock::new(), index: OnceLock::new() };
        Self::new(Value::from_object(map), place)
    }

    /// Converts JSON. All keys and scalars get these marks.
    pub(crate) fn from_json(json: &Json, marks: Marks, place: SourceLocation) -> Self {
        let convert = |json| Self::from_json(json, marks, place);
        match json {
            Json::Null => Self::new((), place),
            Json::Bool(value) => Self::new(*value, place).marked(marks),
            Json::Number(number) => Self::typed(&number.to_string(), place).marked(marks),
            Json::String(text) => Self::new(text.as_str(), place).marked(marks),
            Json::Array(items) => Self::list(items.iter().map(convert).collect(), place),
            Json::Object(pairs) => {
                let key = |key: &str| Self::new(key, place).marked(marks);
                Self::map(
                    pairs.iter().map(|(name, json)| DataEntry { key: key(name), datum: convert(json) }).collect(),
                    place,
                )
            }
        }
    }

    /// Converts a result of the running evaluation. New scalars get all marks that it has so far.
    pub(super) fn from_result(value: Value, place: SourceLocation) -> Result<Self, Error> {
        Self::convert(value, place, 0, &mut DataTotals::default())
    }

    fn convert(value: Value, place: SourceLocation, depth: usize, sum: &mut DataTotals) -> Result<Self, Error> {
        let datum = Self::new(value, place);
        let own = datum.totals();
        *sum =
            DataTotals { nodes: sum.nodes + own.nodes, bytes: sum.bytes + own.bytes, depth: depth + own.depth, ..own };
        if let Some(limit) = sum.exceeded_limit() {
            return Err(Error::new(ErrorKind::OutOfFuel, limit));
        }
        let value = &datum.value;
        match datum.data_type() {
            _ if is_shared(value) => Ok(datum),
            DataType::List => {
                let items = value.try_iter()?.checked().map(|item| Self::convert(item?, place, depth + 1, sum));
                Ok(Self::list(items.collect::<Result<_, _>>()?, place))
            }
            DataType::Map => {
                let entries = value.try_iter()?.map(|name| {
                    let key = match name.as_str() {
                        Some(_) => name.clone(),
                        None => text_or_word(&scalar_text(&name).unwrap_or_default()),
                    };
                    let key = Self::new(key, place).marked(add_marks(Marks::NONE));
                    Ok(DataEntry { key, datum: Self::convert(value.get_item(&name)?, place, depth + 1, sum)? })
                });
                Ok(Self::map(entries.collect::<Result<_, Error>>()?, place))
            }
            DataType::Nothing if value.is_undefined() => Err(ErrorKind::UndefinedError.into()),
            DataType::Nothing if !value.is_none() => {
                Err(Error::new(ErrorKind::InvalidOperation, "a function is not a value: call it"))
            }
            _ => Ok(datum.marked(add_marks(Marks::NONE))),
        }
    }

    #[must_use]
    pub(crate) fn marked(self, marks: Marks) -> Self {
        Self { marks: self.marks | marks, ..self }
    }

    /// Another text with the same position and marks.
    #[must_use]
    pub(crate) fn with_text(&self, text: &str) -> Self {
        Self::new(text, self.place).marked(self.totals().marks)
    }

    /// The same value as if it were written without quotes, and could only be a text.
    #[must_use]
    pub(crate) fn as_word(&self) -> Self {
        self.text().map_or_else(|| self.clone(), |text| Self::new(text_or_word(&text), self.place).marked(self.marks))
    }

    /// The same value with quotes around each text that is no word, so that a computed `'80'` stays a text.
    #[must_use]
    pub(crate) fn with_quoted_texts(&self) -> Self {
        let quoted = |entry: &DataEntry| DataEntry { key: entry.key.clone(), datum: entry.datum.with_quoted_texts() };
        match (self.items(), self.entries()) {
            (Some(_), _) => self.map_items(Self::with_quoted_texts).marked(self.marks),
            (_, Some(entries)) => Self::map(entries.iter().map(quoted).collect(), self.place).marked(self.marks),
            _ if self.is_omitted => self.with_text(mgmt_resources::kind::OMITTED),
            _ => Self { is_quoted: self.data_type() == DataType::Text && !self.value.is_safe(), ..self.clone() },
        }
    }

    pub(crate) fn omitted(place: SourceLocation) -> Self {
        Self { is_omitted: true, ..Self::new((), place) }
    }

    pub(crate) fn data_type(&self) -> DataType {
        DataType::of(&self.value)
    }

    pub(crate) fn is_nothing(&self) -> bool {
        self.value.is_none()
    }

    /// A boolean, or the one that a word such as `no` stands for.
    pub(crate) fn as_bool(&self) -> Option<bool> {
        words::truth(&self.value)
    }

    /// Whether it is a number, or a word such as `1.5`.
    pub(crate) fn is_numeric(&self) -> bool {
        words::number(&self.value).is_some()
    }

    /// A text, number or boolean as text.
    pub(crate) fn text(&self) -> Option<Cow<'_, str>> {
        scalar_text(&self.value)
    }

    pub(crate) fn items(&self) -> Option<&[Self]> {
        self.value.downcast_object_ref::<DataList>().map(|list| &*list.items)
    }

    /// The items of a list. Nothing has none, and any other value is a list of one.
    pub(crate) fn as_list(&self) -> &[Self] {
        self.items().unwrap_or(if self.is_nothing() { &[] } else { std::slice::from_ref(self) })
    }

    /// Changes a single value, or each item of a list.
    #[must_use]
    pub(crate) fn map_items(&self, mut change: impl FnMut(&Self) -> Self) -> Self {
        match self.items() {
            Some(items) => Self::list(items.iter().map(change).collect(), self.place),
            None => change(self),
        }
    }

    pub(crate) fn entries(&self) -> Option<&[DataEntry]> {
        self.value.downcast_object_ref::<DataMap>().map(|map| &*map.entries)
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        self.value.downcast_object_ref::<DataMap>()?.get(key)
    }

    /// Whether both are written into a graph alike.
    pub(crate) fn has_same_text(&self, other: &Self) -> bool {
        match (self.items().zip(other.items()), self.entries().zip(other.entries())) {
            (Some((own, other)), _) => {
                own.len() == other.len() && own.iter().zip(other).all(|(a, b)| a.has_same_text(b))
            }
            (_, Some((own, theirs))) => {
                let is_same =
                    |entry: &DataEntry| other.get(entry.name()).is_some_and(|other| entry.datum.has_same_text(other));
                own.len() == theirs.len() && own.iter().all(is_same)
            }
            _ => self.text() == other.text() && (self.text().is_some() || self.data_type() == other.data_type()),
        }
    }

    pub(crate) fn totals(&self) -> DataTotals {
        let of_list = self.value.downcast_object_ref::<DataList>().map(|list| list.totals);
        let totals = of_list.or_else(|| self.value.downcast_object_ref::<DataMap>().map(|map| map.totals));
        let totals = totals.unwrap_or_else(|| DataTotals {
            nodes: 1,
            bytes: self.value.as_str().map_or(0, str::len),
            ..DataTotals::default()
        });
        DataTotals { marks: totals.marks | self.marks, ..totals }
    }

    /// The size of what this value alone keeps in memory.
    pub(crate) fn unshared_totals(&self) -> DataTotals {
        // One reference is this value, and one is made here.
        let of_list = self.value.downcast_object::<DataList>().map(|list| Arc::strong_count(&list));
        let references = of_list.or_else(|| self.value.downcast_object::<DataMap>().map(|map| Arc::strong_count(&map)));
        if references.is_some_and(|count| count > 2) { DataTotals::default() } else { self.totals() }
    }

    /// A number that differs if the contents or marks differ.
    pub(crate) fn fingerprint(&self) -> u64 {
        let contents = if let Some(list) = self.value.downcast_object_ref::<DataList>() {
            *list.fingerprint.get_or_init(|| fingerprint(list.items.iter().map(Self::fingerprint).collect::<Vec<_>>()))
        } else if let Some(map) = self.value.downcast_object_ref::<DataMap>() {
            let of_entry = |entry: &DataEntry| (entry.key.fingerprint(), entry.datum.fingerprint());
            *map.fingerprint.get_or_init(|| fingerprint(map.entries.iter().map(of_entry).collect::<Vec<_>>()))
        } else {
            fingerprint((self.text(), self.value.is_safe()))
        };
        fingerprint((contents, self.data_type(), self.marks, self.is_quoted, self.is_omitted))
    }

    /// Hands the value to the running evaluation.
    pub(super) fn read(&self) -> Value {
        add_marks(self.marks);
        self.value.clone()
    }
}

impl Serialize for Datum {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match (self.items(), self.entries()) {
            (Some(items), _) => serializer.collect_seq(items),
            (_, Some(entries)) => serializer.collect_map(entries.iter().map(|entry| (entry.name(), &entry.datum))),
            _ => self.value.serialize(serializer),
        }
    }
}

/// A hash with a key of this process, so that other hosts cannot choose values that collide.
pub(crate) fn fingerprint(contents: impl Hash) -> u64 {
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    HASHER.hash_one(contents)
}

/// Whether a value is a list or map of the site, which no template can change. Its members add their marks when
/// they are read.
pub(super) fn is_shared(value: &Value) -> bool {
    value.downcast_object_ref::<DataList>().is_some() || value.downcast_object_ref::<DataMap>().is_some()
}

pub(super) fn invalid(reason: impl ToString) -> Error {
    Error::new(ErrorKind::InvalidOperation, reason.to_string())
}

/// Reads a value with all its members.
pub(super) fn whole(value: &Value) -> Result<Datum, Error> {
    Datum::from_result(value.clone(), SourceLocation::START).inspect(|datum| _ = add_marks(datum.totals().marks))
}

/// A text, number or boolean as text.
pub(super) fn scalar_text(value: &Value) -> Option<Cow<'_, str>> {
    match value.kind() {
        ValueKind::Bool => Some(if value.is_true() { "true" } else { "false" }.into()),
        ValueKind::Number => Some(value.to_string().into()),
        _ => value.as_str().map(Cow::Borrowed),
    }
}

impl Object for DataList {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.items.get(key.as_usize()?).map(Datum::read)
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Seq(self.items.len())
    }
}

impl DataMap {
    fn get(&self, key: &str) -> Option<&Datum> {
        if self.entries.len() <= LINEAR_SEARCH_MAX {
            return self.entries.iter().find(|entry| entry.name() == key).map(|entry| &entry.datum);
        }
        let index = self.index.get_or_init(|| self.entries.iter().map(|entry| entry.name().into()).zip(0..).collect());
        index.get(key).map(|number| &self.entries[*number].datum)
    }

    fn read(self: &Arc<Self>, key: &str, is_written: bool) -> Option<Value> {
        let found = self.get(key);
        if found.is_none() {
            // The keys of a secret are not offered as suggestions.
            let map = Some(if self.key_marks.has(Marks::SENSITIVE) {
                Value::UNDEFINED
            } else {
                Value::from_dyn_object(Arc::clone(self))
            });
            let is_certain = is_written && !self.key_marks.has(Marks::FOREIGN) && !self.entries.is_empty();
            with_trace(|trace| {
                trace.failed_lookup = Some(FailedLookup { name: key.into(), map, is_certain, not_given: None })
            });
        }
        found.map(Datum::read)
    }
}

impl Object for DataMap {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let text = scalar_text(key)?;
        // `{True: a}[x]` finds its entry for each spelling of true.
        let spelling = words::truth(key).filter(|_| self.get(&text).is_none()).and_then(|truth| {
            self.entries.iter().find(|entry| entry.key.as_bool() == Some(truth)).map(DataEntry::name)
        });
        self.read(spelling.unwrap_or(&text), false)
    }

    fn get_value_by_str(self: &Arc<Self>, key: &str) -> Option<Value> {
        self.read(key, true)
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.entries.iter().map(|entry| entry.key.read()).collect())
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        Some(self.entries.len())
    }
}
