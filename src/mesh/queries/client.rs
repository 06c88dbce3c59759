//! Sends queries to one member, or to many at the same time.

use std::collections::BTreeMap;
use std::time::Duration;

use mgmt_consensus::identity::RaftId;
use mgmt_consensus::replica::ProposeError;
use mgmt_consensus::types::RaftMember;
use mgmt_consensus::wire::NO_RAFT_ID;
use mgmt_store::StoreHandle;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::messages::join::RejectionKind;
use crate::messages::member_request::{MemberRequest, MemberResponse};
use crate::messages::peer_query::{PeerQuery, PeerQueryAnswer};
use crate::messages::printable;
use crate::replica::{Recipient, StoreReplica, attached_hosts, send_request, send_to_attached};

/// Why there is no answer to a query.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// The member cannot be reached, or has not answered in time.
    #[error("{0}")]
    NoAnswer(String),
    /// The member has rejected the query for now.
    #[error("{0}")]
    Rejected(String),
    /// The member does not support the query.
    #[error("it does not support this query: it probably runs another version of mgmt")]
    Unsupported,
}

/// A member and its answer.
#[derive(Debug, Clone, PartialEq)]
pub struct MemberQueryResult {
    /// Its Raft id; [`NO_RAFT_ID`] for an attached host.
    pub id: RaftId,
    pub member: RaftMember,
    pub answer: Result<PeerQueryAnswer, QueryError>,
}

/// Sends a query to a member.
///
/// # Errors
/// [`QueryError`].
pub async fn query_member(
    replica: &StoreReplica,
    id: RaftId,
    query: PeerQuery,
    timeout: Duration,
) -> Result<PeerQueryAnswer, QueryError> {
    match send_request(replica, Recipient::Member(id), &MemberRequest::Query(query), timeout).await {
        Ok(response) => answer_in(response),
        Err(error @ (ProposeError::Refused(_) | ProposeError::Stopped(_))) => {
            Err(QueryError::Rejected(error.to_string()))
        }
        Err(ProposeError::Unknown(why)) => Err(QueryError::NoAnswer(with_host_name(replica, id, &why))),
        Err(error) => Err(QueryError::NoAnswer(error.to_string())),
    }
}

fn answer_in(response: MemberResponse) -> Result<PeerQueryAnswer, QueryError> {
    match response {
        MemberResponse::Query(PeerQueryAnswer::Refused { why, kind }) | MemberResponse::Refused { why, kind }
            if kind != RejectionKind::Malformed =>
        {
            Err(QueryError::Rejected(printable(&why)))
        }
        MemberResponse::Query(PeerQueryAnswer::Refused { .. }) => Err(QueryError::Unsupported),
        MemberResponse::Query(answer) => Ok(answer),
        _ => Err(QueryError::Unsupported),
    }
}

/// Sends each attached host its query, through the feeders.
pub async fn query_attached(
    replica: &StoreReplica,
    queries: Vec<(RaftMember, PeerQuery)>,
    timeout: Duration,
) -> Vec<MemberQueryResult> {
    let (members, requests): (Vec<_>, Vec<_>) = queries
        .into_iter()
        .map(|(member, query)| {
            let request = (member.peer, MemberRequest::Query(query));
            (member, request)
        })
        .unzip();
    let mut answers = send_to_attached(replica, &requests, timeout).await;
    let result = |member: RaftMember| {
        let answer = match answers.as_mut().map(|answers| answers.remove(&member.peer)) {
            Ok(Some(response)) => answer_in(response),
            Ok(None) => Err(QueryError::NoAnswer(format!("no answer from {} through any master", member.host))),
            Err(error) => Err(QueryError::Rejected(error.to_string())),
        };
        MemberQueryResult { id: NO_RAFT_ID, member, answer }
    };
    members.into_iter().map(result).collect()
}

/// Replaces the member's peer id in a message by its host name.
fn with_host_name(replica: &StoreReplica, id: RaftId, text: &str) -> String {
    let status = replica.status();
    let member = status.members().find(|(other, _)| *other == id);
    member.map_or_else(|| text.to_owned(), |(_, member)| text.replace(&member.peer.to_string(), &member.host))
}

/// Sends a query to all members at the same time, including this one, each with this time limit. `runtime` is that
/// of the mesh, where the connections are.
pub async fn query_all_members(
    runtime: &Handle,
    mesh: (&StoreReplica, &StoreHandle),
    query: &PeerQuery,
    timeout: Duration,
) -> Vec<MemberQueryResult> {
    query_members(runtime, mesh, |_, _| true, query, timeout).await
}

/// Like [`query_all_members`], but only for selected members.
pub async fn query_members(
    runtime: &Handle,
    (replica, store): (&StoreReplica, &StoreHandle),
    is_selected: impl Fn(RaftId, &RaftMember) -> bool,
    query: &PeerQuery,
    timeout: Duration,
) -> Vec<MemberQueryResult> {
    let mut tasks = JoinSet::new();
    let mut direct: Vec<_> = replica.status().members().map(|(id, member)| (id, member.clone())).collect();
    let (own_peer, mut gathered) = (replica.identity().peer, Vec::new());
    for (host, peer, _) in attached_hosts(replica, store) {
        let member = RaftMember::relayed(peer, host.to_string());
        if peer == own_peer {
            direct.push((replica.id(), member));
        } else if is_selected(NO_RAFT_ID, &member) {
            gathered.push((member, query.clone()));
        }
    }
    for (id, member) in direct.into_iter().filter(|(id, member)| is_selected(*id, member)) {
        let (replica, query) = (replica.clone(), query.clone());
        tasks.spawn_on(async move { vec![MemberQueryResult { id, answer: query_member(&replica, id, query, timeout).await, member }] }, runtime);
    }
    let replica = replica.clone();
    tasks.spawn_on(async move { query_attached(&replica, gathered, timeout).await }, runtime);
    let mut results = BTreeMap::new();
    while let Some(result) = tasks.join_next().await {
        match result {
            Ok(more) => {
                results.extend(more.into_iter().map(|result| ((result.member.host.clone(), result.id), result)))
            }
            Err(error) => tracing::error!(%error, "mesh: the task that queries a member failed"),
        }
    }
    results.into_values().collect()
}
