//! A change that waits for `mgmt confirm`, and its file in `held/`.
//!
//! The released format has no field for the type of a hold. Zero bytes separate a name, a sentence and the items, and
//! the type follows from how the name and the sentence start. Only this module knows those words. They are stored on
//! hosts and printed as JSON, so do not reword them.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use crate::system::files::Durability;
use crate::system::files::state::{Damage, StateFile};

const UPGRADE_NAME_PREFIX: &str = "the upgrade of ";
const LOCAL_ACCOUNT: &str =
    "was in a directory service. A local account would hide the real one, and may get a different ID";
const FIXED_RULE: &str = "has found a difference that the earlier release left alone";
const GRAPH_ERROR_PREFIX: &str = "needs an edit of the graph, which has an error now: ";

/// A change that needs an operator's confirmation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldChange {
    /// The resource, as `kind[name]`, or the graph if an upgrade holds a whole graph.
    pub subject: String,
    pub kind: HoldKind,
    /// The paths, packages, accounts or differences that a confirmation covers.
    pub items: BTreeSet<String>,
}

/// Why a change is held.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HoldKind {
    /// The change removes too much. The string describes the removal, such as `would remove 60 files: …`.
    Removal(String),
    /// The change creates a local account whose name used to come from a directory service, such as LDAP.
    LocalAccount,
    /// Only an upgrade of mgmt causes the change. All such holds are confirmed together, because their resources may
    /// depend on each other.
    Upgrade(UpgradeCause),
    /// After an upgrade, the graph has this error. The graph must be edited; the hold cannot be confirmed.
    UpgradeWithError(String),
}

/// What an upgrade of mgmt changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpgradeCause {
    /// A kind now detects drift that the earlier release ignored.
    FixedRule,
    /// The graph language gives a different result, as the string describes.
    Language(String),
}

/// The name under which an upgrade holds a resource or a graph. It differs from the name of the same resource's removal.
pub fn upgrade_hold_name(subject: impl std::fmt::Display) -> String {
    format!("{UPGRADE_NAME_PREFIX}{subject}")
}

impl HeldChange {
    pub fn removal(resource: &str, description: String, items: BTreeSet<String>) -> Self {
        Self { subject: resource.to_owned(), kind: HoldKind::Removal(description), items }
    }

    /// The name that identifies the hold in `held/` and in JSON.
    pub fn name(&self) -> String {
        match self.kind {
            HoldKind::Removal(_) | HoldKind::LocalAccount => self.subject.clone(),
            HoldKind::Upgrade(_) | HoldKind::UpgradeWithError(_) => upgrade_hold_name(&self.subject),
        }
    }

    /// The words that follow the [name](Self::name) in a sentence.
    pub fn reason(&self) -> String {
        match &self.kind {
            HoldKind::Removal(text) | HoldKind::Upgrade(UpgradeCause::Language(text)) => text.clone(),
            HoldKind::LocalAccount => LOCAL_ACCOUNT.to_owned(),
            HoldKind::Upgrade(UpgradeCause::FixedRule) => FIXED_RULE.to_owned(),
            HoldKind::UpgradeWithError(error) => format!("{GRAPH_ERROR_PREFIX}{error}"),
        }
    }

    /// Whether the hold concerns one of these resources. A graph's hold lists each resource as `KIND[NAME] at PLACE…`.
    pub fn concerns(&self, resources: &BTreeSet<String>) -> bool {
        if resources.contains(&self.subject) {
            return true;
        }
        if matches!(self.kind, HoldKind::Removal(_)) {
            return false;
        }
        self.items.iter().any(|item| item.match_indices("] at ").any(|(end, _)| resources.contains(&item[..=end])))
    }

    /// A file in `held/`.
    pub fn file(path: PathBuf) -> StateFile<Self> {
        let on_damage = Damage::Refuse("Delete the file: the next check holds the removal again");
        StateFile::with_layout(path, 1, on_damage, Self::decode, |held, _| Ok(held.encode()))
            .durability(Durability::Atomic)
    }

    fn encode(&self) -> Vec<u8> {
        let mut fields = vec![self.name(), self.reason()];
        fields.extend(self.items.iter().cloned());
        fields.join("\0").into_bytes()
    }

    fn decode(bytes: &[u8]) -> io::Result<Self> {
        let mut fields = str::from_utf8(bytes).map_err(io::Error::other)?.split('\0');
        let name = fields.next().ok_or(io::ErrorKind::InvalidData)?;
        let reason = fields.next().ok_or(io::ErrorKind::InvalidData)?;
        let (subject, kind) = match name.strip_prefix(UPGRADE_NAME_PREFIX) {
            Some(subject) if let Some(error) = reason.strip_prefix(GRAPH_ERROR_PREFIX) => {
                (subject, HoldKind::UpgradeWithError(error.to_owned()))
            }
            Some(subject) if reason == FIXED_RULE => (subject, HoldKind::Upgrade(UpgradeCause::FixedRule)),
            Some(subject) => (subject, HoldKind::Upgrade(UpgradeCause::Language(reason.to_owned()))),
            None if reason == LOCAL_ACCOUNT => (name, HoldKind::LocalAccount),
            None => (name, HoldKind::Removal(reason.to_owned())),
        };
        Ok(Self { subject: subject.to_owned(), kind, items: fields.map(str::to_owned).collect() })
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
            (
                "the upgrade of pkg[vim]\0has found a difference that the earlier release left alone\0is held",
                "pkg[vim]",
                HoldKind::Upgrade(UpgradeCause::FixedRule),
            ),
            (
                "the upgrade of site\0changed how these resources are interpreted\0file[/a] at site.yaml:3",
                "site",
                HoldKind::Upgrade(UpgradeCause::Language("changed how these resources are interpreted".into())),
            ),
            (
                "the upgrade of site\0needs an edit of the graph, which has an error now: no value\0file[/a] at site.yaml:3",
                "site",
                HoldKind::UpgradeWithError("no value".into()),
            ),
        ];
        for (stored, subject, kind) in records {
            let held = HeldChange::decode(stored.as_bytes()).unwrap();
            assert_eq!(held.subject, subject);
            assert_eq!(held.kind, kind);
            assert_eq!(held.encode(), stored.as_bytes());
        }
    }
}
