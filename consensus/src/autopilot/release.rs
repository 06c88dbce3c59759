//! Decides which of the hosts that the leader is asked to release gives up its vote now.
//!
//! A request is only in the memory of the leader. Its sender repeats it, so a new leader learns it, and one that
//! nobody waits for ends by itself.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::autopilot::cluster_view::ClusterView;
use crate::autopilot::leave::{LeaveRefusal, check_leave};
use crate::autopilot::policy::MastersPolicy;
use crate::identity::PeerId;

/// A host gets no vote for this long after the last request. The write that removes it has half of that.
const HOLD_MS: u64 = 20_000;
/// A refusal counts when it has lasted this long: a new leader needs two observations to trust a learner.
const REFUSAL_MS: u64 = 3_000;

/// The answer to one request for a release. Members send it to each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReleaseProgress {
    /// The host has no vote in the committed membership, and does not lead.
    Released,
    /// The leader is at work. Ask again.
    Demoting,
    /// No majority has confirmed the leader.
    #[serde(rename = "no-majority")]
    NoQuorum,
    /// The group cannot do without the host, or the sender may not ask; in words.
    Refused(String),
}

#[derive(Debug)]
struct ReleaseRequest {
    first_ms: u64,
    last_ms: u64,
    refused_since_ms: Option<u64>,
    refusal: Option<LeaveRefusal>,
}

/// The requests that this leader has.
#[derive(Debug, Default)]
pub(crate) struct ReleaseRequests(BTreeMap<PeerId, ReleaseRequest>);

impl ReleaseRequests {
    /// Records a request, or renews it. A refusal ends it.
    pub(crate) fn renew(&mut self, peer: PeerId, now_ms: u64) -> Result<(), LeaveRefusal> {
        let new = ReleaseRequest { first_ms: now_ms, last_ms: now_ms, refused_since_ms: None, refusal: None };
        let request = self.0.remove(&peer).unwrap_or(new);
        if let Some(refusal) = request.refusal {
            return Err(refusal);
        }
        self.0.insert(peer, ReleaseRequest { last_ms: now_ms, ..request });
        Ok(())
    }

    /// Marks the members that must have no vote: all learners with a request, and at most one voter, because each
    /// voter is judged as if the others stay.
    pub(crate) fn mark_draining(&mut self, view: &mut ClusterView, policy: &MastersPolicy, now_ms: u64) {
        self.0.retain(|_, request| now_ms.saturating_sub(request.last_ms) < HOLD_MS);
        let mut members: Vec<_> = view.members.iter().map(|(id, health)| (*id, health.member.peer)).collect();
        // The leader goes last, or two hosts that both go would pass the leadership back and forth.
        members.sort_by_key(|(id, _)| *id == view.leader);
        let mut has_voter = false;
        for (id, peer) in members {
            let Some(request) = self.0.get_mut(&peer) else { continue };
            if view.is_voter(id) {
                // Until then, a master that has died just before the request still looks alive.
                let is_early = now_ms.saturating_sub(request.first_ms) <= policy.alive_ack_ms_max;
                if has_voter || is_early || !request.record_check(check_leave(view, policy, id), now_ms) {
                    continue;
                }
                has_voter = true;
            }
            view.members.entry(id).and_modify(|health| health.profile.draining = true);
        }
    }
}

impl ReleaseRequest {
    /// Returns whether the demotion may go on.
    fn record_check(&mut self, check: Result<(), LeaveRefusal>, now_ms: u64) -> bool {
        let refusal = match check {
            Ok(()) | Err(LeaveRefusal::Busy(_)) => None,
            // The other hosts are attached: the last host of all does not ask.
            Err(LeaveRefusal::LastMember(host)) => Some(LeaveRefusal::OnlyMaster(host)),
            Err(refusal) => Some(refusal),
        };
        self.refused_since_ms = refusal.is_some().then(|| self.refused_since_ms.unwrap_or(now_ms));
        self.refusal = refusal.filter(|_| self.refused_since_ms.is_some_and(|since| now_ms >= since + REFUSAL_MS));
        self.refused_since_ms.is_none()
    }
}
