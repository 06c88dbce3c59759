//! Adds the refreshes over late notifications. Their receivers are predicted before their notifiers, so this step comes
//! last.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use mgmt_engine::resource::{Cause, CheckContext, Purpose};
use mgmt_engine::{Graph, Id};

use super::certain::CertainResults;
use super::predict::{PlanAnswer, PlannedResult, predict};
use super::provisional::{Condition, Provisional};

/// How likely a refresh is. Later cases take precedence.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Refresh {
    /// The notifier is OK, unless this resource changes it.
    Unlikely(Id),
    IfChanged(Id),
    Certain,
}

/// Corrects the results of the vertices that would be refreshed late, and of those that they notify in turn.
pub(super) async fn add(
    graph: &Graph,
    certain: &mut CertainResults,
    provisional: &mut BTreeMap<usize, Provisional>,
    guards: bool,
) {
    let late = graph.late_notifications().iter();
    let mut due: BinaryHeap<_> =
        late.filter_map(|edge| Some((refresh_from(graph, certain, provisional, edge.from)?, edge.to))).collect();
    let mut visited = BTreeSet::new();
    while let Some((refresh, number)) = due.pop() {
        let result = &mut certain.results[number];
        let is_ok = provisional.get(&number).map_or(&*result, |it| &it.result) == &PlannedResult::Ok;
        if !is_ok || !visited.insert(number) {
            continue;
        }
        let is_certain = refresh == Refresh::Certain && *result == PlannedResult::Ok;
        let purpose = if is_certain && guards { Purpose::Plan } else { Purpose::PlanAhead };
        let context = CheckContext { purpose, refresh_pending: true, ..CheckContext::for_cause(Cause::First) };
        let refreshed = predict(graph, number, context).await.result;
        let vertex = &graph.vertices()[number];
        let onward = if refreshed.is_quiet() {
            vertex.passes_refresh().then_some(refresh)
        } else {
            if is_certain {
                *result = refreshed;
            } else {
                record_conditional(result, (provisional, number), refresh, refreshed);
            }
            refresh_from(graph, certain, provisional, number)
        };
        let notified = graph.all_edges().filter(|edge| edge.notify && edge.from == number);
        due.extend(notified.filter_map(|edge| Some((onward.clone()?, edge.to))));
    }
}

/// The refresh that a vertex would send.
fn refresh_from(
    graph: &Graph,
    certain: &CertainResults,
    provisional: &BTreeMap<usize, Provisional>,
    number: usize,
) -> Option<Refresh> {
    let result = &certain.results[number];
    if certain.passing.contains(&number)
        || matches!(result, PlannedResult::WouldChange { noop: false, notifies: true, .. })
    {
        return Some(Refresh::Certain);
    } else if result.answer() != PlanAnswer::Unknown || result.is_quiet() {
        return None;
    }
    Some(match provisional.get(&number) {
        Some(Provisional { result: PlannedResult::Ok, condition: Condition::Unless(id) }) => {
            Refresh::Unlikely(id.clone())
        }
        _ => Refresh::IfChanged(graph.vertices()[number].id.clone()),
    })
}

/// Records a refresh that depends on an unknown result, or whose receiver does.
fn record_conditional(
    result: &mut PlannedResult,
    (provisional, number): (&mut BTreeMap<usize, Provisional>, usize),
    refresh: Refresh,
    refreshed: PlannedResult,
) {
    if let (PlannedResult::Ok, Refresh::Unlikely(id) | Refresh::IfChanged(id)) = (&*result, &refresh) {
        *result = PlannedResult::Unknown { reason: format!("{id} may cause a refresh") };
    }
    let earlier = provisional.remove(&number).map(|it| it.condition);
    let outlook = match refresh {
        Refresh::Unlikely(id) => Some((PlannedResult::Ok, earlier.unwrap_or(Condition::Unless(id)))),
        _ if !matches!(refreshed, PlannedResult::WouldChange { .. }) => None,
        Refresh::IfChanged(id) => Some((refreshed, Condition::IfChanged(id))),
        Refresh::Certain => earlier.map(|condition| (refreshed, condition)),
    };
    provisional.extend(outlook.map(|(result, condition)| (number, Provisional { result, condition })));
}
