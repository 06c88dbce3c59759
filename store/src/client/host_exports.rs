//! The set of exports that one host publishes, with its limits.

use std::collections::BTreeMap;

use crate::model::event::ValueBytes;
use crate::model::host::HostName;
use crate::model::key::{InvalidKey, Key};
use crate::model::limits::{EXPORT_BYTES_MAX, EXPORTS_MAX, VALUE_BYTES_MAX};
use crate::model::revision::Revision;

/// The result of publishing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PublishOutcome {
    /// The exports were already equal.
    Unchanged,
    /// The new exports are in force since this revision.
    Changed(Revision),
}

/// The exports of one host. Every limit is checked before anything is sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostExports {
    host: HostName,
    items: BTreeMap<Key, ValueBytes>,
    bytes: u64,
}

/// Why something cannot be exported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidExport {
    /// The kind or name is invalid.
    #[error("{kind}[{name}]: {source}")]
    InvalidName {
        kind: String,
        name: String,
        /// Why it is invalid.
        source: InvalidKey,
    },
    /// Two exports have the same kind and name.
    #[error("{kind}[{name}]: it is exported twice")]
    Duplicate { kind: String, name: String },
    #[error("{kind}[{name}]: the export has {bytes} bytes, at most {VALUE_BYTES_MAX} are allowed")]
    TooLarge {
        kind: String,
        name: String,
        /// Its size in bytes.
        bytes: usize,
    },
    /// The host has too many exports.
    #[error("this host exports more than {EXPORTS_MAX} resources")]
    TooMany,
    /// All exports together are too large.
    #[error("the exports of this host have more than {EXPORT_BYTES_MAX} bytes")]
    TooManyBytes,
}

impl HostExports {
    /// Creates an empty set.
    #[must_use]
    pub fn new(host: HostName) -> Self {
        Self { host, items: BTreeMap::new(), bytes: 0 }
    }

    /// Adds an export.
    ///
    /// # Errors
    /// If the resource cannot be exported, alone or together with the others.
    pub fn add(&mut self, kind: &str, name: &str, value: &[u8]) -> Result<(), InvalidExport> {
        let (kind_of, name_of) = (|| kind.to_owned(), || name.to_owned());
        let key = Key::export_of(&self.host, kind, name).map_err(|source| InvalidExport::InvalidName {
            kind: kind_of(),
            name: name_of(),
            source,
        })?;
        if value.len() > VALUE_BYTES_MAX {
            return Err(InvalidExport::TooLarge { kind: kind_of(), name: name_of(), bytes: value.len() });
        }
        if self.items.contains_key(&key) {
            return Err(InvalidExport::Duplicate { kind: kind_of(), name: name_of() });
        }
        if self.items.len() == EXPORTS_MAX {
            return Err(InvalidExport::TooMany);
        }
        let bytes = (key.as_str().len() + value.len()) as u64;
        if self.bytes + bytes > EXPORT_BYTES_MAX {
            return Err(InvalidExport::TooManyBytes);
        }
        self.bytes += bytes;
        self.items.insert(key, value.into());
        Ok(())
    }

    /// The host that exports them.
    #[must_use]
    pub fn host(&self) -> &HostName {
        &self.host
    }

    /// The exported contents, by the key they are stored under.
    #[must_use]
    pub fn items(&self) -> &BTreeMap<Key, ValueBytes> {
        &self.items
    }
}
