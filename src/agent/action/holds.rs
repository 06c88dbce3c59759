//! What waits for `mgmt confirm`: held removals, unfinished repairs, objects that were recreated without their data,
//! failed jobs, and revoked access that a rollback restored.

use std::collections::BTreeSet;
use std::path::Path;

use mgmt_base::failure::Failure;
use mgmt_base::json::{json_size, keep_within, to_json};
use mgmt_host::safety::data_records::{DataRecord, DataRecords};
use mgmt_host::safety::failed_jobs::{FailedJob, FailedJobs};
use mgmt_host::safety::held_change::{HeldChange, HoldKind};
use mgmt_host::safety::removals::RemovalGuard;
use mgmt_host::system::paths::RealPaths;
use mgmt_resources::remnants::administrators::grants::{Right, describe};
use serde::{Deserialize, Serialize};

use super::host::ActionHost;
use crate::content_hash::ContentHash;
use crate::restored_access::{RestoredAccess, item_of};
use crate::service::history::entry::HistoryEntry;
use crate::service::selector::ResourceSelector;
use crate::service::unfinished::{StoredFailure, UnfinishedFile};

/// For a request that matches no hold.
pub const NOTHING_TO_ACCEPT: &str = "nothing to confirm: no held removal matches, and no unfinished or recreated \
    resource was specified; `mgmt status` lists them";

/// One thing that waits for confirmation.
#[derive(Debug, Clone, PartialEq)]
pub enum Hold {
    Change(HeldChange),
    Unfinished(StoredFailure),
    DataLoss(DataRecord),
    FailedJob(FailedJob),
    RestoredAccess { account: String, rights: BTreeSet<Right> },
}

/// A hold as an operator sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HoldRecord {
    pub resource: String,
    /// What follows the resource in a sentence.
    pub reason: String,
    /// The paths, packages or changes.
    pub items: Vec<String>,
    /// The number of items for which the answer has no room. A confirmation covers them too.
    pub more_items: u64,
    /// Stands for the host and the whole hold in a signed command. `None` if the hold cannot be accepted.
    pub digest: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HoldList {
    pub holds: Vec<HoldRecord>,
    /// The number of holds for which the answer has no room.
    pub unlisted: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AcceptedHolds {
    pub digests: Vec<String>,
}

impl HoldRecord {
    /// Not escaped.
    pub fn lines(&self) -> Vec<String> {
        let items = self.items.iter().map(|item| format!("- {item}"));
        let more = (self.more_items > 0).then(|| format!("- and {} more", self.more_items));
        items.chain(more).chain([format!("{} {}", self.resource, self.reason)]).collect()
    }
}

impl Hold {
    /// The holds of the resources that `targets` select, or of all if there is no target.
    pub fn find(host: &impl ActionHost, targets: &[ResourceSelector]) -> Result<Vec<Self>, Failure> {
        let index = host.index()?;
        let selectors = if targets.is_empty() { &[ResourceSelector::Everything] } else { targets };
        let selected = selectors.iter().flat_map(|target| target.select(&index));
        let names: BTreeSet<_> = selected.map(|resource| resource.id.0.to_string()).collect();
        let mut held = all_held(host.directory())?;
        held.retain(|held| match held.kind {
            HoldKind::Removal(_) => names.contains(&held.resource),
            // It needs a target, so that confirming a removal during an outage creates no account.
            HoldKind::LocalAccount => !targets.is_empty() && names.contains(&held.resource),
        });
        // An unfinished repair needs a target, so that confirming a removal does not cover half a migration.
        let mut unfinished = if targets.is_empty() {
            Vec::new()
        } else {
            UnfinishedFile::in_directory(host.directory()).unfinished()?
        };
        // After a rollback, the resource is in no graph.
        let is_selected = |name: &str| {
            names.contains(name) || targets.iter().any(|target| target.names(name, &[], &mut RealPaths::default()))
        };
        unfinished.retain(|failure| is_selected(&failure.resource.0.to_string()));
        // A loss needs a target too, so that confirming something else never dismisses it.
        let mut losses = if targets.is_empty() { Vec::new() } else { data_records(host.directory())? };
        losses.retain(|record| record.missing_at.is_some() && is_selected(&record.resource));
        let holds = unfinished.into_iter().map(Self::Unfinished).chain(losses.into_iter().map(Self::DataLoss));
        // So do a failed job and restored access.
        let mut jobs = if targets.is_empty() { Vec::new() } else { failed_jobs(host.directory())? };
        jobs.retain(|job| !job.is_confirmed && names.contains(&job.resource));
        let holds = holds.chain(jobs.into_iter().map(Self::FailedJob));
        let mut restored = RestoredAccess::in_directory(host.directory()).load()?;
        restored.retain(|account, _| !targets.is_empty() && is_selected(&item_of(account)));
        let holds = holds.chain(restored.into_iter().map(|(account, rights)| Self::RestoredAccess { account, rights }));
        Ok(holds.chain(held.into_iter().map(Self::Change)).collect())
    }

    pub fn resource(&self) -> String {
        match self {
            Self::Change(held) => held.resource.clone(),
            Self::Unfinished(failure) => failure.resource.0.to_string(),
            Self::DataLoss(record) => record.resource.clone(),
            Self::FailedJob(job) => job.resource.clone(),
            Self::RestoredAccess { account, .. } => item_of(account),
        }
    }

    pub fn record(&self, host: &str) -> HoldRecord {
        let (reason, whole) = match self {
            Self::Change(held) => (held.reason(), to_json((&held.resource, held.reason(), &held.items))),
            Self::Unfinished(failure) => (format!("failed: {}", failure.fault), to_json(failure)),
            Self::DataLoss(record) => (record.loss().unwrap_or_default(), to_json(record)),
            Self::FailedJob(job) => (job.description(), to_json((&job.unit, &job.outcome))),
            Self::RestoredAccess { account, rights } => {
                let reason = format!("regained revoked access in a rollback: {}", describe(account, rights));
                (reason, to_json((account, rights)))
            }
        };
        let items = if let Self::Change(held) = self { held.items.iter().cloned().collect() } else { Vec::new() };
        let digest = format!("{:.24}", ContentHash::of(to_json((host, whole)).to_string()));
        HoldRecord { resource: self.resource(), reason, items, more_items: 0, digest: Some(digest) }
    }

    /// Stores the confirmation. It takes effect when the agent reads it.
    pub fn accept(&self, host: &impl ActionHost, operator: &str) -> Result<(), Failure> {
        let directory = host.directory();
        let text = match self {
            Self::Change(held) => {
                let result = RemovalGuard::in_directory(directory).accept(held);
                result.map_err(|error| Failure::path("save the confirmation in", directory, &error))?;
                held.reason()
            }
            Self::Unfinished(failure) => {
                UnfinishedFile::in_directory(directory).accept(failure)?;
                format!("marked as done after: {}", failure.fault)
            }
            Self::DataLoss(record) => {
                DataRecords::in_directory(directory).confirm(record)?;
                record.loss().unwrap_or_default()
            }
            Self::FailedJob(job) => {
                FailedJobs::in_directory(directory).confirm(job)?;
                job.description()
            }
            Self::RestoredAccess { account, rights } => {
                RestoredAccess::in_directory(directory).confirm(account)?;
                format!("keeps the access that a rollback restored: {}", describe(account, rights))
            }
        };
        let note = HistoryEntry::note("accepted", text);
        host.add_to_history(vec![HistoryEntry {
            resource: Some(self.resource()),
            by: Some(operator.to_owned()),
            ..note
        }])
    }
}

/// The held changes of the resources with these names.
pub fn held_changes(directory: &Path, names: &BTreeSet<String>) -> Result<Vec<HeldChange>, Failure> {
    Ok(all_held(directory)?.into_iter().filter(|held| names.contains(&held.resource)).collect())
}

fn all_held(directory: &Path) -> Result<Vec<HeldChange>, Failure> {
    let held = RemovalGuard::in_directory(directory).held();
    held.map_err(|error| Failure::path("read the held removals in", directory, &error))
}

fn data_records(directory: &Path) -> Result<Vec<DataRecord>, Failure> {
    let records = DataRecords::in_directory(directory).all();
    records.map_err(|error| Failure::path("read the records of databases in", directory, &error))
}

fn failed_jobs(directory: &Path) -> Result<Vec<FailedJob>, Failure> {
    let jobs = FailedJobs::in_directory(directory).all();
    jobs.map_err(|error| Failure::path("read the failed jobs in", directory, &error))
}

pub(super) fn list(host: &impl ActionHost, targets: &[ResourceSelector]) -> Result<HoldList, Failure> {
    let records = Hold::find(host, targets)?.iter().map(|hold| hold.record(host.name())).collect();
    Ok(list_within(records, host.list_bytes_max()))
}

/// One long hold must not push the others out, so the items of each get an equal share of half the room.
fn list_within(mut holds: Vec<HoldRecord>, bytes_max: usize) -> HoldList {
    /// With less, a hold would show too few items to judge it. The remaining holds wait for the next run.
    const SHARE_BYTES_MIN: usize = 1 << 10;
    if json_size(&holds) >= bytes_max {
        let share = (bytes_max / 2 / holds.len().max(1)).max(SHARE_BYTES_MIN);
        holds.iter_mut().for_each(|hold| hold.more_items = keep_within(&mut hold.items, share));
    }
    let unlisted = keep_within(&mut holds, bytes_max);
    HoldList { holds, unlisted }
}

pub(super) fn accept_shown(
    host: &impl ActionHost,
    targets: &[ResourceSelector],
    shown: &[String],
    operator: &str,
) -> Result<AcceptedHolds, Failure> {
    let mut digests = Vec::new();
    let result = Hold::find(host, targets)?.iter().try_for_each(|hold| {
        match hold.record(host.name()).digest.filter(|digest| shown.contains(digest)) {
            Some(digest) => hold.accept(host, operator).map(|()| digests.push(digest)),
            None => Ok(()),
        }
    });
    // Those that were stored before a failure count.
    host.reread_decisions()?;
    result.map(|()| AcceptedHolds { digests })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn removal(resource: &str, count: usize) -> Hold {
        let items = (0..count).map(|number| format!("/srv/{number:0>50}")).collect();
        Hold::Change(HeldChange::removal(resource, "would remove files".to_owned(), items))
    }

    #[test]
    fn a_digest_stands_for_the_host_and_all_items() {
        let digest = |count, host| removal("file[a]", count).record(host).digest.unwrap();
        assert_eq!(digest(30, "web1"), digest(30, "web1"));
        assert_ne!(digest(30, "web1"), digest(31, "web1"));
        assert_ne!(digest(30, "web1"), digest(30, "web2"));
    }

    #[test]
    fn a_long_list_counts_what_it_leaves_out() {
        const ROOM: usize = 8 << 10;
        let list = |counts: &[usize]| {
            let list = list_within(counts.iter().map(|count| removal("file[a]", *count).record("a")).collect(), ROOM);
            assert!(json_size(&list.holds) <= ROOM + 1);
            let sizes: Vec<_> = list.holds.iter().map(|hold| (hold.items.len(), hold.more_items)).collect();
            (sizes, list.unlisted)
        };
        assert_eq!(list(&[100, 2]), (vec![(100, 0), (2, 0)], 0));
        assert_eq!(list(&[10_000, 2]), (vec![(35, 9965), (2, 0)], 0));
        assert_eq!(list(&[100; 20]), (vec![(17, 83); 7], 13));
    }
}
