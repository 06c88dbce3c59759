//! Detects that this member has applied entries which the group has lost, for example because all masters were restored
//! from disk images.
//!
//! Raft guarantees that a leader has every entry that was committed in its own or an earlier term. So the member's state
//! is wrong if such a leader has committed a different entry, or confirms a read at a position before the applied one.

use std::sync::atomic::Ordering;

use openraft::async_runtime::WatchReceiver as _;

use crate::log_store::restart::FaultCause;
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::platform::Platform;
use crate::replica::{ProposeError, Replica};
use crate::types::LogId;
use crate::wire::AppendMessage;

impl<G: Platform, M: StateMachine> Replica<G, M> {
    pub(in crate::replica) fn last_applied(&self) -> Option<LogId> {
        self.0.raft.data_metrics().borrow_watched().last_applied
    }

    /// Whether the message must not reach openraft, because it would replace an entry that is already applied.
    pub(super) fn contradicts_applied_entries(&self, append: &AppendMessage) -> bool {
        let own = self.0.raft.server_metrics().borrow_watched().vote.leader_id;
        let Some(applied) = self.last_applied() else { return false };
        if append.vote.leader_id.term < own.term || mutant::is(Mutant::LostEntriesIgnored) {
            return false;
        }
        let committed = append.commit.map_or(0, |id| id.index);
        if committed < applied.index {
            self.0.is_ahead_of_leader.store(true, Ordering::Relaxed);
        }
        let mut named =
            append.prev.into_iter().chain(append.entries.iter().map(|entry| entry.log_id)).chain(append.commit);
        let Some(different) = named.find(|id| self.has_applied_another(*id, applied)) else { return false };
        if different.index <= committed {
            self.record_divergence(applied);
            return true;
        }
        // The entry is not committed. A former leader is told of the higher vote, and a current one sends it again.
        append.vote.leader_id >= own
    }

    fn has_applied_another(&self, id: LogId, applied: LogId) -> bool {
        if id.index >= applied.index {
            return id.index == applied.index && id != applied;
        }
        match self.0.log.id_at(id.index) {
            Ok(Some(own)) => own != id,
            // The entry is purged or cannot be read, but terms never decrease within a log.
            Ok(None) | Err(_) => id.leader_id > applied.leader_id,
        }
    }

    /// Checks a read that a leader of `term` or later has confirmed at `index`. `before` was applied when the read began,
    /// and the log is now applied up to `index`, which includes the leader's first entry.
    pub(in crate::replica) fn check_confirmed_read(
        &self,
        before: Option<LogId>,
        term: u64,
        index: u64,
    ) -> Result<(), ProposeError> {
        if let Some(applied) = self.last_applied()
            && (before.is_some_and(|before| before.index > index) || applied.leader_id.term < term)
            && !mutant::is(Mutant::LostEntriesIgnored)
        {
            self.record_divergence(applied);
        }
        self.0.divergence.get().map_or(Ok(()), |fault| Err(ProposeError::Stopped(fault.message.clone())))
    }

    fn record_divergence(&self, applied: LogId) {
        self.0.divergence.get_or_init(|| {
            FaultCause::Diverged.fault(format!(
                "this host has applied the log up to entry {}, but the leader lacks some of those entries; \
                 the masters were probably restored from old disk images",
                applied.index
            ))
        });
    }
}
