//! Deletes a range that is too large for one command. No host does anything else while it applies a command, so a
//! larger one could cost an election, and would push all other changes out of the history.

use std::time::Duration;

use crate::client::session::{Proposer, StoreCallError};
use crate::client::{ReadConsistency, ReplicatedStoreClient};
use crate::command::CommandBody;
use crate::command::range_txn::RangeOp;
use crate::model::event::{KeyEntry, entry_bytes};
use crate::model::key::Key;
use crate::model::limits::{CHANGES_MAX, HISTORY_BYTES_MAX, TXN_ANSWER_BYTES_MAX};
use crate::model::outcome::CommandEffect;
use crate::model::range::{KeyRange, OpAnswer};
use crate::model::revision::Revision;
use crate::state::keyspace::Keyspace;

/// Keys of one step. Other writers may add some before it is applied.
const STEP_KEYS: usize = CHANGES_MAX / 2;
/// The size of their entries, which the history keeps for watches …
const STEP_BYTES: u64 = HISTORY_BYTES_MAX as u64 / 8;
/// … and their size if the answer has them.
const RETURNED_STEP_BYTES: u64 = TXN_ANSWER_BYTES_MAX / 2;

/// The result of all steps.
#[derive(Debug, Default)]
pub struct DeletedRange {
    /// The revision of the last step.
    pub revision: Revision,
    /// Number of deleted keys.
    pub count: u64,
    /// Their entries, if they were asked for.
    pub previous: Vec<(Key, KeyEntry)>,
}

impl<P: Proposer> ReplicatedStoreClient<P> {
    /// Deletes the keys of a range in their order, with several commands. `limit` is the time for each of them. If the
    /// future is dropped, the last keys stay.
    ///
    /// # Errors
    /// As [`ReplicatedStoreClient::call`]. After the first step it is always [`StoreCallError::Unknown`].
    pub async fn delete_in_steps(
        &self,
        mut rest: KeyRange,
        wants_previous: bool,
        limit: Duration,
    ) -> Result<DeletedRange, StoreCallError> {
        self.read(ReadConsistency::Linearizable(limit), |_| ()).await?;
        let (mut deleted, bytes) =
            (DeletedRange::default(), if wants_previous { RETURNED_STEP_BYTES } else { STEP_BYTES });
        loop {
            let range = self.local_state().read(|keyspace| first_step(keyspace, &rest, bytes));
            let next_start = range.end.clone().filter(|_| range != rest);
            let body = CommandBody::RangeTxn(RangeOp::Delete { range, wants_previous }.into());
            let (revision, effect) = match self.call_and_apply(body, limit).await {
                Err(_) if deleted.count > 0 => return Err(StoreCallError::Unknown),
                result => result?,
            };
            let CommandEffect::RangeTxn(answer) = effect else { return Err(StoreCallError::UnknownAnswer) };
            let [OpAnswer::Deleted { previous, count }] = &answer.answers[..] else {
                return Err(StoreCallError::UnknownAnswer);
            };
            (deleted.revision, deleted.count) = (revision, deleted.count + count);
            deleted.previous.extend_from_slice(previous);
            let Some(start) = next_start else { return Ok(deleted) };
            rest.start = start;
        }
    }
}

/// The beginning of a range that has at most this many bytes, or only one key.
fn first_step(keyspace: &Keyspace, range: &KeyRange, bytes_max: u64) -> KeyRange {
    let mut bytes = 0;
    let first_left = keyspace.in_range(range).enumerate().find(|(count, (key, entry))| {
        bytes += entry_bytes(key, &entry.value);
        *count == STEP_KEYS || (*count > 0 && bytes > bytes_max)
    });
    let end = first_left.and_then(|(_, (key, _))| key.name_bytes()).map(Into::into);
    KeyRange { start: range.start.clone(), end: end.or_else(|| range.end.clone()) }
}
