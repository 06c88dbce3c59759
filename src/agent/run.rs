//! One run of the program: connects the host, engine, graph file, signals, mesh and control socket.
//!
//! Its loop owns the run. Signals, edits of the graph file, convergence and the time limit are all handled there. This
//! module must not know how a resource, the engine or the socket works.

mod changes;
mod control;
mod deploys;
mod engine_start;
pub mod event_reporter;
mod exchange;
mod file_watches;
mod loading;
mod mesh_convergence;
mod mesh_start;
mod operator;
mod operator_inputs;
mod pauses;
mod records;
mod reload;
mod running_graph;
mod shutdown;
pub mod signals;
mod site_switch;
mod site_watch;
mod whole_input;

pub use changes::front::ssh::{SentApply, SentRun, SentTerms, applied_site};
pub use records::state_files;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::graph::diff::{GraphDiff, VertexDiff};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::mpsc;
use tokio::time::Instant;

use mgmt_base::control::ControlSocket;
use mgmt_base::failure::Failure;
use mgmt_base::plural::counted;
use mgmt_base::verdict::{Consumer, HealthFacts, Verdict, verdict};
use mgmt_engine::reason::Reason;
use mgmt_engine::report::VertexState;
use mgmt_engine::runner::core::EngineState;
use mgmt_engine::runner::{Engine, EngineSnapshot};
use mgmt_engine::{Clock, Graph};
use mgmt_host::HostServices;
use mgmt_host::gates::rights;
use mgmt_host::system::packages::needrestart::RestartException;
use mgmt_mesh::control::api::{MeshControl, MeshStartRequest};
use mgmt_mesh::control::handle::MeshHandle;
use mgmt_mesh::state::{Mesh, MeshExit};
use mgmt_site::assemble::GraphExchange;
use mgmt_site::assemble::{GraphSite, PartSummary};

use crate::exchange::{ExchangeReport, ExchangeState, semaphores};
use crate::handover::applies::LocalApplies;
use crate::prune::{LedgerFile, Pruner, RemnantList};
use crate::run::site_watch::SiteWatch;
use crate::run::site_watch::source_code::{CodeFollower, next_code_event};
use crate::run_result::{RunEnding, RunResult};
use crate::service::index::{HostIndex, REMOVAL_PLACE};
use crate::settings::RunSettings;

use crate::change::rescue::{Rescue, RescuedService};
use crate::deploy::agent_state::HostDeploys;
use crate::graph_choice::GraphChoice;
use crate::handover::store::ApplyRoute;
use crate::service::pending_refreshes::{PendingRefreshFile, RefreshOwner};
use changes::front::agent::AgentApplies;
use changes::front::ssh::keep_interrupted_apply;
use control::ControlServer;
use engine_start::{operation_failure, start_engine};
use event_reporter::RunCounters;
use exchange::AgentExchange;
use file_watches::wait_for_earlier_events;
use loading::{GraphCause, LoadedGraph, agent_conflicts, at_source, first_load};
use mesh_convergence::MeshConvergenceWait;
use operator_inputs::OperatorInputs;
use running_graph::RunningGraph;
use signals::{ProcessSignals, SignalRequest};
use site_switch::SiteSwitchRequest;

/// After this time without work, the events of all repairs have arrived.
const SETTLED_IDLE_TIME: Duration = Duration::from_secs(1);
/// Far more repairs than it takes to find resources that undo each other. Another program must not hold up the end.
const SETTLE_ROUNDS_MAX: usize = 200;

const STOPPING: &str = "letting running resources finish, starting no others; repeat to cancel them";

/// The result of a run.
#[derive(Debug)]
pub struct RunOutcome {
    /// The final graph.
    pub graph: Arc<Graph>,
    /// Set if that is only a part of the assembled one.
    pub part: Option<PartSummary>,
    /// The final state of each vertex, by number.
    pub snapshot: EngineSnapshot,
    /// What the graph exported and collected.
    pub exchange: Arc<GraphExchange>,
    pub remnants: RemnantList,
    /// Counts over the whole run.
    pub counters: Arc<RunCounters>,
    /// Whether `--max-runtime` passed.
    pub timed_out: bool,
    /// Whether the mesh uses a feature level that this program does not support.
    pub outdated: bool,
    /// Why the exchange with other hosts was not complete at the end, as a sentence.
    pub exchange_problem: Option<String>,
    /// Whether the engine had nothing left to do when the run ended.
    pub converged: bool,
    pub duration: Duration,
    /// What the verdict on the run is made from.
    pub health: HealthFacts,
    /// Whether the service has to start again in this process, and if so, whether the installed program is usable.
    pub restart: Option<bool>,
}

impl RunOutcome {
    pub fn verdict(&self) -> Verdict<'_> {
        verdict(&self.health, Consumer::Run)
    }

    /// Whether the run came to its end, and nothing stays wrong.
    pub fn is_success(&self) -> bool {
        self.converged && !self.verdict().is_stuck()
    }

    pub fn result(&self) -> RunResult {
        let ending = RunEnding::of(self.timed_out, self.converged);
        let vertices = &self.snapshot.vertices;
        RunResult::new(self.graph.name(), (ending, self.duration), vertices, &self.health, self.remnants.clone())
    }
}

/// Creates the runtime for everything that waits: child processes, timers and sockets.
///
/// # Errors
/// Threads cannot be started.
pub fn runtime() -> Result<Runtime, Failure> {
    let threads = mgmt_engine::runner::cores().min(4);
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name("task")
        .enable_all()
        .build()
        .map_err(|error| operation_failure("start threads", &error))
}

/// Runs until the run is complete or stopped. `program_start` is when the program started, for the duration in the
/// result. The process must end afterwards: the watches of the host stay off, and the resources are not freed.
///
/// # Errors
/// The run could not start: the graph has errors, or the host lacks something.
pub fn run(settings: RunSettings, host: &Arc<HostServices>, program_start: Instant) -> Result<RunOutcome, Failure> {
    run_and_verify(settings, None, host, program_start)
}

/// Like [`run`]. The run of `mgmt apply --ssh` also verifies its change, `sent_apply`, before it ends.
///
/// # Errors
/// See [`run`].
pub fn run_and_verify(
    mut settings: RunSettings,
    sent_apply: Option<SentApply>,
    host: &Arc<HostServices>,
    program_start: Instant,
) -> Result<RunOutcome, Failure> {
    state_files::refuse_newer(&settings.host_directory)?;
    if !host.noop
        && let Err(failure) = records::migration::remove_upgrade_hold(&settings.host_directory, host)
    {
        tracing::warn!("cannot migrate the state directory: {failure}");
    }
    let runtime = runtime()?;
    let _exception = (!host.noop && rights::is_root()).then(|| runtime.block_on(RestartException::hold()));
    let pruner = Pruner::open(LedgerFile::in_directory(&settings.host_directory), host, settings.timer_divisor);
    let site_watch = SiteWatch::new(host);
    let exchange_state = ExchangeState::new(std::mem::take(&mut settings.known_exports));
    settings.options.site.digests_files |= sent_apply.is_some();
    // A rollback may change which graph the settings select.
    let applies = match &sent_apply {
        Some(apply) => apply.attach(host)?,
        None => runtime.block_on(LocalApplies::open(&mut settings, host))?,
    };
    let own_graph = GraphChoice::of(&settings);
    let deploys = runtime.block_on(HostDeploys::open(&mut settings, host, exchange_state.clone()))?;
    let mut site = settings.source.open();
    // The service stays even if its graph has errors, so it loads the graph as it does after an edit.
    let graph = (!host.is_service).then(|| {
        let exports = &exchange_state.status().exports;
        let first_load =
            first_load::FirstLoad { settings: &settings, exports, pruner: &pruner, host, runtime: &runtime };
        first_load.load_when_complete(&mut site)
    });
    let graph = graph.transpose()?;
    if let Some(graph) = &graph {
        runtime.block_on(agent_conflicts::refuse_conflicts(graph, &settings))?;
    }
    let outcome: Result<RunOutcome, Failure> = runtime.block_on(async {
        let mut agent = Agent::start(
            settings,
            (site, site_watch),
            Arc::clone(host),
            program_start,
            exchange_state,
            (own_graph, deploys, applies),
            pruner,
        )?;
        agent.start_operator_inputs().await;
        agent.follow_source_code();
        let sent = sent_apply.zip(graph.as_ref()).and_then(|(apply, it)| apply.open_change(&agent.running, &it.graph));
        match graph {
            Some(mut graph) => {
                agent.exchange.follow(&mut graph);
                agent.start_mesh_if_needed(graph.needs_mesh)?;
                agent.site_watch.edits.accept(&agent.site.paths());
                agent.use_machine_settings();
                agent.running.records.reserve_room_for_undo();
                agent.add_removals(&mut graph);
                agent.apply_graph(graph);
                agent.follow_site(true);
            }
            None => agent.start_service().await?,
        }
        if sent.is_none() {
            agent.start_change_tasks();
        }
        agent.deploy_tasks.spawn(close_new_graph_windows(Arc::clone(&agent.running), Arc::clone(&agent.applies)));
        agent.upkeep.spawn(event_reporter::record_crashes(Arc::clone(&agent.running)));
        agent.ask_guards_regularly();
        agent.probe_remnants_regularly();
        agent.reboot_on_request();
        agent.run_loop().await;
        if let Some(change) = sent {
            Box::pin(change.verify(RunEnding::of(agent.timed_out, agent.converged_at_end), &mut agent.signals)).await;
        }
        Ok(Box::pin(agent.shut_down()).await)
    });
    // Blocked work, such as a hanging name lookup or a wait for a child, must not delay the exit.
    let restarts = outcome.as_ref().is_ok_and(|outcome| outcome.restart.is_some());
    runtime.shutdown_timeout(Duration::from_millis(if restarts { 0 } else { 200 }));
    outcome
}

struct Agent {
    settings: RunSettings,
    host: Arc<HostServices>,
    program_start: Instant,
    engine: Arc<Engine>,
    running: Arc<RunningGraph>,
    deploys: Arc<HostDeploys>,
    applies: Arc<LocalApplies>,
    control: Arc<ControlServer>,
    socket: Option<ControlSocket>,
    signals: ProcessSignals,
    refresh_file: PendingRefreshFile,
    /// The files of the current graph.
    site: GraphSite,
    site_watch: SiteWatch,
    source_code: Option<CodeFollower>,
    /// False in a service whose graph has been empty or invalid since its start.
    has_graph: bool,
    part: Option<PartSummary>,
    /// The whole graph of a partial run. Its resources protect their packages from removal for as long as they exist.
    _whole_graph: Option<Graph>,
    operator: OperatorInputs,
    upkeep: tokio::task::JoinSet<()>,
    mesh: Option<Mesh>,
    mesh_requests: mpsc::Receiver<MeshStartRequest>,
    site_switches: mpsc::Receiver<SiteSwitchRequest>,
    deploy_tasks: tokio::task::JoinSet<()>,
    exchange: AgentExchange,
    mesh_wait: MeshConvergenceWait,
    graph_start: GraphStart,
    /// When the ledger gets what the run has seen.
    settles_at: Option<Instant>,
    /// The number of repairs when the resources without their disk were last tried.
    changes_at_retry: u64,
    timed_out: bool,
    outdated: bool,
    /// Whether the run ended because everything had converged.
    converged_at_end: bool,
    /// Why the exchange was not complete at the last check.
    exchange_problem: Option<String>,
}

/// The counters when the current graph started, to report what it has changed.
struct GraphStart {
    changes: u64,
    failures: u64,
    started_at: Instant,
    /// Whether the convergence of this graph was logged.
    is_reported: bool,
}

impl Agent {
    fn start(
        mut settings: RunSettings,
        (site, site_watch): (GraphSite, SiteWatch),
        host: Arc<HostServices>,
        program_start: Instant,
        exchange_state: ExchangeState,
        (own_graph, deploys, applies): (GraphChoice, Arc<HostDeploys>, Arc<LocalApplies>),
        pruner: Pruner,
    ) -> Result<Self, Failure> {
        let runtime = &Handle::current();
        let signals = ProcessSignals::listen().map_err(|error| operation_failure("listen for signals", &error))?;
        let mut refresh_file = PendingRefreshFile::in_directory(&settings.host_directory);
        refresh_file.is_for_part = settings.options.site.front_end.chooses_once;
        let exchange_report = Arc::new(ExchangeReport::new(exchange_state.clone()));
        let (start_requests, mesh_requests) = mpsc::channel(1);
        let mark = settings.mesh.as_ref().and_then(|mesh| mesh.mark.clone());
        let mesh_control = MeshControl::new(MeshHandle::from_host_extensions(&host), mark, start_requests);
        let (switches, site_switches) = mpsc::channel(1);
        let running = start_engine(
            &mut settings,
            &host,
            &refresh_file,
            Arc::clone(&exchange_report),
            mesh_control,
            (own_graph, switches),
            pruner,
        )?;
        let engine = Arc::clone(&running.engine);
        let mesh_wait = MeshConvergenceWait::start(&mut settings, &host, engine.subscribe_state(), runtime);
        semaphores::provide_to_engine(&engine, MeshHandle::from_host_extensions(&host), runtime.clone());
        let socket = settings.serve_control.then(|| ControlSocket::open(settings.state.directory())).transpose();
        if deploys.applies_versions {
            // Until now, `mgmt obey` had no socket through which to announce its file.
            deploys.read_obedience()?;
        }
        Ok(Self {
            socket: socket.map_err(|error| operation_failure("open the control socket", &error))?,
            graph_start: GraphStart { changes: 0, failures: 0, started_at: Instant::now(), is_reported: false },
            changes_at_retry: 0,
            settles_at: None,
            has_graph: false,
            part: None,
            _whole_graph: None,
            operator: OperatorInputs::default(),
            upkeep: running.records.start_upkeep(settings.hostname.clone()),
            settings,
            host,
            program_start,
            engine,
            control: Arc::new(ControlServer::new(&running, &deploys, &applies)),
            running,
            deploys,
            applies,
            signals,
            refresh_file,
            site,
            site_watch,
            source_code: None,
            mesh: None,
            mesh_requests,
            site_switches,
            deploy_tasks: tokio::task::JoinSet::new(),
            exchange: AgentExchange::new(exchange_state, exchange_report),
            mesh_wait,
            timed_out: false,
            outdated: false,
            converged_at_end: false,
            exchange_problem: None,
        })
    }

    /// Starts the tasks that execute deploys and `mgmt apply --agent`.
    fn start_change_tasks(&mut self) {
        let prefix = self.settings.host_directory.parent().map(Into::into).unwrap_or_default();
        let host_dir = mgmt_base::host_dir::HostDir { hostname: self.settings.hostname.clone(), prefix };
        let program = self.settings.service.as_ref().map(|start| start.program.path().to_owned());
        let rescue = program.and_then(|program| RescuedService::of_this_process(host_dir, program)).map(Rescue::Agent);
        deploys::start_tasks(&mut self.deploy_tasks, &self.control.planner, rescue.clone());
        let running = Arc::clone(&self.running);
        let retry_restores = Arc::clone(&self.deploys.wake_follower);
        self.deploy_tasks
            .spawn(AgentApplies { running, applies: Arc::clone(&self.applies), rescue, retry_restores }.run());
    }

    /// Gives the engine a new graph.
    fn apply_graph(&mut self, loaded: LoadedGraph) {
        let LoadedGraph { cause, mut graph, exchange, exports_version, declares_name, problems, .. } = loaded;
        self.site_watch.guard_sources((&graph, &loaded.relations), &self.site, &self.settings);
        let source = self.applies.source_of(|| self.site.paths());
        let places = loaded.places.into_iter().map(|place| at_source(place, source.as_ref()));
        let places = places.chain(std::iter::repeat_with(|| REMOVAL_PLACE.to_owned()));
        let index = HostIndex::new(&graph, loaded.relations.into_iter().zip(places), &exchange);
        self.running.drainer.follow_graph(&graph, &index, &exchange.health_entries, cause == GraphCause::FileRead);
        let part = loaded.part.as_ref().map(|part| part.cut_from(&graph));
        self.part = loaded.part.map(|part| part.summary);
        self.has_graph = true;
        self.notify_ready();
        self.exchange.set_problems(&problems);
        self.control.grader.set_graph_warnings(&problems, source.as_ref());
        self.share(exchange, cause);
        let pending_refreshes = self.announce_graph(cause, declares_name.then(|| graph.name()), &graph, part.as_ref());
        self._whole_graph = part.map(|part| std::mem::replace(&mut graph, part));
        let changes_host = cause == GraphCause::FileRead && !graph.vertices().is_empty() && !self.host.noop;
        if changes_host && self.applies.store.route != ApplyRoute::Ssh {
            keep_interrupted_apply(&self.settings.host_directory).unwrap_or_else(|failure| tracing::warn!("{failure}"));
        }
        let difference = self.running.pauses.with_new_graph(index, || match cause {
            GraphCause::InputsChanged => self.engine.update(graph),
            GraphCause::FileRead => self.engine.replace(graph, &pending_refreshes),
        });
        self.exchange.log_withdrawn();
        self.exchange.state.set_applied(exports_version);
        self.note_new_graph(cause, &difference);
    }

    /// Notes that the engine is about to get a graph, or a part of it. Returns the refreshes that are pending for it.
    fn announce_graph(
        &mut self,
        cause: GraphCause,
        name: Option<&str>,
        graph: &Graph,
        part: Option<&Graph>,
    ) -> BTreeSet<mgmt_engine::Id> {
        let pending_refreshes =
            match self.settings.options.noop || self.settings.source == crate::settings::GraphSource::Empty {
                true => BTreeSet::new(),
                false => {
                    let owner = RefreshOwner::new(name, self.settings.source.file());
                    self.refresh_file.switch_to(owner, |id| part.unwrap_or(graph).number(id).is_some())
                }
            };
        self.note_graph_start(cause);
        self.running.load_failed_repairs();
        if cause == GraphCause::FileRead {
            self.running.load.awaits_quiet_site.store(false, std::sync::atomic::Ordering::Relaxed);
            crate::service::unfinished::warn_of_edits(&self.engine.failed_repairs(), graph);
        }
        if cause == GraphCause::FileRead && !self.settings.exit_when_converged {
            let size = counted(graph.vertices().len() as u64, "resource");
            self.running.records.note("graph", format!("{} with {size}", self.settings.options.file));
        }
        pending_refreshes
    }

    fn note_new_graph(&self, cause: GraphCause, difference: &GraphDiff) {
        self.control.grader.guards.graph_changed.notify_one();
        let (kept, replaced) = (difference.kept(), difference.replaced());
        let (added, removed) = (difference.added(), difference.removed());
        if cause == GraphCause::FileRead && kept + replaced > 0 {
            self.open_new_graph_window(difference);
        }
        if cause == GraphCause::InputsChanged {
            tracing::debug!("graph updated: {} new or changed, {removed} removed", added + replaced);
        } else if kept + removed + replaced > 0 {
            tracing::info!(
                "graph replaced: {kept} kept, {replaced} changed, {added} new, {removed} no longer in the graph"
            );
        }
    }

    fn open_new_graph_window(&self, difference: &GraphDiff) {
        let records = &self.running.records;
        let is_switching = records.is_switching.load(std::sync::atomic::Ordering::Relaxed);
        // `mgmt recheck` loads the same graph again, and what it finds is drift.
        if !is_switching && difference.kept() == difference.vertices.len() {
            return;
        }
        let graph = self.engine.graph();
        let mut expected = self.site_watch.sources.readers();
        // A switch pauses the graph, and the engine forgets meanwhile why it checked a resource.
        if is_switching {
            let vertices = graph.vertices().iter().zip(&difference.vertices);
            let changed = vertices.filter(|(_, diff)| !matches!(diff, VertexDiff::Kept(_)));
            expected.extend(changed.map(|(vertex, _)| vertex.id.clone()));
        }
        records.new_graph.open(graph, expected);
        records.new_graph.opened.notify_one();
    }

    fn note_graph_start(&mut self, cause: GraphCause) {
        *self.running.load.started.lock() = Clock::wall();
        // Resources that arrive from other hosts before the first convergence belong to the same start.
        if cause == GraphCause::FileRead || self.graph_start.is_reported {
            let (changes, failures) = (self.running.counters.changes(), self.running.counters.failures());
            self.graph_start = GraphStart { changes, failures, started_at: Instant::now(), is_reported: false };
        }
    }

    /// The main loop of the run.
    async fn run_loop(&mut self) {
        let mut engine_state = self.engine.subscribe_state();
        let mut convergence_logged = false;
        let mut progress_timer = self.progress_timer();
        let runtime_limit = tokio::time::sleep(self.settings.max_runtime.unwrap_or(Duration::MAX / 4));
        tokio::pin!(runtime_limit);
        let (mut exchange_deadline, mut has_hangup) = (None, false);
        loop {
            let state = *engine_state.borrow_and_update();
            if state == EngineState::Converged && !convergence_logged && !self.lacks_first_catalog() {
                convergence_logged = true;
                self.log_converged();
            }
            let converged = state == EngineState::Converged && self.mesh_wait.is_converged();
            if converged && self.settings.exit_when_converged && self.is_complete(&mut exchange_deadline).await {
                self.converged_at_end = true;
                return;
            }
            let ledger_time = self.next_ledger_time();
            tokio::select! {
                biased;
                request = self.signals.next() => match request {
                    SignalRequest::Stop { signal, .. } => return tracing::info!("{signal}: {STOPPING}"),
                    SignalRequest::Reload => has_hangup = true,
                },
                () = &mut runtime_limit, if self.settings.max_runtime.is_some() => {
                    tracing::warn!("--max-runtime exceeded");
                    self.timed_out = true;
                    return;
                }
                input = self.operator.next(&self.running, &self.control.status) => {
                    if self.handle_operator_input(input).await.is_break() {
                        return;
                    }
                }
                // After the watchdog and a restart, which a flood of signals would otherwise hold up.
                () = async {}, if has_hangup => {
                    has_hangup = false;
                    convergence_logged &= !self.reload_everything("HUP").await;
                }
                change = self.site_watch.changed() => convergence_logged &= !self.apply_change(change).await,
                event = next_code_event(&mut self.source_code) => convergence_logged &= !self.handle_code_event(event).await,
                () = self.exchange.changed() => convergence_logged &= !self.apply_known_exports(),
                () = self.exchange.source_changed() => self.publish_changed_sources().await,
                () = sleep_until_some(exchange_deadline), if converged => {}
                _ = engine_state.changed() => self.settle_soon(self.running.pruner.has_removals()),
                () = self.running.pruner.news(), if self.settles_at.is_none() => self.settle_soon(true),
                () = sleep_until_some(ledger_time) => self.keep_ledger(),
                () = self.mesh_wait.changed() => {
                    if self.settings.exit_when_converged && self.mesh_wait.failure_reason().is_some() {
                        return;
                    }
                }
                exit = wait_for_mesh_exit(self.mesh.as_ref()) => {
                    self.outdated = exit == MeshExit::Outdated;
                    return;
                }
                Some((instruction, reply)) = self.mesh_requests.recv() => drop(reply.send(self.join_mesh(instruction))),
                Some(request) = self.site_switches.recv() => convergence_logged &= !self.serve_switch(request).await,
                () = serve_next_request(&mut self.socket, &self.control) => {}
                _ = progress_timer.tick(), if state == EngineState::Working => self.show_progress(),
            }
            if *engine_state.borrow() != EngineState::Working {
                self.settings.progress.hide();
            }
        }
    }

    fn progress_timer(&self) -> tokio::time::Interval {
        let interval = if self.settings.progress.is_drawn() {
            crate::progress::REDRAW_INTERVAL
        } else {
            crate::progress::PROGRESS_LOG_INTERVAL
        };
        let mut timer = tokio::time::interval_at(Instant::now() + interval, interval);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        timer
    }

    async fn publish_changed_sources(&mut self) {
        self.exchange.sources_settled().await;
        if self.update_requests() {
            tracing::info!("a source file of an export has changed: publishing it again");
        }
    }

    /// Whether a run that ends by itself may end now.
    async fn is_complete(&mut self, exchange_deadline: &mut Option<Instant>) -> bool {
        if self.source_code.as_ref().is_some_and(CodeFollower::is_busy) {
            return false;
        }
        if (self.retry_unmounted() || self.ask_for_confirmation().await) && !self.wait_for_checks().await {
            return false;
        }
        // A resource may just have made the file that a value waits for.
        self.exchange_is_complete(exchange_deadline) && self.is_settled().await && !self.apply_host_changes()
    }

    /// A repair may have mounted the disk that another resource has lacked. Returns whether one is checked again.
    fn retry_unmounted(&mut self) -> bool {
        self.engine.flush();
        let counters = &self.running.counters;
        if counters.failures() == 0
            || std::mem::replace(&mut self.changes_at_retry, counters.changes()) == counters.changes()
        {
            return false;
        }
        let vertices = self.engine.snapshot().vertices.into_iter();
        let ids: BTreeSet<_> = vertices.filter(|it| it.reason == Some(Reason::Mount)).map(|it| it.id).collect();
        self.engine.recheck(|id, _| ids.contains(id));
        !ids.is_empty()
    }

    /// Whether the graph is still converged when the events of the last repairs have arrived. A repair may have undone
    /// an earlier one.
    async fn is_settled(&self) -> bool {
        if self.running.counters.changes() == 0 || self.settings.idle_time >= SETTLED_IDLE_TIME {
            return true;
        }
        let changes = || {
            self.engine.flush();
            self.running.counters.changes()
        };
        // A repair during the wait has events of its own, which may still be in transit.
        for _ in 0..SETTLE_ROUNDS_MAX {
            let before = changes();
            // The first wait may end while the signals of the same batch of events are still being raised.
            wait_for_earlier_events(&self.host, &self.settings.host_directory).await;
            wait_for_earlier_events(&self.host, &self.settings.host_directory).await;
            if !self.wait_for_checks().await {
                return false;
            } else if changes() == before {
                break;
            }
        }
        true
    }

    /// Whether the graph is still converged when the running checks have ended.
    async fn wait_for_checks(&self) -> bool {
        let engine_state = self.engine.subscribe_state();
        // The engine does not publish brief work, so its end must be polled.
        while !self.engine.is_settled() {
            if *engine_state.borrow() == EngineState::Working {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        true
    }

    fn log_converged(&mut self) {
        self.engine.flush();
        let health = self.control.grader.health_facts();
        self.graph_start.is_reported = true;
        self.notify_status();
        let GraphStart { changes, failures, started_at, .. } = self.graph_start;
        let mut took = started_at.elapsed();
        let mut remarks = String::new();
        for (reason, words) in [
            (Reason::Noop, "would change without noop"),
            (Reason::ReportedOnlyWarning, "reported only"),
            (Reason::FailedJob, "with a failed job"),
            (Reason::Window, "waiting for a window"),
        ] {
            if let count @ 1.. = health.resources.iter().filter(|resource| resource.reason == Some(reason)).count() {
                remarks += &format!("; {count} {words}");
            }
        }
        // The graph was right when the work ended. The wait of `--converged-timeout` has only confirmed it.
        if !self.settings.idle_time.is_zero() {
            took = took.saturating_sub(self.engine.convergence().0.unwrap_or(self.settings.idle_time));
            remarks += &format!("; then idle for {} s", self.settings.idle_time.as_secs_f64());
        }
        let millis = took.as_secs_f64() * 1e3;
        tracing::info!(
            "{}converged after {millis:.1} ms: {}, {}, {}{remarks}",
            if verdict(&health, Consumer::Run).is_stuck() { "not " } else { "" },
            counted(self.engine.graph_size().1 as u64, "resource"),
            counted(self.running.counters.changes() - changes, "change"),
            counted(self.running.counters.failures() - failures, "failure")
        );
    }

    /// Whether any vertex is in such a state.
    fn has_vertex(&self, is_wanted: impl Fn(VertexState) -> bool) -> bool {
        self.engine.counts().values().any(|counts| counts.states.keys().any(|state| is_wanted(*state)))
    }

    fn show_progress(&mut self) {
        let snapshot = self.engine.snapshot();
        if self.settings.progress.is_drawn() {
            self.settings.progress.show(&snapshot);
        } else if let Some(text) = crate::progress::progress_text(&snapshot, crate::progress::PROGRESS_LOG_INTERVAL) {
            tracing::info!("still running: {text}");
        }
    }
}

/// Once a new graph has nothing left to do, further differences are drift.
async fn close_new_graph_windows(running: Arc<RunningGraph>, applies: Arc<LocalApplies>) {
    loop {
        running.records.new_graph.opened.notified().await;
        running.wait_until_idle().await;
        running.engine.flush();
        // An apply closes the window itself, because it also ends pauses.
        if applies.open_apply().is_none_or(|open| open.applied.is_some()) {
            running.records.new_graph.close();
        }
    }
}

/// Waits until the mesh requires this run to end. Never returns without a mesh.
async fn wait_for_mesh_exit(mesh: Option<&Mesh>) -> MeshExit {
    match mesh {
        Some(mesh) => mesh.wait_for_exit().await,
        None => std::future::pending().await,
    }
}

/// Waits until this moment. Never returns for `None`.
async fn sleep_until_some(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

/// Answers the next request on the control socket. Never returns without a socket.
async fn serve_next_request(socket: &mut Option<ControlSocket>, control: &Arc<ControlServer>) {
    match socket {
        Some(socket) => {
            let control = Arc::clone(control);
            socket
                .serve_next(move |request, connection| async move { control.answer(request, connection).await })
                .await;
        }
        None => std::future::pending().await,
    }
}
