//! Receives the requests of other members: checks them, and answers.

mod divergence;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use openraft::AsyncRuntime;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest};

use crate::identity::{PeerId, RaftId};
use crate::limits::{REQUESTS_MAX, SNAPSHOT_BYTES_MAX};
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::platform::Platform;
use crate::replica::network::encode_mismatch;
use crate::replica::{Replica, Runtime, SnapshotTransfer, sender_check};
use crate::snapshots::IncomingSnapshot;
use crate::transport::{self, Lane, ReplyHandle as _, Transport};
use crate::types::{RaftMember, RaftTypes, SnapshotMeta, Vote};
use crate::wire::envelope::Envelope;
use crate::wire::{
    self, AppendMessage, AppendReply, LeaderAddress, NO_RAFT_ID, RequestMismatch, TransferMessage, TransferReply,
    VoteMessage, VoteReply, WireAnswer, WireRequest,
};

/// A rejected leader is logged once, and then not again for this long.
const LEADER_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Limits how often the leader repeats a piece of a snapshot that cannot be stored.
const FAILED_PIECE_DELAY: Duration = Duration::from_secs(5);

/// Answers requests until the transport is closed.
///
/// The number of requests that are handled at once is limited for each lane. Proposals may wait for a quorum and must
/// not block the votes that lead to one. A client request above the limit is refused at once.
pub(super) async fn serve_requests<G: Platform, M: StateMachine>(replica: Replica<G, M>) {
    let room = || Arc::new(tokio::sync::Semaphore::new(REQUESTS_MAX));
    let (group, clients) = (room(), room());
    let transport = replica.0.shared.transport.clone();
    while let Some(Some(incoming)) = replica.until_stopped(transport.accept()).await {
        let transport::InboundMessage { from, may_lead, lane, message, reply } = incoming;
        let permit = if lane == Lane::Client {
            let Ok(permit) = clients.clone().try_acquire_owned() else {
                reply.send(replica.busy_answer(&message));
                continue;
            };
            permit
        } else {
            group.clone().acquire_owned().await.expect("the semaphore is never closed")
        };
        let replica = replica.clone();
        drop(Runtime::<G>::spawn(async move {
            if let Some(answer) = replica.handle_message((from, may_lead), message, permit).await {
                reply.send(answer);
            }
        }));
    }
}

impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Answers a message; `None` if there is to be no answer.
    async fn handle_message(
        &self,
        (sender, may_lead): (crate::identity::PeerId, bool),
        message: Bytes,
        permit: tokio::sync::OwnedSemaphorePermit,
    ) -> Option<Bytes> {
        let me = self.0.shared.me;
        let (envelope, request) = match wire::decode_request(&message) {
            Ok(read) => read,
            Err(error) => return Some(encode_mismatch(&me, RequestMismatch::Unreadable(error.to_string()))),
        };
        drop(message);
        let back = Envelope { to: envelope.from, ..me };
        if let Err(refusal) = self.authorize_request(&envelope, sender, &request) {
            tracing::debug!(%sender, from = envelope.from, %refusal, "rejected a message");
            return Some(encode_mismatch(&back, mismatch_for(&refusal, &me)));
        }
        let encode = |answer: &WireAnswer| {
            wire::encode_answer(&back, answer).unwrap_or_else(|error| {
                tracing::error!(%error, "cannot encode an answer");
                encode_mismatch(&back, RequestMismatch::Unreadable(error.to_string()))
            })
        };
        if !may_lead && is_leader_request(&request) {
            self.log_unauthorized_leader(sender, envelope.from);
            return Some(encode(&WireAnswer::unavailable("the sender is not allowed to be the leader")));
        }
        if let Err(why) = self.check_vote(envelope.from, &request) {
            self.0.shared.log_rejected_vote(sender, &why);
            return Some(encode(&WireAnswer::unavailable(why.to_string())));
        }
        let acts_as_leader =
            matches!(request, WireRequest::Append(_) | WireRequest::SnapshotOffer { .. } | WireRequest::Transfer(_));
        if acts_as_leader && !self.accepts_leader(envelope.from, sender).await {
            return Some(encode(&WireAnswer::unavailable("no known voter recognizes this leader")));
        }
        let answer = match request {
            // These wait for long, and have limits of their own.
            WireRequest::Attached { host, request } => {
                drop(permit);
                self.answer_attached(RaftMember { peer: sender, incarnation: envelope.incarnation, host }, request)
                    .await
            }
            WireRequest::Gather(gather) if let Some(member) = self.find_member(envelope.from) => {
                drop(permit);
                self.gather_here(&member, gather).await
            }
            // Boxed, so that each poll that waits takes little memory.
            request => Box::pin(self.answer_request(envelope.from, request)).await?,
        };
        Some(encode(&answer))
    }

    /// Logs that a member without permission acts as a leader. Not each time, so that it cannot fill the log.
    fn log_unauthorized_leader(&self, sender: crate::identity::PeerId, from: RaftId) {
        let quiet_ms = u64::try_from(LEADER_WARNING_INTERVAL.as_millis()).expect("a minute fits into 64 bits");
        let (now, last_logged) = (self.now_ms() + 1, &self.0.unauthorized_leader_logged_ms);
        let due = |last: u64| (last == 0 || now.saturating_sub(last) >= quiet_ms).then_some(now);
        match last_logged.try_update(Ordering::Relaxed, Ordering::Relaxed, due) {
            Ok(_) => tracing::warn!(%sender, from, "rejected a leader: its certificate does not allow it to lead"),
            Err(_) => tracing::debug!(%sender, from, "rejected a leader: its certificate does not allow it to lead"),
        }
    }

    /// The answer to a client request above the limit.
    fn busy_answer(&self, message: &[u8]) -> Bytes {
        let me = self.0.shared.me;
        let to = wire::decode_request(message).map_or(0, |(envelope, _)| envelope.from);
        let answer = WireAnswer::unavailable(format!("already handling {REQUESTS_MAX} requests"));
        wire::encode_answer(&Envelope { to, ..me }, &answer).expect("the answer is short")
    }

    /// Checks whether the sender may make this request. A host that is not a member yet may only ask for the status and
    /// to join.
    fn authorize_request(
        &self,
        envelope: &Envelope,
        sender: crate::identity::PeerId,
        request: &WireRequest,
    ) -> Result<(), sender_check::SenderRejected> {
        let same = envelope.cluster == self.0.identity.cluster;
        match request {
            WireRequest::Status => Ok(()),
            WireRequest::Attached { .. } if same => Ok(()),
            WireRequest::ReserveId { peer, .. } | WireRequest::Enter { peer, .. } if same => {
                if *peer == sender {
                    Ok(())
                } else {
                    Err(sender_check::SenderRejected::WrongIdentity(envelope.from))
                }
            }
            _ => {
                let metrics = self.0.raft.server_metrics();
                let metrics = metrics.borrow_watched();
                let (committed, effective) = (&metrics.committed_membership_config, &metrics.membership_config);
                sender_check::check_sender(envelope, sender, &self.0.shared.me, committed, effective)?;
                let lost = self.0.shared.acknowledged().is_rolled_back(envelope.from);
                if lost { Err(sender_check::SenderRejected::RolledBack(envelope.from)) } else { Ok(()) }
            }
        }
    }

    /// Checks the vote that a leader or a candidate sends with its request.
    fn check_vote(&self, from: RaftId, request: &WireRequest) -> Result<(), sender_check::VoteRejected> {
        let vote = match request {
            WireRequest::Append(append) => &append.vote,
            WireRequest::Vote(ballot) | WireRequest::PreVote(ballot) => &ballot.vote,
            WireRequest::Transfer(transfer) => &transfer.from,
            WireRequest::SnapshotOffer { vote, .. } => vote,
            _ => return Ok(()),
        };
        let metrics = self.0.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let is_new = metrics.membership_config.log_id().is_none();
        sender_check::check_request_vote(vote, from, (!is_new).then_some(metrics.vote.leader_id.term))
    }

    async fn answer_request(&self, from: RaftId, request: WireRequest) -> Option<WireAnswer> {
        Some(match request {
            WireRequest::Append(append) => WireAnswer::Append(self.handle_append(append).await?),
            WireRequest::Vote(ballot) => {
                let cast = self.0.raft.vote(self.vote_request(from, ballot)).await.ok()?;
                WireAnswer::Vote(VoteReply { vote: cast.vote, granted: cast.vote_granted, last: cast.last_log_id })
            }
            WireRequest::PreVote(ballot) => {
                let cast = self.0.raft.pre_vote(self.vote_request(from, ballot)).await.ok()?;
                WireAnswer::PreVote(VoteReply { vote: cast.vote, granted: cast.vote_granted, last: cast.last_log_id })
            }
            WireRequest::Transfer(transfer) => WireAnswer::Transfer(self.handle_transfer(transfer).await?),
            WireRequest::SnapshotOffer { vote, meta, transfer, bytes } => {
                self.handle_snapshot_offer(from, transfer, vote, meta, bytes).await?
            }
            WireRequest::SnapshotChunk { transfer, offset, piece } => {
                match self.handle_snapshot_piece(from, transfer, offset, &piece).await {
                    Some(answer) => answer,
                    // The leader would take silence for a slow link.
                    None => {
                        self.sleep(FAILED_PIECE_DELAY).await;
                        WireAnswer::unavailable("cannot store the snapshot")
                    }
                }
            }
            WireRequest::SnapshotEnd { transfer, .. } => self.handle_snapshot_end(from, transfer).await?,
            WireRequest::Propose { command, deadline } => match self.find_member(from) {
                Some(member) => self.propose_here(&member, command, deadline).await,
                None => unknown_sender_answer(),
            },
            WireRequest::AskLeader { message } => match self.find_member(from) {
                Some(member) => self.answer_leader_request(&member, &message).await,
                None => unknown_sender_answer(),
            },
            WireRequest::AskMember { message } => match self.find_member(from) {
                Some(member) => WireAnswer::MemberAnswer {
                    answer: self.0.request_handler.answer(&member, &message, self.time()).await,
                },
                None => unknown_sender_answer(),
            },
            WireRequest::ReadIndex => self.read_here(self.0.settings.election_max * 2).await,
            WireRequest::ReserveId { peer, incarnation, host, replaces } => {
                self.reserve_id(&RaftMember { peer, incarnation, host }, replaces).await
            }
            WireRequest::Enter { raft_id, peer, incarnation, host } => {
                self.admit_member(raft_id, &RaftMember { peer, incarnation, host }).await
            }
            WireRequest::Relayed { peer, host, call } if let Some(feeder) = self.find_member(from) => {
                self.answer_relayed(feeder, RaftMember::relayed(peer, host), call).await
            }
            WireRequest::FeederReport(hosts) if self.find_member(from).is_some() => self.record_report(hosts),
            WireRequest::Relayed { .. }
            | WireRequest::FeederReport(_)
            | WireRequest::Gather(_)
            | WireRequest::Attached { .. } => unknown_sender_answer(),
            WireRequest::Status => WireAnswer::Status(Box::new(self.member_status())),
        })
    }

    fn vote_request(&self, from: RaftId, ballot: VoteMessage) -> VoteRequest<RaftTypes<G>> {
        let mut request = VoteRequest::new(ballot.vote, ballot.last);
        // Only voters can transfer the leadership. Others must not disturb a healthy leader with such a claim. The
        // message does not name the leader that asked for the election, but it was the leader of the previous term.
        let own = self.0.raft.server_metrics().borrow_watched().vote;
        let is_next_term = own.leader_id.term.checked_add(1) == Some(ballot.vote.leader_id.term);
        if ballot.transfer && is_next_term && self.0.shared.voters.contains(from) {
            request.leadership_transfer_from = Some(own);
        }
        request
    }

    async fn handle_append(&self, append: AppendMessage) -> Option<AppendReply> {
        if self.contradicts_applied_entries(&append) {
            return None;
        }
        let AppendMessage { vote, prev, entries, commit } = append;
        let end = entries.last().map(|entry| entry.log_id).or(prev);
        let request = AppendEntriesRequest { vote, prev_log_id: prev, entries, leader_commit: commit };
        let reply = match self.0.raft.append_entries(request).await.ok()? {
            Ok(last) if last == end => AppendReply::AllStored,
            Ok(last) => AppendReply::StoredUntil(last),
            Err(AppendError::Conflict { .. }) => {
                self.0.missed_entries.store(true, Ordering::Relaxed);
                AppendReply::Conflict
            }
            Err(AppendError::HigherVote(vote)) => return Some(AppendReply::HigherVote(vote)),
        };
        self.record_leader_contact();
        Some(reply)
    }

    async fn handle_transfer(&self, transfer: TransferMessage) -> Option<TransferReply> {
        let request = TransferLeaderRequest::new(transfer.from, transfer.to, transfer.last);
        Some(match self.0.raft.handle_transfer_leader(request).await.ok()? {
            Ok(()) => TransferReply::Accepted,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                TransferReply::VoteChanged { expected, actual }
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                TransferReply::LogNotFlushed { expected, actual }
            }
        })
    }

    /// Handles a snapshot offer: continues an interrupted transfer of the same snapshot, or starts a new one.
    async fn handle_snapshot_offer(
        &self,
        from: RaftId,
        transfer: u64,
        vote: Vote,
        meta: SnapshotMeta,
        bytes: u64,
    ) -> Option<WireAnswer> {
        let mut place = self.0.incoming_snapshot.lock().await;
        if self.has_snapshot(&vote, &meta) && !mutant::is(Mutant::SnapshotSentAgain) {
            // The installation took longer than the leader has waited.
            return Some(WireAnswer::SnapshotDone { vote });
        }
        let incoming = match place.take() {
            Some(stopped) if stopped.incoming.matches_offer(&meta, bytes) => stopped.incoming,
            _ => self.log_disk_error(IncomingSnapshot::begin(
                &self.0.snapshots,
                meta.clone(),
                bytes,
                SNAPSHOT_BYTES_MAX,
            ))?,
        };
        let offset = incoming.received();
        *place = Some(SnapshotTransfer { from, transfer, vote, meta, incoming });
        Some(WireAnswer::SnapshotNext { offset })
    }

    /// Whether this replica follows the leader with this vote, and has installed its snapshot or a later one.
    fn has_snapshot(&self, vote: &Vote, meta: &SnapshotMeta) -> bool {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.vote == *vote && metrics.snapshot >= meta.last_log_id
    }

    async fn handle_snapshot_piece(
        &self,
        from: RaftId,
        transfer: u64,
        offset: u64,
        piece: &Bytes,
    ) -> Option<WireAnswer> {
        let mut place = self.0.incoming_snapshot.lock().await;
        let receiving = place.as_mut().filter(|receiving| (receiving.from, receiving.transfer) == (from, transfer));
        let Some(receiving) = receiving else { return Some(WireAnswer::SnapshotUnknown) };
        let written = receiving.incoming.write_piece(offset, piece);
        self.log_disk_error(written)?;
        Some(WireAnswer::SnapshotNext { offset: receiving.incoming.received() })
    }

    /// Handles the end of a snapshot transfer: verifies and installs the snapshot.
    async fn handle_snapshot_end(&self, from: RaftId, transfer: u64) -> Option<WireAnswer> {
        let mut place = self.0.incoming_snapshot.lock().await;
        let this = |receiving: &mut SnapshotTransfer<G>| (receiving.from, receiving.transfer) == (from, transfer);
        let Some(receiving) = place.take_if(this) else { return Some(WireAnswer::SnapshotUnknown) };
        let SnapshotTransfer { vote, meta, incoming, .. } = receiving;
        let snapshot = match incoming.finish().await {
            Ok(snapshot) => snapshot,
            Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                tracing::warn!(%error, from, "rejected a received snapshot");
                return Some(WireAnswer::SnapshotUnknown);
            }
            Err(error) => return self.log_disk_error(Err(error)),
        };
        let snapshot = openraft::storage::Snapshot { meta, snapshot: Some(snapshot) };
        let installed = self.0.raft.install_full_snapshot(vote, snapshot).await.ok()?;
        self.record_leader_contact();
        Some(WireAnswer::SnapshotDone { vote: installed.vote })
    }

    /// Logs a disk error. The sender will try again.
    fn log_disk_error<T>(&self, result: std::io::Result<T>) -> Option<T> {
        result.inspect_err(|error| tracing::error!(%error, "cannot receive a snapshot")).ok()
    }
}

/// Whether only a leader, a candidate or a feeder sends this request.
fn is_leader_request(request: &WireRequest) -> bool {
    match request {
        WireRequest::Append(_)
        | WireRequest::Vote(_)
        | WireRequest::PreVote(_)
        | WireRequest::Transfer(_)
        | WireRequest::SnapshotOffer { .. }
        | WireRequest::SnapshotChunk { .. }
        | WireRequest::Relayed { .. }
        | WireRequest::FeederReport(_)
        | WireRequest::SnapshotEnd { .. } => true,
        WireRequest::Propose { .. }
        | WireRequest::AskLeader { .. }
        | WireRequest::ReadIndex
        | WireRequest::ReserveId { .. }
        | WireRequest::Enter { .. }
        | WireRequest::Status
        | WireRequest::Attached { .. }
        | WireRequest::Gather(_)
        | WireRequest::AskMember { .. } => false,
    }
}

/// The answer to a member whose admission has not been replicated here yet.
fn unknown_sender_answer() -> WireAnswer {
    WireAnswer::unavailable("the sender is not known here yet")
}

fn mismatch_for(refusal: &sender_check::SenderRejected, me: &Envelope) -> RequestMismatch {
    match refusal {
        sender_check::SenderRejected::OtherCluster => RequestMismatch::Cluster(me.cluster),
        sender_check::SenderRejected::OtherReceiver(_) => RequestMismatch::OtherReceiver(me.from),
        sender_check::SenderRejected::WrongIdentity(_) | sender_check::SenderRejected::RolledBack(_) => {
            RequestMismatch::Incarnation
        }
        sender_check::SenderRejected::Removed(_) | sender_check::SenderRejected::NotAMember => {
            RequestMismatch::NotMember
        }
    }
}

/// How long a voter has to name its leader.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// After this time without a leader, an unknown one is followed if no known voter names any. All of them may be gone for
/// good, and the new leader may need this host for its quorum.
const UNCONFIRMED_WAIT: Duration = Duration::from_secs(30);

/// Decides whether to follow a leader that is not in the membership of this replica. It may have joined while this host
/// was away. It may also be a removed host that still has a certificate, and has made up an id.
impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Whether this sender may give entries or a snapshot to this replica.
    async fn accepts_leader(&self, raft_id: RaftId, peer: PeerId) -> bool {
        let confirmed = || self.0.confirmed_leader.lock();
        if self.find_member(raft_id).is_some()
            || *confirmed() == Some((raft_id, peer))
            || mutant::is(Mutant::UnknownLeaderAccepted)
        {
            return true;
        }
        // The leader repeats its message, so only one of them has to wait for the voters.
        let Ok(_asking) = self.0.confirmation_lock.try_lock() else { return false };
        let voters = self.voter_peers();
        let answers = join_all(voters.iter().filter(|voter| **voter != peer).map(|voter| self.leader_of(*voter))).await;
        let named: Vec<_> = answers.into_iter().flatten().collect();
        // A new member knows no voters yet.
        let is_accepted = voters.is_empty()
            || named.contains(&LeaderAddress { raft_id, peer })
            || (named.is_empty() && self.time_without_leader() >= UNCONFIRMED_WAIT);
        if is_accepted {
            *confirmed() = Some((raft_id, peer));
        }
        is_accepted
    }

    async fn leader_of(&self, voter: PeerId) -> Option<LeaderAddress> {
        if voter == self.0.identity.peer {
            return None;
        }
        match self.0.shared.request((NO_RAFT_ID, voter), Lane::Client, &WireRequest::Status, ANSWER_TIMEOUT).await {
            Ok(WireAnswer::Status(status)) => status.leader,
            _ => None,
        }
    }
}
