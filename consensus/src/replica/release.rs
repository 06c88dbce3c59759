//! What the leader does before a host goes: it counts the votes, and it releases the host from its own.
//!
//! The autopilot makes the change. This module only asks for it, and reports what is committed.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::autopilot::{CountedVoter, LeaderObservation, ReleaseProgress, VoteCount};
use crate::identity::{PeerId, RaftId};
use crate::log_store::DiskSpace;
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::platform::Platform;
use crate::replica::{Replica, ms};
use crate::wire::WireAnswer;

/// How long the voters have to answer: ten heartbeats.
const ROLL_CALL_TIMEOUT: Duration = Duration::from_secs(1);
const ROLL_CALL_POLL: Duration = Duration::from_millis(5);
/// A voter that has been silent for longer is not waited for.
const SILENCE_MS_MAX: u64 = 2_000;

impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// On the leader: takes the vote from a host, and keeps it from getting one for a while. Call it until the host is
    /// released or that is refused. Only then may the host be cut off or stopped for good.
    pub async fn release(&self, peer: PeerId) -> ReleaseProgress {
        if let Err(refusal) = self.0.releases.lock().renew(peer, self.now_ms()) {
            return ReleaseProgress::Refused(refusal.to_string());
        }
        // A deposed leader knows an old membership.
        let is_confirmed = matches!(self.read_here(ROLL_CALL_TIMEOUT).await, WireAnswer::ReadAt { .. });
        let Some(seen) = self.leader_observation().filter(|_| is_confirmed) else { return ReleaseProgress::NoQuorum };
        // A change that is under way may take its vote, or give it one.
        let is_changing = seen.change_in_flight || !seen.membership_committed;
        let may_count = |id| is_changing || id == seen.leader || seen.voter_sets.iter().any(|set| set.contains(&id));
        match seen.members.iter().any(|(id, member)| member.peer == peer && may_count(*id)) {
            true => ReleaseProgress::Demoting,
            false => ReleaseProgress::Released,
        }
    }

    /// On the leader: the voters, and which of them answer a message that is sent after this call has begun. A leader
    /// with a full disk has no count, because writes have stopped already.
    pub async fn count_votes(&self) -> Option<VoteCount> {
        if matches!(self.0.log.disk_space(), Ok(DiskSpace::None)) {
            return None;
        }
        let start_ms = self.now_ms();
        self.trigger_heartbeat().await;
        loop {
            let seen = self.leader_observation()?;
            let waited_ms = self.now_ms() - start_ms;
            // Both times are rounded down.
            let is_heard = |id: RaftId| silence_ms(&seen, id).is_some_and(|silence| silence <= waited_ms + 1);
            let is_awaited =
                |id: &RaftId| !is_heard(*id) && silence_ms(&seen, *id).is_none_or(|ms| ms <= SILENCE_MS_MAX);
            if waited_ms >= ms(ROLL_CALL_TIMEOUT) || !seen.voter_sets.iter().flatten().any(is_awaited) {
                return Some(self.vote_count(&seen, is_heard));
            }
            self.sleep(ROLL_CALL_POLL).await;
        }
    }

    fn vote_count(&self, seen: &LeaderObservation, is_heard: impl Fn(RaftId) -> bool) -> VoteCount {
        // The next leader may not have a membership that is not committed.
        let committed = self.status().committed_membership;
        let sets: BTreeSet<_> = committed.membership().get_joint_config().iter().chain(&seen.voter_sets).collect();
        let rolled_back = self.rolled_back_members();
        let voter = |id: &RaftId| CountedVoter {
            host: self.find_member(*id).map(|member| member.host).unwrap_or_default(),
            is_heard: is_heard(*id) && !rolled_back.contains(id),
        };
        VoteCount { sets: sets.into_iter().map(|set| set.iter().map(voter).collect()).collect() }
    }
}

/// The age of the last message that a member has answered; `None` if this leader has never heard it.
fn silence_ms(seen: &LeaderObservation, id: RaftId) -> Option<u64> {
    let silence = if id == seen.leader { Some(0) } else { seen.progress.get(&id).and_then(|progress| progress.ack_ms) };
    silence.or(mutant::is(Mutant::UnheardVoterCounted).then_some(0))
}
