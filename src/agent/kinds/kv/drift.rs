//! The difference between a key and its desired value, as text.

use std::fmt;
use std::path::PathBuf;

use mgmt_engine::resource::{ContentChange, Drift, Fault, PlannedEffect};
use mgmt_store::ValueBytes;

const SHOWN_CHARS: usize = 60;

/// The stored value and the desired one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KvDrift {
    pub(super) stored: Option<ValueBytes>,
    pub(super) desired: DesiredValue,
}

/// The desired state of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DesiredValue {
    Value(ValueBytes),
    AtLeast(i64),
    Absent,
}

impl fmt::Display for KvDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.stored {
            Some(value) => write!(f, "key is {}, ", value_text(value))?,
            None => f.write_str("key does not exist, ")?,
        }
        match &self.desired {
            DesiredValue::Value(value) => write!(f, "wanted {}", value_text(value)),
            DesiredValue::AtLeast(minimum) => write!(f, "wanted {minimum} or more"),
            DesiredValue::Absent => f.write_str("wanted no key"),
        }
    }
}

impl Drift for KvDrift {
    fn content_change(&self) -> Option<ContentChange> {
        let after = match &self.desired {
            DesiredValue::Value(value) => Some(value.to_vec()),
            DesiredValue::AtLeast(minimum) => Some(minimum.to_string().into_bytes()),
            DesiredValue::Absent => None,
        };
        Some(ContentChange { before: self.stored.as_ref().map(|value| value.to_vec()), after, hidden: false })
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        Vec::new()
    }
}

/// A value in quotes, shortened if it is long, or its size if it is binary.
fn value_text(value: &[u8]) -> String {
    match std::str::from_utf8(value) {
        Ok(text) if text.chars().count() <= SHOWN_CHARS => format!("{text:?}"),
        Ok(text) => {
            let start: String = text.chars().take(SHOWN_CHARS).collect();
            format!("{start:?}.. ({} bytes)", value.len())
        }
        Err(_) => format!("{} bytes of binary data", value.len()),
    }
}

/// Parses a value as a whole number.
pub(super) fn parse_number(value: &[u8]) -> Result<i64, Fault> {
    let number = std::str::from_utf8(value).ok().and_then(|text| text.trim().parse().ok());
    number.ok_or_else(|| {
        Fault::new(format!(
            "key is {}, which is not a whole number: it cannot be compared and is left unchanged",
            value_text(value)
        ))
    })
}
