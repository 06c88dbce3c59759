//! Tells the changes that follow from a new graph from drift, so that they do not run `on_drift`.
//!
//! The engine knows that only for the resources whose declarations changed. But an equal resource may now copy another
//! source file, or have to overwrite what a package just installed.

use std::collections::BTreeSet;
use std::sync::Arc;

use mgmt_engine::report::{Report, ReportKind};
use mgmt_engine::resource::Cause;
use mgmt_engine::{Graph, Id};
use mgmt_resources::kinds::file_readers::is_unit_file;
use mgmt_resources::traits::Subject;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::kinds::subject_of;

struct Window {
    graph: Arc<Graph>,
    /// The edges by vertex number, sorted. They are only needed once something changes.
    edges: Option<Vec<(usize, usize)>>,
    /// The resources whose next difference follows from the graph.
    expected: BTreeSet<Id>,
}

impl Window {
    /// A unit that stops after its predecessor changed has probably crashed, so that stays drift, unless the
    /// predecessor is a unit file, which also decides how the unit is enabled.
    fn expect_successors(&mut self, id: &Id) {
        let Some(number) = self.graph.number(id) else { return };
        let edges = self.edges.get_or_insert_with(|| {
            let mut edges: Vec<_> = self.graph.all_edges().map(|edge| (edge.from, edge.to)).collect();
            edges.sort_unstable();
            edges
        });
        let first = edges.partition_point(|(from, _)| *from < number);
        let successors = edges[first..].iter().take_while(|(from, _)| *from == number);
        let ids = successors.map(|(_, to)| &self.graph.vertices()[*to].id);
        let is_unit_file = is_unit_file(&self.graph.vertices()[number].resource);
        self.expected.extend(ids.filter(|id| is_unit_file || subject_of(id) != Subject::Unit).cloned());
    }
}

/// Open from the load of a graph until the engine is idle.
#[derive(Default)]
pub(in crate::run) struct NewGraphWindow {
    window: Mutex<Option<Window>>,
    pub(in crate::run) opened: Notify,
}

impl NewGraphWindow {
    pub(in crate::run) fn open(&self, graph: Arc<Graph>, expected: BTreeSet<Id>) {
        *self.window.lock() = Some(Window { graph, edges: None, expected });
    }

    pub(in crate::run) fn expect(&self, ids: impl IntoIterator<Item = Id>) {
        if let Some(window) = &mut *self.window.lock() {
            window.expected.extend(ids);
        }
    }

    pub(in crate::run) fn close(&self) {
        *self.window.lock() = None;
    }

    /// Whether an event with this cause follows from the new graph. Call it for every event.
    pub(in crate::run) fn explains(&self, report: &Report, cause: Option<Cause>) -> bool {
        let Some(window) = &mut *self.window.lock() else { return false };
        // A resource that only reports its difference may be checked more than once during the switch.
        let is_repair = matches!(report.kind, ReportKind::Changed { .. });
        let was_expected =
            if is_repair { window.expected.remove(&report.id) } else { window.expected.contains(&report.id) };
        let is_explained = match cause {
            Some(Cause::Drift) => was_expected,
            Some(Cause::Poll) => true,
            _ => false,
        };
        if is_repair && (is_explained || cause == Some(Cause::Reload)) {
            window.expect_successors(&report.id);
        }
        is_explained
    }
}
