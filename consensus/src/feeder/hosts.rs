//! The hosts that follow one feeder. No clock: times are milliseconds of the replica.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, oneshot};

use crate::disk::Disk;
use crate::identity::{Incarnation, PeerId};
use crate::limits::{FEEDER_HOSTS_MAX, HOST_QUESTIONS_MAX, HOST_STARTS_MAX, SNAPSHOT_CHUNK_BYTES_MAX};
use crate::snapshots::SnapshotFile;
use crate::types::RaftMember;
use crate::wire::feed::{FeedPoll, FeederInstructions, HostQuestion, HostSighting, PollPurpose};

/// A silent host is reported for this long, so that a new leader learns of it.
const REMEMBERED_MS: u64 = 60_000;
/// A host that has not polled this long after its last answer was due no longer counts as a follower.
const GRACE_MS: u64 = 1_000;
/// Hosts that fetch a snapshot of several pieces at once.
const TRANSFERS_MAX: usize = 4;
/// After this time without a request for a piece, a transfer no longer counts towards that limit.
const TRANSFER_IDLE_MS: u64 = 10_000;
/// A feeder has too many hosts for this long before it sends any away: the leader's count lags.
const CROWDED_MS: u64 = 4_000;
/// The delay between two hosts that are sent away, unless the feeder would then need longer than the second time for all.
const MOVE_INTERVAL_MS: u64 = 200;
const ALL_MOVES_MS: u64 = 30_000;

/// How long a feeder holds an answer without news, in a mesh with this many attached hosts.
pub(crate) const fn hold_ms(hosts: u64) -> u64 {
    if hosts > 500 { 5_000 } else { 1_500 }
}

/// How much later than the hold an answer may be, before its host looks for another feeder.
///
/// In a large mesh all answers are late together, and the handshakes of all searches would keep them late for good. So
/// hosts wait longer there, and each for another time.
pub(crate) fn patience(hold: Duration, random: impl FnOnce() -> u64) -> Duration {
    let usual = Duration::from_millis(hold_ms(0));
    if hold <= usual { usual / 3 } else { hold / 3 + (hold / 2).mul_f64((random() % 1_000) as f64 / 1e3) }
}

/// One process of a host.
pub(crate) type HostStart = (PeerId, Incarnation);

/// All processes of a host.
pub(crate) const fn starts_of(peer: PeerId) -> std::ops::RangeInclusive<HostStart> {
    (peer, Incarnation(0))..=(peer, Incarnation(u128::MAX))
}

struct FedHost<D: Disk> {
    poll: FeedPoll,
    polled_ms: u64,
    arrived_ms: u64,
    /// The index after the entries that it is known to wait for.
    awaited_end: u64,
    /// Ends the wait of the present poll.
    wake: Arc<Notify>,
    has_ended: bool,
    questions: Vec<OpenQuestion>,
    /// The snapshot that it fetches, and when it last asked. The open file outlives its removal.
    transfer: Option<(SnapshotFile<D>, u64)>,
    /// Until its next regular poll. Meanwhile it polls for the entries after the snapshot, which it has not applied.
    is_downloading: bool,
}

impl<D: Disk> FedHost<D> {
    fn lacks_entries_before(&self, end: u64) -> bool {
        self.poll.position.is_none_or(|id| id.index + 1 < end)
    }
}

struct OpenQuestion {
    question: HostQuestion,
    is_shared: bool,
    is_sent: bool,
    askers: Vec<oneshot::Sender<Bytes>>,
}

/// The hosts of a feeder.
pub(crate) struct FedHosts<D: Disk> {
    hosts: BTreeMap<HostStart, FedHost<D>>,
    pub(crate) instructions: FeederInstructions,
    questions_asked: u64,
    /// The number of followers, as of the last report and the moves since.
    followers: u64,
    /// When the next host may be sent away, if there are too many.
    next_move_ms: Option<u64>,
    /// The hosts that were just told to look for another feeder, and when.
    sent_away_ms: BTreeMap<HostStart, u64>,
}

impl<D: Disk> FedHosts<D> {
    pub(crate) fn new() -> Self {
        Self {
            hosts: BTreeMap::new(),
            instructions: FeederInstructions::default(),
            questions_asked: 0,
            followers: 0,
            next_move_ms: None,
            sent_away_ms: BTreeMap::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.hosts.len()
    }

    pub(crate) fn contains(&self, start: HostStart) -> bool {
        self.hosts.contains_key(&start)
    }

    pub(crate) fn has_room_for(&self, start: HostStart) -> bool {
        self.len() < FEEDER_HOSTS_MAX || self.contains(start)
    }

    pub(crate) fn hold(&self) -> Duration {
        Duration::from_millis(hold_ms(self.instructions.hosts))
    }

    /// Records a poll, and ends the one before. The result is notified when there is news for the host.
    pub(crate) fn record_poll(&mut self, start: HostStart, poll: FeedPoll, now_ms: u64) -> Arc<Notify> {
        let wake = Arc::new(Notify::new());
        let mut host = FedHost {
            poll,
            polled_ms: now_ms,
            arrived_ms: now_ms,
            awaited_end: 0,
            wake: wake.clone(),
            has_ended: false,
            questions: Vec::new(),
            transfer: None,
            is_downloading: false,
        };
        if let Some(before) = self.hosts.remove(&start) {
            host.awaited_end = before.awaited_end;
            before.wake.notify_one();
            (host.questions, host.arrived_ms) = (before.questions, before.arrived_ms);
            if poll.purpose == PollPurpose::CatchUp {
                (host.transfer, host.is_downloading) = (before.transfer, before.is_downloading);
            }
        } else {
            self.followers += 1;
            let others = || self.hosts.range(starts_of(start.0));
            if others().count() >= HOST_STARTS_MAX
                && let Some((&oldest, _)) = others().min_by_key(|(_, other)| other.polled_ms)
            {
                self.remove(oldest);
            }
        }
        if host.questions.iter().any(|open| !open.is_sent) {
            wake.notify_one();
        }
        self.hosts.insert(start, host);
        wake
    }

    /// The number of hosts whose first poll came in this time before now.
    pub(crate) fn arrived_within(&self, time_ms: u64, now_ms: u64) -> usize {
        self.hosts.values().filter(|host| now_ms < host.arrived_ms + time_ms).count()
    }

    /// Forgets a host that has moved or is refused.
    pub(crate) fn remove(&mut self, start: HostStart) {
        if let Some(host) = self.hosts.remove(&start) {
            host.wake.notify_one();
            self.sent_away_ms.remove(&start);
            self.followers = self.followers.saturating_sub(1);
        }
    }

    /// Records that the run of a host has ended as planned.
    pub(crate) fn record_end(&mut self, start: HostStart, now_ms: u64) {
        if let Some(host) = self.hosts.get_mut(&start) {
            (host.has_ended, host.polled_ms) = (true, now_ms);
            host.questions.clear();
        }
    }

    /// Ends the polls of the hosts that lack entries of a round, if these are urgent or awaited. A host that has
    /// arrived since `new_ms` is woken for every entry: its own admission may be among them.
    pub(crate) fn wake_for_round(&self, round_end: u64, urgent_end: u64, new_ms: u64) {
        for host in self.hosts.values() {
            let wanted_end = if host.arrived_ms >= new_ms { round_end } else { urgent_end.max(host.awaited_end) };
            if host.lacks_entries_before(wanted_end.min(round_end)) {
                host.wake.notify_one();
            }
        }
    }

    /// Records that a host waits for the entry at this index, and ends its poll if the last round has that entry.
    pub(crate) fn record_awaited(&mut self, start: HostStart, index: u64, round_end: u64) {
        let Some(host) = self.hosts.get_mut(&start) else { return };
        host.awaited_end = host.awaited_end.max(index + 1);
        if index < round_end && host.lacks_entries_before(index + 1) {
            host.wake.notify_one();
        }
    }

    /// Ends the polls of the hosts that lack entries before this index.
    pub(crate) fn wake_before(&self, end: u64) {
        let lacking = self.hosts.values().filter(|host| host.lacks_entries_before(end));
        lacking.for_each(|host| host.wake.notify_one());
    }

    fn follows(&self, host: &FedHost<D>, now_ms: u64) -> bool {
        !host.has_ended && now_ms <= host.polled_ms + hold_ms(self.instructions.hosts) + GRACE_MS
    }

    /// Forgets old hosts and transfers, and returns the report for the leader.
    pub(crate) fn report(&mut self, now_ms: u64) -> Vec<HostSighting> {
        self.hosts.retain(|_, host| now_ms < host.polled_ms + REMEMBERED_MS);
        self.followers = self.hosts.values().filter(|host| self.follows(host, now_ms)).count() as u64;
        let sighting = |(&(peer, start), host): (&HostStart, &FedHost<D>)| HostSighting {
            peer,
            start,
            silent_ms: now_ms.saturating_sub(host.polled_ms),
            uptime_ms: host.poll.uptime_ms,
            applied: host.poll.position.filter(|_| !host.is_downloading).map_or(0, |id| id.index),
            is_candidate: host.poll.is_candidate,
            has_ended: host.has_ended,
        };
        self.hosts.iter().map(sighting).collect()
    }

    /// The hosts that this feeder should have at most: a quarter more than the mean. The leader has enough to do once
    /// there are two other feeders.
    fn share(&self, leads: bool) -> u64 {
        let FeederInstructions { hosts, feeders, .. } = self.instructions;
        match feeders {
            0 => u64::MAX,
            2.. if leads => 0,
            _ => (hosts.saturating_mul(5) / 4).div_ceil(feeders.max(2)) + 1,
        }
    }

    /// Whether another host would be one too many.
    pub(crate) fn is_full(&self, leads: bool) -> bool {
        self.followers >= self.share(leads)
    }

    /// Whether to send the host away that is answered now. Hosts that are about to move count as gone: otherwise all of
    /// a burst would move, and crowd the next feeder.
    pub(crate) fn sends_away(&mut self, start: HostStart, leads: bool, now_ms: u64) -> bool {
        let excess = self.followers.saturating_sub(self.share(leads));
        if excess == 0 {
            self.next_move_ms = None;
            return false;
        }
        let next_ms = *self.next_move_ms.get_or_insert(now_ms + CROWDED_MS);
        self.sent_away_ms.retain(|_, sent_ms| now_ms < *sent_ms + GRACE_MS);
        if now_ms < next_ms || self.sent_away_ms.len() as u64 >= excess {
            return false;
        }
        let interval_ms = MOVE_INTERVAL_MS.min(ALL_MOVES_MS / self.followers);
        // Answers leave in bursts, so the moves of one hold may be saved up.
        self.next_move_ms = Some(next_ms.max(now_ms.saturating_sub(hold_ms(self.instructions.hosts))) + interval_ms);
        self.sent_away_ms.insert(start, now_ms);
        true
    }

    /// Keeps a snapshot open for a host. `false`: too many others fetch one.
    pub(crate) fn begin_transfer(&mut self, start: HostStart, snapshot: SnapshotFile<D>, now_ms: u64) -> bool {
        let is_active = |host: &FedHost<D>| {
            host.transfer.as_ref().is_some_and(|(_, asked_ms)| now_ms <= asked_ms + TRANSFER_IDLE_MS)
        };
        let others = self.hosts.iter().filter(|(other, host)| other.0 != start.0 && is_active(host));
        if snapshot.bytes() > SNAPSHOT_CHUNK_BYTES_MAX as u64 && others.count() >= TRANSFERS_MAX {
            return false;
        }
        self.hosts.entry(start).and_modify(|host| {
            host.transfer = Some((snapshot, now_ms));
            host.is_downloading = true;
        });
        true
    }

    /// The snapshot of a host that asks for the piece at this offset. The last piece ends the transfer.
    pub(crate) fn continue_transfer(&mut self, start: HostStart, offset: u64, now_ms: u64) -> Option<SnapshotFile<D>> {
        let host = self.hosts.get_mut(&start)?;
        let (snapshot, _) = host.transfer.take()?;
        if snapshot.bytes().checked_sub(offset)? > SNAPSHOT_CHUNK_BYTES_MAX as u64 {
            host.transfer = Some((snapshot.clone(), now_ms));
        }
        Some(snapshot)
    }

    /// Queues a question; `None` if the host does not follow this feeder, or has too many.
    pub(crate) fn ask(
        &mut self,
        peer: PeerId,
        (from, is_shared): (&RaftMember, bool),
        message: Bytes,
        now_ms: u64,
    ) -> Option<oneshot::Receiver<Bytes>> {
        let latest = self.hosts.range(starts_of(peer)).max_by_key(|(_, host)| host.polled_ms);
        let start = *latest.filter(|(_, host)| self.follows(host, now_ms))?.0;
        let host = self.hosts.get_mut(&start)?;
        host.questions.retain_mut(|open| {
            open.askers.retain(|asker| !asker.is_closed());
            !open.askers.is_empty()
        });
        let (asker, answer) = oneshot::channel();
        // An answer must be younger than its question, so one that was sent cannot be shared.
        let is_equal =
            |open: &&mut OpenQuestion| is_shared && open.is_shared && !open.is_sent && open.question.message == message;
        if let Some(open) = host.questions.iter_mut().find(is_equal) {
            open.askers.push(asker);
            return Some(answer);
        }
        let own = host.questions.iter().filter(|open| open.question.from.peer == from.peer).count();
        if host.questions.len() >= HOST_QUESTIONS_MAX || own >= HOST_QUESTIONS_MAX / 4 {
            return None;
        }
        self.questions_asked += 1;
        let question = HostQuestion { number: self.questions_asked, from: from.clone(), message };
        host.questions.push(OpenQuestion { question, is_shared, is_sent: false, askers: vec![asker] });
        host.wake.notify_one();
        Some(answer)
    }

    /// The questions that a host has not been sent yet.
    pub(crate) fn take_questions(&mut self, start: HostStart) -> Vec<HostQuestion> {
        let open = self.hosts.get_mut(&start).into_iter().flat_map(|host| &mut host.questions);
        open.filter_map(|open| (!std::mem::replace(&mut open.is_sent, true)).then(|| open.question.clone())).collect()
    }

    /// Passes the answer of a host on to those that still wait for it.
    pub(crate) fn record_answer(&mut self, start: HostStart, number: u64, answer: &Bytes) {
        let Some(host) = self.hosts.get_mut(&start) else { return };
        for asker in host.questions.extract_if(.., |open| open.question.number == number).flat_map(|open| open.askers) {
            let _asker_may_be_gone = asker.send(answer.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::files::FsDisk;

    #[test]
    fn entries_that_may_wait_wake_only_hosts_that_are_new_or_wait_for_them() {
        use futures_util::FutureExt as _;

        let (mut hosts, start) = (FedHosts::<FsDisk>::new(), (PeerId(1), Incarnation(1)));
        let position = Some(crate::types::LogId::new(crate::types::CommittedLeaderId { term: 3, node_id: 1 }, 4));
        let poll = FeedPoll { position, purpose: PollPurpose::Follow, is_candidate: false, uptime_ms: 0 };
        let wake = hosts.record_poll(start, poll, 100);
        let is_woken = || wake.notified().now_or_never().is_some();
        for (round_end, urgent_end, new_ms, expected) in [(7, 5, 101, false), (7, 6, 101, true), (7, 5, 100, true)] {
            hosts.wake_for_round(round_end, urgent_end, new_ms);
            assert_eq!(is_woken(), expected);
        }
        hosts.record_awaited(start, 7, 7);
        assert!(!is_woken(), "no round has that entry yet");
        hosts.wake_for_round(8, 5, 101);
        assert!(is_woken());
        hosts.record_awaited(start, 6, 8);
        assert!(is_woken());
    }

    #[test]
    fn late_answers_of_a_large_feeder_start_few_searches_in_any_second() {
        let waits = |hosts| (0..1_000).map(move |chance| patience(Duration::from_millis(hold_ms(hosts)), || chance));
        assert!(waits(500).all(|wait| wait == Duration::from_millis(500)));
        let searches = [0, 1, 2, 3, 4, 5].map(|second| waits(5_000).filter(|wait| wait.as_secs() == second).count());
        assert_eq!(searches, [0, 134, 400, 400, 66, 0]);
    }

    #[test]
    fn a_burst_of_answers_sends_away_only_the_hosts_that_are_too_many() {
        let mut hosts = FedHosts::<FsDisk>::new();
        hosts.instructions = FeederInstructions { hosts: 5, feeders: 1, ..FeederInstructions::default() };
        let starts = [1, 2, 3, 4, 5].map(|peer| (PeerId(peer), Incarnation(1)));
        let poll = FeedPoll { position: None, purpose: PollPurpose::Follow, is_candidate: false, uptime_ms: 0 };
        let mut sent_away_at = |now_ms| {
            let is_sent = |start: &&HostStart| {
                hosts.record_poll(**start, poll, now_ms);
                hosts.sends_away(**start, false, now_ms)
            };
            starts.iter().filter(is_sent).count()
        };
        assert_eq!(sent_away_at(0), 0, "the count of the leader may lag");
        assert_eq!(sent_away_at(6_000), 1);
        assert_eq!(sent_away_at(6_500), 0, "it is still looking");
        assert_eq!(sent_away_at(7_500), 1, "it has found nothing");
    }

    #[test]
    fn a_leader_with_thousands_of_hosts_has_passed_them_on_after_a_few_dozen_polls() {
        let mut hosts = FedHosts::<FsDisk>::new();
        hosts.instructions = FeederInstructions { hosts: 5_000, feeders: 2, ..FeederInstructions::default() };
        let poll = FeedPoll { position: None, purpose: PollPurpose::Follow, is_candidate: false, uptime_ms: 0 };
        let mut staying: Vec<_> = (0..2_500).map(|peer| (PeerId(peer), Incarnation(1))).collect();
        let mut moves = Vec::new();
        while !staying.is_empty() {
            let now_ms = moves.len() as u64 * hold_ms(5_000);
            staying.iter().for_each(|start| drop(hosts.record_poll(*start, poll, now_ms)));
            let moving: Vec<_> = staying.extract_if(.., |start| hosts.sends_away(*start, true, now_ms)).collect();
            moving.iter().for_each(|start| hosts.remove(*start));
            moves.push(moving.len());
        }
        assert!(moves.len() <= 30 && moves.iter().all(|count| *count <= 500), "{moves:?}");
    }
}
