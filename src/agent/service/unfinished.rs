//! The state file `unfinished`: the failed repairs of a host. `run`, `apply`, `plan` and `mgmt confirm` share it.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use mgmt_base::diagnostic::Escaped;
use mgmt_engine::failed_repairs::{
    Aftermath, DeclarationDigest, FailedRepair, FailedRepairStore, FailedRepairs, RepairChange, RepairKey,
};
use mgmt_engine::{Graph, Id};
use mgmt_host::system::files::state::{Damage, StateError, StateFile};
use serde::{Deserialize, Serialize};

use super::index::StoredId;

/// Entries stay when their resource leaves the graph, because it may return. Beyond this number the oldest go, but
/// never an unfinished one.
const ENTRIES_MAX: usize = 10_000;
const FAULT_BYTES_MAX: usize = 2000;

#[derive(Serialize, Deserialize)]
#[serde(remote = "Aftermath", rename_all = "kebab-case")]
enum StoredAftermath {
    Unchecked,
    Visible,
    Hidden,
    Accepted,
}

/// A [`FailedRepair`] on disk.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StoredFailure {
    pub resource: StoredId,
    declaration: u64,
    pub fault: String,
    #[serde(with = "StoredAftermath")]
    aftermath: Aftermath,
    owes_refreshes: bool,
}

impl StoredFailure {
    fn new((id, declaration): &RepairKey, entry: &FailedRepair) -> Self {
        Self {
            resource: StoredId(id.clone()),
            declaration: declaration.0,
            fault: entry.fault[..entry.fault.floor_char_boundary(FAULT_BYTES_MAX)].to_owned(),
            aftermath: entry.aftermath,
            owes_refreshes: entry.owes_refreshes,
        }
    }

    fn key(&self) -> RepairKey {
        (self.resource.0.clone(), DeclarationDigest(self.declaration))
    }
}

#[derive(Debug, Clone)]
pub struct UnfinishedFile {
    directory: PathBuf,
    /// A run with `noop` leaves the owed refreshes to one that can deliver them.
    pub is_read_only: bool,
}

impl UnfinishedFile {
    pub fn in_directory(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), is_read_only: false }
    }

    pub(crate) fn file(&self) -> StateFile<Vec<StoredFailure>> {
        let advice = "The file lists repairs that failed partway. Look them up with `mgmt events --since 30d`, then \
            remove the file";
        StateFile::new(self.directory.join("unfinished"), 1, Damage::Refuse(advice))
    }

    pub fn read(&self) -> Result<FailedRepairs, StateError> {
        let entry = |it: StoredFailure| {
            (it.key(), FailedRepair { fault: it.fault, aftermath: it.aftermath, owes_refreshes: it.owes_refreshes })
        };
        Ok(self.file().load()?.into_iter().flatten().map(entry).collect())
    }

    /// The failures that can be accepted: also those that a check would see, since a closed window allows none.
    pub fn unfinished(&self) -> Result<Vec<StoredFailure>, StateError> {
        Ok(self.file().load()?.into_iter().flatten().filter(|it| it.aftermath != Aftermath::Accepted).collect())
    }

    /// Lets the next right check end this failure, and send its notifications.
    pub fn accept(&self, shown: &StoredFailure) -> Result<(), StateError> {
        self.change(|entries| {
            let same = entries.iter_mut().filter(|it| it.key() == shown.key() && it.fault == shown.fault);
            same.for_each(|it| it.aftermath = Aftermath::Accepted);
        })
    }

    fn change(&self, change: impl FnOnce(&mut Vec<StoredFailure>)) -> Result<(), StateError> {
        let lock = File::open(&self.directory).and_then(|directory| directory.lock().map(|()| directory));
        let _lock = lock.map_err(|error| StateError::Io { operation: "lock", path: self.directory.clone(), error })?;
        let mut entries = self.file().load()?.unwrap_or_default();
        change(&mut entries);
        let surplus = entries.len().saturating_sub(ENTRIES_MAX);
        entries.extract_if(.., |it| !it.aftermath.doubts_check()).take(surplus).for_each(drop);
        self.file().save_if_changed(&entries)
    }
}

/// The unfinished repairs from which an edit or a new name frees a resource, each with the number of that resource.
pub(crate) fn edited_failures<'f>(
    failures: &'f FailedRepairs,
    graph: &Graph,
) -> impl Iterator<Item = (&'f Id, &'f FailedRepair, usize)> {
    failures.iter().filter(|(_, it)| it.aftermath.doubts_check()).filter_map(|((id, digest), entry)| {
        let number = match graph.number(id) {
            Some(number) => failures.get(id, graph.vertices()[number].declaration).is_none().then_some(number),
            None if *digest == DeclarationDigest::default() => None,
            None => graph.vertices().iter().position(|it| it.id.kind == id.kind && it.declaration == *digest),
        };
        Some((id, entry, number?))
    })
}

/// Warns of the resources of a new graph that an edit or a new name has freed from an unfinished repair.
pub fn warn_of_edits(failures: &FailedRepairs, graph: &Graph) {
    for (id, entry, number) in edited_failures(failures, graph).filter(|(_, entry, _)| entry.owes_refreshes) {
        tracing::warn!(
            id = graph.vertices()[number].id.to_string(),
            "an earlier declaration, {id}, failed partway ({}). Its partial result may now be mistaken for success",
            Escaped(&entry.fault)
        );
    }
}

impl FailedRepairStore for UnfinishedFile {
    fn load(&self) -> Result<FailedRepairs, String> {
        self.read().map_err(|error| error.to_string())
    }

    fn save(&self, changes: &[RepairChange]) -> bool {
        let keys: BTreeSet<_> = changes.iter().map(|(key, _)| key).collect();
        let apply = |entries: &mut Vec<StoredFailure>| {
            entries.retain(|entry| !keys.contains(&entry.key()));
            entries.extend(changes.iter().filter_map(|(key, entry)| Some(StoredFailure::new(key, entry.as_ref()?))));
        };
        let warn = |error: &StateError| tracing::error!("{error}; cannot record failed repairs for the next run");
        self.is_read_only || self.change(apply).inspect_err(warn).is_ok()
    }
}
