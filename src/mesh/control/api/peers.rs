//! The status of every member: from the member itself if it answers, otherwise what this host knows. All are asked at
//! the same time, so that all missing ones together cost one timeout. Needs no quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use mgmt_base::control::members::{Member, MemberList, MemberState, MeshFacts, PeerGraph, PeerStatus};
use mgmt_base::verdict::health_of_peer;
use mgmt_store::HostName;

use crate::control::api::members;
use crate::members::versions::version_by_levels;
use crate::messages::peer_query::{HostStatus, PeerQuery, PeerQueryAnswer};
use crate::node::Node;
use crate::queries::server::{MemberQueryResult, QueryError, query_all_members, query_members};
use crate::state::Mesh;

/// Time limit for the answer of a member.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The status from a member, or the reason why there is none.
type StatusResult = Result<HostStatus, QueryError>;

/// The members in the output of `mgmt status`; none if this host is not a member now.
pub(super) async fn list_peers(mesh: &Mesh) -> Vec<PeerStatus> {
    let Some(node) = mesh.node() else { return Vec::new() };
    let queries = query_all_members(mesh.runtime(), node.members(), &PeerQuery::Status {}, STATUS_TIMEOUT);
    let (members, results) = tokio::join!(members::list_members(mesh, Some(node.clone())), queries);
    let known_version = |host: &str| {
        let host = HostName::parse(host).ok()?;
        version_by_levels(node.store.read(|keyspace| keyspace.peer(&host))?.versions)
    };
    peers_output(members, statuses_by_host(results), known_version)
}

/// The facts of all registered hosts. Those that do not answer are listed as `silent`.
pub(super) async fn list_facts(mesh: &Mesh, node: &Node) -> MeshFacts {
    let is_registered = |_, member: &_| node.is_registered(member);
    let results =
        query_members(mesh.runtime(), node.members(), is_registered, &PeerQuery::Facts {}, 3 * STATUS_TIMEOUT).await;
    let mut silent: BTreeMap<_, _> = node.store.read(|keyspace| {
        keyspace.peers().map(|(host, _)| (host.to_string(), "it is not active in the mesh".to_owned())).collect()
    });
    let mut hosts = BTreeMap::new();
    for MemberQueryResult { member, answer, .. } in results {
        match answer {
            Ok(PeerQueryAnswer::Facts(facts)) if facts.is_object() => _ = hosts.insert(member.host, facts),
            other => _ = silent.insert(member.host, other.err().unwrap_or(QueryError::Unsupported).to_string()),
        }
    }
    silent.retain(|host, _| !hosts.contains_key(host));
    MeshFacts { hosts, silent }
}

/// The answers by host. A host that has joined again may be listed twice; then the id that answers counts.
fn statuses_by_host(results: Vec<MemberQueryResult>) -> BTreeMap<String, StatusResult> {
    let mut statuses = BTreeMap::new();
    for MemberQueryResult { member, answer, .. } in results {
        let status = match answer {
            Ok(PeerQueryAnswer::Status(status)) => Ok(*status),
            Ok(_) => Err(QueryError::Unsupported),
            Err(error) => Err(error),
        };
        if status.is_ok() || !statuses.get(&member.host).is_some_and(Result::is_ok) {
            statuses.insert(member.host, status);
        }
    }
    statuses
}

/// `known_version` is asked about a member whose answer cannot be read.
fn peers_output(
    list: MemberList,
    statuses: BTreeMap<String, StatusResult>,
    known_version: impl Fn(&str) -> Option<&'static str>,
) -> Vec<PeerStatus> {
    let silent = |member: Member, why: &str| PeerStatus {
        leads: list.leader.as_ref() == Some(&member.host),
        why: Some(why.to_owned()),
        member,
        ..PeerStatus::default()
    };
    let peer = |member: Member| match statuses.get(&member.host) {
        Some(Ok(status)) => answering_peer(member, status.clone()),
        Some(Err(QueryError::Unsupported)) if let Some(version) = known_version(&member.host) => PeerStatus {
            leads: list.leader.as_ref() == Some(&member.host),
            answered: true,
            version: Some(version.to_owned()),
            member,
            ..PeerStatus::default()
        },
        Some(Err(error)) => silent(member, &error.to_string()),
        None => silent(member, "it is in the registry, but not in the Raft group yet"),
    };
    list.members.into_iter().map(peer).collect()
}

fn answering_peer(member: Member, status: HostStatus) -> PeerStatus {
    let mut peer = PeerStatus {
        member: Member { state: MemberState::Up, revision: Some(status.revision), ..member },
        leads: status.leads,
        answered: true,
        why: None,
        version: Some(status.version),
        started: Some(status.started),
        graph: Some(PeerGraph {
            name: status.graph,
            vertices: status.vertices,
            edges: status.edges,
            error: status.graph_error,
        }),
        settled: Some(status.settled),
        converged: Some(status.converged),
        converged_since: status.converged_since,
        changes: Some(status.changes),
        failures: Some(status.failures),
        counts: status.counts,
        resources: status.troubles,
        more_resources: status.more_troubles,
        summary: status.summary,
    };
    // `--json` prints the summary, in which an outdated host may call itself OK.
    let health = health_of_peer(&peer);
    if let Some(summary) = &mut peer.summary {
        summary.health = health;
    }
    peer
}

#[cfg(test)]
mod tests {
    use mgmt_base::control::health::{HealthGrade, HostHealth};
    use mgmt_base::control::host_report::HostSummary;
    use mgmt_base::control::members::ResourceProblem;
    use mgmt_consensus::{Incarnation, PeerId};

    use super::*;

    fn result(host: &str, id: u64, answer: Result<PeerQueryAnswer, QueryError>) -> MemberQueryResult {
        let member = mgmt_consensus::RaftMember {
            peer: PeerId(id.into()),
            incarnation: Incarnation(id.into()),
            host: host.to_owned(),
        };
        MemberQueryResult { id, member, answer }
    }

    #[test]
    fn silent_hosts_have_the_state_that_the_leader_knows() {
        let problem = ResourceProblem { resource: "file[x]".to_owned(), ..ResourceProblem::default() };
        let status = HostStatus { revision: 12, leads: true, troubles: vec![problem], ..HostStatus::default() };
        let silent = || Err(QueryError::NoAnswer("no answer within 1s".to_owned()));
        let statuses = statuses_by_host(vec![
            result("a", 1, Ok(PeerQueryAnswer::Status(Box::new(status.clone())))),
            // An earlier id of the same host does not answer.
            result("a", 7, silent()),
            result("b", 2, silent()),
            result("c", 3, Ok(PeerQueryAnswer::Noted {})),
        ]);
        let row = |host: &str, state| Member { host: host.to_owned(), state, revision: Some(3), ..Member::default() };
        let members = vec![
            row("a", MemberState::Suspect),
            row("b", MemberState::Down),
            row("c", MemberState::Up),
            row("d", MemberState::Suspect),
        ];
        let output = peers_output(MemberList { members, ..MemberList::default() }, statuses, |_| None);
        let states: Vec<_> = output.iter().map(|peer| (peer.answered, peer.member.state.word())).collect();
        assert_eq!(states, [(true, "up"), (false, "down"), (false, "up"), (false, "suspect")]);
        assert_eq!((output[0].member.revision, output[0].leads), (Some(12), true));
        assert_eq!(output[0].resources[0].resource, "file[x]");
        assert_eq!((output[1].member.revision, output[1].converged), (Some(3), None));
        assert!(output[3].why.as_ref().unwrap().contains("registry"));
        // Both kinds have the same fields, so that a program can treat them alike.
        let keys =
            |n: usize| mgmt_base::json::to_json(&output[n]).as_object().unwrap().keys().cloned().collect::<Vec<_>>();
        assert_eq!(keys(0), keys(1));
    }

    #[test]
    fn only_a_member_that_answers_with_an_old_release_is_outdated() {
        let healthy = |version: &str| {
            let health = HostHealth { grade: HealthGrade::Ok, reasons: Vec::new() };
            let summary = Some(HostSummary { health, ..HostSummary::default() });
            let status = HostStatus { version: version.to_owned(), summary, ..HostStatus::default() };
            Ok(PeerQueryAnswer::Status(Box::new(status)))
        };
        let results = vec![
            result("last", 1, healthy("0.4.0")),
            result("old", 2, healthy("0.3.0")),
            result("unreadable", 3, Err(QueryError::Unsupported)),
            result("offline", 4, Err(QueryError::NoAnswer("no answer within 1s".to_owned()))),
        ];
        let members = results.iter().map(|it| Member { host: it.member.host.clone(), ..Member::default() }).collect();
        let list = MemberList { members, ..MemberList::default() };
        let peers = peers_output(list, statuses_by_host(results), |_| Some("0.1.0"));
        let line = |peer: &PeerStatus| {
            let (health, in_json) = (health_of_peer(peer), peer.summary.as_ref().map(|summary| summary.health.grade));
            format!("{}: {} {in_json:?} {:?}\n", peer.member.host, health.grade, health.lines())
        };
        expect_test::expect![[r#"
            last: OK Some(Ok) []
            old: CRITICAL Some(Critical) ["critical: old runs mgmt 0.3.0: upgrade it to 0.4.0 first"]
            unreadable: CRITICAL None ["critical: unreadable runs mgmt 0.1.0: upgrade it to 0.4.0 first"]
            offline: UNKNOWN None []
        "#]]
        .assert_eq(&peers.iter().map(line).collect::<String>());
    }
}
