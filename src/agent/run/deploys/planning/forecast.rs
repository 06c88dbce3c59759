//! Predicts what the trial of a version would leave open, with the verdict that the trial itself uses. Pure.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_base::verdict::{Consumer, Grade, HealthFacts, ResourceFacts, VerificationRole, grade_of};
use mgmt_engine::reason::Reason;
use mgmt_engine::{Graph, Id};
use mgmt_resources::kind::ResourceRelations;
use mgmt_site::assemble::{GraphExchange, UsedValues};

use crate::change::baseline::Baseline;
use crate::plan::PlannedResult;
use crate::prune::AccessChanges;
use crate::service::index::HostIndex;

/// A graph that does not run yet, or the one that does.
pub(super) struct PlannedGraph<'g> {
    pub(super) graph: &'g Graph,
    pub(super) index: &'g HostIndex,
    pub(super) exchange: &'g GraphExchange,
    /// The resources that it adds or changes; `None` for the graph that runs.
    pub(super) changed: Option<BTreeSet<Id>>,
    /// What its resources with secrets are made from. Empty for the graph that runs.
    pub(super) values: BTreeMap<Id, UsedValues>,
    /// The service of the version's rolling restart, if this host takes part.
    pub(super) restarted: Option<Id>,
    /// What it changes about access, and the relations of its resources; `None` for the graph that runs.
    pub(super) access: Option<(&'g AccessChanges, &'g [ResourceRelations])>,
}

impl PlannedGraph<'_> {
    /// The resources that would still wait when all others have settled. `present` has those of this moment.
    pub(super) fn forecast(
        &self,
        results: &[PlannedResult],
        present: &BTreeMap<&Id, ResourceFacts>,
        baseline: &Baseline,
    ) -> HealthFacts {
        let Some(changed) = &self.changed else { return HealthFacts::default() };
        let mut incoming = vec![Vec::new(); results.len()];
        self.graph.edges().iter().filter(|edge| !edge.order_only).for_each(|edge| incoming[edge.to].push(edge));
        let mut waiting = BTreeMap::<usize, ResourceFacts>::new();
        let would_change = |number: usize| matches!(results[number], PlannedResult::WouldChange { noop: false, .. });
        let notified = self.graph.all_edges().filter(|edge| edge.notify && would_change(edge.from));
        let notified: BTreeSet<_> = notified.map(|edge| edge.to).collect();
        for number in self.graph.order() {
            let (id, edges) = (&self.graph.vertices()[number].id, &incoming[number]);
            let deferral = match &results[number] {
                PlannedResult::Deferred(deferral) => Some(deferral),
                _ => self.exchange.waiting.get(id),
            };
            let lasts =
                |reason: &_| matches!(grade_of(*reason, Consumer::Verification), Grade::Unverified | Grade::Unmet);
            // A plan does not ask a command again that stays as it is.
            let before = present.get(id).filter(|_| !changed.contains(id));
            let stays =
                before.filter(|it| it.is_wrong() || results[number] == PlannedResult::Ok).and_then(|it| it.reason);
            let reason = deferral.map(|deferral| deferral.reason).filter(lasts).or(stays);
            let role = match before.filter(|it| baseline.excuse(it).is_some()) {
                _ if changed.contains(id) => VerificationRole::New,
                Some(_) => VerificationRole::Ignored,
                None if notified.contains(&number) => VerificationRole::New,
                None => VerificationRole::Known,
            };
            let earlier = edges.iter().filter_map(|edge| waiting.get(&edge.from));
            let earlier = earlier.filter(|it| it.reason.is_none_or(|reason| !reason.rule().successors_run));
            let waits_for: Vec<_> = earlier.map(|it| it.name.clone()).collect();
            if reason.is_some() || (!waits_for.is_empty() && (role != VerificationRole::Known || before.is_some())) {
                let (own, makers) = (reason.filter(|_| waits_for.is_empty()), self.index.inputs.makers_for(id));
                waiting.insert(
                    number,
                    ResourceFacts { role, waits_for, makers, ..ResourceFacts::new(id.to_string(), own) },
                );
            }
        }
        let mut facts = HealthFacts { conditions: Vec::new(), resources: waiting.into_values().collect() };
        self.drop_served_readers(&mut facts, results);
        facts
    }

    /// Leaves out the readers whose file the trial may make, and what waits only for them.
    fn drop_served_readers(&self, facts: &mut HealthFacts, results: &[PlannedResult]) {
        let runs = |result: &PlannedResult| {
            matches!(result, PlannedResult::WouldChange { noop: false, .. } | PlannedResult::Unknown { .. })
        };
        let running = self.graph.vertices().iter().zip(results).filter(|(_, result)| runs(result));
        let mut running: BTreeMap<_, _> =
            running.map(|(it, _)| (it.id.to_string(), !self.index.traits(&it.id).writes_contents())).collect();
        facts.resources.iter().for_each(|it| _ = running.remove(&it.name));
        let may_make_any = running.values().any(|may_make_any| *may_make_any);
        let mut count = usize::MAX;
        while std::mem::replace(&mut count, facts.resources.len()) > count {
            facts.resources.retain(|it| {
                let is_served = match it.reason {
                    Some(Reason::HostFile) if it.makers.is_empty() => may_make_any,
                    Some(Reason::HostFile) => it.makers.iter().any(|maker| running.contains_key(maker)),
                    Some(_) => false,
                    None => it.waits_for.iter().all(|name| running.contains_key(name)),
                };
                running.extend(is_served.then(|| (it.name.clone(), false)));
                !is_served
            });
        }
    }
}
