//! Chooses the packages to download while an earlier package is being installed. Pure.

use crate::graph::Graph;
use crate::resource::CheckEffect;

/// How far a vertex has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VertexProgress {
    /// Its successors may run.
    Done,
    /// It waits for its predecessors, and may then be repaired.
    Upcoming,
    /// It is being checked or repaired, or it will only be checked.
    Underway,
    /// It failed, or waits for something outside the graph.
    Stuck,
}

/// The numbers of the packages that later transactions will install: one list for each transaction, the earliest first.
///
/// A package is left out if a stuck vertex blocks it, or if its sources may still change: an earlier resource that
/// configures the package manager has not finished, or a command on which the package depends directly.
pub fn upcoming_packages(graph: &Graph, progress: &[VertexProgress]) -> Vec<Vec<usize>> {
    let mut edges_from = vec![Vec::new(); progress.len()];
    for edge in graph.edges() {
        edges_from[edge.from].push(edge);
    }
    let mut earlier_transactions = vec![0; progress.len()];
    let mut is_excluded = vec![false; progress.len()];
    let mut follows_command = vec![false; progress.len()];
    let mut transactions: Vec<Vec<usize>> = Vec::new();
    for number in graph.order() {
        let traits = graph.vertices()[number].resource.traits();
        let is_pending = progress[number] != VertexProgress::Done;
        let position = earlier_transactions[number];
        let is_ready = !is_excluded[number] && !follows_command[number];
        if traits.installs_package && progress[number] == VertexProgress::Upcoming && is_ready {
            transactions.resize_with(transactions.len().max(position + 1), Vec::new);
            transactions[position].push(number);
        }
        let changes_sources = is_pending && traits.configures_packages;
        let runs_command = is_pending && matches!(traits.check_effect, CheckEffect::AsksGuard | CheckEffect::Runs);
        let next_position = position + usize::from(is_pending && traits.installs_package);
        for edge in &edges_from[number] {
            let is_blocked = progress[number] == VertexProgress::Stuck && !edge.order_only;
            is_excluded[edge.to] |= is_excluded[number] || changes_sources || is_blocked;
            follows_command[edge.to] |= runs_command && !edge.in_list;
            earlier_transactions[edge.to] = earlier_transactions[edge.to].max(next_position);
        }
    }
    transactions.retain(|packages| !packages.is_empty());
    transactions
}
