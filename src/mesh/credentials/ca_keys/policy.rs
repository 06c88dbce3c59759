//! Decides which members may send and get the CA key, and whether this host needs it. No clock, disk or network.

use std::time::Duration;

use mgmt_consensus::replica::ReplicaStatus;
use mgmt_consensus::types::RaftMember;

use crate::messages::ca::CaRequest;

/// What is known of the sender of a CA request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CaRequesterRights {
    /// It votes in the current membership.
    votes: bool,
    /// It votes in the committed membership, which only another membership change can revoke.
    votes_committed: bool,
}

impl CaRequesterRights {
    pub(super) fn of(status: &ReplicaStatus, member: &RaftMember) -> Self {
        let votes = |membership: &mgmt_consensus::types::StoredMembership| {
            let membership = membership.membership();
            membership.voter_ids().any(|id| membership.get_node(&id) == Some(member))
        };
        Self { votes: votes(&status.membership), votes_committed: votes(&status.committed_membership) }
    }

    #[cfg(test)]
    pub(super) fn new(votes: bool, votes_committed: bool) -> Self {
        Self { votes, votes_committed }
    }
}

/// Whether the sender may make this request.
pub(super) fn check_ca_request(sender: &CaRequesterRights, request: &CaRequest) -> Result<(), String> {
    match request {
        // The transport has authenticated the sender, and the registry is checked later. That is enough.
        CaRequest::Renew { .. } | CaRequest::Authorities => Ok(()),
        // The role is checked later, against the registry.
        CaRequest::Rotate => Ok(()),
        CaRequest::Authority { .. } | CaRequest::Refresh | CaRequest::GrantAdmin { .. } if sender.votes => Ok(()),
        CaRequest::Refresh | CaRequest::GrantAdmin { .. } => Err("only a master may make this request".to_owned()),
        CaRequest::Authority { .. } => Err("only a master may send the CA key".to_owned()),
        CaRequest::Fetch if sender.votes && sender.votes_committed => Ok(()),
        CaRequest::Fetch => Err("only a master may get the CA key".to_owned()),
    }
}

/// What to do with the CA key on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyAction {
    Nothing,
    /// Get it from another master.
    Fetch,
    Delete,
}

/// Decides when the CA key is no longer needed.
#[derive(Debug)]
pub(super) struct KeyNeedTracker {
    idle_max: Duration,
    idle_since_ms: Option<u64>,
}

impl KeyNeedTracker {
    pub(super) fn new(idle_max: Duration) -> Self {
        Self { idle_max, idle_since_ms: None }
    }

    /// Decides from whether this host votes and whether it has the key.
    pub(super) fn next_action(&mut self, is_voter: bool, has_key: bool, now_ms: u64) -> KeyAction {
        if is_voter || !has_key {
            self.idle_since_ms = None;
            return if is_voter && !has_key { KeyAction::Fetch } else { KeyAction::Nothing };
        }
        let since = *self.idle_since_ms.get_or_insert(now_ms);
        if Duration::from_millis(now_ms.saturating_sub(since)) >= self.idle_max {
            KeyAction::Delete
        } else {
            KeyAction::Nothing
        }
    }
}
