//! The output of `mgmt members`: the registry lists the hosts, the Raft membership the masters, and the leader knows
//! their state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mgmt_base::control::members::{Member, MemberList, MemberRole, MemberState};
use mgmt_base::time::{rfc3339_of_ms, unix_ms};
use mgmt_consensus::PeerId;
use mgmt_consensus::autopilot::VoteCount;
use mgmt_consensus::replica::ReplicaStatus;
use mgmt_store::HostName;
use mgmt_store::StoreHandle;

use super::weaknesses;
use crate::members::links::find_broken_links;
use crate::members::member_health::{DOWN_MS, QUORUM_LOSS_MS, UP_MS};
use crate::members::own_host::OwnHost;
use crate::members::release::ReleaseClient;
use crate::messages::leader::LeaderMemberView;
use crate::messages::peer_query::{PeerQuery, PeerQueryAnswer};
use crate::node::Node;
use crate::queries::server::query_all_members;
use crate::replica::{StoreReplica, attached_hosts, voting_members};
use crate::state::Mesh;

/// Time limit for the answer of a member while there is no leader.
const DIRECT_QUERY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

/// How old the local state may be: the time since a host with a quorum was last heard. `None` if that never happened.
pub(super) fn state_age_ms(node: &Node) -> Option<u64> {
    if let Some(observation) = node.replica.group().and_then(|group| group.leader_observation()) {
        return observation.quorum_ack_ms;
    }
    if let Some(no_quorum_ms) = node.no_quorum_ms() {
        // The leader had already been without a quorum for a while when it first reported that.
        return Some(no_quorum_ms + QUORUM_LOSS_MS + 1);
    }
    if node.replica.feed().is_some_and(|feed| feed.age.is_none()) {
        return None;
    }
    let silent_ms = u64::try_from(node.replica.time_without_leader().as_millis()).unwrap_or(u64::MAX);
    // Right after the start, the silence covers the whole run: no leader was heard yet.
    node.replica.group().is_none_or(|group| silent_ms < group.now_ms().saturating_sub(1)).then_some(silent_ms)
}

/// A member, before its output.
#[derive(Debug, Clone, PartialEq, Eq)]
struct MemberRow {
    host: String,
    peer: PeerId,
    address: Option<String>,
    zone: String,
    is_master: bool,
    is_admin: bool,
    may_lead: bool,
    is_attached: bool,
    is_away: bool,
}

/// The names of the masters, sorted.
pub(super) fn masters(status: &ReplicaStatus) -> Vec<String> {
    voting_members(status).map(|(_, member)| member.host.clone()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// The name of the leader.
pub(super) fn leader(status: &ReplicaStatus) -> Option<String> {
    let id = status.leader?;
    status.members().find(|(other, _)| *other == id).map(|(_, member)| member.host.clone())
}

/// The index of the leader in the sorted names of all members; -1 without a leader.
pub(super) fn leader_index(replica: &StoreReplica, store: &StoreHandle) -> i64 {
    let (status, attached) = (replica.status(), attached_hosts(replica, store));
    let attached = attached
        .iter()
        .filter(|(.., absence)| absence.is_none_or(|absence| !absence.is_planned))
        .map(|(host, ..)| host.as_str());
    let names: BTreeSet<_> = status.members().map(|(_, member)| member.host.as_str()).chain(attached).collect();
    let leader = leader(&status);
    let index = leader.and_then(|leader| names.iter().position(|name| *name == leader));
    index.and_then(|index| i64::try_from(index).ok()).unwrap_or(-1)
}

/// The output of `mgmt members`.
pub(super) async fn list_members(mesh: &Mesh, node: Option<Arc<Node>>) -> MemberList {
    let Some(node) = node else {
        // This host is not a member now, so the last known members are shown.
        let members = registered_rows(mesh, &BTreeSet::new());
        return members_output(&members, None, (&BTreeMap::new(), None), None);
    };
    let is_current = state_age_ms(&node).is_some_and(|ms| ms <= UP_MS);
    let votes = if is_current { ReleaseClient(&node.replica).count_votes().await } else { None };
    let status = node.replica.status();
    let leader = leader(&status).filter(|_| is_current);
    let views = match leader {
        Some(_) => node.member_views().await.unwrap_or_default(),
        None => answering_members(mesh, &node).await,
    };
    let views: BTreeMap<_, _> = views.into_iter().map(|view| (view.host.clone(), view)).collect();
    let masters: BTreeSet<_> = voting_members(&status).map(|(_, member)| member.peer).collect();
    let mut members = registered_rows(mesh, &masters);
    let attached: BTreeSet<_> =
        attached_hosts(&node.replica, &node.store).into_iter().map(|(_, peer, _)| peer).collect();
    members.iter_mut().for_each(|member| member.is_attached = attached.contains(&member.peer));
    if members.is_empty() {
        // The registry has not been applied here yet.
        members = status.members().map(|(_, member)| unregistered_row(&node, member, &masters)).collect();
        members.sort_by(|a, b| a.host.cmp(&b.host));
    }
    let mut list = members_output(
        &members,
        leader.as_deref(),
        (&views, votes.as_ref()),
        Some((&node.host, node.store.revision().0)),
    );
    if let Some(votes) = &votes {
        add_weaknesses(&mut list, &node.replica, votes, &members).await;
    }
    MemberList { removed: node.removal(), ..list }
}

/// Adds broken links and essential zones, and lowers the failure tolerance to what the survivors could reach.
async fn add_weaknesses(list: &mut MemberList, replica: &StoreReplica, votes: &VoteCount, rows: &[MemberRow]) {
    let reliable = list.members.iter().filter(|member| votes.hears(&member.host) && !member.disk_full);
    let reliable = Vec::from_iter(reliable.map(|member| member.host.as_str()));
    let broken = find_broken_links(replica, reliable.iter().map(|host| (*host).to_owned()).collect()).await;
    if !broken.is_empty() {
        let is_survived = |failures: &u64| weaknesses::survives(votes, &reliable, &broken, *failures as usize);
        list.may_fail = list.may_fail.map(|limit| (1..=limit).take_while(is_survived).last().unwrap_or(0));
    }
    let masters = Vec::from_iter(rows.iter().filter(|row| row.is_master).map(|row| row.zone.as_str()));
    let candidates = rows
        .iter()
        .zip(&list.members)
        .filter(|(row, member)| row.is_master || (row.may_lead && member.state == MemberState::Up && !member.disk_low));
    let candidates = Vec::from_iter(candidates.map(|(row, _)| row.zone.as_str()));
    let found = [weaknesses::link_weakness(&broken), weaknesses::zone_weakness(&masters, &candidates)];
    list.weaknesses = found.into_iter().flatten().collect();
}

/// The members that answer this host.
async fn answering_members(mesh: &Mesh, node: &Node) -> Vec<LeaderMemberView> {
    let results = query_all_members(mesh.runtime(), node.members(), &PeerQuery::Status {}, DIRECT_QUERY_TIMEOUT).await;
    let views = results.into_iter().filter_map(|result| match result.answer {
        Ok(PeerQueryAnswer::Status(status)) => Some(LeaderMemberView {
            host: result.member.host,
            silent_ms: 0,
            revision: Some(status.revision),
            catching_up: false,
            disk_full: false,
            disk_low: false,
        }),
        _ => None,
    });
    views.collect()
}

fn unregistered_row(node: &Node, member: &mgmt_consensus::RaftMember, masters: &BTreeSet<PeerId>) -> MemberRow {
    let entry = node.address_book.peers().remove(&member.peer).unwrap_or_default();
    MemberRow {
        host: member.host.clone(),
        peer: member.peer,
        address: entry.addresses.first().map(ToString::to_string),
        zone: String::new(),
        is_master: masters.contains(&member.peer),
        is_admin: false,
        may_lead: false,
        is_attached: false,
        is_away: false,
    }
}

fn registered_rows(mesh: &Mesh, masters: &BTreeSet<PeerId>) -> Vec<MemberRow> {
    mesh.store().read(|keyspace| {
        let member = |(host, peer): (HostName, mgmt_store::model::record::PeerRecord)| MemberRow {
            host: host.as_str().to_owned(),
            peer: peer.peer,
            address: peer.addresses.first().map(ToString::to_string),
            zone: peer.zone.join("/"),
            is_master: masters.contains(&peer.peer),
            is_admin: peer.role == mgmt_store::PeerRole::Admin,
            may_lead: peer.role >= mgmt_store::PeerRole::Master,
            is_attached: false,
            is_away: keyspace.absence(&host).is_some_and(|absence| absence.is_away),
        };
        keyspace.peers().map(member).collect()
    })
}

/// The output for each member. The views are those of the leader; without one, of the members that answer.
/// `own` is this host with its store revision.
fn members_output(
    members: &[MemberRow],
    leader: Option<&str>,
    (views, votes): (&BTreeMap<String, LeaderMemberView>, Option<&VoteCount>),
    own: Option<(&OwnHost, u64)>,
) -> MemberList {
    let member = |member: &MemberRow| {
        let own_revision = own.filter(|(host, _)| host.name.as_str() == member.host).map(|(_, revision)| revision);
        let view = views.get(&member.host);
        let leads = leader == Some(member.host.as_str());
        let is_heard = match votes {
            Some(votes) if member.is_master => votes.hears(&member.host),
            // A new leader counts silence from its election, but has a revision only from those that have answered.
            _ => view.is_some_and(|view| view.silent_ms <= UP_MS && (member.is_attached || view.revision.is_some())),
        };
        let state = match view.map(|view| view.silent_ms) {
            _ if own_revision.is_some() || leads || is_heard => MemberState::Up,
            Some(..=DOWN_MS) => MemberState::Suspect,
            Some(_) => MemberState::Down,
            // The leader has not checked yet, there is no leader, or the member is not in the Raft group yet.
            None => MemberState::Suspect,
        };
        let revision = own_revision.or_else(|| view.and_then(|view| view.revision));
        // For a member that a new leader has never heard, this is the time of its election.
        let silent_ms = if own_revision.is_some() || leads { Some(0) } else { view.map(|view| view.silent_ms) };
        Member {
            disk_full: state == MemberState::Up && view.is_some_and(|view| view.disk_full),
            disk_low: state == MemberState::Up && view.is_some_and(|view| view.disk_low),
            host: member.host.clone(),
            peer: member.peer.to_string(),
            role: MemberRole::new(member.is_master),
            state,
            address: member.address.clone(),
            zone: member.zone.clone(),
            revision,
            admin: member.is_admin,
            attached: member.is_attached,
            away: member.is_away,
            catching_up: view.is_some_and(|view| view.catching_up),
            last_seen: silent_ms.map(|ms| rfc3339_of_ms(unix_ms().saturating_sub(ms))),
        }
    };
    let members: Vec<_> = members.iter().map(member).collect();
    let is_full = |host: &str| members.iter().any(|member| member.disk_full && member.host == host);
    let may_fail = votes.and_then(|votes| votes.may_fail_besides(is_full)).map(|count| count as u64);
    MemberList { leader: leader.map(str::to_owned), may_fail, members, ..MemberList::default() }
}

#[cfg(test)]
mod tests {
    use mgmt_consensus::ClusterId;
    use mgmt_consensus::autopilot::CountedVoter;

    use super::*;

    fn member(host: &str, is_master: bool) -> MemberRow {
        MemberRow {
            is_attached: false,
            is_away: false,
            host: host.to_owned(),
            peer: PeerId(1),
            address: None,
            zone: String::new(),
            is_master,
            is_admin: false,
            may_lead: true,
        }
    }

    fn states(output: &MemberList) -> Vec<(&str, &str)> {
        output.members.iter().map(|member| (member.host.as_str(), member.state.word())).collect()
    }

    #[test]
    fn states_come_from_the_leader() {
        let members: Vec<_> = ["a", "b", "c", "d"].map(|host| member(host, host != "d")).to_vec();
        let view = |host: &str, silent_ms| {
            (
                host.to_owned(),
                LeaderMemberView {
                    host: host.to_owned(),
                    silent_ms,
                    revision: Some(7),
                    catching_up: false,
                    disk_full: false,
                    disk_low: false,
                },
            )
        };
        let views = BTreeMap::from([view("b", 100), view("c", 0), view("d", 40_000)]);
        let own = OwnHost::in_test(ClusterId(1), PeerId(1), "a");
        let voters = ["a", "b", "c"].map(|host| CountedVoter { host: host.to_owned(), is_heard: host != "c" });
        let votes = VoteCount { sets: vec![voters.to_vec()] };
        let with_leader = members_output(&members, Some("a"), (&views, Some(&votes)), Some((&own, 9)));
        assert_eq!(states(&with_leader), [("a", "up"), ("b", "up"), ("c", "suspect"), ("d", "down")]);
        assert_eq!((with_leader.members[0].revision, with_leader.members[1].revision), (Some(9), Some(7)));
        assert_eq!((with_leader.leader.as_deref(), &with_leader.members[3].role), (Some("a"), &MemberRole::Learner));
        assert_eq!(with_leader.may_fail, Some(0));
        let all_heard = ["a", "b", "c"].map(|host| CountedVoter { host: host.to_owned(), is_heard: true });
        let votes = VoteCount { sets: vec![all_heard.to_vec()] };
        for (full, may_fail) in [(&["d"][..], 1), (&["b"], 0), (&["b", "c"], 0)] {
            let mut views = BTreeMap::from([view("b", 0), view("c", 0), view("d", 0)]);
            views.values_mut().for_each(|view| view.disk_full = full.contains(&view.host.as_str()));
            let list = members_output(&members, Some("a"), (&views, Some(&votes)), Some((&own, 9)));
            assert_eq!(list.may_fail, Some(may_fail), "{full:?}");
        }
        let without_leader = members_output(&members, None, (&BTreeMap::from([view("d", 0)]), None), Some((&own, 9)));
        assert_eq!(states(&without_leader), [("a", "up"), ("b", "suspect"), ("c", "suspect"), ("d", "up")]);
        assert_eq!((without_leader.may_fail, without_leader.leader), (None, None));
    }
}
