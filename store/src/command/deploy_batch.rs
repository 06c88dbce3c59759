//! The command with which the leader writes the reports or the permits of many hosts in one log entry, and its stored
//! form.
//!
//! Every host receives every entry. So the command has changes of records instead of records: hosts that make the same
//! step of a deploy have the same change, and each of them adds only its name.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::command::codec::{BorrowedBytes, BoundedList, DecodeError};
use crate::command::record_v1::to_host;
use crate::model::event::ValueBytes;
use crate::model::host::HostName;
use crate::model::limits::TXN_OPS_MAX;
use crate::model::revision::Revision;

/// Changes of the records of one site, as the leader has decided them from its state at one revision.
///
/// Nothing is written if the key `turn` or `step` of the site has changed since. A host is left out if its report, its
/// permit or its entry in the registry has. Each batch that holds writes `step`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeployBatch {
    /// The id of the site.
    pub site: Arc<str>,
    /// The revision of that state.
    pub read_at: Revision,
    /// The new value of the key `turn`.
    pub rollout: Option<ValueBytes>,
    /// Changes of `h/HOST`, each with its hosts.
    pub reports: Vec<(ValueEdit, Vec<HostName>)>,
    /// Changes of `go/HOST`, each with its hosts.
    pub permits: Vec<(ValueEdit, Vec<HostName>)>,
}

/// Replaces a part of a value. A missing value counts as empty.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ValueEdit {
    /// The number of bytes before the part.
    pub at: u32,
    /// Its length.
    pub removed: u32,
    /// What takes its place.
    pub inserted: ValueBytes,
}

impl ValueEdit {
    /// The smallest edit that turns one value of the store into another.
    #[must_use]
    pub fn between(old: &[u8], new: &[u8]) -> Self {
        let at = old.iter().zip(new).take_while(|(old, new)| old == new).count();
        let (old, new) = (&old[at..], &new[at..]);
        let kept = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
        let short = |length: usize| u32::try_from(length).expect("the size of values is limited");
        Self { at: short(at), removed: short(old.len() - kept), inserted: new[..new.len() - kept].into() }
    }

    /// The new value; `None` if the old one is too short.
    #[must_use]
    pub fn apply(&self, old: &[u8]) -> Option<Vec<u8>> {
        let (start, rest) = old.split_at_checked(self.at as usize)?;
        Some([start, &self.inserted, rest.get(self.removed as usize..)?].concat())
    }
}

/// Never edited, as in `v1`.
#[derive(Serialize, Deserialize)]
pub(super) struct DeployBatchV1<'a> {
    #[serde(borrow)]
    site: &'a str,
    read_at: u64,
    #[serde(rename = "turn")]
    rollout: Option<BorrowedBytes<'a>>,
    reports: BoundedList<EditV1<'a>, TXN_OPS_MAX>,
    permits: BoundedList<EditV1<'a>, TXN_OPS_MAX>,
}

#[derive(Serialize, Deserialize)]
struct EditV1<'a> {
    at: u32,
    removed: u32,
    #[serde(borrow)]
    inserted: BorrowedBytes<'a>,
    hosts: BoundedList<&'a str, TXN_OPS_MAX>,
}

impl<'a> DeployBatchV1<'a> {
    pub(super) fn of(batch: &'a DeployBatch) -> Self {
        let edit = |(edit, hosts): &'a (ValueEdit, Vec<HostName>)| EditV1 {
            at: edit.at,
            removed: edit.removed,
            inserted: BorrowedBytes(&edit.inserted),
            hosts: BoundedList(hosts.iter().map(HostName::as_str).collect()),
        };
        let [reports, permits] =
            [&batch.reports, &batch.permits].map(|all| BoundedList(all.iter().map(edit).collect()));
        let rollout = batch.rollout.as_deref().map(BorrowedBytes);
        Self { site: &batch.site, read_at: batch.read_at.0, rollout, reports, permits }
    }

    pub(super) fn into_batch(self) -> Result<DeployBatch, DecodeError> {
        let edit = |EditV1 { at, removed, inserted, hosts }| {
            let hosts = hosts.0.into_iter().map(to_host).collect::<Result<_, DecodeError>>()?;
            Ok((ValueEdit { at, removed, inserted: inserted.0.into() }, hosts))
        };
        let [reports, permits] =
            [self.reports, self.permits].map(|all| all.0.into_iter().map(edit).collect::<Result<_, DecodeError>>());
        Ok(DeployBatch {
            site: self.site.into(),
            read_at: Revision(self.read_at),
            rollout: self.rollout.map(|rollout| rollout.0.into()),
            reports: reports?,
            permits: permits?,
        })
    }
}
