//! Answers the requests of attached hosts. The registry is consulted for each of them.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::AsyncRuntime as _;

use crate::autopilot::{ClusterView, MastersPolicy, MembershipChange, spares};
use crate::feeder::census::{AttachedHost, REPORT_INTERVAL_MS, pacing_count, shortest_report_delay};
use crate::feeder::hosts::HostStart;
use crate::feeder::mark::{MARK_AGE_MAX, MARK_INTERVAL, QuorumMark, Stopwatch};
use crate::identity::{PeerId, RaftId};
use crate::limits::{APPEND_ENTRIES_MAX, BLOCK_BYTES_MAX, FRAME_BYTES_MAX, SNAPSHOT_CHUNK_BYTES_MAX};
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::platform::{Deadline, Platform};
use crate::replica::{Replica, Runtime, ms};
use crate::transport::Lane;
use crate::types::{LogId, Payload, RaftMember};
use crate::wire::feed::{
    FedLog, FeedAnswer, FeedPoll, FeedRequest, FeedUpdate, GatherRequest, HostSighting, LeaderCall, PeerMessage,
    PollPurpose,
};
use crate::wire::{self, WireAnswer, WireRequest};

/// A request weighs 1, and 1 more for each piece of this size.
const BYTES_PER_WEIGHT: usize = 16 << 10;
/// The weight of a request whose answer may be large.
const GATHER_WEIGHT: usize = 32;
/// The longest wait for the answers of hosts.
const GATHER_TIME_MAX: Duration = Duration::from_secs(15);

fn busy() -> WireAnswer {
    WireAnswer::unavailable("this feeder is handling too many requests")
}

impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Sends the attached hosts of this member to other feeders, or takes that back.
    pub fn set_draining(&self, is_draining: bool) {
        self.0.feeder.is_draining.store(is_draining, Ordering::Relaxed);
    }

    fn is_registered(&self, host: &RaftMember) -> bool {
        self.0.request_handler.registration(host.peer).is_some_and(|known| known.host == host.host)
    }

    /// The answer to a host that this member must not serve.
    async fn refusal_for(&self, host: &RaftMember) -> Option<WireAnswer> {
        let own = self.0.request_handler.registration(self.0.identity.peer);
        if self.has_stopped() || own.is_none_or(|own| !own.may_lead) {
            return Some(WireAnswer::unavailable("this host is not a feeder"));
        }
        if !self.is_registered(host) && !mutant::is(Mutant::BehindMeansRemoved) {
            // The host may have been admitted by an entry that is not applied here yet.
            let Some(_load) = self.0.feeder.admit(host.peer, 1) else { return Some(busy()) };
            if Box::pin(self.confirmed_index()).await.is_none() {
                return Some(WireAnswer::unavailable("this feeder does not know the host yet"));
            }
        }
        let (start, mut hosts) = ((host.peer, host.incarnation), self.0.feeder.hosts.lock());
        if !self.is_registered(host) {
            hosts.remove(start);
            return Some(WireAnswer::Feed(FeedAnswer::Removed));
        }
        hosts.instructions.duplicates.contains(&start).then_some(WireAnswer::Feed(FeedAnswer::Duplicate))
    }

    pub(super) async fn answer_attached(&self, host: RaftMember, request: FeedRequest) -> WireAnswer {
        if let Some(refusal) = self.refusal_for(&host).await {
            return refusal;
        }
        let (start, feeder) = ((host.peer, host.incarnation), &self.0.feeder);
        let admit = |message: &[u8]| feeder.admit(host.peer, 1 + message.len() / BYTES_PER_WEIGHT);
        match request {
            FeedRequest::Poll(poll) => self.answer_poll(&host, poll).await,
            FeedRequest::Piece { offset } => {
                let snapshot = feeder.hosts.lock().continue_transfer(start, offset, self.now_ms());
                match snapshot.map(|snapshot| snapshot.read_piece(offset, SNAPSHOT_CHUNK_BYTES_MAX)) {
                    Some(Ok(piece)) => WireAnswer::Feed(FeedAnswer::Piece(piece)),
                    Some(Err(error)) => WireAnswer::unavailable(format!("cannot read the snapshot: {error}")),
                    None => WireAnswer::SnapshotUnknown,
                }
            }
            FeedRequest::Relay(call) if let Some(_load) = admit(&call.message) => {
                Box::pin(self.relay(&host, call)).await
            }
            FeedRequest::Direct(call) if let Some(_load) = admit(&call.message) => {
                Box::pin(self.answer_call(&host, call)).await
            }
            FeedRequest::ReadIndex if let Some(_load) = admit(&[]) => match Box::pin(self.confirmed_index()).await {
                Some(index) => {
                    feeder.hosts.lock().record_awaited(start, index, feeder.round_end.load(Ordering::Relaxed));
                    WireAnswer::ReadAt { index }
                }
                None => WireAnswer::unavailable("no quorum has answered"),
            },
            FeedRequest::AskMember(message) if let Some(_load) = admit(&message) => {
                WireAnswer::MemberAnswer { answer: self.0.request_handler.answer(&host, &message, self.time()).await }
            }
            FeedRequest::Relay(_) | FeedRequest::Direct(_) | FeedRequest::ReadIndex | FeedRequest::AskMember(_) => {
                busy()
            }
            FeedRequest::Gather(gather) => self.gather_here(&host, gather).await,
            FeedRequest::Answer(number, answer) => {
                feeder.hosts.lock().record_answer(start, number, &answer);
                WireAnswer::Feed(FeedAnswer::Noted)
            }
            FeedRequest::Leave { has_ended: false } => {
                feeder.hosts.lock().remove(start);
                WireAnswer::Feed(FeedAnswer::Noted)
            }
            FeedRequest::Leave { has_ended: true } => {
                feeder.hosts.lock().record_end(start, self.now_ms());
                feeder.hosts_changed.notify_one();
                WireAnswer::Feed(FeedAnswer::Noted)
            }
        }
    }

    /// Passes a request on to the leader with its bytes unchanged, so that a repeated proposal is applied once.
    async fn relay(&self, host: &RaftMember, call: LeaderCall) -> WireAnswer {
        match self.leader() {
            Some((id, _)) if id == self.id() => self.answer_call(host, call).await,
            Some(_) if !call.is_proposal && mutant::is(Mutant::RenewedTooEarly) => {
                WireAnswer::LeaderAnswer { answer: call.message }
            }
            Some((id, leader)) => {
                let deadline = call.deadline;
                self.send_to_leader(
                    id,
                    &leader,
                    &WireRequest::Relayed { peer: host.peer, host: host.host.clone(), call },
                    deadline,
                )
                .await
            }
            None => WireAnswer::NotLeader { leader: None },
        }
    }

    /// Asks a feeder, which may be this member, for the answers of its hosts.
    pub(crate) async fn gather_at(
        &self,
        feeder: (RaftId, PeerId),
        gather: GatherRequest,
        deadline: Duration,
    ) -> WireAnswer {
        if feeder.0 == self.id() {
            return self.gather_here(&self.member(), gather).await;
        }
        let answer = self.0.shared.request(feeder, Lane::Snapshot, &WireRequest::Gather(gather), deadline).await;
        answer.unwrap_or_else(super::MemberRequestError::into_answer)
    }

    /// Asks the hosts that follow this feeder.
    pub(super) async fn gather_here(&self, from: &RaftMember, gather: GatherRequest) -> WireAnswer {
        let Some(_load) = self.0.feeder.admit(from.peer, GATHER_WEIGHT) else { return busy() };
        let ask = |PeerMessage(peer, message)| {
            let answer = self.0.feeder.hosts.lock().ask(peer, (from, gather.is_shared), message, self.now_ms())?;
            Some(async move { (peer, answer.await) })
        };
        let open: FuturesUnordered<_> = gather.questions.into_iter().filter_map(ask).collect();
        let mut open = pin!(open.take_until(self.sleep(gather.deadline.min(GATHER_TIME_MAX))));
        let (mut answers, mut omitted, mut room) = (Vec::new(), Vec::new(), FRAME_BYTES_MAX / 2);
        while let Some((peer, answer)) = open.next().await {
            match answer {
                Ok(answer) if answer.len() <= room => {
                    room -= answer.len();
                    answers.push(PeerMessage(peer, answer));
                }
                // Too long, or the host has moved.
                _ => omitted.push(peer),
            }
        }
        WireAnswer::Feed(FeedAnswer::Gathered { answers, omitted })
    }
}

/// Encoded answers that are kept. Hosts that keep pace are at one of the last few positions.
const BLOCKS_KEPT: usize = 8;
/// The weight of a poll that waits for the budget of its host.
const DELAYED_POLL_WEIGHT: usize = 64;
/// How long a probe waits for a new mark.
const PROBE_WAIT: Duration = Duration::from_millis(700);

/// Answers the polls of attached hosts from the applied log.
impl<G: Platform, M: StateMachine> Replica<G, M> {
    async fn answer_poll(&self, host: &RaftMember, poll: FeedPoll) -> WireAnswer {
        let (start, feeder, held) = ((host.peer, host.incarnation), &self.0.feeder, Stopwatch::<G>::start());
        let wait = || feeder.budget.lock().wait(host.peer, self.now_ms());
        while let Some(time) = wait() {
            let Some(_load) = feeder.admit(host.peer, DELAYED_POLL_WEIGHT) else { return busy() };
            self.sleep(time).await;
        }
        if !feeder.hosts.lock().has_room_for(start) {
            return WireAnswer::unavailable("this feeder has no room for more hosts");
        }
        let log = if poll.purpose == PollPurpose::Probe {
            // A feeder without hosts does not keep its mark fresh.
            if self.mark_age() > MARK_AGE_MAX / 2
                && let Some(_load) = feeder.admit(host.peer, 1)
            {
                let _the_mark_has_the_result =
                    Runtime::<G>::timeout(PROBE_WAIT, Box::pin(self.confirmed_index())).await;
            }
            self.log_after(start, &poll)
        } else {
            self.wait_for_news(start, poll).await
        };
        let bytes = if let Ok(FedLog::Entries(block)) = &log { block.len() } else { 0 };
        feeder.budget.lock().charge(host.peer, bytes, self.now_ms());
        // The entries may include the removal of this host.
        if let Some(refusal) = self.refusal_for(host).await {
            return refusal;
        }
        match log {
            Ok(log) => WireAnswer::Feed(FeedAnswer::Fed(Box::new(self.update_for(start, &poll, log, held.at_least())))),
            Err(error) => WireAnswer::unavailable(format!("cannot read the log: {error}")),
        }
    }

    async fn wait_for_news(&self, start: HostStart, poll: FeedPoll) -> io::Result<FedLog> {
        if poll.position.is_none() {
            Box::pin(self.prepare_for_new_host()).await;
        }
        let (wake, until) = {
            let mut hosts = self.0.feeder.hosts.lock();
            if !hosts.contains(start) {
                self.0.feeder.hosts_changed.notify_one();
            }
            if hosts.len() == 0 {
                self.advance_round();
            }
            (hosts.record_poll(start, poll, self.now_ms()), Deadline::<G>::of(hosts.hold()))
        };
        let log = self.log_after(start, &poll)?;
        if poll.purpose == PollPurpose::CatchUp || matches!(log, FedLog::Entries(_) | FedLog::Purged(..)) {
            return Ok(log);
        }
        let _answered_with_or_without_news = Runtime::<G>::timeout(until.remaining(), wake.notified()).await;
        self.0.feeder.turns.wait().await;
        self.log_after(start, &poll)
    }

    fn update_for(&self, start: HostStart, poll: &FeedPoll, log: FedLog, held: Duration) -> FeedUpdate {
        let feeder = &self.0.feeder;
        let leader = self.leader().map(|(id, _)| id);
        let (leads, is_probe) = (leader == Some(self.id()), poll.purpose == PollPurpose::Probe);
        let applied = self.0.applied.meta().last_log_id;
        let mark = match mutant::is(Mutant::LeaderHeardIsFresh) {
            true => applied.map(|id| (id.index, ms(self.time_without_leader()))),
            false => feeder.mark.lock().as_ref().map(|mark| (mark.index, ms(mark.age()).saturating_add(1))),
        };
        let mut hosts = feeder.hosts.lock();
        if let Some((index, _)) = mark {
            // The host counts as current only when it has reached the mark. With an end of 0, this poll is left alone.
            hosts.record_awaited(start, index, 0);
        }
        let has_too_many = if is_probe { hosts.is_full(leads) } else { hosts.sends_away(start, leads, self.now_ms()) };
        FeedUpdate {
            before: poll.position,
            log,
            mark,
            held_ms: ms(held),
            hold: hosts.hold(),
            leader,
            term: applied.map_or(0, |id| id.leader_id.term),
            is_crowded: has_too_many || feeder.is_draining.load(Ordering::Relaxed),
            is_invited: hosts.instructions.invited.contains(&start.0),
            questions: if is_probe { Vec::new() } else { hosts.take_questions(start) },
        }
    }

    fn log_after(&self, start: HostStart, poll: &FeedPoll) -> io::Result<FedLog> {
        let applied = self.0.applied.meta().last_log_id;
        if let Some(position) = poll.position.filter(|position| Some(*position) != applied) {
            if applied.is_none_or(|applied| applied.index < position.index) {
                return Ok(if mutant::is(Mutant::OlderSnapshotTaken) {
                    self.offer_snapshot(start, poll)
                } else {
                    FedLog::Behind
                });
            }
            match self.0.log.id_at(position.index)? {
                Some(own) if own == position || mutant::is(Mutant::PlaceByIndexOnly) => {}
                Some(_) => return Ok(FedLog::Other),
                None => return Ok(self.offer_snapshot(start, poll)),
            }
        }
        // A new host fetches the state, not the history, unless too many others do that now.
        if poll.position.is_none() && self.0.applied.snapshot().is_some() {
            let offer = self.offer_snapshot(start, poll);
            if poll.purpose != PollPurpose::Follow || offer != FedLog::Nothing {
                return Ok(offer);
            }
        }
        let first = poll.position.map_or(0, |id| id.index + 1);
        let end = match mutant::is(Mutant::LogEndFed) {
            true => self.status().last.map_or(0, |last| last + 1),
            false => self.0.feeder.round_end.load(Ordering::Relaxed),
        };
        let range = first..end.min(first + APPEND_ENTRIES_MAX);
        if range.is_empty() || poll.purpose == PollPurpose::Probe {
            return Ok(FedLog::Nothing);
        }
        let mut blocks = self.0.feeder.blocks.lock();
        if let Some((_, block)) = blocks.iter().find(|(known, _)| *known == range) {
            return Ok(FedLog::Entries(block.clone()));
        }
        let entries = self.0.log.read(range.clone(), BLOCK_BYTES_MAX)?;
        if entries.first().is_none_or(|entry| entry.log_id.index != first) {
            return Ok(self.offer_snapshot(start, poll));
        }
        if mutant::is(Mutant::BlankNotFed) && entries.iter().all(|entry| entry.payload == Payload::Blank) {
            return Ok(FedLog::Nothing);
        }
        let block = wire::encode_block(entries).map_err(io::Error::other)?;
        blocks.truncate(BLOCKS_KEPT - 1);
        blocks.push_front((range, block.clone()));
        Ok(FedLog::Entries(block))
    }

    /// Offers the newest snapshot, if it takes the host further.
    fn offer_snapshot(&self, start: HostStart, poll: &FeedPoll) -> FedLog {
        let index = |id: Option<LogId>| id.map(|id| id.index);
        let snapshot = self.0.applied.snapshot().filter(|snapshot| {
            index(snapshot.meta().last_log_id) > index(poll.position) || mutant::is(Mutant::OlderSnapshotTaken)
        });
        let Some(snapshot) = snapshot else { return FedLog::Behind };
        let offer = FedLog::Purged(snapshot.meta().clone(), snapshot.bytes());
        // Any other poll may come from a host that is in the middle of an older snapshot.
        let begins = poll.purpose == PollPurpose::Follow
            && self.0.feeder.hosts.lock().begin_transfer(start, snapshot, self.now_ms());
        if begins { offer } else { FedLog::Nothing }
    }
}

/// The delay after a round, for each host. It is about four times the work, so feeding takes a quarter of a core.
const ROUND_INTERVAL_PER_HOST: Duration = Duration::from_micros(400);
/// Each new host writes a few entries, and each round wakes all hosts. So in a mass start, rounds gather more: the delay
/// grows by itself for every few hosts that have arrived lately, up to a limit.
const ARRIVALS_PER_DELAY: usize = 4;
const ARRIVAL_TIME_MS: u64 = 3_000;
const ARRIVAL_DELAY_MAX: Duration = Duration::from_millis(700);
/// The shortest delay that the timer can keep.
const DELAY_MIN: Duration = Duration::from_millis(1);
/// The shortest delay between two reads for the mark.
const MARK_DELAY_MIN: Duration = Duration::from_millis(100);
/// Time limit for a read at the leader, and for a report.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The regular work of a feeder while it has hosts: rounds of entries, reads at the leader, and reports to it.
impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Runs until the replica stops.
    pub(super) async fn run_feeder(self) {
        while self.until_stopped(self.0.feeder.hosts_changed.notified()).await.is_some() {
            tokio::select! {
                biased;
                _ = self.until_stopped(self.report_hosts()) => {}
                () = self.run_rounds() => {}
                () = self.renew_mark() => {}
                () = self.announce_old_mark() => {}
            }
            self.0.feeder.blocks.lock().clear();
        }
    }

    /// Lets hosts have all applied entries, and returns the index after them.
    fn advance_round(&self) -> u64 {
        let end = self.0.applied.meta().last_log_id.map_or(0, |id| id.index + 1);
        self.0.feeder.round_end.store(end, Ordering::Relaxed);
        end
    }

    async fn run_rounds(&self) {
        loop {
            let applied = self.0.applied.changed.notified();
            let delay = {
                let hosts = self.0.feeder.hosts.lock();
                let (round_end, urgent_end) = (self.advance_round(), self.0.applied.urgent_end.load(Ordering::Relaxed));
                hosts.wake_for_round(round_end, urgent_end, self.now_ms().saturating_sub(ARRIVAL_TIME_MS));
                let usual = ROUND_INTERVAL_PER_HOST.mul_f64(hosts.len() as f64);
                let more = hosts.arrived_within(ARRIVAL_TIME_MS, self.now_ms()) / ARRIVALS_PER_DELAY;
                usual + usual.mul_f64(more as f64).min(ARRIVAL_DELAY_MAX)
            };
            if delay >= DELAY_MIN {
                self.sleep(delay).await;
            }
            applied.await;
        }
    }

    fn mark_age(&self) -> Duration {
        self.0.feeder.mark.lock().as_ref().map_or(Duration::MAX, QuorumMark::age)
    }

    async fn renew_mark(&self) {
        loop {
            self.sleep(MARK_INTERVAL.saturating_sub(self.mark_age()).max(MARK_DELAY_MIN)).await;
            if self.mark_age() >= MARK_INTERVAL {
                self.confirmed_index().await;
            }
        }
    }

    /// Answers all polls when the mark gets too old, so that the hosts look for another feeder at once.
    async fn announce_old_mark(&self) {
        loop {
            let left = MARK_AGE_MAX.saturating_sub(self.mark_age());
            self.sleep(if left.is_zero() { MARK_INTERVAL } else { left }).await;
            if !left.is_zero() && self.mark_age() >= MARK_AGE_MAX {
                self.0.feeder.hosts.lock().wake_before(u64::MAX);
            }
        }
    }

    /// An index that is applied here, and includes every write that was acknowledged before this call; `None` without a
    /// quorum. Callers that wait for a read to begin share it.
    async fn confirmed_index(&self) -> Option<u64> {
        let feeder = &self.0.feeder;
        let begun_before = feeder.reads_begun.load(Ordering::SeqCst);
        let is_reading = mutant::is(Mutant::ReadRoundShared) && feeder.last_read.try_lock().is_err();
        let mut last_read = feeder.last_read.lock().await;
        if last_read.0 <= begun_before && !is_reading {
            let (number, begun) = (feeder.reads_begun.fetch_add(1, Ordering::SeqCst) + 1, Stopwatch::<G>::start());
            *last_read = match self.read_barrier(LEADER_TIMEOUT).await {
                Ok(index) => {
                    let before = feeder.mark.lock().replace(QuorumMark::new(index, begun.at_most()));
                    if before.is_none_or(|before| !before.is_fresh()) {
                        feeder.hosts.lock().wake_before(u64::MAX);
                    }
                    (number, Some(index))
                }
                Err(error) => {
                    tracing::debug!(%error, "no quorum confirms the state of this feeder");
                    (number, None)
                }
            };
        }
        last_read.1
    }

    /// Reports to the leader and takes its instructions, until there are no hosts.
    async fn report_hosts(&self) {
        let feeder = &self.0.feeder;
        loop {
            let hosts = feeder.hosts.lock().report(self.now_ms());
            if hosts.is_empty() {
                return feeder.hosts.lock().instructions = Default::default();
            }
            let delay = shortest_report_delay(hosts.len());
            let answer = match self.leader() {
                Some((id, _)) if id == self.id() => self.record_report(hosts),
                Some((id, leader)) => {
                    self.send_to_leader(id, &leader, &WireRequest::FeederReport(hosts), LEADER_TIMEOUT).await
                }
                None => WireAnswer::NotLeader { leader: None },
            };
            if let WireAnswer::Feed(FeedAnswer::Instructions(instructions)) = answer {
                feeder.hosts.lock().instructions = instructions;
            }
            self.sleep(delay).await;
            let rest = Duration::from_millis(REPORT_INTERVAL_MS) - delay;
            let _due_or_changed = Runtime::<G>::timeout(rest, feeder.hosts_changed.notified()).await;
        }
    }
}

/// The leader's part for attached hosts: it answers their requests, counts them, and chooses the spares.
impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// The attached hosts that feeders have reported while this replica has led.
    #[must_use]
    pub fn attached_hosts(&self) -> BTreeMap<PeerId, AttachedHost> {
        self.0.feeder.census.lock().hosts(self.now_ms())
    }

    async fn answer_call(&self, host: &RaftMember, call: LeaderCall) -> WireAnswer {
        match call.is_proposal {
            _ if !self.0.raft.is_leader() => WireAnswer::NotLeader { leader: None },
            true => self.propose_here(host, call.message, call.deadline).await,
            false => self.answer_leader_request(host, &call.message).await,
        }
    }

    pub(super) async fn answer_relayed(&self, feeder: RaftMember, host: RaftMember, call: LeaderCall) -> WireAnswer {
        if !self.is_registered(&feeder) || !self.is_registered(&host) || self.voter_peers().contains(&host.peer) {
            return WireAnswer::unavailable("this feeder cannot act on behalf of that host");
        }
        self.answer_call(if mutant::is(Mutant::RelayAsFeeder) { &feeder } else { &host }, call).await
    }

    pub(super) fn record_report(&self, hosts: Vec<HostSighting>) -> WireAnswer {
        if !self.0.raft.is_leader() {
            return WireAnswer::NotLeader { leader: None };
        }
        let (now_ms, mut census) = (self.now_ms(), self.0.feeder.census.lock());
        for host in hosts.into_iter().filter(|host| self.0.request_handler.registration(host.peer).is_some()) {
            census.record(host, now_ms);
        }
        WireAnswer::Feed(FeedAnswer::Instructions(census.instructions.clone()))
    }

    /// Renews the instructions for the feeders. Returns a change if a learner should be attached instead.
    pub(super) fn review_attached_hosts(&self, view: &ClusterView, policy: &MastersPolicy) -> Option<MembershipChange> {
        let handler = &self.0.request_handler;
        let size_max = handler.group_size_max()?;
        let (now_ms, mut census) = (self.now_ms(), self.0.feeder.census.lock());
        census.review(|peer| handler.registration(peer).is_some(), now_ms);
        let mut hosts = census.hosts(now_ms);
        census.instructions.hosts = pacing_count(&hosts);
        hosts.retain(|_, host| host.is_up());
        let may_lead = |peer| handler.registration(peer).is_some_and(|host| host.may_lead);
        let candidates = hosts.iter().filter(|(peer, host)| host.is_candidate && may_lead(**peer));
        let candidates: Vec<_> = candidates.map(|(peer, _)| (*peer, handler.zone(*peer))).collect();
        let feeders = view.members.iter().filter(|(id, health)| {
            **id != view.leader && health.alive_ms.is_some() && !health.profile.draining && may_lead(health.member.peer)
        });
        census.instructions.feeders = feeders.count() as u64;
        census.instructions.invited = spares::invitations(view, size_max, &candidates);
        self.0.feeder.hosts.lock().instructions = census.instructions.clone();
        spares::release_learner(view, policy, size_max, &candidates)
    }
}
