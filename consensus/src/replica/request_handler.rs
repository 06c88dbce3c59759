//! The hooks for requests from members. The user of this crate implements them, because only it knows what the bytes
//! mean.

use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;

use crate::identity::PeerId;
use crate::types::RaftMember;

/// A future answer, which may wait for a disk.
pub type AnswerFuture<'a> = Pin<Box<dyn Future<Output = Bytes> + Send + 'a>>;

/// Why a request does not enter the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rejected {
    /// It is refused, for this reason.
    Refused(String),
    /// The state machine would refuse it, with this outcome. The sender gets it with index 0, where no command can be.
    /// This says nothing about an earlier copy of the same request, which may be in the log.
    Outcome(Bytes),
}

/// The time at the leader when a request arrives.
#[derive(Debug, Clone, Copy)]
pub struct LeaderTime {
    /// Milliseconds of a monotonic clock: that of [`Replica::now_ms`](crate::replica::Replica::now_ms).
    pub now_ms: u64,
    /// Milliseconds since 1970. They may go back.
    pub unix_ms: u64,
}

/// A host in the registry of the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostRegistration {
    /// Its host name.
    pub host: String,
    /// Whether it may be a master.
    pub may_lead: bool,
}

/// Handles the requests of members.
pub trait RequestHandler: Send + Sync + 'static {
    /// On the leader: turns a member's request into the command for the log, and adds the sender's identity and the
    /// time. The identity comes from the membership and the transport, not from the request.
    ///
    /// # Errors
    /// The request does not enter the log.
    fn authorize(&self, from: &RaftMember, request: Bytes, time: LeaderTime) -> Result<Bytes, Rejected>;

    /// On the leader: decides whether a host may become a member. Called before an id is reserved and again before the
    /// host enters, because a removed host still has a certificate.
    ///
    /// # Errors
    /// The reason for the refusal, which is sent to the host.
    fn check_admission(&self, _newcomer: &RaftMember) -> Result<(), String> {
        Ok(())
    }

    /// Whether this host is certainly the only one with its host name. A member with the same name is then an earlier
    /// state of this host, and the new one may replace it.
    fn owns_host_name(&self, _newcomer: &RaftMember) -> bool {
        false
    }

    /// The members that the group should have at most. All other hosts are attached. `None` while some hosts do not
    /// support that, and all are in the group.
    fn group_size_max(&self) -> Option<usize> {
        None
    }

    /// A peer in the registry, as far as this host has applied the log. Called for each request of an attached host.
    fn registration(&self, _peer: PeerId) -> Option<HostRegistration> {
        None
    }

    /// The zone of a peer in the registry.
    fn zone(&self, _peer: PeerId) -> Vec<String> {
        Vec::new()
    }

    /// Whether the certificate that a peer has shown allows it to lead. Only such peers may feed this host.
    fn may_feed(&self, _peer: PeerId) -> bool {
        false
    }

    /// Peers to try if none of the known members of the group feeds this host.
    fn possible_feeders(&self) -> Vec<PeerId> {
        Vec::new()
    }

    /// Answers a request that does not enter the log. If it was sent to the leader, this member leads. It may wait for
    /// the disk: what the answer confirms must be durable first.
    fn answer<'a>(&'a self, _from: &'a RaftMember, _message: &'a [u8], _time: LeaderTime) -> AnswerFuture<'a> {
        Box::pin(async { Bytes::new() })
    }
}

/// Passes requests on unchanged, and answers with nothing.
impl RequestHandler for () {
    fn authorize(&self, _: &RaftMember, request: Bytes, _: LeaderTime) -> Result<Bytes, Rejected> {
        Ok(request)
    }
}
