//! The types and causes of events. They are stored and sent as words, and a word of another release passes through.

use std::fmt;

use mgmt_engine::resource::Cause;
use serde::{Deserialize, Serialize};

macro_rules! event_kinds {
    ($($name:ident = $word:literal,)*) => {
        /// What has happened to a resource or a host.
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum EventKind {
            $(#[serde(rename = $word)] $name,)*
            /// An action of the agent or an operator, or a word of another release. It is only shown.
            #[serde(untagged)]
            Other(String),
        }

        impl EventKind {
            pub fn word(&self) -> &str {
                match self {
                    $(Self::$name => $word,)*
                    Self::Other(word) => word,
                }
            }
        }
    };
}

event_kinds! {
    Changed = "changed",
    Refreshed = "refreshed",
    WouldChange = "would-change",
    Deferred = "deferred",
    Failed = "failed",
    Retrying = "retrying",
    Crashed = "crashed",
    Held = "held",
    Recovered = "recovered",
    Contested = "contested",
    Settled = "settled",
    Refused = "refused",
    Down = "down",
    Up = "up",
    Joined = "joined",
    Removed = "removed",
    Leader = "leader",
    Clock = "clock",
    Reset = "reset",
}

impl Default for EventKind {
    fn default() -> Self {
        Self::Other(String::new())
    }
}

const COLLECTED: &str = "collected from ";

/// Why a resource was checked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum EventCause {
    Local(Cause),
    /// This host has exported it.
    Collected(String),
    Other(String),
}

impl EventCause {
    /// The words for people.
    pub fn label(&self) -> String {
        match self {
            Self::Local(Cause::First) => "first check".to_owned(),
            Self::Local(Cause::Reload) => "new graph or input".to_owned(),
            Self::Local(Cause::Refresh) => "notified".to_owned(),
            Self::Local(Cause::Tick) => "timer".to_owned(),
            other => other.to_string(),
        }
    }
}

impl fmt::Display for EventCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(cause) => cause.fmt(f),
            Self::Collected(host) => write!(f, "{COLLECTED}{host}"),
            Self::Other(word) => f.write_str(word),
        }
    }
}

impl From<String> for EventCause {
    fn from(word: String) -> Self {
        let all = [Cause::First, Cause::Reload, Cause::Drift, Cause::Refresh, Cause::Tick, Cause::Poll];
        let local = all.into_iter().find(|cause| cause.to_string() == word).map(Self::Local);
        local.or_else(|| Some(Self::Collected(word.strip_prefix(COLLECTED)?.to_owned()))).unwrap_or(Self::Other(word))
    }
}

impl From<EventCause> for String {
    fn from(cause: EventCause) -> Self {
        cause.to_string()
    }
}
