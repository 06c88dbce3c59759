//! Predicts the results that hold whatever the unknown vertices do. Checks every vertex in order, and tracks what
//! earlier vertices would have changed by then.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::resource::{Cause, CheckContext, DIRECTORY_REMEDY, PlannedEffect, PlannedEffects, Purpose};
use mgmt_engine::{Graph, Id};
use tokio::time::Instant;

use super::earlier::EarlierRuns;
use super::order;
use super::packages::PlannedPackages;
use super::predict::{PlanAnswer, PlannedResult, predict};

/// Follows the description of a refresh that nothing in the plan causes.
pub(crate) const UNFINISHED_REFRESH: &str = "; an earlier run did not finish this refresh";

/// Number of predicted path changes that are tracked separately. Beyond it, any change is considered possible.
const TRACKED_PATHS_MAX: usize = 1000;

/// The paths that a vertex and all vertices before it would change.
pub(super) type PredictedChanges = Option<Arc<BTreeMap<PathBuf, (PlannedEffect, String)>>>;

/// By the numbers of the vertices.
pub(super) struct CertainResults {
    pub(super) results: Vec<PlannedResult>,
    /// What each vertex would do to paths.
    pub(super) effects: Vec<Vec<(PathBuf, PlannedEffect)>>,
    /// The vertices that pass a refresh on.
    pub(super) passing: BTreeSet<usize>,
    /// When the plan began.
    pub(super) start: Instant,
}

pub(super) async fn predict_all(
    graph: &Graph,
    incoming: &[Vec<(usize, bool)>],
    guards: bool,
    earlier: &EarlierRuns,
) -> CertainResults {
    let (start, mut passing) = (Instant::now(), BTreeSet::new());
    let mut own_effects = vec![Vec::new(); graph.vertices().len()];
    let (mut lacking, mut without_directory) = (BTreeSet::new(), Vec::new());
    let mut results = vec![PlannedResult::Ok; graph.vertices().len()];
    let mut changes: Vec<PredictedChanges> = vec![None; graph.vertices().len()];
    let mut all_effects: BTreeMap<PathBuf, (PlannedEffect, String)> = BTreeMap::new();
    let mut packages = PlannedPackages::new(graph);
    for number in packages.order(graph) {
        let vertex = &graph.vertices()[number];
        let id = &vertex.id;
        let is_passed = incoming[number].iter().any(|(from, notify)| *notify && passing.contains(from));
        let is_refreshed = |(from, notify): &(usize, bool)| is_passed || (*notify && !results[*from].is_quiet());
        let (result, effects) = match blocking_reason(graph, &incoming[number], &results, &packages) {
            _ if earlier.settled.contains(id) && !incoming[number].iter().any(is_refreshed) => {
                (PlannedResult::Ok, Vec::new())
            }
            Some(reason) => (PlannedResult::Unknown { reason }, Vec::new()),
            None => {
                let mut context = check_context(graph, number, &incoming[number], &results, &changes, guards);
                context.planned_effects =
                    context.planned_effects.with_package(packages.planned_for(number, &incoming[number]));
                context.refresh_pending |= is_passed;
                let is_owed = !context.refresh_pending && earlier.refreshes.contains(id);
                context.refresh_pending |= is_owed;
                context.is_unfinished = earlier.is_unfinished(vertex);
                context.has_restore_point = earlier.has_restore_point;
                context.plan_start = Some(start);
                let mut prediction = predict(graph, number, context.clone()).await;
                let notifies = (context.refresh_pending && vertex.passes_refresh()) || earlier.owes_refreshes(vertex);
                if notifies && !matches!(prediction.result, PlannedResult::Deferred(_)) {
                    passing.insert(number);
                }
                prediction.result = earlier.correct_for_failed_repair(vertex, prediction.result);
                if let (PlannedResult::WouldChange { drift, .. }, true) = (&mut prediction.result, is_owed) {
                    drift.push_str(UNFINISHED_REFRESH);
                }
                if !is_passed && !is_owed {
                    packages.qualify_refresh(graph, number, &incoming[number], &results, &mut prediction);
                }
                let prediction = packages.reconsider(graph, number, &incoming[number], context, prediction).await;
                lacking.extend(prediction.lacks_something.then_some(number));
                without_directory.extend(prediction.missing_directory.is_some().then_some(number));
                packages.judge(graph, number, &incoming[number], prediction)
            }
        };
        all_effects.extend(effects.iter().map(|(path, effect)| (path.clone(), (*effect, id.to_string()))));
        own_effects[number].clone_from(&effects);
        changes[number] = combine_changes(id, effects, incoming[number].iter().map(|(from, _)| &changes[*from]));
        results[number] = result;
    }
    // A command could change anything, but is not assumed to repair what would fail beside it.
    all_effects.remove(Path::new("/"));
    if !all_effects.is_empty() {
        let all_effects = Arc::new(all_effects);
        if results.iter().any(|result| matches!(result, PlannedResult::WouldFail { .. })) {
            reconsider_failures(graph, incoming, &mut results, &changes, &all_effects, &packages).await;
        }
        reconsider_sources(graph, &mut results, &all_effects).await;
    }
    order::excuse_failures(graph, &mut results, &lacking);
    advise_on_directories(&mut results, &without_directory);
    CertainResults { results, effects: own_effects, passing, start }
}

/// Adds the remedy to the failures of the vertices whose directory is missing.
fn advise_on_directories(results: &mut [PlannedResult], without_directory: &[usize]) {
    for number in without_directory {
        if let PlannedResult::WouldFail { fault } = &mut results[*number] {
            fault.push_str(DIRECTORY_REMEDY);
        }
    }
}

/// For each vertex, those that it depends on, and whether they notify it.
pub(super) fn dependencies(graph: &Graph) -> Vec<Vec<(usize, bool)>> {
    let mut incoming: Vec<Vec<(usize, bool)>> = vec![Vec::new(); graph.vertices().len()];
    for edge in graph.edges().iter().filter(|edge| !edge.order_only) {
        incoming[edge.to].push((edge.from, edge.notify));
    }
    incoming
}

/// Reconsiders predicted failures: an independent vertex might run first and prevent the failure.
async fn reconsider_failures(
    graph: &Graph,
    incoming: &[Vec<(usize, bool)>],
    results: &mut [PlannedResult],
    changes: &[PredictedChanges],
    all_effects: &Arc<BTreeMap<PathBuf, (PlannedEffect, String)>>,
    packages: &PlannedPackages,
) {
    for number in graph.order() {
        match &results[number] {
            PlannedResult::WouldFail { fault } => {
                let mut context = check_context(graph, number, &incoming[number], results, changes, false);
                let alone = context.clone();
                context.planned_effects = context.planned_effects.with_unordered(Arc::clone(all_effects));
                let fault = fault.clone();
                // An answer that only lacks its guards says nothing about the other vertices.
                if let result @ PlannedResult::Unknown { reason } = &predict(graph, number, context).await.result
                    && predict(graph, number, alone).await.result != *result
                {
                    let reason = format!("{reason}, or at the same time; otherwise it would fail: {fault}");
                    results[number] = PlannedResult::Unknown { reason };
                }
            }
            PlannedResult::Unknown { .. } => {
                if let Some(reason) = blocking_reason(graph, &incoming[number], results, packages) {
                    results[number] = PlannedResult::Unknown { reason };
                }
            }
            PlannedResult::Ok | PlannedResult::WouldChange { .. } | PlannedResult::Deferred(_) => {}
        }
    }
}

/// Sources of packages have no order among them, and yet the change of one can make another one wrong.
async fn reconsider_sources(
    graph: &Graph,
    results: &mut [PlannedResult],
    all_effects: &BTreeMap<PathBuf, (PlannedEffect, String)>,
) {
    let is_source = |number: &usize| graph.vertices()[*number].resource.traits().only_supplies_packages;
    let sources: BTreeMap<_, _> =
        (0..results.len()).filter(is_source).map(|number| (graph.vertices()[number].id.to_string(), number)).collect();
    let mut effects = all_effects.clone();
    effects.retain(|_, (_, id)| sources.contains_key(id));
    let effects = Arc::new(effects);
    for number in sources.into_values() {
        if !effects.is_empty() && matches!(results[number], PlannedResult::Ok) {
            let mut context =
                CheckContext { purpose: Purpose::PlanWithoutGuards, ..CheckContext::for_cause(Cause::Poll) };
            context.planned_effects = PlannedEffects::none().with_unordered(Arc::clone(&effects));
            if let result @ PlannedResult::Unknown { .. } = predict(graph, number, context).await.result {
                results[number] = result;
            }
        }
    }
}

/// Finds an earlier vertex that would fail or is unknown, and returns the reason for `Unknown`.
fn blocking_reason(
    graph: &Graph,
    incoming: &[(usize, bool)],
    results: &[PlannedResult],
    packages: &PlannedPackages,
) -> Option<String> {
    incoming.iter().find_map(|(from, _)| {
        let id = &graph.vertices()[*from].id;
        match results[*from].answer() {
            _ if results[*from].is_quiet() => None,
            PlanAnswer::WouldFail => Some(format!("{id} would fail, which blocks this resource")),
            PlanAnswer::Unknown if packages.awaits(*from) => None,
            PlanAnswer::Unknown => Some(format!("it depends on {id}, whose result is also unknown")),
            PlanAnswer::Ok | PlanAnswer::WouldChange => None,
        }
    })
}

/// The context for checking a vertex, with the predicted changes of earlier vertices.
fn check_context(
    graph: &Graph,
    number: usize,
    incoming: &[(usize, bool)],
    results: &[PlannedResult],
    changes: &[PredictedChanges],
    guards: bool,
) -> CheckContext {
    let would_notify =
        |from: usize| matches!(results[from], PlannedResult::WouldChange { noop: false, notifies: true, .. });
    let earlier =
        combine_changes(&graph.vertices()[number].id, Vec::new(), incoming.iter().map(|(from, _)| &changes[*from]));
    CheckContext {
        refresh_pending: incoming.iter().any(|(from, notify)| *notify && would_notify(*from)),
        purpose: if guards { Purpose::Plan } else { Purpose::PlanWithoutGuards },
        planned_effects: earlier.map_or_else(PlannedEffects::none, |changes| PlannedEffects::new((*changes).clone())),
        ..CheckContext::for_cause(Cause::First)
    }
}

/// Combines the predicted changes of a vertex with those of the vertices before it.
pub(super) fn combine_changes<'a>(
    id: &Id,
    own_effects: Vec<(PathBuf, PlannedEffect)>,
    before: impl Iterator<Item = &'a PredictedChanges>,
) -> PredictedChanges {
    let mut before: Vec<&Arc<_>> = before.flatten().collect();
    before.dedup_by(|a, b| Arc::ptr_eq(a, b));
    if own_effects.is_empty() && before.len() <= 1 {
        return before.first().map(|only| Arc::clone(only));
    }
    let mut all: BTreeMap<PathBuf, (PlannedEffect, String)> = BTreeMap::new();
    let earlier = before
        .iter()
        .flat_map(|changes| changes.iter().map(|(path, (effect, vertex))| (path.clone(), *effect, vertex.clone())));
    let own_effects = own_effects.into_iter().map(|(path, effect)| (path, effect, id.to_string()));
    for (path, effect, vertex) in earlier.chain(own_effects) {
        match all.get_mut(&path) {
            // If two vertices change the same path in different ways, the result is unknown.
            Some(existing) if existing.0 != effect => *existing = (PlannedEffect::Anything, vertex),
            Some(_) => {}
            None => drop(all.insert(path, (effect, vertex))),
        }
    }
    if all.len() > TRACKED_PATHS_MAX {
        let (_, (_, vertex)) = all.pop_first().expect("there are more than a thousand entries");
        all = BTreeMap::from([(PathBuf::from("/"), (PlannedEffect::Anything, vertex))]);
    }
    Some(Arc::new(all))
}
