//! A vertex does not depend on those that merely stand before it, so a plan judges it by the present host. They may still
//! bring what it lacks.

use std::collections::BTreeSet;

use mgmt_engine::Graph;

use super::predict::PlannedResult;

/// Turns the predicted failures of the vertices in `lacking` into unknown results, if a change stands before them.
pub(super) fn excuse_failures(graph: &Graph, results: &mut [PlannedResult], lacking: &BTreeSet<usize>) {
    if lacking.is_empty() || !graph.edges().iter().any(|edge| edge.order_only) {
        return;
    }
    let mut incoming = vec![Vec::new(); results.len()];
    graph.edges().iter().for_each(|edge| incoming[edge.to].push(edge));
    // For each vertex: the last change up to it, and the last one from which a mere order leads to it.
    let mut changes: Vec<(Option<usize>, Option<usize>)> = vec![(None, None); results.len()];
    for number in graph.order() {
        let before = || incoming[number].iter().map(|edge| (changes[edge.from], edge.order_only));
        let ordered = before().find_map(|((any, ordered), order_only)| if order_only { any } else { ordered });
        if let (PlannedResult::WouldFail { fault }, Some(earlier)) = (&results[number], ordered)
            && lacking.contains(&number)
        {
            let reason = format!("{} runs first; otherwise it would fail: {fault}", graph.vertices()[earlier].id);
            results[number] = PlannedResult::Unknown { reason };
        }
        let may_change =
            matches!(results[number], PlannedResult::WouldChange { noop: false, .. } | PlannedResult::Unknown { .. });
        changes[number] = (may_change.then_some(number).or_else(|| before().find_map(|((any, _), _)| any)), ordered);
    }
}
