//! Answers the polls of attached hosts from the applied log.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::AsyncRuntime as _;

use crate::feeder::hosts::HostStart;
use crate::feeder::locked;
use crate::feeder::mark::{MARK_AGE_MAX, Stopwatch};
use crate::limits::{APPEND_ENTRIES_MAX, BLOCK_BYTES_MAX};
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::platform::Platform;
use crate::replica::{Deadline, Replica, Runtime, ms};
use crate::types::{LogId, Payload, RaftMember};
use crate::wire::feed::{FedLog, FeedAnswer, FeedPoll, FeedUpdate, PollPurpose};
use crate::wire::{self, WireAnswer};

/// Encoded answers that are kept. Hosts that keep pace are at one of the last few positions.
const BLOCKS_KEPT: usize = 8;
/// The weight of a poll that waits for the budget of its host.
const DELAYED_POLL_WEIGHT: usize = 64;
/// How long a probe waits for a new mark.
const PROBE_WAIT: Duration = Duration::from_millis(700);

impl<G: Platform, M: StateMachine> Replica<G, M> {
    pub(super) async fn answer_poll(&self, host: &RaftMember, poll: FeedPoll) -> WireAnswer {
        let (start, feeder, held) = ((host.peer, host.incarnation), &self.0.feeder, Stopwatch::<G>::start());
        let wait = || locked(&feeder.budget).wait(host.peer, self.now_ms());
        while let Some(time) = wait() {
            let Some(_load) = feeder.admit(host.peer, DELAYED_POLL_WEIGHT) else { return super::busy() };
            self.sleep(time).await;
        }
        if !locked(&feeder.hosts).has_room_for(start) {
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
        locked(&feeder.budget).charge(host.peer, bytes, self.now_ms());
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
        let (wake, until) = {
            let mut hosts = locked(&self.0.feeder.hosts);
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
        self.log_after(start, &poll)
    }

    fn update_for(&self, start: HostStart, poll: &FeedPoll, log: FedLog, held: Duration) -> FeedUpdate {
        let feeder = &self.0.feeder;
        let leader = self.leader().map(|(id, _)| id);
        let (leads, is_probe) = (leader == Some(self.id()), poll.purpose == PollPurpose::Probe);
        let applied = self.0.applied.meta().last_log_id;
        let mark = match mutant::is(Mutant::LeaderHeardIsFresh) {
            true => applied.map(|id| (id.index, ms(self.time_without_leader()))),
            false => locked(&feeder.mark).as_ref().map(|mark| (mark.index, ms(mark.age()).saturating_add(1))),
        };
        let mut hosts = locked(&feeder.hosts);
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
            is_invited: hosts.orders.invited.contains(&start.0),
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
        let first = poll.position.map_or(0, |id| id.index + 1);
        let end = match mutant::is(Mutant::LogEndFed) {
            true => self.status().last.map_or(0, |last| last + 1),
            false => self.0.feeder.round_end.load(Ordering::Relaxed),
        };
        let range = first..end.min(first + APPEND_ENTRIES_MAX);
        if range.is_empty() || poll.purpose == PollPurpose::Probe {
            return Ok(FedLog::Nothing);
        }
        let mut blocks = locked(&self.0.feeder.blocks);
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
            && locked(&self.0.feeder.hosts).begin_transfer(start, snapshot, self.now_ms());
        if begins { offer } else { FedLog::Nothing }
    }
}
