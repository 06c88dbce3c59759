//! Puppet's values as JSON: where a catalog starts, and values that are more than plain data.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value, json};

/// The keys of a value with a type of its own, such as `Binary`.
pub(super) const TYPE_KEY: &str = "__ptype";
/// See [`TYPE_KEY`].
pub(super) const VALUE_KEY: &str = "__pvalue";

/// Most lines that are tried as the start of a catalog.
const STARTS_MAX: usize = 16;

/// The ends of a text that begin with a line such as a JSON object has. Puppet prints notices before a catalog.
pub(super) fn json_starts(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let after_newlines = text.windows(2).enumerate().filter(|(_, pair)| pair == b"\n{").map(|(index, _)| index + 1);
    let starts = text.trim_ascii_start().starts_with(b"{").then_some(0).into_iter().chain(after_newlines);
    starts.map(|start| &text[start..]).take(STARTS_MAX)
}

/// A value whose hashes keep their order, on which templates rely. A [`Map`] sorts its keys, so a hash with another order
/// becomes the list of keys and values that Puppet also reads.
#[derive(Debug)]
pub(super) struct OrderedValue(pub Value);

impl<'de> Deserialize<'de> for OrderedValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(OrderKeeper).map(Self)
    }
}

struct OrderKeeper;

impl<'de> Visitor<'de> for OrderKeeper {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| items.next_element().transpose())
            .map(|item| item.map(|OrderedValue(value)| value))
            .collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut entries: Vec<(String, Value)> = Vec::new();
        while let Some((key, OrderedValue(value))) = map.next_entry()? {
            entries.push((key, value));
        }
        if entries.is_sorted_by_key(|(key, _)| key) || entries.iter().any(|(key, _)| key == TYPE_KEY) {
            return Ok(text_if_possible(Value::from_iter(entries)));
        }
        let pairs: Vec<_> = entries.into_iter().flat_map(|(key, value)| [key.into(), value]).collect();
        Ok(json!({TYPE_KEY: "Hash", VALUE_KEY: pairs}))
    }
}

/// Ruby marks many facts as binary, and so all texts that are made from them.
fn text_if_possible(value: Value) -> Value {
    let bytes = value[VALUE_KEY].as_str().filter(|_| rich_type(&value) == Some("Binary")).and_then(decode_base64);
    bytes.and_then(|bytes| String::from_utf8(bytes).ok()).map_or(value, Value::String)
}

/// The name of the type of a value that is more than plain data.
pub(super) fn rich_type(value: &Value) -> Option<&str> {
    value.get(TYPE_KEY).map(|name| name.as_str().unwrap_or("Object"))
}

/// Whether a value, or any part of it, passes a test.
pub(super) fn any_part(value: &Value, test: &impl Fn(&Value) -> bool) -> bool {
    test(value)
        || match value {
            Value::Array(items) => items.iter().any(|item| any_part(item, test)),
            Value::Object(entries) => entries.values().any(|entry| any_part(entry, test)),
            _ => false,
        }
}

/// Whether a part of a value has this type.
pub(super) fn contains_type(value: &Value, name: &str) -> bool {
    any_part(value, &|part| rich_type(part) == Some(name))
}

/// A value that Puppet never shows.
pub(super) fn sensitive(value: &Value) -> Value {
    json!({TYPE_KEY: "Sensitive", VALUE_KEY: value})
}

/// Contents as a file takes them: the text, and its encoding unless it is plain.
pub(super) fn encode_contents(bytes: Vec<u8>) -> (String, Option<&'static str>) {
    match String::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => (text, None),
        Ok(text) => (STANDARD.encode(text), Some("base64")),
        Err(error) => (STANDARD.encode(error.as_bytes()), Some("base64")),
    }
}

/// The reverse of [`encode_contents`] with an encoding.
pub(super) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text.split_whitespace().collect::<String>()).ok()
}

/// A value as a parameter of the kind `puppet` has it: JSON, or a text as it is if it cannot be taken for JSON.
pub(super) fn to_parameter(value: &Value) -> String {
    match value {
        Value::String(text) if serde_json::from_str::<Value>(text).is_err() => text.clone(),
        other => other.to_string(),
    }
}

/// The reverse of [`to_parameter`], for all parameters of a resource.
pub(super) fn from_parameters(texts: impl IntoIterator<Item = (String, String)>) -> Map<String, Value> {
    let read = |text: String| serde_json::from_str(&text).map_or(Value::String(text), |OrderedValue(value)| value);
    texts.into_iter().map(|(name, text)| (name, read(text))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_keep_their_types() {
        let values = json!(["present", "true", true, "12", 12, "", "\"quoted\"", "[a]", ["a"], {"k": null}, " 1"]);
        for value in values.as_array().unwrap() {
            assert_eq!(&from_parameters([("p".to_owned(), to_parameter(value))])["p"], value);
        }
        assert_eq!(to_parameter(&json!("present")), "present");
    }

    #[test]
    fn only_bytes_that_are_no_text_stay_binary() {
        let read =
            |base64| serde_json::from_value::<OrderedValue>(json!({TYPE_KEY: "Binary", VALUE_KEY: base64})).unwrap().0;
        assert_eq!((read("dGV4dA=="), rich_type(&read("AAH/"))), (json!("text"), Some("Binary")));
    }

    #[test]
    fn hashes_keep_their_order() {
        let read = from_parameters([("p".to_owned(), r#"[{"b": 1, "a": {"x": 2, "y": 3}}]"#.to_owned())]);
        assert_eq!(read["p"], json!([{TYPE_KEY: "Hash", VALUE_KEY: ["b", 1, "a", {"x": 2, "y": 3}]}]));
    }
}
