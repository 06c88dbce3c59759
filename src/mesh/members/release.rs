//! What each command asks of the leader before it takes a host away, so that none of them costs the majority.
//!
//! It is generic over the platform, because the simulation runs it. It must not use the timers of tokio.

use std::time::Duration;

use mgmt_base::plural::some_of;
use mgmt_consensus::autopilot::{ReleaseProgress, VoteCount};
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_consensus::participant::GroupReplica;
use mgmt_consensus::platform::Platform;
use mgmt_consensus::{Participant, RaftMember, StateMachine};
use mgmt_store::{HostName, PeerRole, StoreHandle};

use crate::messages::join::RejectionKind;
use crate::messages::leader::{VotesRequest, VotesResponse};
use crate::messages::member_request::{MemberRequest, MemberResponse};
use crate::messages::printable;
use crate::replica::{Recipient, send_request, voting_members};

/// The leader waits up to a second for the voters before it answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Enough for a transfer of leadership, the wait of the new leader, and the release of another host before this one.
const RELEASE_TIMEOUT_MS: u64 = 60_000;
/// Enough for several elections.
const LEADER_TIMEOUT_MS: u64 = 6_000;

/// Why a host still has its vote, or may have it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReleaseError {
    /// No leader with a majority has answered at all.
    #[error("there is no leader with a quorum. Start the masters that `mgmt members` does not show as up")]
    NoQuorum,
    /// The reason of the leader.
    #[error(
        "{0}. See `mgmt members`: start the masters that are down, add a host with the role master, or remove the \
         other hosts first"
    )]
    Refused(String),
    /// The leader has begun, and not finished.
    #[error("the host has not handed over its vote yet. See `mgmt members`, and try again")]
    Unfinished,
}

/// Answers a member whose certificate has this role. `group` is the replica of the leader.
pub async fn answer_votes_request<G: Platform, M: StateMachine>(
    group: &GroupReplica<G, M>,
    store: &StoreHandle,
    (from, role): (&RaftMember, PeerRole),
    request: VotesRequest,
) -> VotesResponse {
    let VotesRequest::Release { host } = request else { return VotesResponse::Count(group.count_votes().await) };
    let status = group.status();
    // Masters admit the hosts that replace others.
    let votes = voting_members(&status).any(|(_, member)| member == from);
    let registered_role = store.read(|keyspace| keyspace.host_of(from.peer).map(|(_, role)| role));
    let is_admin = !from.is_relayed() && registered_role.min(Some(role)) >= Some(PeerRole::Admin);
    let registered = HostName::parse(&host).ok().and_then(|host| store.read(|keyspace| keyspace.peer(&host)));
    // A new leader may not have applied the registry yet.
    let in_group = status.members().filter(|(_, member)| member.host == host).last().map(|(_, member)| member.peer);
    VotesResponse::Release(match registered.map(|record| record.peer).or(in_group) {
        Some(peer) if peer == from.peer || votes || is_admin => group.release(peer).await,
        Some(_) => ReleaseProgress::Refused("only an admin or a master may release another host".to_owned()),
        None => ReleaseProgress::Released,
    })
}

/// Asks the leader through the replica of this host.
pub struct ReleaseClient<'a, G: Platform, M: StateMachine>(pub &'a Participant<G, M>);

impl<G: Platform, M: StateMachine> ReleaseClient<'_, G, M> {
    /// Releases another host, which the caller then removes.
    ///
    /// # Errors
    /// It must not be removed.
    pub async fn before_removal(&self, host: &str) -> Result<(), ReleaseError> {
        if mutant::is(Mutant::RemovedWhileVoting) {
            return Ok(());
        }
        self.release(host).await
    }

    /// Releases this host, which then leaves the registry.
    ///
    /// # Errors
    /// It must not leave.
    pub async fn before_leaving(&self) -> Result<(), ReleaseError> {
        if mutant::is(Mutant::LeftWhileVoting) {
            return Ok(());
        }
        self.release(&self.0.identity().host).await
    }

    /// Releases this host, which then joins anew or loses its service. A mesh without a majority has none to lose, and
    /// must not keep its hosts from joining the one that was recovered from it.
    ///
    /// # Errors
    /// It must stay.
    pub async fn before_stopping(&self) -> Result<(), ReleaseError> {
        if mutant::is(Mutant::StoppedWhileVoting) {
            return Ok(());
        }
        match self.release(&self.0.identity().host).await {
            Err(ReleaseError::NoQuorum) => Ok(()),
            result => result,
        }
    }

    /// Makes one attempt to release a host whose name another machine takes; that machine asks again. A dead master
    /// keeps its place until its successor can have it, so that the number of masters stays.
    ///
    /// # Errors
    /// It must not be replaced now.
    pub async fn before_replacement(&self, host: &str) -> Result<(), ReleaseError> {
        let count = self.count_quorum().await?;
        let votes = count.sets.iter().flatten().any(|voter| voter.host == host);
        if (votes && !count.hears(host)) || mutant::is(Mutant::ReplacedWhileVoting) {
            return Ok(());
        }
        self.request_release(host).await
    }

    /// What the reboot of this host has to wait for, in words. The hosts in `rebooting` go first.
    pub async fn before_reboot(&self, rebooting: &[String]) -> Option<String> {
        let shares_vote = self.0.status().voters().iter().any(|set| set.len() > 1 && set.contains(&self.0.id()));
        if !shares_vote || mutant::is(Mutant::RebootIgnoresVotes) {
            return None;
        }
        let Some(count) = self.count_votes().await else { return Some("the mesh to elect a leader".to_owned()) };
        let awaited = count.awaited_by(&self.0.identity().host, rebooting);
        let names = some_of(awaited.iter().copied().map(printable));
        (!awaited.is_empty()).then(|| {
            format!(
                "{names} to come back up: the mesh needs this master for quorum. If a host is permanently lost, run \
                 `mgmt cluster remove HOST`"
            )
        })
    }

    /// The count of the leader; `None` if none answers.
    pub async fn count_votes(&self) -> Option<VoteCount> {
        match self.ask(VotesRequest::Count {}).await {
            Ok(VotesResponse::Count(count)) => count,
            Ok(VotesResponse::Release(_)) | Err(_) => None,
        }
    }

    async fn count_quorum(&self) -> Result<VoteCount, ReleaseError> {
        self.count_votes().await.filter(|count| count.may_fail().is_some()).ok_or(ReleaseError::NoQuorum)
    }

    async fn release(&self, host: &str) -> Result<(), ReleaseError> {
        let start_ms = self.0.now_ms();
        let (mut timeout_ms, mut error) = (LEADER_TIMEOUT_MS, ReleaseError::NoQuorum);
        while self.0.now_ms().saturating_sub(start_ms) < timeout_ms {
            match self.request_release(host).await {
                Err(ReleaseError::Unfinished) => (timeout_ms, error) = (RELEASE_TIMEOUT_MS, ReleaseError::Unfinished),
                Err(ReleaseError::NoQuorum) => {}
                result => return result,
            }
            self.0.sleep(POLL_INTERVAL).await;
        }
        Err(error)
    }

    async fn request_release(&self, host: &str) -> Result<(), ReleaseError> {
        match self.ask(VotesRequest::Release { host: host.to_owned() }).await? {
            VotesResponse::Release(ReleaseProgress::Released) => Ok(()),
            VotesResponse::Release(ReleaseProgress::Demoting) => Err(ReleaseError::Unfinished),
            VotesResponse::Release(ReleaseProgress::Refused(why)) => Err(ReleaseError::Refused(printable(&why))),
            VotesResponse::Release(ReleaseProgress::NoQuorum) | VotesResponse::Count(_) => Err(ReleaseError::NoQuorum),
        }
    }

    async fn ask(&self, request: VotesRequest) -> Result<VotesResponse, ReleaseError> {
        match send_request(self.0, Recipient::Leader, &MemberRequest::Votes(request), ANSWER_TIMEOUT).await {
            Ok(MemberResponse::Votes(response)) => Ok(response),
            Ok(MemberResponse::Refused { why, kind: RejectionKind::Malformed }) => {
                Err(ReleaseError::Refused(printable(&why)))
            }
            Ok(_) | Err(_) => Err(ReleaseError::NoQuorum),
        }
    }
}
