//! The rules for services that were failing before a change. A service that the change tries to fix has to recover. For
//! any other, verification reports the failure, and does not wait. Pure.

use std::collections::BTreeSet;

use mgmt_base::verdict::ResourceFacts;
use mgmt_engine::Id;
use mgmt_engine::graph::Graph;
use mgmt_engine::reason::Reason;
use mgmt_engine::report::VertexState::{Blocked, Held, Paused, WouldChange};
use mgmt_resources::traits::Subject;

use crate::kinds::subject_of;

/// Whether a resource is a unit that waits for systemd, as a crashed service does until `RestartSec=` has passed.
pub(crate) fn waits_for_systemd(resource: &ResourceFacts) -> bool {
    let is_unit = || Id::parse(&resource.name).is_some_and(|id| subject_of(&id) == Subject::Unit);
    resource.reason == Some(Reason::NotReady) && is_unit()
}

/// Whether a resource is failing, or is a crashed service that systemd has yet to restart.
pub(crate) fn is_failing_or_down(resource: &ResourceFacts) -> bool {
    resource.is_failing() || waits_for_systemd(resource)
}

/// The services that a changed resource notifies.
pub(crate) fn notified_services(graph: &Graph, is_changed: impl Fn(&Id) -> bool) -> BTreeSet<String> {
    let id = |number: usize| &graph.vertices()[number].id;
    let notified = graph.all_edges().filter(|edge| edge.notify && is_changed(id(edge.from))).map(|edge| id(edge.to));
    notified.filter(|id| subject_of(id) == Subject::Unit).map(Id::to_string).collect()
}

/// Those of the `excused` resources that have received a fix. `resources` is the health after the change.
pub(crate) fn services_with_fix(
    graph: &Graph,
    resources: &[ResourceFacts],
    excused: &BTreeSet<String>,
    changed: &BTreeSet<Id>,
) -> BTreeSet<String> {
    if excused.is_empty() {
        return BTreeSet::new();
    }
    let mut services = &notified_services(graph, |id| changed.contains(id)) & excused;
    for resource in resources.iter().filter(|it| cannot_be_refreshed(it)) {
        services.remove(&resource.name);
    }
    services
}

fn cannot_be_refreshed(resource: &ResourceFacts) -> bool {
    matches!(resource.state, Blocked | Held | Paused | WouldChange) || !resource.waits_for.is_empty()
}
