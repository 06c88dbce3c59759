//! The links between masters. Normally only the leader talks to the others, so a broken link between two followers, or
//! an address that only the leader knows, would first show when the leader fails.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mgmt_consensus::identity::RaftId;
use tokio::time::Instant;

use crate::members::address_book::AddressBook;
use crate::messages::links::{LinksRequest, LinksResponse};
use crate::messages::member_request::{MemberRequest, MemberResponse};
use crate::replica::{Recipient, StoreGroupReplica, StoreReplica, check_delay, send_request, voting_members};
use crate::state_dir::MeshStateDir;

/// How long a master waits for another one. It may need a handshake, at the last of several addresses.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Added for each host that waits for the probes of another.
const FORWARDING_TIME: Duration = Duration::from_secs(1);
/// The interval of the checks for a new leader, new members and new addresses.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The addresses are fetched this often even if the group is unchanged.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);

/// Answers a request of another member.
pub async fn answer_links_request(
    group: &StoreGroupReplica,
    address_book: &AddressBook,
    request: LinksRequest,
) -> LinksResponse {
    let status = group.status();
    let voters = Vec::from_iter(voting_members(&status));
    match request {
        LinksRequest::Addresses {} => LinksResponse::Addresses(address_book.working_addresses()),
        LinksRequest::Probe { members } => {
            let probed = voters.iter().map(|(id, _)| *id).filter(|id| members.contains(id) && *id != status.id);
            let probes = probed.map(|id| async move {
                let answer = ask(group, id, LinksRequest::Addresses {}, PROBE_TIMEOUT).await;
                answer.is_none().then_some(id)
            });
            LinksResponse::Unreachable(join_all(probes).await.into_iter().flatten().collect())
        }
        LinksRequest::Survey { masters } => {
            let followers = voters.iter().filter(|(id, member)| masters.contains(&member.host) && *id != status.id);
            let followers = Vec::from_iter(followers.map(|(id, member)| (*id, member.host.clone())));
            LinksResponse::Broken(survey(group, &followers).await)
        }
    }
}

/// The pairs of followers that cannot talk. One direction is enough, because the receiver learns the sender's address.
async fn survey(group: &StoreGroupReplica, followers: &[(RaftId, String)]) -> Vec<(String, String)> {
    let members = Vec::from_iter(followers.iter().map(|(id, _)| *id));
    let probe = |id: &RaftId| {
        ask(group, *id, LinksRequest::Probe { members: members.clone() }, PROBE_TIMEOUT + FORWARDING_TIME)
    };
    let answers = join_all(members.iter().map(probe)).await;
    // If a master does not answer the leader, only the other side can tell.
    let misses = |from: usize, to: usize| match &answers[from] {
        Some(MemberResponse::Links(LinksResponse::Unreachable(ids))) => Some(ids.contains(&members[to])),
        _ => None,
    };
    let mut broken = Vec::new();
    for second in 0..followers.len() {
        for first in 0..second {
            if [misses(first, second), misses(second, first)].into_iter().flatten().min() == Some(true) {
                broken.push((followers[first].1.clone(), followers[second].1.clone()));
            }
        }
    }
    broken
}

/// The answer of a member, which may be a refusal; `None` if it does not answer.
async fn ask(
    group: &StoreGroupReplica,
    to: RaftId,
    request: LinksRequest,
    timeout: Duration,
) -> Option<MemberResponse> {
    let message = MemberRequest::Links(request).encode().ok()?;
    let answer = group.request_member(to, message, timeout).await.ok()?;
    Some(MemberResponse::decode(&answer).unwrap_or_else(|error| MemberResponse::unsupported(&error)))
}

/// The pairs of these masters that cannot reach each other. None are known if the leader does not answer.
pub async fn find_broken_links(replica: &StoreReplica, masters: Vec<String>) -> Vec<(String, String)> {
    if masters.len() < 3 {
        return Vec::new();
    }
    let request = MemberRequest::Links(LinksRequest::Survey { masters });
    match send_request(replica, Recipient::Leader, &request, PROBE_TIMEOUT + 2 * FORWARDING_TIME).await {
        Ok(MemberResponse::Links(LinksResponse::Broken(links))) => links,
        other => {
            tracing::debug!(?other, "the leader did not check the links between the masters");
            Vec::new()
        }
    }
}

/// Learns the addresses at which the leader or the feeder reaches the members, and saves all working ones, until dropped.
pub async fn run_address_sharing(address_book: Arc<AddressBook>, replica: StoreReplica, mesh_dir: MeshStateDir) {
    let mut saved = address_book.known_addresses();
    let mut fetched = None;
    loop {
        check_delay(&replica, CHECK_INTERVAL).await;
        let status = replica.status();
        let source = match replica.feed() {
            Some(feed) => status.members().find(|(_, member)| Some(member.peer) == feed.feeder).map(|(id, _)| id),
            None => status.leader.filter(|leader| *leader != status.id),
        };
        let group = (source, replica.membership_id());
        if let Some(source) = source
            && fetched.is_none_or(|(known, at): (_, Instant)| known != group || at.elapsed() >= REFRESH_INTERVAL)
        {
            let request = MemberRequest::Links(LinksRequest::Addresses {});
            if let Ok(answer) = send_request(&replica, Recipient::Member(source), &request, PROBE_TIMEOUT).await {
                if let MemberResponse::Links(LinksResponse::Addresses(addresses)) = answer {
                    address_book.add_hints(addresses);
                }
                fetched = Some((group, Instant::now()));
            }
        }
        let known = address_book.known_addresses();
        if known != saved {
            address_book.save(&mesh_dir, false).await;
            saved = known;
        }
    }
}
