//! One line of the history, and its hash.

use std::fmt;
use std::path::{Path, PathBuf};

use mgmt_base::event_log::{EventRecord, describe_origin};
use mgmt_base::hex::hex;
use mgmt_base::time::rfc3339;
use mgmt_base::wording::{EventCause, EventKind, RecordedDrift};
use mgmt_engine::Clock;
use mgmt_host::system::watches::origins::Origin;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::service::index::IndexedResource;

/// The last field of a line. Its value covers the text before it.
const HASH_FIELD: &str = ",\"hash\":\"";
/// Longer texts are cut.
const ENTRY_TEXT_BYTES_MAX: usize = 2048;
const ENTRY_PATHS_MAX: usize = 6;

/// One line. It never has the contents of a file.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// The number of the line, from 1.
    pub seq: u64,
    /// RFC 3339 in UTC with milliseconds, so that times compare as texts.
    pub time: String,
    /// The type, as in [`EventRecord::event`], or an action of the agent or an operator.
    pub event: EventKind,
    /// The resource, or the target of a pause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
    /// The paths that the resource writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paths: Option<Vec<PathBuf>>,
    /// Why the resource was checked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<EventCause>,
    /// The file and line that declare the resource.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// The difference that was found.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<RecordedDrift>,
    /// The change that was made.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// The duration of the repair.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub took_ms: Option<f64>,
    /// The operator.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The process that caused the drift.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<Box<Origin>>,
    /// The reason or error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The number of events that this line stands for. It shows the last of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// The number of lines that could not be written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed: Option<u64>,
    /// In the first line of a file: the version of its format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format_version: Option<u64>,
    /// In the first line of a file: the hash of the line before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<String>,
    /// SHA-256 of the hash before, followed by this line up to the comma before this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
}

impl HistoryEntry {
    /// An action of the agent or an operator, at this moment.
    pub fn note(event: &str, text: impl Into<String>) -> Self {
        Self {
            time: rfc3339(Clock::wall()),
            event: EventKind::Other(event.to_owned()),
            text: Some(text.into()),
            ..Self::default()
        }
    }

    /// A path that a rollback restored.
    pub fn of_restored(path: &Path, text: impl Into<String>) -> Self {
        let (resource, paths) = (Some(path.display().to_string()), Some(vec![path.to_owned()]));
        Self { resource, paths, ..Self::note("restored", text) }
    }

    /// An event of a resource.
    pub fn of_event(event: EventRecord, indexed: Option<&IndexedResource>) -> Self {
        let EventRecord { time, resource, event, cause, drift: before, text, took_ms, origin, .. } = event;
        let (after, text) = if event == EventKind::Changed { (text, None) } else { (None, text) };
        let paths = indexed.map(|indexed| indexed.paths.to_vec()).filter(|paths| !paths.is_empty());
        let at = indexed.map(|indexed| indexed.at.to_string());
        Self {
            time,
            event,
            resource: Some(resource),
            paths,
            cause,
            at,
            before,
            after,
            took_ms,
            origin,
            text,
            ..Self::default()
        }
    }

    /// The line that follows `head`, which then becomes this line's.
    pub(super) fn into_line(mut self, head: &mut HistoryHead) -> serde_json::Result<String> {
        let limit = |text: &mut String| text.truncate(text.floor_char_boundary(ENTRY_TEXT_BYTES_MAX));
        [&mut self.resource, &mut self.after, &mut self.by, &mut self.text].into_iter().flatten().for_each(limit);
        self.before.iter_mut().for_each(|drift| drift.shorten(limit));
        self.paths.iter_mut().for_each(|paths| {
            paths.retain(|path| path.to_str().is_some_and(|text| text.len() <= 2 * ENTRY_TEXT_BYTES_MAX))
        });
        self.paths.iter_mut().for_each(|paths| paths.truncate(ENTRY_PATHS_MAX));
        self.paths.take_if(|paths| paths.is_empty());
        self.seq = head.seq.saturating_add(1);
        let mut body = serde_json::to_string(&self)?;
        body.pop();
        *head = HistoryHead { seq: self.seq, hash: chained_hash(&head.hash, &body) };
        Ok(format!("{body}{HASH_FIELD}{}\"}}\n", head.hash))
    }
}

fn chained_hash(previous: &str, body: &str) -> String {
    hex(&Sha256::new().chain_update(previous).chain_update(body).finalize())
}

/// The hash of a line, if it is right after the hash `previous`.
pub(super) fn verified_hash(previous: &str, line: &[u8]) -> Option<String> {
    let (body, rest) = str::from_utf8(line).ok()?.rsplit_once(HASH_FIELD)?;
    Some(chained_hash(previous, body)).filter(|hash| rest.trim_end().strip_suffix("\"}") == Some(hash))
}

impl fmt::Display for HistoryEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.time)?;
        self.resource.iter().try_for_each(|resource| write!(f, "{resource}: "))?;
        let origin = describe_origin(&self.event, self.origin.as_deref());
        match (&self.event, &self.before, &self.after, &self.cause) {
            (EventKind::Changed, Some(drift), Some(summary), Some(cause)) => {
                write!(f, "{}{origin}", drift.describe_repair(summary, Some(cause), None))?;
                let action = if origin.is_empty() { "" } else { "applied " };
                self.by.iter().try_for_each(|by| write!(f, "; {action}by {by}"))?;
            }
            (EventKind::WouldChange, Some(drift), _, Some(cause)) => {
                write!(f, "{} ({}){origin}", drift.describe_planned(), cause.label())?;
            }
            _ => {
                f.write_str(self.event.word())?;
                self.by.iter().try_for_each(|by| write!(f, " by {by}"))?;
                self.before.iter().try_for_each(|drift| write!(f, ": {}", drift.describe()))?;
                [&self.after, &self.text].into_iter().flatten().try_for_each(|text| write!(f, ": {text}"))?;
                self.cause.iter().try_for_each(|cause| write!(f, " ({})", cause.label()))?;
                f.write_str(&origin)?;
            }
        }
        self.count.iter().try_for_each(|count| write!(f, "; the last of {count} such events"))
    }
}

/// The number and hash of a line, written `SEQ:HASH`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryHead {
    /// The number.
    pub seq: u64,
    pub hash: String,
}

impl fmt::Display for HistoryHead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.seq, self.hash)
    }
}

impl std::str::FromStr for HistoryHead {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim().split_once(':').map(|(seq, hash)| (seq.parse(), hash)) {
            Some((Ok(seq), hash)) if hash.len() == 64 && hash.bytes().all(|digit| digit.is_ascii_hexdigit()) => {
                Ok(Self { seq, hash: hash.to_ascii_lowercase() })
            }
            _ => Err("expected SEQ:HASH with 64 digits, as in the log line `history head`"),
        }
    }
}
