//! Remembers what the leader has observed from one check to the next: which members answer, keep pace, or were down.
//!
//! The memory belongs to one leader and one term. A new leader starts without it, and so gives all members the full
//! time to answer. It is also discarded after the leader itself was stopped: then all members look silent, although
//! only the leader was.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::autopilot::cluster_view::{ClusterView, MasterProfile, MemberHealth};
use crate::autopilot::policy::MastersPolicy;
use crate::identity::RaftId;
use crate::mutant::{self, Mutant};
use crate::types::RaftMember;

/// How many failures of a member are remembered. More make no difference.
const FAILURES_MAX: usize = 16;

/// The state of the replica at one moment. Unknown values are absent.
#[derive(Debug, Clone, Default)]
pub struct LeaderObservation {
    /// A monotonic clock, in milliseconds.
    pub now_ms: u64,
    /// The leader, which makes this observation.
    pub leader: RaftId,
    /// The term in which it leads.
    pub term: u64,
    /// Time since a quorum had last answered.
    pub quorum_ack_ms: Option<u64>,
    /// The voters: one set, or two during a change.
    pub voter_sets: Vec<BTreeSet<RaftId>>,
    /// All members.
    pub members: BTreeMap<RaftId, RaftMember>,
    /// The log index of the current membership.
    pub membership_index: u64,
    /// Whether that membership is committed, and so is an entry of this term.
    pub membership_committed: bool,
    /// Whether a change was proposed and has not finished.
    pub change_in_flight: bool,
    /// The commit index.
    pub committed: u64,
    /// The replication progress of the other members. The leader may be missing.
    pub progress: BTreeMap<RaftId, ReplicationProgress>,
}

/// The replication progress of a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReplicationProgress {
    /// The last index that it is known to have on disk.
    pub matched: Option<u64>,
    /// Time since its last answer.
    pub ack_ms: Option<u64>,
}

/// What the leader remembers about the members.
#[derive(Debug)]
pub struct HealthTracker {
    policy: MastersPolicy,
    observations: Option<TermObservations>,
}

#[derive(Debug)]
struct TermObservations {
    me: RaftId,
    term: u64,
    since: u64,
    last: u64,
    /// The voters, and since when they are these.
    voters: (Vec<BTreeSet<RaftId>>, u64),
    transfer: Option<u64>,
    members: BTreeMap<RaftId, MemberObservations>,
}

/// The observations of one member, as moments of the monotonic clock.
#[derive(Debug)]
struct MemberObservations {
    first_seen: u64,
    last_answer: u64,
    alive_since: Option<u64>,
    caught_up_since: Option<u64>,
    slow_since: Option<u64>,
    down: bool,
    failures: VecDeque<u64>,
}

impl HealthTracker {
    /// A tracker without observations.
    #[must_use]
    pub const fn new(policy: MastersPolicy) -> Self {
        Self { policy, observations: None }
    }

    /// The thresholds.
    #[must_use]
    pub const fn policy(&self) -> &MastersPolicy {
        &self.policy
    }

    /// Discards all observations. Call it when this host is not the leader.
    pub fn reset(&mut self) {
        self.observations = None;
    }

    /// Records an attempt to transfer the leadership.
    pub fn record_transfer(&mut self, now_ms: u64) {
        if let Some(watch) = &mut self.observations {
            watch.transfer = Some(now_ms);
        }
    }

    /// Adds an observation and returns the resulting view of all members. If two observations are more than
    /// [`MastersPolicy::check_gap_ms_max`] apart, earlier ones are discarded. A silence shorter than the interval may
    /// be missed.
    pub fn observe(
        &mut self,
        seen: &LeaderObservation,
        profiles: &BTreeMap<RaftId, MasterProfile>,
        ideal: usize,
    ) -> ClusterView {
        let now = seen.now_ms;
        let goes_on = |watch: &TermObservations| {
            let gap = now.saturating_sub(watch.last);
            (watch.me, watch.term) == (seen.leader, seen.term)
                && gap <= self.policy.check_gap_ms_max
                && now >= watch.last
        };
        let mut watch = self.observations.take().filter(goes_on).unwrap_or_else(|| TermObservations {
            me: seen.leader,
            term: seen.term,
            since: now,
            last: now,
            voters: (seen.voter_sets.clone(), now),
            transfer: None,
            members: BTreeMap::new(),
        });
        watch.last = now;
        let counts_learners = mutant::is(Mutant::LearnersDelayVoters) && !watch.members.keys().eq(seen.members.keys());
        if watch.voters.0 != seen.voter_sets || counts_learners {
            watch.voters = (seen.voter_sets.clone(), now);
        }
        watch.members.retain(|id, _| seen.members.contains_key(id));
        let mut seats = BTreeMap::new();
        for (id, member) in &seen.members {
            let profile = profiles.get(id).cloned().unwrap_or_default();
            let progress = if *id == seen.leader {
                ReplicationProgress { matched: Some(seen.committed), ack_ms: Some(0) }
            } else {
                seen.progress.get(id).copied().unwrap_or_default()
            };
            let behind = progress.matched.map(|matched| seen.committed.saturating_sub(matched));
            let watched = watch.members.entry(*id).or_insert_with(|| MemberObservations::new(now));
            watched.update(progress.ack_ms, behind, profile.sync_p99_ms, now, &self.policy);
            seats.insert(*id, watched.health(member.clone(), profile, behind, now, &self.policy));
        }
        let view = ClusterView {
            leader: seen.leader,
            leading_ms: now - watch.since,
            quorum_ack_ms: seen.quorum_ack_ms,
            voter_sets: seen.voter_sets.clone(),
            membership_committed: seen.membership_committed,
            change_in_flight: seen.change_in_flight,
            change_ms: now - watch.voters.1,
            transfer_ms: watch.transfer.map(|at| now.saturating_sub(at)),
            target_masters: ideal,
            members: seats,
        };
        self.observations = Some(watch);
        view
    }
}

impl MemberObservations {
    const fn new(now: u64) -> Self {
        Self {
            first_seen: now,
            last_answer: now,
            alive_since: None,
            caught_up_since: None,
            slow_since: None,
            down: false,
            failures: VecDeque::new(),
        }
    }

    fn update(&mut self, ack_ms: Option<u64>, behind: Option<u64>, sync_p99_ms: u64, now: u64, policy: &MastersPolicy) {
        if let Some(age) = ack_ms {
            // Answers from before the first observation do not count.
            self.last_answer = self.last_answer.max(now.saturating_sub(age));
        }
        let alive = ack_ms.is_some_and(|age| age <= policy.alive_ack_ms_max);
        self.alive_since = if alive { self.alive_since.or(Some(now)) } else { None };
        // The progress of a silent member is outdated, so it does not count as caught up.
        let near = alive && behind.is_some_and(|behind| behind <= policy.lag_entries_max);
        self.caught_up_since = if near { self.caught_up_since.or(Some(now)) } else { None };
        self.slow_since = if sync_p99_ms > policy.sync_p99_ms_max { self.slow_since.or(Some(now)) } else { None };
        if alive {
            self.down = false;
        } else if !self.down && now - self.last_answer >= policy.down_ms {
            self.down = true;
            self.failures.push_back(now);
        }
        while self.failures.len() > FAILURES_MAX
            || self.failures.front().is_some_and(|at| now - at > policy.failures_remembered_ms)
        {
            self.failures.pop_front();
        }
    }

    fn health(
        &self,
        member: RaftMember,
        profile: MasterProfile,
        behind: Option<u64>,
        now: u64,
        policy: &MastersPolicy,
    ) -> MemberHealth {
        MemberHealth {
            member,
            known_ms: now - self.first_seen,
            silent_ms: now - self.last_answer,
            alive_ms: self.alive_since.map(|since| now - since),
            behind,
            caught_up: self.caught_up_since.is_some_and(|since| now - since >= policy.caught_up_ms_min),
            failures: self.failures.len(),
            slow_ms: self.slow_since.map(|since| now - since),
            profile,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::{Incarnation, PeerId, RaftId};

    /// A tracker, and a group of one leader (1) and other members that keep pace unless a test changes that.
    struct World {
        health_tracker: HealthTracker,
        seen: LeaderObservation,
        profiles: BTreeMap<RaftId, MasterProfile>,
    }

    impl World {
        fn new(members: RaftId) -> Self {
            let member = |id: RaftId| RaftMember {
                peer: PeerId(u128::from(id)),
                incarnation: Incarnation(u128::from(id)),
                host: format!("h{id}"),
            };
            let seen = LeaderObservation {
                now_ms: 1_000_000,
                leader: 1,
                term: 1,
                quorum_ack_ms: Some(0),
                voter_sets: vec![BTreeSet::from([1])],
                members: (1..=members).map(|id| (id, member(id))).collect(),
                membership_index: 1,
                membership_committed: true,
                change_in_flight: false,
                committed: 1_000,
                progress: (2..=members)
                    .map(|id| (id, ReplicationProgress { matched: Some(1_000), ack_ms: Some(50) }))
                    .collect(),
            };
            Self { health_tracker: HealthTracker::new(MastersPolicy::LAN), seen, profiles: BTreeMap::new() }
        }

        fn after(&mut self, ms: u64) -> ClusterView {
            self.seen.now_ms += ms;
            self.health_tracker.observe(&self.seen, &self.profiles, 5)
        }

        /// Makes an observation every two seconds, and returns the last result.
        fn through(&mut self, ms: u64) -> ClusterView {
            let mut last = None;
            for _ in 0..ms / 2_000 {
                last = Some(self.after(2_000));
            }
            last.expect("the time is at least two seconds")
        }

        fn two(&mut self) -> &mut ReplicationProgress {
            self.seen.progress.get_mut(&2).expect("member 2 exists")
        }
    }

    #[test]
    fn a_new_leader_knows_nothing_and_waits() {
        let mut world = World::new(2);
        world.two().ack_ms = None;
        let first = world.after(0);
        assert_eq!((first.leading_ms, first.change_ms, first.transfer_ms), (0, 0, None));
        assert_eq!((first.members[&2].silent_ms, first.members[&2].alive_ms), (0, None));
        assert_eq!((first.members[&1].silent_ms, first.members[&1].alive_ms), (0, Some(0)));
        let later = world.through(30_000);
        assert_eq!((later.leading_ms, later.members[&2].silent_ms), (30_000, 30_000));
        world.seen.term = 2;
        assert_eq!(world.after(2_000).members[&2].silent_ms, 0, "a new term starts without observations");
        world.health_tracker.reset();
        assert_eq!(world.after(2_000).leading_ms, 0);
    }

    #[test]
    fn silence_before_this_leadership_does_not_count() {
        let mut world = World::new(2);
        world.two().ack_ms = Some(60_000);
        assert_eq!(world.after(0).members[&2].silent_ms, 0);
        assert_eq!(world.after(500).members[&2].silent_ms, 500);
    }

    #[test]
    fn an_interruption_restarts_the_count() {
        let mut world = World::new(2);
        world.after(0);
        assert_eq!(world.through(10_000).members[&2].alive_ms, Some(10_000));
        world.two().ack_ms = Some(1_001);
        let silent = world.after(2_000);
        assert_eq!((silent.members[&2].silent_ms, silent.members[&2].alive_ms), (1_001, None));
        assert!(!silent.members[&2].caught_up, "the progress of a silent member is outdated");
        world.two().ack_ms = Some(1_000);
        assert_eq!(world.after(2_000).members[&2].alive_ms, Some(0));
    }

    #[test]
    fn a_member_is_caught_up_after_two_observations_in_a_row() {
        let mut world = World::new(2);
        world.two().matched = Some(1_000 - 64);
        assert!(!world.after(0).members[&2].caught_up);
        assert!(!world.after(999).members[&2].caught_up, "too soon");
        assert!(world.after(1).members[&2].caught_up);
        world.two().matched = Some(1_000 - 65);
        assert!(!world.after(2_000).members[&2].caught_up);
        world.two().matched = Some(1_000 - 64);
        assert!(!world.after(2_000).members[&2].caught_up, "the time starts again");
        world.two().matched = None;
        assert_eq!(world.after(2_000).members[&2].behind, None);
        assert_eq!(world.after(2_000).members[&1].behind, Some(0), "the leader has every committed entry");
    }

    #[test]
    fn a_suspension_of_the_leader_does_not_count_as_silence() {
        let mut world = World::new(2);
        world.after(0);
        world.through(60_000);
        world.two().ack_ms = Some(60_000);
        let woken = world.after(60_000);
        assert_eq!((woken.leading_ms, woken.members[&2].silent_ms), (0, 0));
        world.seen.now_ms -= 1;
        assert_eq!(world.after(0).leading_ms, 0, "the same when the clock goes back");
    }

    #[test]
    fn failures_are_counted_and_forgotten() {
        let mut world = World::new(2);
        world.after(0);
        for down in 1..=2 {
            for age in [2_000, 4_000, 6_000, 8_000, 10_000, 12_000] {
                world.two().ack_ms = Some(age);
                world.after(2_000);
            }
            world.two().ack_ms = Some(0);
            assert_eq!(world.after(2_000).members[&2].failures, down);
        }
        assert_eq!(world.through(3_590_000).members[&2].failures, 1, "failures are forgotten after an hour");
        assert_eq!(world.through(60_000).members[&2].failures, 0);
        for _ in 0..100 {
            world.two().ack_ms = None;
            world.through(12_000);
            world.two().ack_ms = Some(0);
            world.after(2_000);
        }
        assert_eq!(world.after(2_000).members[&2].failures, FAILURES_MAX);
    }

    #[test]
    fn slow_disks_changes_and_transfers_have_ages() {
        let mut world = World::new(2);
        world.profiles.insert(2, MasterProfile { sync_p99_ms: 501, ..MasterProfile::default() });
        assert_eq!(world.after(0).members[&2].slow_ms, Some(0));
        world.seen.voter_sets.push(BTreeSet::from([1]));
        world.health_tracker.record_transfer(world.seen.now_ms);
        let view = world.through(4_000);
        assert_eq!((view.members[&2].slow_ms, view.change_ms, view.transfer_ms), (Some(4_000), 2_000, Some(4_000)));
        world.profiles.insert(2, MasterProfile { sync_p99_ms: 500, ..MasterProfile::default() });
        assert_eq!(world.after(2_000).members[&2].slow_ms, None);
        world.seen.members.remove(&2);
        assert!(!world.after(2_000).members.contains_key(&2));
        assert_eq!(
            world.health_tracker.observations.as_ref().map(|watch| watch.members.len()),
            Some(1),
            "h2 is dropped"
        );
    }
}
