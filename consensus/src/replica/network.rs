//! openraft's network interface to the other members, on top of a [`Transport`](crate::transport::Transport).

mod commit_notices;

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::{Either, select};
use openraft::AsyncRuntime as _;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use parking_lot::{Mutex, MutexGuard};

use crate::identity::{PeerId, RaftId};
use crate::limits::{APPEND_BYTES_MAX, MEMBERS_MAX, SNAPSHOT_CHUNK_BYTES_MAX, slow_transfer_time, transfer_time};
use crate::mutant::{self, Mutant};
use crate::platform::Platform;
use crate::replica::applier::RaftSnapshotData;
use crate::replica::rollback_detector::RollbackDetector;
use crate::replica::sender_check::{self, VoteRejected};
use crate::snapshots::SnapshotFile;
use crate::transport::{Lane, Transport as _, TransportError};
use crate::types::{LogEntry, LogId, Payload, RaftMember, RaftTypes, Vote};
use crate::wire::envelope::{self, Envelope};
use crate::wire::{
    self, AppendMessage, AppendReply, RequestMismatch, TransferMessage, TransferReply, VoteMessage, VoteReply,
    WireAnswer, WireRequest,
};

use commit_notices::merge_notices;

/// How long a member may take to store a piece of a snapshot, and at the end to install all of it.
const SNAPSHOT_PIECE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a snapshot is offered before the transfer counts as failed. openraft then tries again.
const SNAPSHOT_OFFERS_MAX: usize = 3;
/// A smaller message fits into one packet.
const LARGE_MESSAGE_BYTES: usize = 1 << 10;
/// About the size of an entry without its command.
const ENTRY_HEADER_BYTES: usize = 32;

/// The state that all connections of a replica share.
#[derive(Debug)]
pub(crate) struct ReplicaNetwork<T> {
    pub(crate) transport: T,
    /// The envelope of this replica; the receiver is filled in for each message.
    pub(crate) me: Envelope,
    pub(crate) append_deadline: Duration,
    /// Peers that answered that this replica is no longer a member, or that its id is not valid any more. The replica
    /// decides which of them it trusts.
    pub(crate) accusers: Mutex<BTreeSet<PeerId>>,
    /// What members have acknowledged to this replica while it was the leader.
    pub(crate) acknowledged: Mutex<RollbackDetector>,
    /// The number of the next snapshot transfer.
    pub(crate) transfers: AtomicU64,
    /// A member that needs entries before this index gets a snapshot instead.
    pub(crate) oldest_sent: AtomicU64,
    /// The current voters.
    pub(crate) voters: VoterLookup,
    /// Peers whose votes were rejected, so that each is logged once.
    rejected_voters: Mutex<BTreeSet<PeerId>>,
}

/// Tells which members are voters, by the membership that this replica knows. There are none until it has started.
#[derive(Default)]
pub(crate) struct VoterLookup(OnceLock<Box<dyn Fn(RaftId) -> bool + Send + Sync>>);

impl VoterLookup {
    /// Sets the source of this knowledge. Only the first call counts.
    pub(crate) fn set(&self, votes: impl Fn(RaftId) -> bool + Send + Sync + 'static) {
        self.0.get_or_init(|| Box::new(votes));
    }

    pub(crate) fn contains(&self, id: RaftId) -> bool {
        self.0.get().is_some_and(|votes| votes(id))
    }
}

impl std::fmt::Debug for VoterLookup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Voters")
    }
}

/// Why a request has no usable answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MemberRequestError {
    #[error(transparent)]
    Call(#[from] TransportError),
    /// Nothing was sent.
    #[error(transparent)]
    Wire(#[from] envelope::WireError),
    #[error("the message was rejected: {0:?}")]
    Mismatch(RequestMismatch),
    #[error("cannot decode the answer: {0}")]
    Unreadable(envelope::WireError),
    #[error("the answer does not match the request")]
    UnexpectedAnswer,
    #[error("the member lacks entries that it had acknowledged")]
    RolledBack,
    #[error("the member is too far behind for entries")]
    FarBehind,
    #[error(transparent)]
    VoteRejected(#[from] VoteRejected),
}

impl MemberRequestError {
    /// The refusal that says whether the request may have been handled.
    pub(crate) fn into_answer(self) -> WireAnswer {
        match self {
            Self::Call(TransportError::TooLarge(_)) | Self::Wire(_) => WireAnswer::refused(self.to_string()),
            Self::Mismatch(_) => WireAnswer::unavailable(self.to_string()),
            _ => WireAnswer::unknown(self.to_string()),
        }
    }
}

impl<T: crate::transport::Transport> ReplicaNetwork<T> {
    /// The shared state of a replica that sends as `weak_self`.
    pub(crate) fn new(transport: T, me: Envelope, append_deadline: Duration) -> Self {
        let transfers = AtomicU64::new(1);
        Self {
            transport,
            me,
            append_deadline,
            accusers: Mutex::default(),
            acknowledged: Mutex::default(),
            transfers,
            oldest_sent: AtomicU64::new(0),
            voters: VoterLookup::default(),
            rejected_voters: Mutex::default(),
        }
    }

    /// Logs once for each peer that its vote was rejected. The number of peers is limited: all of them have
    /// certificates, and the first messages are enough for an operator.
    pub(crate) fn log_rejected_vote(&self, sender: PeerId, why: &VoteRejected) {
        if matches!(why, VoteRejected::ReceiversVote) {
            // Probably a late answer, which is harmless.
            return;
        }
        let mut known = self.rejected_voters.lock();
        if known.len() < MEMBERS_MAX && known.insert(sender) {
            tracing::warn!(%sender, %why, "rejected a vote from this member; similar ones are rejected silently");
        }
    }

    pub(crate) fn acknowledged(&self) -> MutexGuard<'_, RollbackDetector> {
        self.acknowledged.lock()
    }

    /// Bounded by the number of peers that are ever asked: members and seeds.
    pub(crate) fn accusers(&self) -> MutexGuard<'_, BTreeSet<PeerId>> {
        self.accusers.lock()
    }

    /// Sends a request to a peer and returns its answer. If the future is dropped, the request may have been handled or
    /// not.
    pub(crate) async fn request(
        &self,
        to: (RaftId, PeerId),
        lane: Lane,
        request: &WireRequest,
        deadline: Duration,
    ) -> Result<WireAnswer, MemberRequestError> {
        let envelope = Envelope { to: to.0, ..self.me };
        let message = wire::encode_request(&envelope, request)?;
        let answer = self.transport.call(to.1, lane, message, deadline).await?;
        match wire::decode_answer(&answer).map_err(MemberRequestError::Unreadable)? {
            (_, WireAnswer::Mismatch(mismatch)) => {
                if matches!(mismatch, RequestMismatch::NotMember | RequestMismatch::Incarnation) {
                    self.accusers().insert(to.1);
                }
                Err(MemberRequestError::Mismatch(mismatch))
            }
            (_, answer) => Ok(answer),
        }
    }
}

/// Creates the connections to the members.
pub(crate) struct MemberConnections<G: Platform>(pub(crate) Arc<ReplicaNetwork<G::Transport>>);

impl<G: Platform> RaftNetworkFactory<RaftTypes<G>> for MemberConnections<G> {
    type Network = MemberConnection<G>;

    async fn new_client(&mut self, target: RaftId, member: &RaftMember) -> MemberConnection<G> {
        MemberConnection { shared: self.0.clone(), target, member: member.clone() }
    }
}

pub(crate) struct MemberConnection<G: Platform> {
    shared: Arc<ReplicaNetwork<G::Transport>>,
    target: RaftId,
    member: RaftMember,
}

type RaftRpcError<G> = RPCError<RaftTypes<G>>;

fn rpc_error<G: Platform>(error: &MemberRequestError) -> RaftRpcError<G> {
    match error {
        // openraft waits longer before it tries an unreachable member again.
        MemberRequestError::Call(TransportError::Unreachable(_) | TransportError::Closed)
        | MemberRequestError::Mismatch(_)
        | MemberRequestError::RolledBack
        | MemberRequestError::VoteRejected(_) => RPCError::Unreachable(Unreachable::new(error)),
        _ => RPCError::Network(NetworkError::new(error)),
    }
}

impl<G: Platform> MemberConnection<G> {
    /// A large message gets more time than `deadline` while packets keep arriving from the member.
    async fn request(
        &self,
        lane: Lane,
        request: &WireRequest,
        deadline: Duration,
    ) -> Result<WireAnswer, MemberRequestError> {
        let peer = self.member.peer;
        let bytes = match request {
            WireRequest::Append(append) => {
                append.entries.iter().map(|entry| ENTRY_HEADER_BYTES + command_bytes(entry)).sum()
            }
            WireRequest::SnapshotChunk { piece, .. } => piece.len(),
            _ => 0,
        };
        if bytes < LARGE_MESSAGE_BYTES || mutant::is(Mutant::TransferTimesOut) {
            return self.shared.request((self.target, peer), lane, request, deadline).await;
        }
        let longest = deadline + slow_transfer_time(bytes);
        let mut answer = pin!(self.shared.request((self.target, peer), lane, request, longest));
        loop {
            let before = self.shared.transport.received_bytes(peer);
            if let Ok(answer) = G::Runtime::timeout(deadline, answer.as_mut()).await {
                return answer;
            }
            if self.shared.transport.received_bytes(peer) == before {
                return Err(TransportError::Timeout(peer, deadline).into());
            }
        }
    }

    /// Fails for a member that is far behind. openraft purges nothing while it sends old entries to any member, and only
    /// a failure makes it change to a snapshot.
    fn check_lag(&self, entries: &[LogEntry]) -> Result<(), MemberRequestError> {
        let is_old =
            entries.first().is_some_and(|first| first.log_id.index < self.shared.oldest_sent.load(Ordering::Relaxed));
        if is_old && !mutant::is(Mutant::SlowMemberHoldsLog) { Err(MemberRequestError::FarBehind) } else { Ok(()) }
    }

    /// Records that the member has all entries up to `matched`.
    fn record_progress(&self, term: u64, matched: Option<LogId>, commit: Option<LogId>) {
        let index = |log_id: Option<LogId>| log_id.map_or(0, |log_id| log_id.index);
        self.shared.acknowledged().record_progress(self.target, term, index(matched), index(commit));
    }

    /// Checks the vote in the member's answer, and returns it.
    fn check_vote(&self, vote: Vote, asked: &Vote) -> Result<Vote, MemberRequestError> {
        sender_check::check_answer_vote(&vote, self.target, asked, self.shared.voters.contains(self.target))
            .inspect_err(|why| self.shared.log_rejected_vote(self.member.peer, why))?;
        Ok(vote)
    }

    async fn request_vote(
        &self,
        request: WireRequest,
        asked: &Vote,
        option: &RPCOption,
    ) -> Result<VoteReply, RaftRpcError<G>> {
        match self.request(Lane::Control, &request, option.hard_ttl()).await {
            Ok(WireAnswer::Vote(cast) | WireAnswer::PreVote(cast)) => {
                self.check_vote(cast.vote, asked).map_err(|error| rpc_error::<G>(&error))?;
                Ok(cast)
            }
            Ok(_) => Err(rpc_error::<G>(&MemberRequestError::UnexpectedAnswer)),
            Err(error) => Err(rpc_error::<G>(&error)),
        }
    }

    /// Sends a snapshot: offers it, sends the pieces that the receiver requests, and waits until it is installed.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: &SnapshotFile<G::Disk>,
    ) -> Result<Vote, StreamingError<RaftTypes<G>>> {
        let transfer = self.shared.transfers.fetch_add(1, Ordering::Relaxed);
        let (meta, bytes) = (snapshot.meta().clone(), snapshot.bytes());
        let offer = WireRequest::SnapshotOffer { vote, meta, transfer, bytes };
        let failed = |error: MemberRequestError| StreamingError::from(rpc_error::<G>(&error));
        for _ in 0..SNAPSHOT_OFFERS_MAX {
            let mut answer = self.request(Lane::Snapshot, &offer, SNAPSHOT_PIECE_TIMEOUT).await.map_err(failed)?;
            loop {
                let request = match answer {
                    WireAnswer::SnapshotNext { offset } if offset >= bytes => {
                        WireRequest::SnapshotEnd { transfer, bytes }
                    }
                    WireAnswer::SnapshotNext { offset } => {
                        let piece = snapshot.read_piece(offset, SNAPSHOT_CHUNK_BYTES_MAX);
                        let piece = piece.map_err(|error| StreamingError::Network(NetworkError::new(&error)))?;
                        WireRequest::SnapshotChunk { transfer, offset, piece }
                    }
                    WireAnswer::SnapshotDone { vote: now } => return self.check_vote(now, &vote).map_err(failed),
                    WireAnswer::SnapshotUnknown => break,
                    _ => return Err(failed(MemberRequestError::UnexpectedAnswer)),
                };
                answer = self.request(Lane::Snapshot, &request, SNAPSHOT_PIECE_TIMEOUT).await.map_err(failed)?;
            }
        }
        Err(failed(MemberRequestError::UnexpectedAnswer))
    }
}

fn command_bytes(entry: &LogEntry) -> usize {
    match &entry.payload {
        Payload::Normal(command) => command.0.len(),
        Payload::Blank | Payload::Membership(_) => 0,
    }
}

/// How many of the entries fit into one message; at least one.
fn entries_that_fit(entries: &[LogEntry]) -> usize {
    let mut bytes = 0;
    let fits = |entry: &LogEntry| {
        bytes += command_bytes(entry);
        bytes <= APPEND_BYTES_MAX
    };
    entries.iter().map(fits).take_while(|fits| *fits).count().max(1).min(entries.len())
}

impl<G: Platform> RaftNetworkV2<RaftTypes<G>> for MemberConnection<G> {
    type SnapshotData = RaftSnapshotData<G>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<RaftTypes<G>>,
        option: RPCOption,
    ) -> Result<AppendResult<RaftTypes<G>>, RaftRpcError<G>> {
        self.check_lag(&request.entries).map_err(|error| rpc_error::<G>(&error))?;
        let mut entries = request.entries;
        // Heartbeats have a lane of their own, because the answer to entries may wait for a disk.
        let heartbeat = entries.is_empty();
        let lane = if heartbeat { Lane::Control } else { Lane::Append };
        entries.truncate(entries_that_fit(&entries));
        let deadline = if heartbeat { option.hard_ttl() } else { self.shared.append_deadline.max(option.hard_ttl()) };
        let deadline = deadline + transfer_time(entries.iter().map(command_bytes).sum());
        let (vote, prev, commit) = (request.vote, request.prev_log_id, request.leader_commit);
        let term = vote.leader_id.term;
        let end = entries.last().map(|entry| entry.log_id).or(prev);
        // Read before the request is sent, because answers may arrive in a different order.
        let must_have = self.shared.acknowledged().required_index(self.target, term);
        let append = AppendMessage { vote, prev, entries, commit };
        match self.request(lane, &WireRequest::Append(append), deadline).await {
            Ok(WireAnswer::Append(AppendReply::AllStored)) => {
                self.record_progress(term, end, commit);
                Ok(Ok(end))
            }
            // The member can acknowledge only a part of what was sent.
            Ok(WireAnswer::Append(AppendReply::StoredUntil(last))) if !(prev..=end).contains(&last) => {
                Err(rpc_error::<G>(&MemberRequestError::UnexpectedAnswer))
            }
            Ok(WireAnswer::Append(AppendReply::StoredUntil(last))) => {
                self.record_progress(term, last, commit);
                Ok(Ok(last))
            }
            // A member that has acknowledged nothing may lack even the entry with index 0.
            Ok(WireAnswer::Append(AppendReply::Conflict))
                if must_have > 0 && prev.is_some_and(|prev| prev.index <= must_have) =>
            {
                if self.shared.acknowledged().mark_rolled_back(self.target) {
                    let (host, id) = (&self.member.host, self.target);
                    tracing::error!(
                        host,
                        id,
                        must_have,
                        "the disk of this member was rolled back: it lacks acknowledged entries, and must join again"
                    );
                }
                // openraft would take this conflict for its own defect, and stop.
                Err(rpc_error::<G>(&MemberRequestError::RolledBack))
            }
            Ok(WireAnswer::Append(AppendReply::Conflict)) if let Some(log_id) = prev => {
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            Ok(WireAnswer::Append(AppendReply::HigherVote(higher))) => match self.check_vote(higher, &vote) {
                Ok(higher) => Ok(Err(AppendError::HigherVote(higher))),
                Err(error) => Err(rpc_error::<G>(&error)),
            },
            Ok(_) => Err(rpc_error::<G>(&MemberRequestError::UnexpectedAnswer)),
            Err(error) => Err(rpc_error::<G>(&error)),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<RaftTypes<G>>, RaftRpcError<G>>>, RaftRpcError<G>>>
    where
        S: Stream<Item = AppendEntriesRequest<RaftTypes<G>>> + Send + Unpin + 'static,
    {
        let merged = merge_notices::<G::Runtime, S>(input, |request| request.entries.is_empty());
        stream_append_sequential(self, Box::pin(merged), option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<RaftTypes<G>>,
        option: RPCOption,
    ) -> Result<VoteResponse<RaftTypes<G>>, RaftRpcError<G>> {
        let VoteReply { vote, granted, last } =
            self.request_vote(WireRequest::Vote(vote_message(&request)), &request.vote, &option).await?;
        Ok(VoteResponse::new(vote, last, granted))
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<RaftTypes<G>>,
        option: RPCOption,
    ) -> Result<VoteResponse<RaftTypes<G>>, RaftRpcError<G>> {
        let VoteReply { vote, granted, last } =
            self.request_vote(WireRequest::PreVote(vote_message(&request)), &request.vote, &option).await?;
        Ok(VoteResponse::new(vote, last, granted))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<RaftTypes<G>, Self::SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<RaftTypes<G>>, StreamingError<RaftTypes<G>>> {
        let snapshot = snapshot.snapshot.expect("the current snapshot has a file");
        match select(pin!(cancel), pin!(self.send_snapshot(vote, &snapshot))).await {
            Either::Left((closed, _)) => Err(StreamingError::Closed(closed)),
            Either::Right((vote, _)) => Ok(SnapshotResponse::new(vote?)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<RaftTypes<G>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<RaftTypes<G>>, RaftRpcError<G>> {
        let transfer = TransferMessage {
            from: *request.from_leader(),
            to: *request.to_node_id(),
            last: request.last_log_id().copied(),
        };
        match self.request(Lane::Control, &WireRequest::Transfer(transfer), option.hard_ttl()).await {
            Ok(WireAnswer::Transfer(TransferReply::Accepted)) => Ok(Ok(())),
            Ok(WireAnswer::Transfer(TransferReply::VoteChanged { expected, actual })) => {
                Ok(Err(TransferLeaderError::VoteChanged { expected, actual }))
            }
            Ok(WireAnswer::Transfer(TransferReply::LogNotFlushed { expected, actual })) => {
                Ok(Err(TransferLeaderError::LogNotFlushed { expected, actual }))
            }
            Ok(_) => Err(rpc_error::<G>(&MemberRequestError::UnexpectedAnswer)),
            Err(error) => Err(rpc_error::<G>(&error)),
        }
    }
}

fn vote_message<G: Platform>(request: &VoteRequest<RaftTypes<G>>) -> VoteMessage {
    VoteMessage { vote: request.vote, last: request.last_log_id, transfer: request.leadership_transfer_from.is_some() }
}

/// The answer to a message that was rejected unread.
pub(crate) fn encode_mismatch(me: &Envelope, mismatch: RequestMismatch) -> Bytes {
    wire::encode_answer(me, &WireAnswer::Mismatch(mismatch)).expect("the answer is short")
}
