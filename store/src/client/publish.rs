//! Publishes the exports of a host. Only the difference to the stored exports is sent. A large difference is staged in
//! pieces first, and all of it takes effect in one step.

use std::sync::Arc;

use mgmt_consensus::limits::HOST_NAME_BYTES_MAX;

use crate::client::ReplicatedStoreClient;
use crate::client::host_exports::{HostExports, PublishOutcome};
use crate::client::session::{CallDeadline, Proposer, RetryDelays, StoreCallError};
use crate::command::{CommandBody, ExportChange};
use crate::model::event::ValueBytes;
use crate::model::key::Key;
use crate::model::limits::{TXN_BYTES_MAX, TXN_OPS_MAX};
use crate::model::outcome::{Clash, CommandEffect, CommandError, Denied, Missing};
use crate::model::revision::Revision;
use crate::state::keyspace::Keyspace;

/// Maximum number of attempts. Another writer may interfere, such as an admin who removes the exports of this host.
const ATTEMPTS_MAX: u32 = 16;
/// Maximum overhead of one change, for the host name and the encoding.
const CHANGE_BYTES: usize = HOST_NAME_BYTES_MAX + 16;

/// The changes to make, and the state that they are based on.
#[derive(Debug)]
struct ExportDiff {
    /// Revision of the last change of the host's exports; zero if it has none.
    base: Revision,
    /// The changes, in pieces that fit into one command each. The last piece goes with the command that publishes.
    pieces: Vec<Vec<ExportChange>>,
}

impl<P: Proposer> ReplicatedStoreClient<P> {
    /// Replaces all exports of this host in one step. No reader sees a part of the change. Publishing an equal set adds
    /// nothing to the log and causes no event.
    ///
    /// # Errors
    /// Either the old or the new set is in force then. It is always safe to publish again.
    pub async fn publish(&self, exports: &HostExports) -> Result<PublishOutcome, StoreCallError> {
        let inner = &self.inner;
        if *exports.host() != inner.host {
            return Err(StoreCallError::Refused(CommandError::NotAllowed(Denied::Owner)));
        }
        let deadline = CallDeadline::after(&inner.proposer, inner.publish_timeout);
        let mut last_generation = inner.publishing.lock().await;
        // The generation must be higher than any that an earlier process of this host may still have in flight. That
        // process started from the id of an earlier session.
        let (mut caught_up, mut delays) = (false, RetryDelays::new());
        for attempt in 0..ATTEMPTS_MAX {
            let difference = inner.shared.read(|keyspace| diff_exports(keyspace, exports));
            if difference.pieces.is_empty() {
                // This replica may lag behind what this host published before its last restart.
                if caught_up {
                    return Ok(PublishOutcome::Unchanged);
                }
                self.catch_up(deadline).await?;
                caught_up = true;
                continue;
            }
            // The step grows with every attempt, because another process may have counted on while no revision passed.
            let generation =
                (*last_generation + (1 << attempt)).max(inner.sessions.session_id(&inner.proposer, deadline).await?);
            *last_generation = generation;
            match stage_and_publish(self, difference, generation, deadline).await {
                Ok((_, CommandEffect::Unchanged)) => return Ok(PublishOutcome::Unchanged),
                Ok((revision, _)) => return Ok(PublishOutcome::Changed(revision)),
                // Either the state is newer than what this replica has seen, or an earlier process of this host is
                // publishing. Read the state again, and continue from there.
                Err(StoreCallError::Refused(
                    CommandError::Conflict(Clash::Exports | Clash::Generation)
                    | CommandError::NotFound(Missing::Staged),
                )) => {
                    delays.wait_next(&inner.proposer, deadline).await;
                    self.catch_up(deadline).await?;
                    caught_up = true;
                }
                Err(error) => return Err(error),
            }
        }
        Err(StoreCallError::Refused(CommandError::Conflict(Clash::Exports)))
    }
}

/// Stages all pieces but the last, and publishes everything with the last one.
async fn stage_and_publish<P: Proposer>(
    client: &ReplicatedStoreClient<P>,
    difference: ExportDiff,
    generation: u64,
    deadline: CallDeadline,
) -> Result<(Revision, CommandEffect), StoreCallError> {
    let inner = &client.inner;
    let ExportDiff { base, mut pieces } = difference;
    let changes = pieces.pop().unwrap_or_default();
    let mut staged = 0;
    for piece in pieces {
        staged += u32::try_from(piece.len()).expect("a piece is bounded");
        let command = CommandBody::ExportStage { generation, changes: piece };
        inner.sessions.call(&inner.proposer, command, deadline).await?;
    }
    let command = CommandBody::ExportPublish { generation, base, staged, changes };
    inner.sessions.call(&inner.proposer, command, deadline).await
}

/// The changes that turn the stored exports into these.
fn diff_exports(keyspace: &Keyspace, exports: &HostExports) -> ExportDiff {
    let base = keyspace.manifest(exports.host()).map_or(Revision::ZERO, |(revision, _)| revision);
    let prefix = format!("x/{}/", exports.host());
    let change = |key: &Key, value| {
        let (kind, name) = key.export()?;
        Some(ExportChange { kind: kind.into(), name: name.into(), value })
    };
    let removed = keyspace.prefix(&prefix).filter(|(key, _)| !exports.items().contains_key(*key));
    let removed = removed.filter_map(|(key, _)| change(key, None));
    let is_new = |key: &Key, value: &ValueBytes| keyspace.get(key.as_str()).is_none_or(|entry| entry.value != *value);
    let written = exports.items().iter().filter(|(key, value)| is_new(key, value));
    let written = written.filter_map(|(key, value)| change(key, Some(Arc::clone(value))));
    ExportDiff { base, pieces: split_changes(removed.chain(written)) }
}

/// Cuts changes into pieces that fit into one command each.
fn split_changes(changes: impl Iterator<Item = ExportChange>) -> Vec<Vec<ExportChange>> {
    let mut pieces: Vec<Vec<ExportChange>> = Vec::new();
    let mut bytes = 0;
    for change in changes {
        let value_bytes = change.value.as_ref().map_or(0, |value| value.len());
        let change_bytes = change.kind.len() + change.name.len() + value_bytes + CHANGE_BYTES;
        let is_full = |piece: &Vec<ExportChange>| piece.len() == TXN_OPS_MAX || bytes + change_bytes > TXN_BYTES_MAX;
        match pieces.last_mut() {
            Some(piece) if !is_full(piece) => piece.push(change),
            _ => {
                pieces.push(vec![change]);
                bytes = 0;
            }
        }
        bytes += change_bytes;
    }
    pieces
}
