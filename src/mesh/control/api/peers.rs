//! The status of every member: from the member itself if it answers, otherwise what this host knows. All are asked at
//! the same time, so that all missing ones together cost one timeout. Needs no quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use crate::control::api::members;
use crate::messages::peer_query::{HostStatus, PeerQuery, PeerQueryAnswer};
use crate::node::Node;
use crate::queries::server::{MemberQueryResult, QueryError, query_all_members, query_members};
use crate::state::Mesh;

/// Time limit for the answer of a member.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The status from a member, or the reason why there is none.
type StatusResult = Result<HostStatus, String>;

/// The members in the output of `mgmt status`; none if this host is not a member now.
pub(super) async fn list_peers(mesh: &Mesh) -> Value {
    let Some(node) = mesh.node() else { return json!([]) };
    let queries = query_all_members(mesh.runtime(), node.members(), &PeerQuery::Status {}, STATUS_TIMEOUT);
    let (members, results) = tokio::join!(members::list_members(mesh, Some(node.clone())), queries);
    peers_output(&members, &statuses_by_host(results))
}

/// The facts of all registered hosts. Those that do not answer are listed as `silent`.
pub(super) async fn list_facts(mesh: &Mesh, node: &Node) -> Value {
    let is_registered = |_, member: &_| node.is_registered(member);
    let results =
        query_members(mesh.runtime(), node.members(), is_registered, &PeerQuery::Facts {}, 3 * STATUS_TIMEOUT).await;
    let mut silent: BTreeMap<_, _> = node.store.read(|keyspace| {
        keyspace.peers().map(|(host, _)| (host.to_string(), "it takes no part in the mesh now".to_owned())).collect()
    });
    let mut hosts = BTreeMap::new();
    for MemberQueryResult { member, answer, .. } in results {
        match answer {
            Ok(PeerQueryAnswer::Facts(facts)) if facts.is_object() => _ = hosts.insert(member.host, facts),
            other => _ = silent.insert(member.host, other.err().unwrap_or(QueryError::Unsupported).to_string()),
        }
    }
    silent.retain(|host, _| !hosts.contains_key(host));
    json!({"hosts": hosts, "silent": silent})
}

/// The answers by host. A host that has joined again may be listed twice; then the id that answers counts.
fn statuses_by_host(results: Vec<MemberQueryResult>) -> BTreeMap<String, StatusResult> {
    let mut statuses = BTreeMap::new();
    for MemberQueryResult { member, answer, .. } in results {
        let status = match answer {
            Ok(PeerQueryAnswer::Status(status)) => Ok(*status),
            Ok(_) => Err(QueryError::Unsupported.to_string()),
            Err(error) => Err(error.to_string()),
        };
        if status.is_ok() || !statuses.get(&member.host).is_some_and(Result::is_ok) {
            statuses.insert(member.host, status);
        }
    }
    statuses
}

fn peers_output(members: &Value, statuses: &BTreeMap<String, StatusResult>) -> Value {
    let leader = &members["leader"];
    let rows = members["members"].as_array().into_iter().flatten();
    let peer = |member: &Value| {
        let mut peer = member.clone();
        peer["leads"] = (leader.is_string() && member["host"] == *leader).into();
        match member["host"].as_str().and_then(|host| statuses.get(host)) {
            Some(Ok(status)) => add_status(&mut peer, status),
            Some(Err(why)) => add_missing_status(&mut peer, why),
            None => add_missing_status(&mut peer, "it is in the registry, but not in the Raft group yet"),
        }
        peer
    };
    rows.map(peer).collect::<Vec<_>>().into()
}

fn add_missing_status(peer: &mut Value, why: &str) {
    peer["answered"] = false.into();
    peer["why"] = why.into();
    for field in ["version", "started", "graph", "settled", "converged", "converged_since", "changes", "failures"] {
        peer[field] = Value::Null;
    }
    peer["counts"] = json!({});
    peer["resources"] = json!([]);
    peer["more_resources"] = 0.into();
}

fn add_status(peer: &mut Value, status: &HostStatus) {
    let HostStatus { version, started, role: _, leads, revision, settled, converged, changes, failures, .. } = status;
    peer["state"] = "up".into();
    peer["answered"] = true.into();
    peer["why"] = Value::Null;
    peer["version"] = json!(version);
    peer["started"] = json!(started);
    peer["leads"] = (*leads).into();
    peer["revision"] = json!(revision);
    peer["settled"] = json!(settled);
    peer["graph"] = json!({
        "name": status.graph,
        "vertices": status.vertices,
        "edges": status.edges,
        "error": status.graph_error,
    });
    peer["converged"] = json!(converged);
    peer["converged_since"] = json!(status.converged_since);
    peer["changes"] = json!(changes);
    peer["failures"] = json!(failures);
    peer["counts"] = json!(status.counts);
    peer["resources"] = json!(status.troubles);
    peer["more_resources"] = json!(status.more_troubles);
}

#[cfg(test)]
mod tests {
    use mgmt_consensus::{Incarnation, PeerId};

    use super::*;
    use crate::messages::peer_query::ResourceProblem;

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
        let row = |host: &str, state: &str| json!({"host": host, "state": state, "role": "master", "revision": 3});
        let members = json!({"leader": null, "members": [
            row("a", "suspect"), row("b", "down"), row("c", "up"), row("d", "suspect")]});
        let output = peers_output(&members, &statuses);
        let states: Vec<_> = (0..4).map(|n| (&output[n]["answered"], &output[n]["state"])).collect();
        let row_state = |answered: bool, state: &str| (json!(answered), json!(state));
        let expected =
            [row_state(true, "up"), row_state(false, "down"), row_state(false, "up"), row_state(false, "suspect")];
        assert_eq!(states, expected.iter().map(|(a, s)| (a, s)).collect::<Vec<_>>());
        assert_eq!((&output[0]["revision"], &output[0]["leads"]), (&json!(12), &json!(true)));
        assert_eq!(output[0]["resources"][0]["resource"], "file[x]");
        assert_eq!((&output[1]["revision"], &output[1]["converged"]), (&json!(3), &Value::Null));
        assert!(output[3]["why"].as_str().unwrap().contains("registry"));
        // Both kinds have the same fields, so that a program can treat them alike.
        let keys = |n: usize| output[n].as_object().unwrap().keys().cloned().collect::<Vec<_>>();
        assert_eq!(keys(0), keys(1));
    }
}
