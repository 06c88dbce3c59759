//! The replica and the store client, with the types that this program gives them, and requests to other members.

#[cfg(test)]
pub(crate) mod single_host;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mgmt_consensus::wire::feed::PeerMessage;
use mgmt_consensus::{Participant, PeerId, RaftMember, StateMachine};
use mgmt_store::model::limits::LEVEL_ATTACHED;
use mgmt_store::model::record::PeerAbsence;
use mgmt_store::{HostName, StoreHandle};

use mgmt_consensus::identity::RaftId;
use mgmt_consensus::platform::{NativePlatform, Platform};
use mgmt_consensus::replica::sender_check::is_voter_in;
use mgmt_consensus::replica::{ProposeError, ReplicaStatus};
use mgmt_store::client::replica_proposer::RenewalFuture;
use mgmt_store::{AttemptError, LeaseId, ReplicaProposer, StoreMachine};

use crate::messages::MessageError;
use crate::messages::member_request::{MemberRequest, MemberResponse};
use crate::messages::peer_query::PeerQuery;

/// This host's replica of the store, in the Raft group or attached to it.
pub type StoreReplica = Participant<NativePlatform, StoreMachine>;
/// Its part in the Raft group.
pub type StoreGroupReplica = mgmt_consensus::participant::GroupReplica<NativePlatform, StoreMachine>;

/// Connects the store client to the replica.
pub type StoreProposer = ReplicaProposer<NativePlatform, StoreMachine>;

pub type StoreClient = mgmt_store::ReplicatedStoreClient<StoreProposer>;

/// The delay between two periodic checks of an attached host whose feed works.
const CALM_INTERVAL: Duration = Duration::from_secs(30);

/// Waits between two periodic checks. The checks of a member of the Raft group share its beats.
/// An attached host waits longer while its feed works, so that it is seldom woken.
pub async fn check_delay(replica: &StoreReplica, usual: Duration) {
    let changed = replica.changed();
    if let Some(group) = replica.group() {
        return tokio::select! {
            biased;
            () = changed => {}
            () = group.sleep_until_beat(usual) => {}
        };
    }
    let is_calm = replica.feed().is_some_and(|feed| feed.is_current);
    // All checks of a calm host fall on the same moments.
    let until_next = CALM_INTERVAL - Duration::from_millis(replica.now_ms() % (CALM_INTERVAL.as_secs() * 1000));
    let _due_or_changed = tokio::time::timeout(if is_calm { until_next } else { usual }, changed).await;
}

/// The masters. During a membership change, these are the members of both voter sets.
pub(crate) fn voting_members(status: &ReplicaStatus) -> impl Iterator<Item = (RaftId, &RaftMember)> {
    status.members().filter(move |(id, _)| is_voter_in(&status.membership, *id))
}

/// The registered hosts outside of the Raft group, with their recorded absences.
#[must_use]
pub fn attached_hosts(replica: &StoreReplica, store: &StoreHandle) -> Vec<(HostName, PeerId, Option<PeerAbsence>)> {
    let group: BTreeSet<_> = replica.status().members().map(|(_, member)| member.peer).collect();
    store.read(|keyspace| {
        let are_attached = keyspace.feature_level() >= LEVEL_ATTACHED;
        let hosts = keyspace.hosts().filter(|(_, peer, _)| are_attached && !group.contains(peer));
        // Few hosts are absent, so this is much quicker than to search the store for each one.
        let absences: BTreeMap<_, _> = keyspace.absences().collect();
        hosts.map(|(host, peer, _)| (host.clone(), peer, absences.get(host.as_str()).copied())).collect()
    })
}

/// Sends requests to attached hosts through their feeders, and returns the answers that came in time.
///
/// # Errors
/// A request is too long.
pub async fn send_to_attached(
    replica: &StoreReplica,
    requests: &[(PeerId, MemberRequest)],
    timeout: Duration,
) -> Result<BTreeMap<PeerId, MemberResponse>, MessageError> {
    let is_shared = requests
        .iter()
        .all(|(_, request)| matches!(request, MemberRequest::Query(PeerQuery::Standing {} | PeerQuery::Status {})));
    let messages: Result<_, MessageError> =
        requests.iter().map(|(peer, request)| Ok(PeerMessage(*peer, request.encode()?))).collect();
    let answers = replica.gather(messages?, is_shared, timeout).await;
    let decode =
        |answer: &[u8]| MemberResponse::decode(answer).unwrap_or_else(|error| MemberResponse::unsupported(&error));
    Ok(answers.into_iter().map(|(peer, answer)| (peer, decode(&answer))).collect())
}

/// Connects a store client to this replica.
#[must_use]
pub fn store_proposer<G: Platform, M: StateMachine>(replica: &Participant<G, M>) -> ReplicaProposer<G, M> {
    ReplicaProposer::new(replica.clone(), renew_lease)
}

/// Which member gets a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recipient {
    /// The present leader.
    Leader,
    /// This member, whether it leads or not.
    Member(RaftId),
}

/// Sends a request and waits for the answer. An answer that cannot be decoded counts as a refusal.
///
/// # Errors
/// There is no answer.
pub async fn send_request<G: Platform, M: StateMachine>(
    replica: &Participant<G, M>,
    recipient: Recipient,
    request: &MemberRequest,
    timeout: Duration,
) -> Result<MemberResponse, ProposeError> {
    let message = request.encode().map_err(|error| ProposeError::Refused(error.to_string()))?;
    let answer = match recipient {
        Recipient::Leader => replica.request_leader(message, timeout).await?,
        Recipient::Member(id) => replica.request_member(id, message, timeout).await?,
    };
    Ok(MemberResponse::decode(&answer).unwrap_or_else(|error| MemberResponse::unsupported(&error)))
}

/// Renews a lease at the leader.
fn renew_lease<G: Platform, M: StateMachine>(
    replica: &Participant<G, M>,
    lease: LeaseId,
    limit: Duration,
) -> RenewalFuture<'_> {
    Box::pin(async move {
        let request = MemberRequest::RenewLease { lease: lease.0 };
        match send_request(replica, Recipient::Leader, &request, limit).await? {
            MemberResponse::Lease { renewed } => Ok(renewed),
            // A new leader refuses renewals until it knows the leases.
            _ => Err(AttemptError::NoLeader),
        }
    })
}
