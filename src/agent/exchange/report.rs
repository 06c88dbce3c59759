//! Reports on the exchange: which hosts the collected vertices are from, and what was published, collected and skipped.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use mgmt_base::control::status::{ExchangeStatus, PublishStage};
use mgmt_base::verdict::ResourceFacts;
use mgmt_engine::Id;
use mgmt_engine::reason::Reason;
use mgmt_mesh::messages::peer_query::{CollectedExport, CollectedExports};
use mgmt_site::assemble::{CollectedResource, GraphExchange, SkippedExport};
use parking_lot::Mutex;

use crate::exchange::embed_sources::ExportFailure;
use crate::exchange::state::{ExchangeState, PublishState};

/// Size of the report on collected exports, in bytes. It has to fit into one answer.
const REPORT_BYTES_MAX: usize = 512 << 10;

/// The current report of a run.
#[derive(Debug)]
pub struct ExchangeReport {
    state: ExchangeState,
    /// Locked for one operation at a time, never across an await.
    graph: Mutex<GraphReport>,
}

/// What the current graph exports and collects.
#[derive(Debug, Default)]
struct GraphReport {
    exchange: Arc<GraphExchange>,
    /// The position of each collected vertex in its list.
    positions: HashMap<Id, usize>,
}

impl GraphReport {
    fn collected(&self, id: &Id) -> Option<&CollectedResource> {
        self.positions.get(id).map(|position| &self.exchange.collected[*position])
    }
}

/// What a new graph changes for collected resources.
#[derive(Debug, Default)]
pub struct CollectionChanges {
    /// Vertices that are no longer managed, with their exporting hosts.
    pub removed: Vec<(Id, String)>,
    /// Exports that are newly skipped.
    pub skipped: Vec<SkippedExport>,
    /// Exports that are newly collected only in part.
    pub partial: Vec<CollectedResource>,
}

impl ExchangeReport {
    /// Creates a report on this exchange, for a graph that neither exports nor collects anything.
    pub fn new(state: ExchangeState) -> Self {
        Self { state, graph: Mutex::default() }
    }

    /// Stores what the new graph exports and collects, and returns the changes.
    pub fn set_graph(&self, exchange: GraphExchange) -> CollectionChanges {
        let positions = exchange.collected.iter().map(|collected| collected.id.clone()).zip(0..).collect();
        let report = GraphReport { positions, exchange: Arc::new(exchange) };
        let mut graph = self.graph.lock();
        let before = std::mem::replace(&mut *graph, report);
        let now = &*graph;
        let removed = before.exchange.collected.iter().filter(|it| !now.positions.contains_key(&it.id));
        let mut removed: Vec<_> = removed.map(|it| (it.id.clone(), it.host.clone())).collect();
        removed.sort();
        let known: HashSet<_> = before.exchange.skipped.iter().collect();
        let skipped = now.exchange.skipped.iter().filter(|skipped| !known.contains(skipped));
        let partial = now.exchange.collected.iter().filter(|collected| {
            !collected.dropped_parameters.is_empty() && before.collected(&collected.id) != Some(*collected)
        });
        CollectionChanges { removed, skipped: skipped.cloned().collect(), partial: partial.cloned().collect() }
    }

    /// The exporting host of a collected vertex.
    pub fn exporting_host(&self, id: &Id) -> Option<String> {
        self.graph.lock().collected(id).map(|collected| collected.host.clone())
    }

    /// What the graph exports and collects.
    pub fn graph_exchange(&self) -> Arc<GraphExchange> {
        Arc::clone(&self.graph.lock().exchange)
    }

    /// Drops the exports of a host that are known only from an earlier mesh. Returns whether the graph has any exports
    /// of this host.
    pub fn forget_host(&self, host: &str) -> bool {
        let is_collected = self.graph_exchange().collected.iter().any(|collected| collected.host == host);
        let is_earlier = self
            .state
            .status()
            .exports
            .known
            .earlier
            .contains_key(format!("{}{host}", mgmt_store::Key::PEERS).as_bytes());
        self.state.forget_host(host);
        is_collected || is_earlier
    }

    /// The exports that are not published, as resources. `others` are the graph's resources that are not OK: while one of
    /// them has yet to run, it may create a missing source.
    pub fn export_problems(&self, others: &[ResourceFacts]) -> Vec<ResourceFacts> {
        let may_create = others.iter().any(|it| it.is_at_work() || !(it.state.is_right() || it.is_failing()));
        let describe = |failure: ExportFailure| match failure.missing_source {
            // If the file exists by now, it is about to be published.
            Some(source) if may_create || source.exists() => ResourceFacts {
                text: Some(format!("waits for its source {}", source.display())),
                ..ResourceFacts::new(failure.resource, Some(Reason::NotReady))
            },
            _ => ResourceFacts {
                text: Some(failure.fault),
                is_tried: true,
                ..ResourceFacts::new(failure.resource, Some(Reason::Failed))
            },
        };
        self.state.failures().into_iter().map(describe).collect()
    }

    /// The summary for `mgmt status`: counts, and the state of this host's exports.
    pub fn status(&self) -> ExchangeStatus {
        let exchange = self.graph_exchange();
        let status = self.state.status();
        let mut hosts: BTreeMap<&str, u64> = BTreeMap::new();
        for collected in &exchange.collected {
            *hosts.entry(&collected.host).or_default() += 1;
        }
        let (publishing, why, revision) = match status.publish_state {
            PublishState::Nothing => (PublishStage::Nothing, None, None),
            PublishState::Pending(why) => (PublishStage::Pending, why, None),
            PublishState::Published(revision) => (PublishStage::Published, None, Some(revision)),
            PublishState::Refused(why) => (PublishStage::Refused, Some(why), None),
        };
        ExchangeStatus {
            exports: exchange.exports.len() as u64,
            publishing,
            why,
            published: revision,
            collected: exchange.collected.len() as u64,
            hosts: hosts.into_iter().map(|(host, count)| (host.to_owned(), count)).collect(),
            skipped: exchange.skipped.len() as u64,
            live: status.live,
            purges_waiting: exchange.waiting_purges.iter().map(ToString::to_string).collect(),
        }
    }

    /// The collected and skipped exports of this host, as reported to other hosts.
    pub fn collection_report(&self) -> CollectedExports {
        let exchange = self.graph_exchange();
        let row = |host: &str, id: &Id, name: &str, why: String| CollectedExport {
            host: host.to_owned(),
            kind: id.kind.as_str().to_owned(),
            name: name.to_owned(),
            why,
        };
        let collected = exchange.collected.iter().map(|collected| {
            row(&collected.host, &collected.id, &collected.name, collected.dropped_parameters.join(", "))
        });
        let skipped = exchange
            .skipped
            .iter()
            .map(|skipped| row(&skipped.host, &skipped.id, &skipped.id.name, skipped.reason.clone()));
        let mut report = CollectedExports::default();
        let mut bytes_left = REPORT_BYTES_MAX;
        for (reported, rows) in
            [(&mut report.skipped, skipped.collect::<Vec<_>>()), (&mut report.taken, collected.collect())]
        {
            for row in rows {
                // Allows for JSON syntax, and for escapes that double a text.
                let bytes = 64 + 2 * (row.host.len() + row.kind.len() + row.name.len() + row.why.len());
                if bytes > bytes_left {
                    report.more += 1;
                    continue;
                }
                bytes_left -= bytes;
                reported.push(row);
            }
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mgmt_base::diagnostic::SourceLocation;

    fn collected(number: usize, dropped: &str) -> CollectedResource {
        CollectedResource {
            id: Id::new("file", &format!("f{number}@b")),
            host: "b".into(),
            name: format!("f{number}"),
            path: None,
            dropped_parameters: vec![dropped.to_owned()],
        }
    }

    #[test]
    fn only_changes_are_reported() {
        let report = ExchangeReport::new(ExchangeState::new(Arc::default()));
        let skipped = |number: usize| SkippedExport {
            host: "c".into(),
            id: Id::new("file", &format!("s{number}")),
            item_location: SourceLocation::new(1, 1),
            reason: "no".into(),
        };
        // The largest number of collected resources, all in part. Comparing each pair would take minutes.
        let graph = |dropped_of_7: &str| GraphExchange {
            collected: (0..100_000).map(|n| collected(n, if n == 7 { dropped_of_7 } else { "owner" })).collect(),
            skipped: (0..1_000).map(skipped).collect(),
            ..GraphExchange::default()
        };
        let changes = report.set_graph(graph("owner"));
        assert_eq!((changes.removed.len(), changes.skipped.len(), changes.partial.len()), (0, 1_000, 100_000));
        let changes = report.set_graph(graph("group"));
        assert_eq!((changes.removed.len(), changes.skipped.len()), (0, 0));
        assert_eq!(changes.partial, [collected(7, "group")]);
        let changes = report.set_graph(GraphExchange::default());
        assert_eq!((changes.removed.len(), changes.skipped.len(), changes.partial.len()), (100_000, 0, 0));
    }
}
