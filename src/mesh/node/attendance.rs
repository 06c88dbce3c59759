//! On the leader: which attached hosts run. Their polls never enter the log; only an absence does, so that it outlasts
//! this leader.

use std::collections::BTreeMap;
use std::time::Duration;

use mgmt_base::time::unix_ms;
use mgmt_consensus::PeerId;
use mgmt_consensus::participant::AttachedHost;
use mgmt_consensus::transport::{Lane, Transport as _};
use mgmt_store::model::record::PeerAbsence;
use mgmt_store::{CommandBody, HostName};
use tokio::task::JoinSet;

use crate::members::member_health::{DOWN_MS, UP_MS};
use crate::messages::leader::LeaderMemberView;
use crate::node::Node;
use crate::replica::{StoreGroupReplica, attached_hosts};

/// After this absence, a host no longer limits the feature level.
const AWAY_MS: u64 = 7 * 86_400_000;
/// A host that is silent for this long is called, and then again at the same interval. All masters may have new addresses.
const CALL_AFTER_MS: u64 = 30_000;
/// Hosts that are called in one check.
const CALLS_MAX: usize = 20;
/// Absences that are written in one check.
const WRITES_MAX: usize = 50;
/// Time limit for a call or a write.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// A host is shown as catching up if it lacks a change that is at least this old. Routine delays are shorter.
const BEHIND_MS: u64 = 20_000;

/// The knowledge of one leader.
#[derive(Default)]
pub(super) struct HostAttendance {
    /// For each attached host: since when this leader expects it, and when it was last called.
    times_ms: BTreeMap<PeerId, (u64, u64)>,
    /// The revision of the store at a recent time, and that time.
    sample: (u64, u64),
    /// The sample before, which every host should have reached.
    due_revision: u64,
    calls: JoinSet<()>,
    writes: JoinSet<()>,
}

impl HostAttendance {
    /// Checks all attached hosts, and returns those that are expected to run.
    pub(super) fn check(&mut self, node: &Node, group: &StoreGroupReplica) -> BTreeMap<PeerId, LeaderMemberView> {
        let (seen, now_ms, wall_ms) = (group.attached_hosts(), group.now_ms(), unix_ms());
        if now_ms >= self.sample.1 + BEHIND_MS {
            (self.due_revision, _) = std::mem::replace(&mut self.sample, (node.store.revision().0, now_ms));
        }
        let (before, mut views, mut changes, mut to_call) =
            (std::mem::take(&mut self.times_ms), BTreeMap::new(), Vec::new(), Vec::new());
        for (host, peer, recorded) in attached_hosts(&node.replica, &node.store) {
            let (expected_ms, called_ms) = before.get(&peer).copied().unwrap_or((now_ms, now_ms));
            self.times_ms.insert(peer, (expected_ms, called_ms));
            let (silent_ms, absence) = judge(seen.get(&peer), recorded, now_ms - expected_ms, wall_ms);
            if absence.is_none_or(|absence| !absence.is_planned) {
                views.insert(
                    peer,
                    LeaderMemberView {
                        host: host.to_string(),
                        silent_ms,
                        revision: seen.get(&peer).map(|seen| seen.applied),
                        catching_up: seen
                            .get(&peer)
                            .is_some_and(|seen| is_catching_up(seen, self.due_revision, now_ms - expected_ms)),
                        disk_full: false,
                        disk_low: false,
                    },
                );
                to_call.extend((silent_ms.min(now_ms - called_ms) >= CALL_AFTER_MS).then_some((called_ms, peer)));
            }
            changes.extend((absence != recorded).then_some((host, absence)));
        }
        // A host that was absent may have entered the Raft group.
        let members = node.replica.status();
        node.store.read(|keyspace| {
            let names = members.members().filter_map(|(_, member)| Some(keyspace.host_of(member.peer)?.0));
            changes.extend(names.filter(|host| keyspace.absence(host).is_some()).map(|host| (host.clone(), None)));
        });
        to_call.sort_unstable();
        to_call.into_iter().take(CALLS_MAX).for_each(|(_, peer)| self.call(node, peer, now_ms));
        self.write(node, changes);
        views
    }

    /// Connects to a host, which learns the address of this one from that.
    fn call(&mut self, node: &Node, peer: PeerId, now_ms: u64) {
        while self.calls.try_join_next().is_some() {}
        self.times_ms.entry(peer).and_modify(|(_, called_ms)| *called_ms = now_ms);
        let quic = node.quic.clone();
        self.calls.spawn(async move {
            if let Err(error) = quic.call(peer, Lane::Client, bytes::Bytes::new(), STEP_TIMEOUT).await {
                tracing::trace!(%error, "a missing host does not answer a call");
            }
        });
    }

    fn write(&mut self, node: &Node, changes: Vec<(HostName, Option<PeerAbsence>)>) {
        while self.writes.try_join_next().is_some() {}
        if changes.is_empty() || !self.writes.is_empty() {
            return;
        }
        let client = node.client.clone();
        self.writes.spawn(async move {
            for (host, absence) in changes.into_iter().take(WRITES_MAX) {
                if let Err(error) = client.call(CommandBody::PeerAbsent { host, absence }, STEP_TIMEOUT).await {
                    return tracing::debug!(%error, "cannot record an absence; the next check tries again");
                }
            }
        });
    }
}

/// How long a host has been silent, and the absence that the log should have. The leader has expected it for `expected_ms`.
fn judge(
    seen: Option<&AttachedHost>,
    recorded: Option<PeerAbsence>,
    expected_ms: u64,
    wall_ms: u64,
) -> (u64, Option<PeerAbsence>) {
    let silent_ms = match (seen, recorded) {
        (Some(seen), _) if seen.is_up() => return (seen.silent_ms, None),
        (_, Some(recorded)) => wall_ms.saturating_sub(recorded.since_ms),
        // A sighting may be from before a time that the host has spent in the Raft group.
        (seen, None) => seen.map_or(expected_ms, |seen| seen.silent_ms.min(expected_ms)),
    };
    let is_planned = seen.map_or(recorded.is_some_and(|recorded| recorded.is_planned), |seen| seen.has_ended);
    let has_run_again = seen.is_some_and(|seen| seen.has_ended && seen.silent_ms + DOWN_MS < silent_ms);
    let since_ms = recorded.map_or(wall_ms.saturating_sub(silent_ms), |recorded| recorded.since_ms);
    let is_absent = !has_run_again && (is_planned || recorded.is_some() || silent_ms > DOWN_MS);
    (
        if has_run_again { 0 } else { silent_ms.max(UP_MS + 1) },
        is_absent.then_some(PeerAbsence { since_ms, is_planned, is_away: silent_ms >= AWAY_MS }),
    )
}

/// A host reports revision 0 while it fetches a snapshot, which a new host usually does within a moment.
fn is_catching_up(host: &AttachedHost, due_revision: u64, known_ms: u64) -> bool {
    host.applied < due_revision.max(1) && host.silent_ms < BEHIND_MS / 2 && known_ms > UP_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 10 * AWAY_MS;

    fn seen(silent_ms: u64, has_ended: bool) -> AttachedHost {
        AttachedHost { silent_ms, applied: 1, has_ended, is_candidate: false }
    }

    #[test]
    fn a_silent_host_is_absent_then_away_under_any_leader_and_back_at_once() {
        assert_eq!(judge(None, None, 0, NOW), (UP_MS + 1, None), "a new leader calls no host down");
        assert_eq!(judge(Some(&seen(DOWN_MS, false)), None, AWAY_MS, NOW), (DOWN_MS, None));
        let absent = PeerAbsence { since_ms: NOW - 31_000, is_planned: false, is_away: false };
        assert_eq!(judge(Some(&seen(31_000, false)), None, AWAY_MS, NOW), (31_000, Some(absent)));
        assert_eq!(judge(None, Some(absent), 0, NOW + 9_000), (40_000, Some(absent)));
        let away = Some(PeerAbsence { is_away: true, ..absent });
        assert_eq!(judge(None, Some(absent), 0, NOW + AWAY_MS).1, away);
        assert_eq!(judge(Some(&seen(0, false)), away, 0, NOW + AWAY_MS), (0, None));
    }

    #[test]
    fn each_batch_run_begins_a_new_absence() {
        let ended = Some(PeerAbsence { since_ms: NOW, is_planned: true, is_away: false });
        assert_eq!(judge(Some(&seen(0, true)), None, 0, NOW).1, ended);
        assert_eq!(judge(None, ended, 0, NOW + 60_000).1, ended);
        assert_eq!(judge(Some(&seen(0, true)), ended, 0, NOW + AWAY_MS).1, None, "a run between two checks counts too");
    }
}
