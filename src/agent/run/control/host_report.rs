//! Makes the summary and the details of this host. It changes nothing, runs no guard, and hides what `plan` hides.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::control::health::HealthGrade;
use mgmt_base::control::host_report::{
    HistoryLine, HostDetails, HostSummary, ModuleDetails, PlacedProblem, ReportedPause, ResourceDetails,
};
use mgmt_base::diff::{DIFF_LINES_MAX, format_diff};
use mgmt_base::json::keep_within;
use mgmt_base::verdict::{Consumer, Grade, ResourceFacts};
use mgmt_base::wording::RecordedDrift;
use mgmt_engine::Graph;
use mgmt_engine::reason::Reason;
use mgmt_engine::report::{VertexDetails, VertexState};
use mgmt_engine::runner::EngineSnapshot;
use mgmt_host::system::watches::origins::Origin;
use mgmt_mesh::messages::{abridged, printable};
use tokio::task::block_in_place;
use tokio::time::{Instant, timeout_at};

use super::grader::HealthGrader;
use crate::deploy::agent_state::HostDeploys;
use crate::plan::plan_vertex;
use crate::run::running_graph::RunningGraph;
use crate::service::history::entry::HistoryEntry;
use crate::service::pauses::HostPause;

/// Number of resources with problems that are reported to other hosts.
const REPORTED_RESOURCES_MAX: usize = 10;
/// Not every change has a known origin, so this many events of a contested resource are searched for one.
const RIVAL_EVENTS_MAX: usize = 20;
const HISTORY_LINES_MAX: usize = 200;
/// The files whose contents are compared for one answer, and the time for all of them.
const DIFFS_MAX: usize = 20;
const DIFFS_TIME: Duration = Duration::from_secs(2);
/// Longer faults, diffs and lines of the history are cut.
const TEXT_BYTES_MAX: usize = 8 << 10;
/// The room for details that cross the mesh. Its answers have 1 MiB, and their quoting may double the size.
const MESH_DETAILS_BYTES_MAX: usize = 480 << 10;
/// The room for details on the control socket.
const LOCAL_DETAILS_BYTES_MAX: usize = 4 << 20;

/// The state of a resource that fails. It counts as retrying during an attempt too.
fn failing_state(vertex: &VertexDetails) -> Option<VertexState> {
    ResourceFacts::of_vertex(vertex).filter(ResourceFacts::is_failing).map(|facts| facts.lasting_state())
}

fn rank(state: VertexState) -> Option<usize> {
    VertexState::ALL.iter().position(|other| *other == state)
}

fn shortened(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push('…');
    }
    text
}

/// The sender of a request for the details of this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::run) enum DetailsReader {
    /// A user of the control socket.
    Local,
    /// An admin of the mesh.
    Admin,
    /// Any other member.
    Member,
}

pub(in crate::run) struct HostReporter {
    pub(super) running: Arc<RunningGraph>,
    pub(super) deploys: Arc<HostDeploys>,
    pub(super) grader: Arc<HealthGrader>,
}

impl HostReporter {
    /// May read the end of the history once, so it blocks.
    pub(super) fn summary(&self, snapshot: &EngineSnapshot) -> HostSummary {
        let index = self.running.records.index();
        let health = self.grader.reported_grade();
        let host_reasons = |grade| health.host_reasons().filter(move |reason| reason.grade == grade);
        let refusal = host_reasons(HealthGrade::Critical).next().map(|reason| reason.text.clone());
        let warnings = host_reasons(HealthGrade::Warning).count() as u64;
        // What an operator has asked for is only counted.
        let unasked = snapshot.vertices.iter().filter(|it| !matches!(it.reason, Some(Reason::Pause | Reason::Noop)));
        let mut problems: Vec<_> = unasked.filter_map(|it| Some((ResourceFacts::of_vertex(it)?, it))).collect();
        problems.retain(|(facts, _)| facts.grade(Consumer::Check) >= Grade::Warning);
        problems.sort_by_key(|(facts, vertex)| (rank(facts.lasting_state()), &vertex.id));
        let place = |(facts, vertex): &(ResourceFacts, &VertexDetails)| PlacedProblem {
            resource: printable(&facts.name),
            standing: facts.lasting_state().word().to_owned(),
            fault: facts.text.as_deref().map(abridged),
            since: self.failing_since(vertex),
            at: index.get(&vertex.id).map(|resource| printable(&resource.at)),
        };
        let others = Vec::from_iter(snapshot.vertices.iter().filter_map(ResourceFacts::of_vertex));
        let exports = self.running.exchange_report.export_problems(&others);
        let place_export = |facts: &ResourceFacts| PlacedProblem {
            resource: printable(&facts.name),
            standing: facts.state.word().to_owned(),
            fault: facts.text.as_deref().map(abridged),
            since: None,
            at: None,
        };
        let placed = exports.iter().map(place_export).chain(problems.iter().map(place));
        let all = exports.iter().chain(problems.iter().map(|(facts, _)| facts));
        let public = |pause: ReportedPause| ReportedPause { message: None, ..pause };
        let site = self.deploys.obedience();
        HostSummary {
            deployed: site.as_ref().and_then(|_| self.deploys.state().runs.map(|manifest| manifest.number)),
            lacks: self.deploys.condition().and_then(|_| self.deploys.state().missed_version()),
            site: site.map(|site| site.label()),
            labels: self.running.options().site.facts.labels,
            last_change: self.running.records.last_change(),
            refusal,
            failing: all.filter(|facts| facts.is_failing()).count() as u64,
            problems: placed.take(REPORTED_RESOURCES_MAX).collect(),
            more_problems: (exports.len() + problems.len()).saturating_sub(REPORTED_RESOURCES_MAX) as u64,
            pauses: self.reported_pauses().into_iter().take(REPORTED_RESOURCES_MAX).map(public).collect(),
            warnings,
            health,
        }
    }

    fn failing_since(&self, vertex: &VertexDetails) -> Option<String> {
        let (state, notes) = (failing_state(vertex)?, self.running.records.problem_notes());
        let note = notes.get(&vertex.id)?;
        if state == VertexState::Contested { note.contested_since.clone() } else { note.failing_since.clone() }
    }

    /// Who keeps changing a contested resource.
    pub(super) fn rival_of(&self, vertex: &VertexDetails) -> Option<Box<Origin>> {
        let is_contested = failing_state(vertex) == Some(VertexState::Contested);
        is_contested.then(|| self.running.events.recent_origin(&vertex.id.to_string(), RIVAL_EVENTS_MAX)).flatten()
    }

    fn reported_pauses(&self) -> Vec<ReportedPause> {
        let report = |pause: &HostPause| {
            let status = pause.status();
            let (target, by, message) = (printable(&status.target), printable(&status.by), status.message);
            ReportedPause { target, by, since: status.since, until: status.until, message: message.map(shortened) }
        };
        self.running.pauses.state().in_force.iter().map(report).collect()
    }

    pub(in crate::run) async fn details(&self, reader: DetailsReader) -> HostDetails {
        let graph = self.running.engine.graph();
        let (mut details, numbers) = block_in_place(|| self.details_without_diffs(&graph, reader));
        if reader != DetailsReader::Member {
            self.add_diffs(&graph, details.resources.iter_mut().zip(&numbers)).await;
        }
        let room = if reader == DetailsReader::Local { LOCAL_DETAILS_BYTES_MAX } else { MESH_DETAILS_BYTES_MAX };
        block_in_place(|| {
            details.more_resources = keep_within(&mut details.resources, room / 2);
            keep_within(&mut details.history, room / 6);
            keep_within(&mut details.modules, room / 8);
            keep_within(&mut details.pauses, room / 48);
            keep_within(&mut details.warnings, room / 48);
            keep_within(&mut details.notes, room / 48);
            if reader != DetailsReader::Member {
                let positions: HashMap<_, _> = numbers.into_iter().zip(0..details.resources.len()).collect();
                let position = |number| positions.get(&number).copied();
                let edges = graph.all_edges();
                details.edges =
                    edges.filter_map(|edge| Some((position(edge.from)?, position(edge.to)?, edge.notify))).collect();
                details.more_edges = keep_within(&mut details.edges, room / 8);
            }
        });
        details
    }

    /// Also returns the number of each resource in the graph.
    fn details_without_diffs(&self, graph: &Graph, reader: DetailsReader) -> (HostDetails, Vec<usize>) {
        let (is_restricted, index) = (reader == DetailsReader::Member, self.running.records.index());
        let mut details = HostDetails { is_restricted, pauses: self.reported_pauses(), ..HostDetails::default() };
        let mut vertices = self.running.engine.snapshot().vertices;
        if is_restricted {
            vertices.retain(|vertex| failing_state(vertex).is_some() || self.drift_of(vertex).is_some());
            details.pauses.iter_mut().for_each(|pause| pause.message = None);
        } else {
            let health = self.grader.grade(self.grader.health_facts());
            let warnings = health.host_reasons().filter(|reason| reason.grade == HealthGrade::Warning);
            details.warnings = warnings.map(|reason| reason.text.clone()).collect();
            details.notes = self.grader.notes();
        }
        // A pause of the whole host must not push the resources that differ out of the answer.
        vertices.sort_by_cached_key(|vertex| {
            (vertex.state.is_right(), rank(vertex.state), vertex.deferred_drift.is_none(), vertex.id.clone())
        });
        let (mut modules, mut numbers) = (BTreeMap::new(), Vec::new());
        for (vertex, number) in vertices.iter().filter_map(|vertex| Some((vertex, graph.number(&vertex.id)?))) {
            let at = index.get(&vertex.id).map_or("", |resource| &resource.at);
            let (file, line) = at.rsplit_once(':').unwrap_or((at, ""));
            let module = *modules.entry(file).or_insert_with(|| {
                details.modules.push(ModuleDetails { file: file.to_owned(), counts: BTreeMap::new() });
                details.modules.len() - 1
            });
            *details.modules[module].counts.entry(vertex.state.word().to_owned()).or_default() += 1;
            let mut resource = ResourceDetails { module, line: line.parse().ok(), ..self.resource_details(vertex) };
            resource.waits_for.take_if(|_| is_restricted);
            details.resources.push(resource);
            numbers.push(number);
        }
        (details.history, details.history_error) = self.history_lines(reader);
        (details, numbers)
    }

    fn resource_details(&self, vertex: &VertexDetails) -> ResourceDetails {
        let predecessors =
            vertex.waits_for.iter().map(ToString::to_string).reduce(|all, next| format!("{all}, {next}"));
        ResourceDetails {
            resource: vertex.id.to_string(),
            standing: vertex.state.word().to_owned(),
            fault: vertex.fault.clone().map(shortened),
            since: self.failing_since(vertex),
            waits_for: vertex.waiting_for.clone().or(predecessors),
            drift: self.drift_of(vertex).map(|drift| shortened(RecordedDrift::from(drift).describe())),
            changed_by: self.rival_of(vertex).map(|origin| origin.to_string()),
            ..ResourceDetails::default()
        }
    }

    fn drift_of(&self, vertex: &VertexDetails) -> Option<String> {
        if vertex.reason != Some(Reason::Noop) {
            let refresh = || vertex.deferred_refresh.then(|| "a refresh is due".to_owned());
            return vertex.deferred_drift.clone().or_else(refresh);
        }
        let noted = self.running.records.problem_notes().get(&vertex.id).and_then(|note| note.drift.clone());
        noted.or_else(|| Some("differs".to_owned()))
    }

    async fn add_diffs(&self, graph: &Graph, resources: impl Iterator<Item = (&mut ResourceDetails, &usize)>) {
        let (index, deadline) = (self.running.records.index(), Instant::now() + DIFFS_TIME);
        let has_paths =
            |number: usize| index.get(&graph.vertices()[number].id).is_some_and(|indexed| !indexed.paths.is_empty());
        let files = resources.filter(|(resource, number)| resource.drift.is_some() && has_paths(**number));
        for (resource, number) in files.take(DIFFS_MAX).collect::<Vec<_>>() {
            let Ok(result) = timeout_at(deadline, plan_vertex(graph, *number)).await else { return };
            if let Some(change) = result.content_change() {
                resource.diff = Some(shortened(block_in_place(|| format_diff(&change, DIFF_LINES_MAX))));
            }
        }
    }

    /// The history on disk also names operators and what they did, so other members get the events of this run.
    fn history_lines(&self, reader: DetailsReader) -> (Vec<HistoryLine>, Option<String>) {
        let stored =
            (reader != DetailsReader::Member).then(|| self.running.records.history_files.latest(HISTORY_LINES_MAX));
        let (entries, error) = match stored {
            Some(Ok(entries)) => (entries, None),
            other => {
                let events = self.running.events.follow(HISTORY_LINES_MAX).0.into_iter().rev();
                let error = other.and_then(Result::err).map(|error| error.to_string());
                (events.map(|event| HistoryEntry::of_event(event, None)).collect(), error)
            }
        };
        let line = |mut entry: HistoryEntry| {
            let time = std::mem::take(&mut entry.time);
            HistoryLine {
                time,
                text: shortened(entry.to_string().trim_start().to_owned()),
                event: entry.event.word().to_owned(),
            }
        };
        (entries.into_iter().map(line).collect(), error)
    }
}
