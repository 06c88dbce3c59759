//! Converts records to JSON, and reads those of another version of the program without loss.

use std::ops::Deref;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

/// A record as JSON. The keys of each object are sorted, whatever the order of the fields. Scripts see this order.
pub fn to_json(record: impl Serialize) -> Value {
    serde_json::to_value(record).expect("a record has only texts and numbers")
}

/// The number of bytes of a record as JSON. One that cannot be written fits nowhere.
pub fn json_size(record: &impl Serialize) -> usize {
    serde_json::to_vec(record).map_or(usize::MAX, |json| json.len())
}

/// Keeps the first items that have at most this size as JSON, and returns the number of the others.
pub fn keep_within<T: Serialize>(items: &mut Vec<T>, mut bytes: usize) -> u64 {
    let fits = |item: &&T| bytes.checked_sub(json_size(item).saturating_add(1)).map(|rest| bytes = rest).is_some();
    let kept = items.iter().take_while(fits).count();
    items.drain(kept..).len() as u64
}

/// An answer that is read as a `T`, and is written again exactly as it has arrived. So `--json` shows the fields of a
/// newer agent, and invents none for an older one.
#[derive(Debug)]
pub struct Verbatim<T> {
    record: T,
    json: Value,
}

impl<T> Deref for Verbatim<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.record
    }
}

impl<T: Serialize> From<T> for Verbatim<T> {
    fn from(record: T) -> Self {
        Self { json: to_json(&record), record }
    }
}

impl<T> Serialize for Verbatim<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Verbatim<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(deserializer)?;
        Ok(Self { record: T::deserialize(&json).map_err(D::Error::custom)?, json })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Record {
        second: u8,
        first: u8,
    }

    #[test]
    fn a_list_is_cut_at_the_first_item_that_does_not_fit() {
        let mut items = vec!["a", "\"\"", "long enough", "b"];
        assert_eq!((keep_within(&mut items, 15), items), (2, vec!["a", "\"\""]));
    }

    #[test]
    fn keys_are_sorted() {
        assert_eq!(to_json(Record { second: 2, first: 1 }).to_string(), r#"{"first":1,"second":2}"#);
    }

    #[test]
    fn an_answer_is_written_as_it_has_arrived() {
        let text = r#"{"first":1,"newer":true}"#;
        let answer: Verbatim<Record> = serde_json::from_str(text).unwrap();
        assert_eq!((answer.first, answer.second), (1, 0));
        assert_eq!(to_json(answer).to_string(), text);
    }
}
