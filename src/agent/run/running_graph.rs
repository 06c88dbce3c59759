//! The graph that the engine runs, as the tasks of a run share it. It knows neither deploys nor applies.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use mgmt_base::diagnostic::Escaped;
use mgmt_base::event_log::EventHistory;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::verdict::{Consumer, Grade, HealthFacts, HostCondition, ResourceFacts, verdict};
use mgmt_engine::reason::Reason;
use mgmt_engine::report::{VertexDetails, VertexState};
use mgmt_engine::runner::{Engine, EngineSnapshot};
use mgmt_host::HostServices;
use mgmt_host::system::paths::normalize_path;
use mgmt_mesh::control::api::MeshControl;
use mgmt_site::assemble::AssembleOptions;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::event_reporter::RunCounters;
use super::pauses::AgentPauses;
use super::records::HostRecords;
use super::site_switch::{SiteSwitch, SiteSwitchRequest};
use crate::change::baseline::is_pending_service;
use crate::drain::Drainer;
use crate::exchange::ExchangeReport;
use crate::graph_choice::GraphChoice;
use crate::handover::applies::FinalReport;
use crate::prune::{Pruner, RemnantList};
use crate::run_result::{RunEnding, RunResult};
use crate::service::selector::ResourceSelector;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A service that was just started has its verdict within this time.
const PENDING_SERVICE_WAIT: Duration = Duration::from_secs(6);

pub(crate) struct RunningGraph {
    pub(super) engine: Arc<Engine>,
    pub(super) host: Arc<HostServices>,
    pub(super) hostname: String,
    pub(super) state_dir: PathBuf,
    pub(super) mesh: MeshControl,
    pub(super) events: Arc<EventHistory>,
    pub(super) counters: Arc<RunCounters>,
    pub(super) records: Arc<HostRecords>,
    pub(super) exchange_report: Arc<ExchangeReport>,
    pub(super) pauses: AgentPauses,
    pub(super) pruner: Pruner,
    pub(super) drainer: Arc<Drainer>,
    pub(super) load: GraphLoad,
    /// Problems that stop no repair, by topic.
    pub(super) warnings: Mutex<BTreeMap<&'static str, String>>,
    pub(super) switches: mpsc::Sender<SiteSwitchRequest>,
}

/// How the graph was loaded. Only the agent's loop changes this.
pub(super) struct GraphLoad {
    pub(super) options: Mutex<AssembleOptions>,
    /// The graph that runs without a deployed version.
    pub(super) own_graph: Mutex<GraphChoice>,
    pub(super) started: Mutex<SystemTime>,
    /// Why the last graph was refused.
    pub(super) error: Mutex<Option<String>>,
    /// Whether the first compilation of the graph runs.
    pub(super) is_compiling: AtomicBool,
    /// Whether an edit with removals waits for the site's files to stop changing.
    pub(super) awaits_quiet_site: AtomicBool,
}

impl GraphLoad {
    /// Whether a graph is on its way, so that the one that runs does not count as converged.
    pub(super) fn awaits_graph(&self) -> bool {
        self.is_compiling.load(Ordering::Relaxed) || self.awaits_quiet_site.load(Ordering::Relaxed)
    }
}

impl RunningGraph {
    pub(super) fn options(&self) -> AssembleOptions {
        self.load.options.lock().clone()
    }

    /// Asks the agent's loop for another graph. Returns whether the agent is about to restart.
    pub(super) async fn switch(&self, switch: SiteSwitch) -> Result<bool, Failure> {
        let (reply, result) = oneshot::channel();
        // A closed queue drops the reply, which ends the wait.
        drop(self.switches.send((switch, reply)).await);
        result.await.unwrap_or_else(|_| Err(Failure::new(Exit::Unavailable, "the agent is stopping")))
    }

    /// Sets or removes the warning about a topic. A new one is logged.
    pub(super) fn set_warning(&self, topic: &'static str, warning: Option<String>) {
        let mut warnings = self.warnings.lock();
        let before = warnings.remove(topic);
        if let Some(text) = warning {
            if before.as_ref() != Some(&text) {
                tracing::warn!("{}", Escaped(&text));
            }
            warnings.insert(topic, text);
        }
    }

    /// Blocks.
    pub(super) fn load_failed_repairs(&self) {
        self.set_warning("unfinished", self.engine.load_failed_repairs().err());
    }

    /// Why the settings, the pauses or the graph are refused.
    pub(super) fn refusal(&self) -> Option<String> {
        let problem = self.pauses.state().problem();
        problem.or_else(|| self.load.error.lock().clone())
    }

    /// The pause of the whole host, in words.
    pub(super) fn total_pause(&self) -> Option<String> {
        self.pauses.in_force().iter().find(|it| it.target == ResourceSelector::Everything).map(ToString::to_string)
    }

    /// To the engine, unreadable settings are a pause. This has the true reason.
    pub(super) fn snapshot(&self) -> EngineSnapshot {
        self.snapshot_where(|_| true)
    }

    pub(super) fn snapshot_where(&self, is_chosen: impl Fn(&VertexDetails) -> bool) -> EngineSnapshot {
        let mut snapshot = self.engine.snapshot_where(is_chosen);
        if self.pauses.state().problem().is_some() {
            let paused = snapshot.vertices.iter_mut().filter(|vertex| vertex.reason == Some(Reason::Pause));
            paused.for_each(|vertex| vertex.reason = Some(Reason::Unreadable));
        }
        snapshot
    }

    /// The resources that are not OK. One that only keeps up with an application counts as OK, unless another waits for
    /// it.
    pub(super) fn unsettled_vertices(&self) -> Vec<VertexDetails> {
        let mut vertices = self.snapshot_where(VertexDetails::is_notable).vertices;
        if vertices.iter().any(|vertex| vertex.is_keeping_up) {
            let awaited: BTreeSet<_> = vertices.iter().flat_map(|vertex| vertex.waits_for.clone()).collect();
            vertices.retain(|vertex| !vertex.is_keeping_up || awaited.contains(&vertex.id));
        }
        vertices
    }

    /// Those that may concern a run, a verification or a reboot.
    pub(super) fn conditions(&self) -> Vec<HostCondition> {
        let unreadable = self.pauses.state().problem().map(HostCondition::Unreadable);
        let refused = self.load.error.lock().clone().map(HostCondition::GraphRefused);
        let outside = self.mesh.problem().map(HostCondition::OutsideItsMesh);
        let full = self.mesh.full_store().map(HostCondition::StoreFull);
        [unreadable, refused, outside, full].into_iter().flatten().collect()
    }

    pub(super) fn health(&self) -> HealthFacts {
        let notable = || self.snapshot_where(VertexDetails::is_notable).vertices;
        let vertices = if self.engine.is_all_ok() { Vec::new() } else { notable() };
        self.health_of(&vertices)
    }

    /// The health of a host whose graph has these vertices. Exports count as resources.
    pub(super) fn health_of(&self, vertices: &[VertexDetails]) -> HealthFacts {
        let mut facts = HealthFacts::new(self.conditions(), vertices);
        facts.resources.extend(self.exchange_report.export_problems(&facts.resources));
        facts
    }

    /// Whether a resource is being checked or repaired, or waits for something that will come, and that `awaits` selects.
    pub(super) fn has_work(&self, awaits: impl Fn(&ResourceFacts) -> bool) -> bool {
        let is_work = |it: ResourceFacts| match it.reason {
            _ if it.state == VertexState::Busy => true,
            _ if it.grade(Consumer::Run) != Grade::Waits || !it.waits_for.is_empty() => false,
            reason => (reason.is_none() && it.text.is_none()) || awaits(&it),
        };
        !self.engine.is_settled() && self.unsettled_vertices().iter().filter_map(ResourceFacts::of_vertex).any(is_work)
    }

    pub(super) async fn wait_until_idle(&self) {
        let deadline = Instant::now() + PENDING_SERVICE_WAIT;
        while self.has_work(|it| is_pending_service(it) && Instant::now() < deadline) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The remnants as the status reports them. Blocks.
    pub(super) fn remnants(&self) -> RemnantList {
        let snapshot = self.pruner.has_remnants().then(|| self.snapshot_where(|it| !it.state.is_right()));
        self.pruner.remnants_during(snapshot.as_ref())
    }

    /// The paths that the graph manages within a directory, relative to it. Parents come first.
    pub(super) fn managed_paths_in(&self, site: &Path) -> Vec<PathBuf> {
        let index = self.records.index();
        let site = normalize_path(site);
        let paths = index.resources.iter().flat_map(|resource| &resource.paths);
        let inside: BTreeSet<_> = paths.filter_map(|path| path.strip_prefix(&site).ok()).collect();
        inside.into_iter().map(Path::to_owned).collect()
    }

    /// The path of the agent's own graph relative to a directory, if it exists there.
    pub(super) fn running_graph_in(&self, site: &Path) -> Option<PathBuf> {
        let graph = normalize_path(self.load.own_graph.lock().source.file()?);
        graph.strip_prefix(normalize_path(site)).ok().filter(|_| graph.exists()).map(Path::to_owned)
    }

    /// The command measures the duration itself. Blocks.
    pub(super) fn final_report(&self, ending: RunEnding) -> FinalReport {
        let mut vertices = self.snapshot().vertices;
        vertices.iter_mut().filter(|it| it.is_keeping_up).for_each(|it| it.state = VertexState::Clean);
        let health = self.health_of(&vertices);
        let verdict = verdict(&health, Consumer::Run);
        let of_host = verdict.conditions.iter().filter(|(grade, _)| *grade >= Grade::Unmet);
        let unmet = verdict.resources_with(Grade::Unmet).filter(|it| it.state != VertexState::Blocked);
        let name = self.engine.graph_size().0;
        let mut result = RunResult::new(&name, (ending, Duration::ZERO), &vertices, &health, self.remnants());
        // The apply did not wait for a service that had crashed before it.
        result.is_stuck |= ending == RunEnding::Finished && health.resources.iter().any(is_pending_service);
        FinalReport {
            obstacles: of_host.map(|(_, it)| it.to_string()).chain(unmet.map(ToString::to_string)).collect(),
            result,
        }
    }
}
