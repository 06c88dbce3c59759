//! Predicts what a graph would change: first what is certain, then what follows an unknown result.
//!
//! Nothing is written. Every result except `unknown` is what an apply would do.

mod certain;
mod changed_values;
mod earlier;
pub mod entries;
pub mod files;
mod hidden;
mod late_refreshes;
mod order;
mod packages;
mod predict;
mod provisional;

use std::collections::{BTreeMap, BTreeSet};

use mgmt_base::wording::RecordedDrift;
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{Cause, CheckContext, Fault, Purpose};
use mgmt_engine::schedule::PausedVertices;
use mgmt_engine::{Graph, Id};
use mgmt_host::Machine;
use mgmt_host::system::packages::Conffiles;
use mgmt_resources::traits::Subject;
use mgmt_site::assemble::UsedValues;

use crate::exchange::embed_sources::ExportFailure;
use crate::kinds::subject_of;
use certain::{dependencies, predict_all};
use files::PlannedFile;
use predict::predict;

pub(crate) use certain::UNFINISHED_REFRESH;
pub use earlier::{EarlierRuns, agent_fingerprint, takes_agents_answer};
pub use predict::{PlanAnswer, PlannedResult};
pub use provisional::{Condition, Provisional};

/// What a plan has to know besides the graph and the host.
#[derive(Debug, Default)]
pub struct PlanInput {
    /// Without it, vertices with guard commands are unknown.
    pub guards: bool,
    pub earlier: EarlierRuns,
    /// The resources that wait for a value, a file or a secret.
    pub waiting: BTreeMap<Id, Deferral>,
    pub paused: PausedVertices,
    /// What the resources with secrets are made from.
    pub values: BTreeMap<Id, UsedValues>,
    /// The exports that could not be published now.
    pub failed_exports: Vec<ExportFailure>,
}

/// What would happen to the vertices of a graph, by number.
#[derive(Debug)]
pub struct Plan {
    pub results: Vec<PlannedResult>,
    /// For vertices that are unknown only because of an earlier one.
    pub provisional: BTreeMap<usize, Provisional>,
    pub warnings: Vec<String>,
}

impl Plan {
    /// The resources that an apply would try to change, or may change, in the order of their numbers.
    pub fn changing<'g>(&self, graph: &'g Graph) -> Vec<&'g Id> {
        let is_changing = |number: &usize| {
            let result = self.provisional.get(number).map_or(&self.results[*number], |it| &it.result);
            match result {
                PlannedResult::WouldChange { noop, .. } => !noop,
                PlannedResult::Unknown { .. } | PlannedResult::WouldFail { .. } => true,
                PlannedResult::Ok | PlannedResult::Deferred(_) => false,
            }
        };
        (0..self.results.len()).filter(is_changing).map(|number| &graph.vertices()[number].id).collect()
    }

    /// Whether a rollback undoes the planned change of this resource, regardless of its kind.
    pub fn is_restorable(&self, graph: &Graph, id: &Id) -> bool {
        let result = graph.number(id).map(|number| &self.results[number]);
        matches!(result, Some(PlannedResult::WouldChange { is_restorable: true, .. }))
    }

    /// The warnings for a reader on another host, who does not see what the checks have logged.
    pub fn remote_warnings(&self, graph: &Graph) -> Vec<String> {
        let mut all = self.warnings.clone();
        for (number, result) in self.results.iter().enumerate() {
            let result = self.provisional.get(&number).map_or(result, |it| &it.result);
            if let PlannedResult::WouldChange { warnings, .. } = result {
                all.extend(warnings.iter().map(|warning| format!("{}: {warning}", graph.vertices()[number].id)));
            }
        }
        all
    }

    /// The units that have failed, or that wait for systemd, as a crashed service does until `RestartSec=` has passed.
    pub fn failed_units(&self, graph: &Graph) -> BTreeSet<Id> {
        let has_failed = |result: &PlannedResult| match result {
            PlannedResult::WouldChange { drift, .. } => RecordedDrift::from(&**drift) == RecordedDrift::ServiceFailed,
            PlannedResult::Deferred(deferral) => deferral.reason == Reason::NotReady,
            _ => false,
        };
        let results = self.results.iter().enumerate();
        let failed =
            results.filter(|(number, result)| has_failed(self.provisional.get(number).map_or(result, |it| &it.result)));
        let ids = failed.map(|(number, _)| &graph.vertices()[number].id);
        ids.filter(|id| subject_of(id) == Subject::Unit).cloned().collect()
    }

    /// The number of vertices with each answer. Answers other than `ok` are left out if no vertex has them.
    pub fn counts(&self) -> Vec<(PlanAnswer, usize)> {
        let answers = [PlanAnswer::WouldChange, PlanAnswer::Unknown, PlanAnswer::WouldFail, PlanAnswer::Ok];
        let counts = answers.map(|answer| (answer, self.results.iter().filter(|it| it.answer() == answer).count()));
        counts.into_iter().filter(|(answer, count)| *count > 0 || *answer == PlanAnswer::Ok).collect()
    }
}

/// The one way to a plan, on the host itself, over SSH and for a deploy.
pub async fn plan_graph(graph: &Graph, input: &PlanInput) -> Plan {
    let incoming = dependencies(graph);
    let mut certain = predict_all(graph, &incoming, input.guards, &input.earlier).await;
    for (id, reason) in &input.waiting {
        if let Some(number) = graph.number(id) {
            certain.results[number] = PlannedResult::Deferred(reason.clone());
        }
    }
    let mut provisional = provisional::compare(graph, &incoming, &certain, &input.earlier).await;
    late_refreshes::add(graph, &mut certain, &mut provisional, input.guards).await;
    let mut results = certain.results;
    let numbered = provisional.iter_mut().map(|(number, it)| (*number, &mut it.result));
    let mut all_files = Vec::new();
    let private = files::private_paths(graph);
    for (number, result) in results.iter_mut().enumerate().chain(numbered) {
        let PlannedResult::WouldChange { drift, files, .. } = result else { continue };
        let id = &graph.vertices()[number].id;
        if input.paused.contains(id) {
            drift.push_str(" (not while it is paused)");
        }
        files.iter_mut().for_each(|file| file.hide_if_closed(&private));
        // Redaction does not know a generated password, and this file may be a copy of it.
        if incoming[number].iter().any(|(from, _)| graph.vertices()[*from].id.kind.as_str() == "password") {
            files.iter_mut().for_each(PlannedFile::conceal_if_private);
        }
        if let Some(used) = input.values.get(id) {
            files.iter_mut().for_each(|file| file.explain_by(used));
        }
        all_files.extend(files);
    }
    let export_warning = |failure: &ExportFailure| match &failure.missing_source {
        Some(source) if all_files.iter().any(|file| file.is_at(source)) => None,
        Some(_) => Some(format!("{failure}. Unless a resource creates that file, the export fails")),
        None => Some(format!("{failure}. The export would fail")),
    };
    let mut warnings = Vec::from_iter(input.failed_exports.iter().filter_map(export_warning));
    let conffile_problem = note_conffiles(all_files).await.err();
    conffile_problem.inspect(|fault| tracing::warn!("cannot tell which files are conffiles: {fault}"));
    warnings.extend(input.earlier.warnings(graph, &results));
    Plan { warnings, results, provisional }
}

/// Notes the files that are still as their packages shipped them.
async fn note_conffiles(mut files: Vec<&mut PlannedFile>) -> Result<(), Fault> {
    files.retain(|file| file.rewritten().is_some());
    if files.is_empty() {
        return Ok(());
    }
    let conffiles = Conffiles::read(&Machine::of_process())?;
    for file in files {
        let Some((path, contents)) = file.rewritten() else { continue };
        file.conffile_of = conffiles.package_if_unmodified(path, contents).await?.map(str::to_owned);
    }
    Ok(())
}

/// Predicts the result for one vertex on the host as it is now. No guard runs.
pub(crate) async fn plan_vertex(graph: &Graph, number: usize) -> PlannedResult {
    predict(
        graph,
        number,
        CheckContext { purpose: Purpose::PlanWithoutGuards, ..CheckContext::for_cause(Cause::Drift) },
    )
    .await
    .result
}

/// Like [`plan_vertex`], with its guards.
pub(crate) async fn ask_guard(graph: &Graph, number: usize) -> PlannedResult {
    predict(graph, number, CheckContext { purpose: Purpose::Plan, ..CheckContext::for_cause(Cause::Poll) }).await.result
}
