//! The values of the parameters of one resource.

use std::collections::BTreeMap;
use std::time::Duration;

use mgmt_host::system::checksum::short_digest;

/// The value of a parameter, converted to the type in the table.
#[derive(Debug, Clone, PartialEq)]
pub enum ParamValue {
    /// For `ParamType::Text`, `ParamType::Path` and `ParamType::Choice`. For `ParamType::Nested`: JSON.
    Text(String),
    /// For `ParamType::Text` if the resource does not come from a graph file: contents that may not be valid UTF-8.
    Bytes(Vec<u8>),
    /// For `ParamType::Bool`.
    Bool(bool),
    /// For `ParamType::Count`.
    Count(u64),
    /// For `ParamType::Seconds`.
    Seconds(f64),
    /// For `ParamType::Texts` and `ParamType::Paths`.
    Texts(Vec<String>),
    /// For `ParamType::TextMap`.
    Map(BTreeMap<String, String>),
}

/// The parameters of one resource. Each typed getter removes the parameter that it returns.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Params(
    /// Sorted by name. There are few, and most lookups are for one that is not given.
    Vec<(&'static str, ParamValue)>,
);

impl Params {
    /// Sets a parameter.
    pub fn set(&mut self, field: &'static str, value: ParamValue) {
        match self.0.binary_search_by_key(&field, |(name, _)| name) {
            Ok(index) => self.0[index].1 = value,
            Err(index) => self.0.insert(index, (field, value)),
        }
    }

    fn remove(&mut self, field: &str) -> Option<ParamValue> {
        let index = self.0.iter().position(|(name, _)| *name == field)?;
        Some(self.0.remove(index).1)
    }

    /// All given parameters, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &ParamValue)> {
        self.0.iter().map(|(field, value)| (*field, value))
    }

    /// 32 hexadecimal digits. They are stored: with other ones, an upgrade would run commands again.
    pub fn digest(&self) -> String {
        self.digest_after_move(None)
    }

    /// The digest that they have when the paths below the first directory lie below the second.
    pub fn digest_after_move(&self, directories: Option<&[String; 2]>) -> String {
        let to_json = |(name, value): (&str, &ParamValue)| match value {
            ParamValue::Text(text) => serde_json::json!([name, text]),
            ParamValue::Bytes(bytes) => serde_json::json!([name, bytes]),
            ParamValue::Bool(flag) => serde_json::json!([name, flag]),
            ParamValue::Count(count) => serde_json::json!([name, count]),
            ParamValue::Seconds(seconds) => serde_json::json!([name, seconds]),
            ParamValue::Texts(texts) => serde_json::json!([name, texts]),
            ParamValue::Map(map) => serde_json::json!([name, map]),
        };
        let text = self.iter().map(to_json).collect::<serde_json::Value>().to_string();
        short_digest(directories.map(|[from, to]| text.replace(from, to)).unwrap_or(text))
    }

    /// Whether the parameter is given.
    pub fn has(&self, field: &str) -> bool {
        self.0.iter().any(|(name, _)| *name == field)
    }

    /// Whether the parameter is this word.
    pub fn is(&self, field: &str, word: &str) -> bool {
        self.iter().any(|(name, value)| name == field && matches!(value, ParamValue::Text(text) if text == word))
    }

    /// Removes and returns a text.
    pub fn text(&mut self, field: &str) -> Option<String> {
        match self.remove(field)? {
            ParamValue::Text(text) => Some(text),
            other => unreachable!("the table declares another type for {field}: {other:?}"),
        }
    }

    /// Removes a text or bytes, and returns bytes.
    pub fn bytes(&mut self, field: &str) -> Option<Vec<u8>> {
        match self.remove(field)? {
            ParamValue::Text(text) => Some(text.into_bytes()),
            ParamValue::Bytes(bytes) => Some(bytes),
            other => unreachable!("the table declares another type for {field}: {other:?}"),
        }
    }

    /// Removes and returns a text; an empty one counts as not given.
    pub fn non_empty_text(&mut self, field: &str) -> Option<String> {
        self.text(field).filter(|text| !text.is_empty())
    }

    /// Removes and returns a boolean.
    pub fn bool(&mut self, field: &str) -> Option<bool> {
        match self.remove(field)? {
            ParamValue::Bool(value) => Some(value),
            other => unreachable!("the table declares another type for {field}: {other:?}"),
        }
    }

    /// Removes and returns a whole number.
    pub fn count(&mut self, field: &str) -> Option<u64> {
        match self.remove(field)? {
            ParamValue::Count(value) => Some(value),
            other => unreachable!("the table declares another type for {field}: {other:?}"),
        }
    }

    /// Removes and returns a number of seconds.
    pub fn seconds(&mut self, field: &str) -> Option<f64> {
        match self.remove(field)? {
            ParamValue::Seconds(value) => Some(value),
            other => unreachable!("the table declares another type for {field}: {other:?}"),
        }
    }

    /// The same as a duration of at most 136 years, which can be added to any time.
    pub fn duration(&mut self, field: &str) -> Option<Duration> {
        self.seconds(field).map(|seconds| Duration::from_secs_f64(seconds.min(u32::MAX.into())))
    }

    /// Removes and returns a list; empty if it is not given.
    pub fn texts(&mut self, field: &str) -> Vec<String> {
        match self.remove(field) {
            None => Vec::new(),
            Some(ParamValue::Texts(values)) => values,
            Some(other) => unreachable!("the table declares another type for {field}: {other:?}"),
        }
    }

    /// Removes and returns a map; empty if it is not given.
    pub fn map(&mut self, field: &str) -> BTreeMap<String, String> {
        match self.remove(field) {
            None => BTreeMap::new(),
            Some(ParamValue::Map(values)) => values,
            Some(other) => unreachable!("the table declares another type for {field}: {other:?}"),
        }
    }
}
