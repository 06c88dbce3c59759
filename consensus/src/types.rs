//! The concrete types that this crate uses for openraft's generic ones.

use std::cmp::Ordering;
use std::fmt::{self, Debug};
use std::marker::PhantomData;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::identity::{Incarnation, PeerId, RaftId};
use crate::platform::Platform;

/// A member as the Raft membership records it. It has no address, because addresses change while the member stays.
///
/// Its serde format is stored and sent, so its fields never change; see the rules in [`crate::wire`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
// The test suite of openraft creates members by their default.
#[cfg_attr(feature = "testing", derive(Default))]
pub struct RaftMember {
    /// Id of the member in the transport.
    pub peer: PeerId,
    /// The incarnation of the member's state directory that this Raft id belongs to.
    pub incarnation: Incarnation,
    /// Host name, for display.
    pub host: String,
}

impl RaftMember {
    /// A host whose request a feeder has passed on. It equals no member of the group, whatever the feeder claims.
    #[must_use]
    pub const fn relayed(peer: PeerId, host: String) -> Self {
        Self { peer, incarnation: Incarnation(0), host }
    }

    /// Whether only a feeder has seen the certificate of this sender. Its request then has the lowest rights.
    #[must_use]
    pub const fn is_relayed(&self) -> bool {
        self.incarnation.0 == 0
    }
}

/// The opaque bytes of a command or of its result. `Debug` prints only their number.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct OpaqueBytes(pub Bytes);

impl fmt::Debug for OpaqueBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for OpaqueBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// openraft's type configuration for a platform.
pub struct RaftTypes<G>(PhantomData<fn() -> G>);

/// Implements traits by hand, because derived ones would require that `G` implements them too.
macro_rules! impl_marker_traits {
    ($($Trait:ident: $body:item)*) => { $(impl<G: Platform> $Trait for RaftTypes<G> { $body })* };
}

impl_marker_traits! {
    Debug: fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { f.write_str("Group") }
    Clone: fn clone(&self) -> Self { *self }
    Default: fn default() -> Self { Self(PhantomData) }
    PartialEq: fn eq(&self, _: &Self) -> bool { true }
    PartialOrd: fn partial_cmp(&self, other: &Self) -> Option<Ordering> { Some(self.cmp(other)) }
    Ord: fn cmp(&self, _: &Self) -> Ordering { Ordering::Equal }
}
impl<G: Platform> Copy for RaftTypes<G> {}
impl<G: Platform> Eq for RaftTypes<G> {}

impl<G: Platform> openraft::RaftTypeConfig for RaftTypes<G> {
    type D = OpaqueBytes;
    type R = OpaqueBytes;
    type NodeId = RaftId;
    type Node = RaftMember;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::impls::ChangeMembers<RaftId, RaftMember>;
    type Payload = Payload;
    type Entry = LogEntry;
    type AsyncRuntime = G::Runtime;
    type Responder<T>
        = openraft::impls::OneshotResponder<Self, T>
    where
        T: Send + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// A term and its leader, or the candidate for it.
pub type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, RaftId>;
/// A [`LeaderId`] that a quorum has confirmed.
pub type CommittedLeaderId = <LeaderId as openraft::vote::RaftLeaderId>::Committed;
/// A Raft vote.
pub type Vote = openraft::impls::Vote<LeaderId>;
/// Position of an entry in the log: leader and index.
pub type LogId = openraft::LogId<CommittedLeaderId>;
/// Contents of an entry: nothing, a command, or a membership.
pub type Payload = openraft::EntryPayload<OpaqueBytes, Membership>;
pub type LogEntry = openraft::impls::Entry<CommittedLeaderId, Payload>;
/// The voters and learners. There are two sets of voters during a change.
pub type Membership = openraft::Membership<RaftId, RaftMember>;
/// A membership with its position in the log.
pub type StoredMembership = openraft::StoredMembership<CommittedLeaderId, Membership>;
/// What a snapshot covers: its last entry and the membership at that point.
pub type SnapshotMeta = openraft::SnapshotMeta<CommittedLeaderId, Membership>;
