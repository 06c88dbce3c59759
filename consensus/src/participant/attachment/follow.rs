//! Polls the present feeder, and applies its entries.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::AsyncRuntime as _;

use crate::feeder::mark::{MARK_AGE_MAX, QuorumMark, Stopwatch};
use crate::identity::PeerId;
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::participant::attachment::{Attachment, AttachmentState, FeedRefusal, FeederQuality};
use crate::platform::Platform;
use crate::replica::request_handler::LeaderTime;
use crate::replica::{Runtime, ms};
use crate::transport::Lane;
use crate::types::{LogEntry, LogId, Payload, RaftMember, StoredMembership};
use crate::wire::feed::{FedLog, FeedAnswer, FeedPoll, FeedRequest, FeedUpdate, HostQuestion, PollPurpose};
use crate::wire::{self, WireAnswer};

/// An answer that is this much later than announced starts the search for another feeder.
const OVERDUE: Duration = Duration::from_millis(500);
/// Time limit for an answer that is not held.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a poll that has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// An answer to a poll, and the quality of the feeder that it shows.
pub(super) struct RatedUpdate<G: Platform> {
    pub(super) update: Box<FeedUpdate>,
    pub(super) quality: FeederQuality,
    mark: Option<QuorumMark<G>>,
}

impl<G: Platform, M: StateMachine> Attachment<G, M> {
    /// Follows whichever feeder is chosen. Returns a fault of the state machine.
    pub(super) async fn follow(self: &Arc<Self>) -> String {
        loop {
            let feeder = self.wait_for(|state| state.feeder).await;
            tokio::select! {
                biased;
                () = self.wait_for(|state| (state.feeder != Some(feeder)).then_some(())) => {}
                fault = self.follow_feeder(feeder) => return fault,
            }
        }
    }

    async fn follow_feeder(self: &Arc<Self>, feeder: PeerId) -> String {
        let mut purpose = PollPurpose::CatchUp;
        loop {
            let position = self.state().meta.last_log_id;
            let Some(log) = self.next_log(feeder, position, purpose).await else {
                Runtime::<G>::sleep(RETRY_PAUSE).await;
                purpose = PollPurpose::CatchUp;
                continue;
            };
            purpose = PollPurpose::Follow;
            let is_idle = log == FedLog::Nothing;
            let applied = match log {
                FedLog::Entries(block) => match decode_after(position, &block) {
                    Ok(entries) => self.apply(entries),
                    Err(why) => {
                        self.give_up(feeder, &why).await;
                        Ok(())
                    }
                },
                FedLog::Purged(meta, bytes) => Box::pin(self.install_snapshot(feeder, meta, bytes)).await,
                FedLog::Nothing | FedLog::Behind | FedLog::Other => Ok(()),
            };
            if let Err(fault) = applied {
                return fault;
            }
            self.update(AttachmentState::confirm_mark);
            self.save_if_due(is_idle);
        }
    }

    /// Starts the search for another feeder, and gives it time.
    pub(super) async fn give_up(&self, feeder: PeerId, why: &str) {
        tracing::warn!(%feeder, "cannot follow this feeder: {why}");
        self.update(|state| state.quality = FeederQuality::Silent);
        Runtime::<G>::sleep(2 * RETRY_PAUSE).await;
    }

    /// Polls the feeder once, and takes all from its answer but the log.
    pub(super) async fn next_log(
        self: &Arc<Self>,
        feeder: PeerId,
        position: Option<LogId>,
        purpose: PollPurpose,
    ) -> Option<FedLog> {
        let hold = self.state().hold;
        let mut poll = pin!(self.poll(feeder, position, purpose, hold + ANSWER_TIMEOUT));
        let answer = match Runtime::<G>::timeout(hold + OVERDUE, &mut poll).await {
            Ok(answer) => answer,
            Err(_) => {
                self.update(|state| state.quality = FeederQuality::Silent);
                poll.await
            }
        };
        let RatedUpdate { update, quality, mark } = match answer {
            Ok(rated) => rated,
            Err(quality) => {
                self.update(|state| (state.quality, state.is_invited) = (quality, false));
                // The connection of a copy replaces that of the original at the same feeder.
                if self.state().refusal.is_some() {
                    Runtime::<G>::sleep(ANSWER_TIMEOUT).await;
                }
                return None;
            }
        };
        self.update(|state| {
            (state.quality, state.refusal, state.hold) = (quality, None, update.hold.min(ANSWER_TIMEOUT));
            (state.leader, state.term, state.is_invited) = (update.leader, update.term, update.is_invited);
            // A host that is always a round behind must still reach a mark.
            if quality != FeederQuality::WentBack
                && state.pending_mark.as_ref().is_none_or(|pending| !pending.is_fresh())
            {
                state.pending_mark = mark;
            }
        });
        update.questions.into_iter().for_each(|question| self.answer_question(feeder, question));
        Some(update.log)
    }

    /// Sends a poll. An answer counts only if it is for this position.
    pub(super) async fn poll(
        &self,
        feeder: PeerId,
        position: Option<LogId>,
        purpose: PollPurpose,
        deadline: Duration,
    ) -> Result<RatedUpdate<G>, FeederQuality> {
        let poll = FeedPoll {
            position,
            purpose,
            is_candidate: self.options.is_candidate,
            uptime_ms: ms(self.started.at_least()),
        };
        let sent = Stopwatch::<G>::start();
        let update = match self.send(feeder, Lane::Append, FeedRequest::Poll(poll), deadline).await {
            WireAnswer::Feed(FeedAnswer::Fed(update)) if update.before == position => update,
            WireAnswer::Feed(FeedAnswer::Removed) => return Err(FeederQuality::Rejecting),
            WireAnswer::Feed(FeedAnswer::Duplicate) if purpose != PollPurpose::Probe => {
                self.update(|state| state.refusal = Some(FeedRefusal::Duplicate));
                return Err(FeederQuality::Current);
            }
            answer => {
                tracing::debug!(%feeder, ?answer, "a poll has failed");
                return Err(FeederQuality::Silent);
            }
        };
        let in_transit = sent.at_most().saturating_sub(Duration::from_millis(update.held_ms));
        let mark = update.mark.map(|(index, age_ms)| {
            QuorumMark::<G>::new(index, Duration::from_millis(age_ms).saturating_add(in_transit))
        });
        // By the age at the feeder: delays of this host are no reason to leave it.
        let is_fresh = update.mark.is_some_and(|(_, age_ms)| age_ms < ms(MARK_AGE_MAX));
        let state = self.state();
        let is_lower_and_younger =
            |mark: &QuorumMark<G>| mark.index < state.index() && mark.age() < state.applied_since.at_least();
        let quality = match update.log {
            FedLog::Behind if mutant::is(Mutant::HuntsWhenAhead) && purpose != PollPurpose::Probe => {
                FeederQuality::Silent
            }
            _ if !is_fresh => FeederQuality::Stale,
            FedLog::Other => FeederQuality::WentBack,
            FedLog::Behind if mark.as_ref().is_some_and(is_lower_and_younger) => FeederQuality::WentBack,
            _ if update.is_crowded => FeederQuality::Crowded,
            _ => FeederQuality::Current,
        };
        // A mark says nothing about a log that may be another one.
        let mark = mark.filter(|_| !matches!(update.log, FedLog::Other | FedLog::Behind));
        Ok(RatedUpdate { update, quality, mark })
    }

    /// Applies entries that follow the present position.
    pub(super) fn apply(&self, entries: Vec<LogEntry>) -> Result<(), String> {
        let mut state = self.state();
        // The replica that this host had before may have stopped in the middle of a batch.
        let known = state.machine.applied().ok_or("this host has changed its role")?;
        for LogEntry { log_id, payload } in entries {
            match payload {
                Payload::Normal(command) if log_id.index > known => {
                    state.unsaved_bytes += command.0.len() as u64;
                    for command in with_defects(log_id.index, command.0) {
                        state.machine.apply(log_id.index, &command).map_err(|error| error.to_string())?;
                    }
                }
                Payload::Membership(membership) => {
                    state.meta.last_membership = StoredMembership::new(Some(log_id), membership)
                }
                Payload::Normal(_) | Payload::Blank => {}
            }
            state.meta.last_log_id = Some(log_id);
        }
        let index = state.index().max(known);
        state.machine.batch_applied(index);
        state.applied_since = Stopwatch::start();
        self.applied.notify_waiters();
        Ok(())
    }

    fn answer_question(self: &Arc<Self>, feeder: PeerId, question: HostQuestion) {
        // Above the limit, the sender gets no answer.
        let Ok(permit) = self.answering.clone().try_acquire_owned() else { return };
        let host = self.clone();
        drop(Runtime::<G>::spawn(async move {
            let answer = host.answer(&question.from, &question.message).await;
            host.send(feeder, Lane::Snapshot, FeedRequest::Answer(question.number, answer), ANSWER_TIMEOUT).await;
            drop(permit);
        }));
    }

    pub(crate) async fn answer(&self, from: &RaftMember, message: &[u8]) -> Bytes {
        self.handler
            .answer(from, message, LeaderTime { now_ms: ms(self.started.at_least()), unix_ms: G::unix_ms() })
            .await
    }
}

impl<G: Platform, M> AttachmentState<G, M> {
    fn confirm_mark(&mut self) {
        let index = self.index();
        if let Some(reached) = self.pending_mark.take_if(|mark| mark.index <= index)
            && self.mark.as_ref().is_none_or(|known| reached.age() < known.age())
        {
            self.mark = Some(reached);
        }
    }
}

/// Decodes entries, which must follow the position without a gap.
pub(super) fn decode_after(position: Option<LogId>, block: &[u8]) -> Result<Vec<LogEntry>, String> {
    let entries = wire::decode_block(block).map_err(|error| error.to_string())?;
    let first = position.map_or(0, |id| id.index + 1);
    if entries.is_empty() || entries.iter().zip(first..).any(|(entry, index)| entry.log_id.index != index) {
        return Err(format!("its entries do not continue at index {first}"));
    }
    Ok(entries)
}

/// The command, once. Deliberate defects change that.
fn with_defects(index: u64, command: Bytes) -> impl Iterator<Item = Bytes> {
    let has = |defect| mutant::is(defect) && index.is_multiple_of(29);
    let command = if has(Mutant::EntryAltered) {
        command.iter().map(|byte| if *byte == b'v' { b'w' } else { *byte }).collect()
    } else {
        command
    };
    std::iter::repeat_n(command, 1 + usize::from(has(Mutant::EntryRepeated)) - usize::from(has(Mutant::EntrySkipped)))
}
