//! A change that waits for `mgmt confirm`, and its file in `held/`.
//!
//! The released format has no field for the type of a hold. Zero bytes separate the resource, a sentence and the items, and
//! the type follows from the sentence. Only this module knows those words. They are stored on hosts and printed as
//! JSON, so do not reword them.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use crate::system::files::Durability;
use crate::system::files::state::{Damage, StateFile};

const LOCAL_ACCOUNT: &str =
    "was in a directory service. A local account would hide the real one, and may get a different ID";

/// A change that needs an operator's confirmation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldChange {
    /// The resource, as `kind[name]`.
    pub resource: String,
    pub kind: HoldKind,
    /// The paths, packages or accounts that a confirmation covers.
    pub items: BTreeSet<String>,
}

/// Why a change is held.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HoldKind {
    /// The change removes too much. The string describes the removal, such as `would remove 60 files: …`.
    Removal(String),
    /// The change creates a local account whose name used to come from a directory service, such as LDAP.
    LocalAccount,
}

impl HeldChange {
    pub fn removal(resource: &str, description: String, items: BTreeSet<String>) -> Self {
        Self { resource: resource.to_owned(), kind: HoldKind::Removal(description), items }
    }

    /// The words that follow the resource in a sentence.
    pub fn reason(&self) -> String {
        match &self.kind {
            HoldKind::Removal(text) => text.clone(),
            HoldKind::LocalAccount => LOCAL_ACCOUNT.to_owned(),
        }
    }

    /// A file in `held/`.
    pub fn file(path: PathBuf) -> StateFile<Self> {
        let on_damage = Damage::Refuse("Delete the file: the next check holds the removal again");
        StateFile::with_layout(path, 1, on_damage, Self::decode, |held, _| Ok(held.encode()))
            .durability(Durability::Atomic)
    }

    fn encode(&self) -> Vec<u8> {
        let mut fields = vec![self.resource.clone(), self.reason()];
        fields.extend(self.items.iter().cloned());
        fields.join("\0").into_bytes()
    }

    fn decode(bytes: &[u8]) -> io::Result<Self> {
        let mut fields = str::from_utf8(bytes).map_err(io::Error::other)?.split('\0');
        let resource = fields.next().ok_or(io::ErrorKind::InvalidData)?;
        let reason = fields.next().ok_or(io::ErrorKind::InvalidData)?;
        let kind = if reason == LOCAL_ACCOUNT { HoldKind::LocalAccount } else { HoldKind::Removal(reason.to_owned()) };
        Ok(Self { resource: resource.to_owned(), kind, items: fields.map(str::to_owned).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_released_record_keeps_its_type_and_its_bytes() {
        let records = [
            (
                "file[/a/]\0would remove 2 files: …\0/a/b\0/a/c",
                "file[/a/]",
                HoldKind::Removal("would remove 2 files: …".into()),
            ),
            (
                "user[ann]\0was in a directory service. A local account would hide the real one, and may get a different ID\0user ann",
                "user[ann]",
                HoldKind::LocalAccount,
            ),
        ];
        for (stored, resource, kind) in records {
            let held = HeldChange::decode(stored.as_bytes()).unwrap();
            assert_eq!(held.resource, resource);
            assert_eq!(held.kind, kind);
            assert_eq!(held.encode(), stored.as_bytes());
        }
    }
}
