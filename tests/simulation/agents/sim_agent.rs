//! The agent and the engine of a host in virtual time. It assembles its graph with the collected exports, and the real
//! schedule decides what runs. Each action takes some time, so that other events happen in between.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mgmt_agent::exchange::{ExchangeState, embed_sources};
use mgmt_engine::dyn_resource::PendingRepair;
use mgmt_engine::graph::diff::diff_graphs;
use mgmt_engine::resource::{
    ApplyContext, CheckContext, CheckResult, Fault, Purpose, ResourceWatch, Signal, SignalReceiver, VertexTicket,
};
use mgmt_engine::schedule::{ActionKind, CheckSummary, Schedule, ScheduleEvent, ScheduleOptions, ScheduledAction};
use mgmt_engine::{Graph, Moment};
use mgmt_site::assemble::{self, AssembledGraph, GraphSite, GraphUpdate, GraphUpdater, KnownExports, UpdateTarget};
use mgmt_store::HostName;
use mgmt_testkit::random::Random;
use openraft::AsyncRuntime as _;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::SimAgentState;
use super::export_ledger::{UsedSets, number_of};
use super::files::KINDS;
use crate::checks::Violation;
use crate::host_runtime::SimHostRuntime;

/// Half of the longest duration of an action.
const WORK_MAX_MS: u64 = 25;
/// Added to the wake time that the schedule requests, because it must not be woken too early.
const WAKE_DELAY: Duration = Duration::from_micros(50);

/// An event from an action or a watch, with the repair if a check found drift.
type AgentEvent = (ScheduleEvent, Option<(VertexTicket, Box<dyn PendingRepair>)>);

/// Receives signals of watches.
struct EventSink(UnboundedSender<AgentEvent>);

impl SignalReceiver for EventSink {
    fn raised(&self, tickets: &[VertexTicket]) {
        for ticket in tickets {
            // Sending fails if the process has ended.
            drop(self.0.send((ScheduleEvent::Raised(*ticket), None)));
        }
    }

    fn ticked(&self, ticket: VertexTicket) {
        drop(self.0.send((ScheduleEvent::Ticked(ticket), None)));
    }
}

/// The agent of one process.
pub(super) struct SimAgent {
    estate: Arc<SimAgentState>,
    board: ExchangeState,
    options: assemble::AssembleOptions,
    host: Arc<mgmt_host::HostServices>,
    schedule: Schedule,
    graph: Graph,
    updater: Option<GraphUpdater>,
    /// The edition of its graph file that it uses, and the last status of the exchange that it has read.
    edition: u64,
    heard: u64,
    floors: UsedSets,
    fixes: BTreeMap<VertexTicket, Box<dyn PendingRepair>>,
    watches: BTreeMap<VertexTicket, ResourceWatch>,
    inbox: Arc<EventSink>,
    news: UnboundedReceiver<AgentEvent>,
    random: Random,
}

impl SimAgent {
    pub(super) fn new(estate: Arc<SimAgentState>, board: ExchangeState, random: Random) -> Self {
        let (sender, news) = unbounded_channel();
        let options = assemble::AssembleOptions {
            file: "graph.yaml".to_owned(),
            directory: "/".into(),
            hostname: estate.name.clone(),
            ..assemble::AssembleOptions::default()
        };
        Self {
            host: estate.files.host(),
            estate,
            board,
            options,
            schedule: Schedule::new(ScheduleOptions { noop: false, recheck: true, converged: Duration::ZERO }),
            graph: Graph::default(),
            updater: None,
            edition: 0,
            heard: 0,
            floors: UsedSets::new(),
            fixes: BTreeMap::new(),
            watches: BTreeMap::new(),
            inbox: Arc::new(EventSink(sender)),
            news,
            random,
        }
    }

    fn now(&self) -> Moment {
        Moment::START.after(Duration::from_nanos(self.estate.ledger.now()))
    }

    fn broke(&self, law: &'static str, what: impl Into<String>) {
        self.estate.ledger.broke(Violation { rule: law, evidence: format!("{}: {}", self.estate.name, what.into()) });
    }

    /// Runs until it is killed.
    pub(super) async fn run(mut self) {
        self.estate.start_with(&mut self.floors, &self.board.status().exports.known);
        self.load();
        loop {
            self.start_ready_actions();
            let wake = self.schedule.wake_at().map(|at| at.since(self.now()) + WAKE_DELAY);
            let woken = async {
                match wake {
                    Some(after) => SimHostRuntime::sleep(after).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Some((event, fix)) = self.news.recv() => {
                    self.fixes.extend(fix);
                    let now = self.now();
                    self.schedule.step(event, now);
                }
                () = self.board.changed(self.heard) => self.apply_known_exports(),
                () = self.estate.edited(self.edition) => self.load(),
                () = woken => {
                    let now = self.now();
                    self.schedule.step(ScheduleEvent::Wake, now);
                }
            }
        }
    }

    /// Loads the current edition of its graph file.
    fn load(&mut self) {
        let edition = self.estate.edition();
        self.edition = edition;
        let exports = self.board.status().exports;
        self.check_used(&exports.known);
        if let Some(assembled) = self.assemble(&exports.known) {
            self.publish_wants(&assembled, edition);
            self.adopt(assembled, true);
            self.board.set_applied(exports.version);
        }
    }

    /// Updates the graph with the latest known exports of other hosts.
    fn apply_known_exports(&mut self) {
        let status = self.board.status();
        self.heard = status.version;
        self.estate.publishes(&status.publish_state);
        let Some(exports) = self.board.unapplied_exports() else { return };
        self.check_used(&exports.known);
        let mut site = GraphSite::from_bytes(self.estate.document(self.edition).as_bytes());
        let target = UpdateTarget { graph: &self.graph, options: &self.options, kinds: KINDS, host: &self.host };
        let follow = |updater: GraphUpdater| updater.follow_mesh(&mut site, &exports.known, target);
        if let Some(GraphUpdate { updater, changed, .. }) = self.updater.take().and_then(follow) {
            self.updater = Some(updater);
            let mut graph = self.graph.clone();
            let numbers = Vec::from_iter(changed.iter().map(|it| it.number));
            changed.into_iter().for_each(|it| drop(graph.set_vertex(it.number, it.vertex)));
            let now = self.now();
            match self.schedule.replace_in_place(&graph, &numbers, now) {
                Some(_) => self.set_graph(graph),
                None => self.replace(graph, false),
            }
        // Exports stay those of the loaded edition. A later edit has its own event.
        } else if let Some(assembled) = self.assemble(&exports.known) {
            self.adopt(assembled, false);
        }
        self.board.set_applied(exports.version);
    }

    /// Checks the exports that the next graph uses.
    fn check_used(&mut self, known: &KnownExports) {
        if let Err(violation) = self.estate.ledger.check_used(self.estate.number, &mut self.floors, known) {
            self.estate.ledger.broke(violation);
        }
        self.estate.record_used(&self.floors);
    }

    fn assemble(&self, known_exports: &KnownExports) -> Option<AssembledGraph> {
        let text = self.estate.document(self.edition);
        let assembled = assemble::parse_and_assemble(text.as_bytes(), &self.options, known_exports, KINDS, &self.host);
        if assembled.graph.is_none() {
            self.broke("exports cannot break a graph", assembled.problems.to_string());
            return None;
        }
        let skipped = &assembled.exchange.skipped;
        if let Some(skipped) = skipped.iter().find(|skipped| number_of(&skipped.host).is_some()) {
            self.broke("valid exports are collected", format!("{skipped:?}"));
        }
        Some(assembled)
    }

    /// Passes the exports and collects of the graph to the exchange.
    fn publish_wants(&self, assembled: &AssembledGraph, edition: u64) {
        let host = HostName::parse(&self.estate.name).expect("it is a name");
        let encoded = embed_sources::encode_exports(&host, &assembled.exchange.exports);
        if let Some(failure) = encoded.failures.first() {
            return self.broke("exports can be published", failure.to_string());
        }
        self.estate.ledger.record_set(self.estate.number, edition, encoded.exports.items());
        self.board.set_requests(Some(encoded), assembled.exchange.collected_kinds.clone(), None);
        // If the edit has not changed the exports, they are published already.
        self.estate.publishes(&self.board.status().publish_state);
    }

    fn adopt(&mut self, assembled: AssembledGraph, again: bool) {
        let Some(graph) = assembled.graph else { return };
        self.updater = Some(assembled.updater);
        self.replace(graph, again);
    }

    fn replace(&mut self, graph: Graph, again: bool) {
        let change = diff_graphs(&self.graph, &graph);
        let now = self.now();
        self.estate.ledger.say(
            self.estate.number,
            format_args!(
                "graph: {} stay, {} replaced, {} enter, {} leave",
                change.kept(),
                change.replaced(),
                change.added(),
                change.removed()
            ),
        );
        self.schedule.replace(&graph, &change, &BTreeSet::new(), again, now);
        self.set_graph(graph);
    }

    fn set_graph(&mut self, graph: Graph) {
        self.graph = graph;
        self.watches.retain(|ticket, _| self.schedule.id_of(*ticket).is_some());
        self.fixes.retain(|ticket, _| self.schedule.id_of(*ticket).is_some());
    }

    /// Starts all actions that are ready.
    fn start_ready_actions(&mut self) {
        let now = self.now();
        while let Some(action) = self.schedule.next(now) {
            self.start_action(&action);
        }
        drop(self.schedule.take_reports());
        let converged = self.schedule.take_converged();
        if let Some(last) = converged.last() {
            self.estate.is_quiet(*last);
        }
        drop(self.schedule.take_freed());
    }

    fn start_action(&mut self, action: &ScheduledAction) {
        let ticket = action.ticket;
        let id = self.schedule.id_of(ticket).expect("an action belongs to a vertex");
        let number = self.graph.number(id).expect("only vertices of the graph have actions");
        let resource = self.graph.vertices()[number].resource.clone();
        if action.arm_watch {
            let sink: Arc<dyn SignalReceiver> = self.inbox.clone();
            let watch = resource.watch(&Signal::new(sink, ticket)).expect("files can be watched");
            self.watches.insert(ticket, watch);
        }
        let fix = self.fixes.remove(&ticket);
        let (kind, cause, refresh) = (action.kind, action.cause, action.refresh_pending);
        let work = async move {
            match kind {
                ActionKind::Check => {
                    let look = CheckContext {
                        refresh_pending: refresh,
                        purpose: Purpose::Converge,
                        ..CheckContext::for_cause(cause)
                    };
                    let (found, fix) = match resource.check(look).await {
                        Ok(CheckResult::Converged) => (Ok(CheckSummary::Converged), None),
                        Ok(CheckResult::Drifted(fix)) => (
                            Ok(CheckSummary::Drifted(
                                fix.to_string(),
                                fix.package_overlap(),
                                fix.target(),
                                fix.parts(),
                            )),
                            Some((ticket, fix)),
                        ),
                        Ok(CheckResult::Unknown(what)) => (Err(Fault::new(what)), None),
                        Ok(CheckResult::Deferred(what)) => (Ok(CheckSummary::Deferred(what)), None),
                        Err(fault) => (Err(fault), None),
                    };
                    (ScheduleEvent::Checked(ticket, found), fix)
                }
                ActionKind::Apply => {
                    let fix = fix.expect("the check has left a repair");
                    (ScheduleEvent::Applied(ticket, fix.apply(ApplyContext::for_cause(cause)).await), None)
                }
                ActionKind::Refresh => {
                    (ScheduleEvent::Refreshed(ticket, resource.refresh(ApplyContext::for_cause(cause)).await), None)
                }
            }
        };
        let (before, after) = (self.random.millis(0, WORK_MAX_MS), self.random.millis(0, WORK_MAX_MS));
        let sender = self.inbox.0.clone();
        drop(SimHostRuntime::spawn(async move {
            SimHostRuntime::sleep(before).await;
            let done = work.await;
            SimHostRuntime::sleep(after).await;
            drop(sender.send(done));
        }));
    }
}
