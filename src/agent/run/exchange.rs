//! The agent's side of the exchange: passes on what the graph exports and collects, and logs what was collected.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::diagnostic::{GraphProblems, Severity};
use mgmt_base::plural::counted;
use mgmt_host::HostServices;
use mgmt_host::system::paths::normalize_path;
use mgmt_site::assemble::{ExportedResource, GraphExchange, GraphUpdater};
use mgmt_site::site_files::graph_path;
use mgmt_store::HostName;

use crate::exchange::embed_sources::EncodedExports;
use crate::exchange::{Announcements, ExportOwner};
use crate::exchange::{Exchange, ExchangeReport, ExchangeState, embed_sources};
use crate::run::file_watches::FileSetWatch;
use crate::run::loading::{GraphCause, LoadedGraph};
use crate::service::record::ServiceRecord;
use crate::settings::{GraphSource, RunSettings};

/// Number of invalid exports that are logged individually.
const LOGGED_ERRORS_MAX: usize = 20;
/// After a graph was assembled or updated for other hosts, their changes are gathered this many times as long as that took. So a
/// mass start takes a fifth of a core at most, however large the graph is.
const GATHER_FACTOR: u32 = 4;
/// After less work, the timer would cost more than it saves.
const GATHERED_WORK_MIN: Duration = Duration::from_millis(1);
/// With the 12 s of its lease, this removes the entry of a dead host within 15 s.
const GATHER_TIME_MAX: Duration = Duration::from_secs(2);

/// The state of the exchange in the agent.
pub(super) struct AgentExchange {
    /// What the graph exports and collects, and what is known of other hosts' exports.
    pub(super) state: ExchangeState,
    pub(super) report: Arc<ExchangeReport>,
    /// The connection between the state and the mesh; `None` without a mesh.
    pub(super) mesh_exchange: Option<Exchange>,
    /// The last version of the state's status that the agent has handled.
    pub(super) handled_status: u64,
    /// That of the running graph; `None` after an error.
    pub(super) updater: Option<GraphUpdater>,
    pub(super) needs_mesh: bool,
    /// Changes of other hosts are gathered until then.
    gathers_until: Option<tokio::time::Instant>,
    /// While everything is paused, the published exports stay as they are.
    pub(super) is_paused: bool,
    /// Notified after each graph that has entries with `while_healthy`.
    pub(super) has_health_entries: Arc<tokio::sync::Notify>,
    /// In a batch run of a founder: whether its idle time counts from the moment at which the mesh is there, and that
    /// moment. The other hosts can publish only then.
    pub(super) idles_in_mesh: bool,
    pub(super) live_since: Option<tokio::time::Instant>,
    source_watch: FileSetWatch,
    /// Collected resources that the new graph lacks, with their hosts.
    withdrawn: Vec<(mgmt_engine::Id, String)>,
    log_limit: ExchangeLogLimit,
    problems: BTreeSet<String>,
}

impl AgentExchange {
    pub(super) fn new(state: ExchangeState, report: Arc<ExchangeReport>) -> Self {
        Self {
            idles_in_mesh: state.status().exports.known.may_be_old,
            live_since: None,
            state,
            report,
            mesh_exchange: None,
            handled_status: 0,
            updater: None,
            needs_mesh: false,
            gathers_until: None,
            is_paused: false,
            has_health_entries: Arc::default(),
            withdrawn: Vec::new(),
            source_watch: FileSetWatch::default(),
            log_limit: ExchangeLogLimit::default(),
            problems: BTreeSet::new(),
        }
    }

    /// Takes what the updates of this graph need.
    pub(super) fn follow(&mut self, graph: &mut LoadedGraph) {
        (self.updater, self.needs_mesh) = (graph.updater.take(), graph.needs_mesh);
    }

    /// Passes what the current graph exports and collects to the exchange. Returns whether it has changed.
    pub(super) fn update_requests(&mut self, settings: &RunSettings, host: &HostServices) -> bool {
        if self.mesh_exchange.is_none() {
            return false;
        }
        let graph_exchange = self.report.graph_exchange();
        let exports = if self.is_paused || settings.options.noop || settings.source == GraphSource::Empty {
            self.source_watch.set_paths(host, [].into());
            None
        } else {
            // The watch starts before the files are read, so that a change during the read causes another one.
            self.source_watch.set_paths(host, embed_sources::export_sources(&graph_exchange.exports).collect());
            tokio::task::block_in_place(|| encode_exports(&settings.hostname, &graph_exchange.exports))
        };
        if let Some(graph) = settings.source.file() {
            self.state.set_owner(export_owner(settings, host, graph));
        }
        let announcements = graph_exchange
            .announcements
            .as_ref()
            .map(|maps| Announcements { maps: maps.keys().cloned().collect(), is_partial: graph_exchange.is_partial });
        self.state.set_requests(exports, graph_exchange.collected_kinds.clone(), announcements)
    }

    /// Stores what a new graph exports and collects, and logs which exports were skipped or collected only in part.
    pub(super) fn report_graph(&mut self, graph_exchange: GraphExchange, cause: GraphCause) {
        let (before, now) = (self.report.graph_exchange(), tokio::time::Instant::now());
        for (id, reason) in graph_exchange.waiting.iter().filter(|(id, reason)| before.waiting.get(id) != Some(reason))
        {
            if self.log_limit.allow(now) {
                tracing::info!("{}", Escaped(&format!("{id}: waits for {reason}")));
            }
        }
        let has_health_entries = !graph_exchange.health_entries.is_empty();
        let changes = self.report.set_graph(graph_exchange);
        if has_health_entries {
            self.has_health_entries.notify_one();
        }
        if cause == GraphCause::InputsChanged {
            self.withdrawn = changes.removed;
        }
        for skipped in &changes.skipped {
            if self.log_limit.allow(now) {
                let text = format!("skipping {} of {}: {}", skipped.id, skipped.host, skipped.reason);
                tracing::warn!("collect at {}: {}", skipped.item_location, Escaped(&text));
            }
        }
        for partial in &changes.partial {
            if self.log_limit.allow(now) {
                let text = format!("{}: collected only in part: {}", partial.id, partial.dropped_parameters.join(", "));
                tracing::warn!("{}", Escaped(&text));
            }
        }
    }

    /// Call it when the engine has the graph: only then does it leave their files alone.
    pub(super) fn log_withdrawn(&mut self) {
        for (id, host) in std::mem::take(&mut self.withdrawn) {
            if self.log_limit.allow(tokio::time::Instant::now()) {
                let id = id.to_string();
                tracing::info!(
                    "{}: no longer exported by {host}, so no longer managed here; its file stays unless the directory has `purge`",
                    Escaped(&id)
                );
            }
        }
    }

    /// Logs those problems of a graph that the graph before did not have. Other hosts may cause them.
    pub(super) fn log_new_problems(&mut self, problems: &GraphProblems) {
        let before = self.set_problems(problems);
        for line in self.problems.difference(&before) {
            if self.log_limit.allow(tokio::time::Instant::now()) {
                tracing::warn!("{line}");
            }
        }
    }

    /// Records errors and warnings as logged, and returns the earlier ones.
    pub(super) fn set_problems(&mut self, problems: &GraphProblems) -> BTreeSet<String> {
        let warnings = problems.shown().iter().filter(|problem| problem.severity != Severity::Note);
        std::mem::replace(&mut self.problems, warnings.map(|problem| problems.headline(problem)).collect())
    }

    /// Waits until the status of the exchange changes. Cancel safe.
    pub(super) async fn changed(&self) {
        self.state.changed(self.handled_status).await;
        if let Some(end) = self.gathers_until.filter(|end| *end > tokio::time::Instant::now()) {
            tokio::time::sleep_until(end).await;
        }
    }

    /// Delays the next changes in proportion to the work that began at this moment.
    pub(super) fn gather_after(&mut self, start: tokio::time::Instant) {
        let took = start.elapsed();
        self.gathers_until =
            (took > GATHERED_WORK_MIN).then(|| start + took + (took * GATHER_FACTOR).min(GATHER_TIME_MAX));
    }

    /// Waits until a changed source file is complete.
    pub(super) async fn sources_settled(&self) {
        self.source_watch.settled().await;
    }

    /// Waits until the source file of an export changes. Cancel safe.
    pub(super) async fn source_changed(&self) {
        self.source_watch.changed().await;
    }
}

/// A run of the agent's own graph publishes on the agent's behalf.
fn export_owner(settings: &RunSettings, host: &HostServices, graph: &Path) -> ExportOwner {
    let directory = &settings.host_directory;
    if host.is_service {
        return ExportOwner::agent(directory);
    }
    let graph = normalize_path(&std::path::absolute(graph).unwrap_or_else(|_| graph.to_owned()));
    match ServiceRecord::load(directory) {
        Ok(Some(record))
            if record.deployed.is_none() && graph_path(&record.settings.load().settings().graph) == graph =>
        {
            ExportOwner::agent(directory)
        }
        record => ExportOwner::graph(directory, &graph, !matches!(record, Ok(None))),
    }
}

/// Encodes the exports with the contents of their source files, and logs the failures.
fn encode_exports(hostname: &str, exports: &[ExportedResource]) -> Option<EncodedExports> {
    let encoded = embed_sources::encode_exports(&HostName::parse(hostname).ok()?, exports);
    for failure in encoded.failures.iter().take(LOGGED_ERRORS_MAX) {
        let text = format!("{failure}; new and changed exports wait for it");
        // The graph may be about to create the file. If it does not, the export fails.
        if failure.missing_source.is_some() {
            tracing::info!("{}", Escaped(&text));
        } else {
            tracing::error!("{}", Escaped(&text));
        }
    }
    let more = encoded.failures.len().saturating_sub(LOGGED_ERRORS_MAX);
    if more > 0 {
        tracing::warn!("and {} more cannot be published", counted(more as u64, "export"));
    }
    Some(encoded)
}

/// Limits log lines about exports of other hosts, so that those hosts cannot fill the log.
#[derive(Debug, Default)]
struct ExchangeLogLimit {
    period_start: Option<tokio::time::Instant>,
    lines: usize,
}

impl ExchangeLogLimit {
    const LINES_PER_PERIOD: usize = 100;
    const PERIOD: Duration = Duration::from_secs(60);

    /// Whether one more line may be logged. Logs a note before the first line that is dropped.
    fn allow(&mut self, now: tokio::time::Instant) -> bool {
        if self.period_start.is_none_or(|start| now >= start + Self::PERIOD) {
            *self = Self { period_start: Some(now), lines: 0 };
        }
        self.lines += 1;
        if self.lines == Self::LINES_PER_PERIOD + 1 {
            tracing::warn!("hiding further messages about other hosts' exports for a minute; see `mgmt exports`");
        }
        self.lines <= Self::LINES_PER_PERIOD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_hosts_cannot_fill_the_log() {
        let (mut limit, start) = (ExchangeLogLimit::default(), tokio::time::Instant::now());
        let mut allowed_at = |now| (0..1_000).filter(|_| limit.allow(now)).count();
        assert_eq!(allowed_at(start), 100);
        assert_eq!(allowed_at(start + Duration::from_secs(59)), 0);
        assert_eq!(allowed_at(start + Duration::from_secs(60)), 100);
    }
}
