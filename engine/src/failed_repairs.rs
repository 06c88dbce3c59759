//! The record of failed repairs. It outlasts new graphs and restarts.
//!
//! A failed repair may have changed the host, so its notifications are owed, and its check may no longer tell the truth.
//! An entry belongs to one declaration, and counts whenever that declaration runs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use crate::id::Id;

/// Tells the declarations of one resource apart. It is stored, so it has to be the same in every release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeclarationDigest(pub u64);

/// What the first check after a failed repair has shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Aftermath {
    /// No check has answered yet.
    Unchecked,
    /// The check sees the damage. Any right check ends the failure.
    Visible,
    /// The check says "right" all the same: the resource is unfinished.
    Hidden,
    /// An operator has said that the host is right. Only the notifications are left to do.
    Accepted,
}

impl Aftermath {
    /// Whether a right check does not end the failure.
    pub const fn doubts_check(self) -> bool {
        matches!(self, Self::Unchecked | Self::Hidden)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedRepair {
    /// Why it has failed, without secrets.
    pub fault: String,
    pub aftermath: Aftermath,
    /// True until the resource has been right, under any declaration.
    pub owes_refreshes: bool,
}

impl FailedRepair {
    /// The failure of an unfinished resource, with both ways out.
    pub fn unfinished_text(&self, id: &Id) -> String {
        let quoted = id.to_string().replace('\'', r"'\''");
        format!(
            "unfinished: the last repair failed ({}), and the check cannot detect what is missing. To repeat the \
             repair, remove what it created (for a command: the `creates` path). To accept the current state: mgmt \
             confirm '{quoted}'",
            self.fault
        )
    }
}

pub type RepairKey = (Id, DeclarationDigest);
/// The new entry for a key, or its removal.
pub type RepairChange = (RepairKey, Option<FailedRepair>);

/// Stores the failed repairs of a host. Other processes change them too.
pub trait FailedRepairStore: Send + Sync {
    fn load(&self) -> Result<FailedRepairs, String>;
    /// Returns whether the changes are on stable storage. It logs why they are not.
    fn save(&self, changes: &[RepairChange]) -> bool;
}

/// The failed repairs of a host.
#[derive(Debug, Clone, Default)]
pub struct FailedRepairs {
    entries: BTreeMap<RepairKey, FailedRepair>,
    unsaved: BTreeSet<RepairKey>,
    /// Rises with every change.
    version: u64,
}

impl FromIterator<(RepairKey, FailedRepair)> for FailedRepairs {
    fn from_iter<I: IntoIterator<Item = (RepairKey, FailedRepair)>>(entries: I) -> Self {
        Self { entries: entries.into_iter().collect(), ..Self::default() }
    }
}

fn keys_of(id: &Id) -> RangeInclusive<RepairKey> {
    (id.clone(), DeclarationDigest(0))..=(id.clone(), DeclarationDigest(u64::MAX))
}

impl FailedRepairs {
    pub fn get(&self, id: &Id, declaration: DeclarationDigest) -> Option<&FailedRepair> {
        if self.entries.is_empty() { None } else { self.entries.get(&(id.clone(), declaration)) }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&RepairKey, &FailedRepair)> {
        self.entries.iter()
    }

    /// The entries of a resource, under all of its declarations.
    pub fn of(&self, id: &Id) -> impl Iterator<Item = (&RepairKey, &FailedRepair)> {
        (!self.entries.is_empty()).then(|| self.entries.range(keys_of(id))).into_iter().flatten()
    }

    pub(crate) fn set(&mut self, key: RepairKey, entry: Option<FailedRepair>) {
        if self.entries.get(&key) == entry.as_ref() {
            return;
        }
        match entry {
            Some(entry) => self.entries.insert(key.clone(), entry),
            None => self.entries.remove(&key),
        };
        self.unsaved.insert(key);
        self.version += 1;
    }

    /// Records that the resource is right under this declaration. Returns whether it has owed refreshes.
    ///
    /// What another declaration has left unfinished stays: a deploy may go back, and then bring that one again.
    pub(crate) fn settle(&mut self, id: &Id, declaration: DeclarationDigest) -> bool {
        let entries: Vec<_> = self.of(id).map(|(key, entry)| (key.clone(), entry.clone())).collect();
        let has_owed = entries.iter().any(|(_, entry)| entry.owes_refreshes);
        for (key, entry) in entries {
            let stays = key.1 != declaration && entry.aftermath.doubts_check();
            self.set(key, stays.then_some(FailedRepair { owes_refreshes: false, ..entry }));
        }
        has_owed
    }

    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    pub fn unsaved(&self) -> Vec<RepairChange> {
        self.unsaved.iter().map(|key| (key.clone(), self.entries.get(key).cloned())).collect()
    }

    pub fn mark_saved(&mut self, changes: &[RepairChange]) {
        for (key, _) in changes.iter().filter(|(key, entry)| self.entries.get(key) == entry.as_ref()) {
            self.unsaved.remove(key);
        }
    }

    /// Takes the stored entries, except where a newer one has not been saved yet.
    pub(crate) fn replace(&mut self, mut stored: Self) {
        self.unsaved().into_iter().for_each(|(key, entry)| stored.set(key, entry));
        self.entries = stored.entries;
    }
}
