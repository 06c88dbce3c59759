//! The answers about keys and locks. The names of the fields are the keys that `--json` prints.

use serde::{Deserialize, Serialize};

use crate::hex::{hex, unhex};

/// A key, by the name that people use. A list without values has only this name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyRecord {
    pub key: String,
    /// The key is no text, or has control characters. `key` has `\xNN` for each such byte, and for each backslash.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub binary: bool,
    /// Absent for a key that does not exist.
    #[serde(flatten)]
    pub history: Option<KeyHistory>,
    /// A value that is valid UTF-8. `Some(None)` is written as null, for a key that does not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Option<String>>,
    /// Any other value, with two hexadecimal digits a byte.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_hex: Option<String>,
}

impl KeyRecord {
    /// A key with a value, in the form that fits it.
    pub fn with_value(key: &str, value: &[u8]) -> Self {
        let name = Self { key: key.to_owned(), ..Self::default() };
        match str::from_utf8(value) {
            Ok(text) => Self { value: Some(Some(text.to_owned())), ..name },
            Err(_) => Self { value_hex: Some(hex(value)), ..name },
        }
    }

    /// The value, in whichever form it has arrived.
    pub fn bytes(&self) -> Option<Vec<u8>> {
        self.value.clone().flatten().map(String::into_bytes).or_else(|| unhex(self.value_hex.as_ref()?))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyHistory {
    pub create_revision: u64,
    pub modify_revision: u64,
    pub version: u64,
    pub lease: Option<u64>,
}

/// The state of the store from which an answer was read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadPosition {
    pub revision: u64,
    /// How old it may be; `None` if no leader was reached yet.
    pub age_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyReading {
    #[serde(flatten)]
    pub record: KeyRecord,
    #[serde(flatten)]
    pub position: ReadPosition,
}

/// One line of a list. All its lines have the same position.
#[derive(Debug, Serialize, Deserialize)]
pub struct KeyPage<K> {
    #[serde(flatten)]
    pub position: Option<ReadPosition>,
    pub keys: Vec<K>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyWritten {
    pub key: String,
    pub revision: u64,
    pub lease: Option<u64>,
    /// The time of the lease as it was granted.
    pub ttl_s: Option<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeysDeleted {
    pub revision: u64,
    pub deleted: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub enum WatchLine {
    /// All changes up to this revision have been sent.
    Mark {
        revision: u64,
        /// The host has no contact with a majority, so later changes may exist. A mark without it ends that state.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        cut_off: bool,
    },
    Put {
        revision: u64,
        #[serde(flatten)]
        record: KeyRecord,
    },
    Delete {
        revision: u64,
        key: String,
    },
    /// An event of a newer agent.
    #[serde(other)]
    Unknown,
}

/// A line of the answer to a lock. The first one grants it, and each later one renews it or ends it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LockLine {
    /// Greater for each later holder.
    pub fence: u64,
    /// When the command has to get SIGTERM and SIGKILL, in milliseconds of `CLOCK_MONOTONIC`.
    pub deadlines_ms: Option<(u64, u64)>,
    /// Why the command has to stop now.
    pub lost: Option<String>,
    /// Always true. Without it, `mgmt lock` of 0.4.0 takes `cluster/x` and `x` for two locks.
    pub has_all_spellings: bool,
}

/// All locks that are held.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LockList {
    #[serde(flatten)]
    pub position: ReadPosition,
    pub locks: Vec<ListedLock>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedLock {
    pub name: String,
    /// How many may hold it at once.
    pub count: u32,
    pub holders: Vec<ListedClaim>,
    /// In the order in which they get it.
    pub waiters: Vec<ListedClaim>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedClaim {
    pub host: String,
    /// The time of its lease; 0 for a turn to reboot, which has none.
    pub ttl_s: u32,
    /// `None` for a waiter.
    pub fence: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LockBroken {
    /// The hosts that hold it no longer.
    pub hosts: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::to_json;

    #[test]
    fn a_missing_value_is_null_and_one_that_was_not_asked_for_is_absent() {
        let name = KeyRecord { key: "a".to_owned(), ..KeyRecord::default() };
        assert_eq!(to_json(&name).to_string(), r#"{"key":"a"}"#);
        let missing = KeyReading { record: KeyRecord { value: Some(None), ..name }, position: ReadPosition::default() };
        assert_eq!(to_json(missing).to_string(), r#"{"age_ms":null,"key":"a","revision":0,"value":null}"#);
    }

    #[test]
    fn lines_of_a_watch_keep_their_form() {
        for text in [
            r#"{"event":"mark","revision":3}"#,
            r#"{"event":"delete","key":"a","revision":3}"#,
            r#"{"create_revision":1,"event":"put","key":"a","lease":null,"modify_revision":3,"revision":3,"value":"x","version":2}"#,
            r#"{"create_revision":1,"event":"put","key":"a","lease":7,"modify_revision":3,"revision":3,"value_hex":"ff","version":2}"#,
        ] {
            assert_eq!(to_json(serde_json::from_str::<WatchLine>(text).unwrap()).to_string(), text);
        }
        assert_eq!(serde_json::from_str::<WatchLine>(r#"{"event":"new","revision":3}"#).unwrap(), WatchLine::Unknown);
    }
}
