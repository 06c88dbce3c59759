//! All exports, with the hosts that use or skip them. The exports come from the local state of the store, the rest from
//! the hosts themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mgmt_base::control::admin::StoreChanged;
use mgmt_base::control::exports::{ExportList, ExportsForgotten, HostRemark, ListedExport, StoredExport};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::counted;
use mgmt_consensus::RaftMember;
use mgmt_store::{CommandBody, HostName, Space};

use crate::control::api::cluster;
use crate::control::api::errors::{self, ADMIN_TIMEOUT};
use crate::control::api::keys::request_caller;
use crate::messages::peer_query::{CollectedExport, CollectedExports, PeerQuery, PeerQueryAnswer};
use crate::node::Node;
use crate::queries::server::{MemberQueryResult, QueryError, query_members};
use crate::state::Mesh;

/// Time limit for the answer of a host.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// An export: host, kind and name.
type ExportKey = (String, String, String);

/// The output of `mgmt exports`.
pub(super) async fn list_exports(mesh: &Mesh) -> ExportList {
    let mut results = Vec::new();
    if let Some(node) = mesh.node() {
        let is_registered = |_, member: &RaftMember| node.is_registered(member);
        results =
            query_members(mesh.runtime(), node.members(), is_registered, &PeerQuery::Collected {}, ANSWER_TIMEOUT)
                .await;
    }
    let stored: Vec<_> = mesh.store().read(|keyspace| {
        let entries = keyspace.prefix(Space::Exports.prefix());
        let export = |(key, entry): (&mgmt_store::Key, &mgmt_store::KeyEntry)| {
            let (kind, name) = key.export()?;
            let export = (key.host()?.to_owned(), kind.to_owned(), name.to_owned());
            Some((export, entry.value.len(), entry.mod_revision.0))
        };
        entries.filter_map(export).collect()
    });
    let members: BTreeSet<String> =
        mesh.store().read(|keyspace| keyspace.peers().map(|(host, _)| host.to_string()).collect());
    let mut list = exports_output(stored, results, &members);
    mesh.store().read(|keyspace| {
        for (host, map) in keyspace.prefix(Space::Maps.prefix()).filter_map(|(key, _)| key.host().zip(key.user_map())) {
            list.announcements.entry(host.to_owned()).or_default().push(map.to_owned());
        }
    });
    list
}

/// States for all hosts that the store lacks no exports, so that purges need not wait for any.
pub(super) async fn confirm_none(node: &Node) -> Result<StoreChanged, Failure> {
    cluster::check_admin(node)?;
    let key = mgmt_store::Key::exports_complete(&node.host.name);
    cluster::submit(node, CommandBody::Put { key, value: Vec::new().into(), lease: None }).await
}

fn exports_output(
    stored: Vec<(ExportKey, usize, u64)>,
    results: Vec<MemberQueryResult>,
    members: &BTreeSet<String>,
) -> ExportList {
    let mut collected: BTreeMap<ExportKey, Vec<HostRemark>> = BTreeMap::new();
    let mut skipped = collected.clone();
    let (mut silent, mut more) = (Vec::new(), 0);
    for MemberQueryResult { member, answer, .. } in results {
        let CollectedExports { taken: host_collected, skipped: host_skipped, more: host_more } = match answer {
            Ok(PeerQueryAnswer::Collected(collected)) => collected,
            other => {
                let error = other.err().unwrap_or(QueryError::Unsupported);
                silent.push(HostRemark { host: member.host, why: Some(error.to_string()) });
                continue;
            }
        };
        more += host_more;
        for (exports, hosts) in [(host_collected, &mut collected), (host_skipped, &mut skipped)] {
            for CollectedExport { host, kind, name, why } in exports {
                let why = Some(why).filter(|why| !why.is_empty());
                hosts.entry((host, kind, name)).or_default().push(HostRemark { host: member.host.clone(), why });
            }
        }
    }
    let listed = |((host, kind, name), collected): (ExportKey, Vec<HostRemark>)| ListedExport {
        gone: !members.contains(&host),
        host,
        kind,
        name,
        collected,
    };
    let exports = stored.into_iter().map(|(export, bytes, revision)| {
        let (collected, skipped) =
            (collected.remove(&export).unwrap_or_default(), skipped.remove(&export).unwrap_or_default());
        StoredExport { export: listed((export, collected)), bytes, revision, skipped }
    });
    let exports = exports.collect();
    ExportList {
        exports,
        not_in_the_store: collected.into_iter().map(listed).collect(),
        silent,
        more,
        ..ExportList::default()
    }
}

/// Removes all exports and announcements of a host that will not come back.
pub(super) async fn forget_exports(mesh: &Mesh, node: &Node, name: &str) -> Result<ExportsForgotten, Failure> {
    let host = cluster::parse_host(name)?;
    let forgotten = forget_if_any(mesh, node, &host).await?;
    forgotten.ok_or_else(|| Failure::new(Exit::Failed, format!("'{host}' exports nothing: see `mgmt exports`")))
}

async fn forget_if_any(mesh: &Mesh, node: &Node, host: &HostName) -> Result<Option<ExportsForgotten>, Failure> {
    let was_cached = mesh.query_server().forget_exports(host.as_str());
    let announcements: Vec<_> = node.store.read(|keyspace| {
        let keys = keyspace.prefix(Space::Maps.prefix()).map(|(key, _)| key);
        keys.filter(|key| key.user_map().is_some() && key.host() == Some(host.as_str())).cloned().collect()
    });
    let (announced, mut revision) = (announcements.len() as u64, 0);
    for key in announcements {
        let result = node.client.delete(key, ADMIN_TIMEOUT).await;
        revision = result.map_err(|error| errors::store_failure(error, request_caller(node, None)))?.0.0;
    }
    if node.store.read(|keyspace| keyspace.manifest(host)).is_none() {
        if announced > 0 {
            return Ok(Some(ExportsForgotten { forgotten: announced, revision: Some(revision), here: false }));
        }
        return Ok(was_cached.then_some(ExportsForgotten { forgotten: 0, revision: None, here: true }));
    }
    let result = node.client.call(CommandBody::ExportForget { host: host.clone() }, ADMIN_TIMEOUT).await;
    let (revision, effect) = result.map_err(|error| errors::store_failure(error, request_caller(node, None)))?;
    let count = if let mgmt_store::CommandEffect::Deleted { count } = effect { count } else { 0 };
    Ok(Some(ExportsForgotten { forgotten: u64::from(count) + announced, revision: Some(revision.0), here: false }))
}

/// Removes the host first, because a member would publish its exports again.
pub(super) async fn remove_with_exports(mesh: &Mesh, node: &Node, name: &str) -> Result<StoreChanged, Failure> {
    let host = cluster::parse_host(name)?;
    let (revision, mut advice) = cluster::remove_member(node, host.clone()).await?;
    // An announcement may end with its lease at any moment, so finding nothing is no failure.
    let forgotten = forget_if_any(mesh, node, &host).await.map_err(|failure| {
        failure
            .with_context(format!("{host} was removed, but its exports were not withdrawn"))
            .with_hint(format!("Run `mgmt exports --forget {host}`"))
    })?;
    if let Some(answer) = forgotten.filter(|answer| !answer.here) {
        advice.insert(0, format!("withdrew {} from {host}", counted(answer.forgotten, "export")));
    }
    Ok(StoreChanged { revision, advice: (!advice.is_empty()).then(|| advice.join("\n")) })
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use mgmt_consensus::{Incarnation, PeerId};

    use super::*;

    #[test]
    fn exports_are_listed_with_the_hosts_that_use_and_skip_them() {
        let export = |host: &str| (host.to_owned(), "file".to_owned(), "f".to_owned());
        let row = |host: &str, why: &str| CollectedExport {
            host: host.into(),
            kind: "file".into(),
            name: "f".into(),
            why: why.into(),
        };
        let result = |host: &str, answer| {
            let member = RaftMember { peer: PeerId(1), incarnation: Incarnation(1), host: host.to_owned() };
            MemberQueryResult { id: 1, member, answer }
        };
        let collected =
            CollectedExports { taken: vec![row("a", ""), row("lost", "")], skipped: vec![row("b", "taken")], more: 2 };
        let results = vec![
            result("a", Ok(PeerQueryAnswer::Collected(collected))),
            result("b", Ok(PeerQueryAnswer::Noted {})),
            result("c", Err(QueryError::NoAnswer("gone".into()))),
        ];
        let (stored, members) =
            (vec![(export("a"), 10, 7), (export("b"), 11, 8)], ["a", "b"].map(str::to_owned).into());
        let output = mgmt_base::json::to_json(exports_output(stored, results, &members));
        expect![[r#"
            {
              "exports": [
                {
                  "bytes": 10,
                  "collected": [
                    {
                      "host": "a",
                      "why": null
                    }
                  ],
                  "gone": false,
                  "host": "a",
                  "kind": "file",
                  "name": "f",
                  "revision": 7,
                  "skipped": []
                },
                {
                  "bytes": 11,
                  "collected": [],
                  "gone": false,
                  "host": "b",
                  "kind": "file",
                  "name": "f",
                  "revision": 8,
                  "skipped": [
                    {
                      "host": "a",
                      "why": "taken"
                    }
                  ]
                }
              ],
              "more": 2,
              "not_in_the_store": [
                {
                  "collected": [
                    {
                      "host": "a",
                      "why": null
                    }
                  ],
                  "gone": true,
                  "host": "lost",
                  "kind": "file",
                  "name": "f"
                }
              ],
              "silent": [
                {
                  "host": "b",
                  "why": "it does not support this query: it probably runs another version of mgmt"
                },
                {
                  "host": "c",
                  "why": "gone"
                }
              ]
            }
        "#]]
        .assert_eq(&format!("{output:#}\n"));
    }
}
