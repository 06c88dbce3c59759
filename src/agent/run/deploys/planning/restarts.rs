//! The services that a version would stop or restart on this host.

use mgmt_resources::kinds::svc::name::{exclusive_name, unit_name};
use mgmt_resources::kinds::svc::{PLANNED_RESTART, is_planned_reload};
use mgmt_resources::traits::Subject;

use super::forecast::PlannedGraph;
use crate::deploy::signed::manifest::ServiceRestart;
use crate::plan::{PlanAnswer, PlannedResult, UNFINISHED_REFRESH};
use crate::run::running_graph::RunningGraph;
use crate::service::index::{HostIndex, IndexedResource};

/// The resource that a rolling restart means. `None` if this host is not chosen, or does not manage the service.
pub(in crate::run::deploys) fn restarted_service<'i>(
    running: &RunningGraph,
    restart: &ServiceRestart,
    index: &'i HostIndex,
) -> Option<&'i IndexedResource> {
    if !restart.hosts.matches(&running.hostname, &running.options().site.facts.labels) {
        return None;
    }
    let unit = unit_name(&restart.service).ok().map(|unit| exclusive_name(&unit, false));
    let mut services = index.resources.iter().filter(|it| it.traits.subject == Subject::Unit);
    services.find(|it| *it.id.0.name == *restart.service || it.object.as_deref() == unit.as_deref())
}

impl PlannedGraph<'_> {
    /// A rolling restart also restarts a service that a notification would only reload.
    pub(super) fn describe_restart(&self, results: &mut [PlannedResult]) {
        let Some(number) = self.restarted.as_ref().and_then(|id| self.graph.number(id)) else { return };
        if let PlannedResult::WouldChange { drift, .. } = &mut results[number] {
            let refresh = drift.strip_suffix(UNFINISHED_REFRESH).unwrap_or(drift);
            *drift = if is_planned_reload(refresh) { PLANNED_RESTART } else { refresh }.to_owned();
        }
    }

    /// The exclusive names of the services that may stop or restart.
    pub(super) fn interrupted(&self, results: &[PlannedResult]) -> impl Iterator<Item = &str> {
        let may_be_notified = |number: usize| {
            let mut notifiers = self.graph.all_edges().filter(|edge| edge.notify && edge.to == number);
            notifiers.any(|edge| results[edge.from].answer() != PlanAnswer::Ok)
        };
        let vertices = self.graph.vertices().iter().zip(results).enumerate();
        vertices.filter_map(move |(number, (vertex, result))| {
            let service = self.index.get(&vertex.id).filter(|it| it.traits.subject == Subject::Unit)?;
            let is_interrupted = match result {
                PlannedResult::WouldChange { drift, noop: false, .. } => !is_planned_reload(drift),
                PlannedResult::Unknown { .. } => {
                    self.restarted.as_ref() == Some(&vertex.id)
                        || (may_be_notified(number)
                            && !vertex.resource.traits().planned_refresh.is_none_or(is_planned_reload))
                }
                _ => false,
            };
            if is_interrupted { service.object.as_deref() } else { None }
        })
    }
}
