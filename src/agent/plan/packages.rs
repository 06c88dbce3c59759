//! What packages mean for a plan. A package that would be installed may bring what other resources lack. These would
//! wait for it, or create it only if the package does not.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::Graph;
use mgmt_engine::graph::later_packages::LaterPackages;
use mgmt_engine::resource::{Cause, CheckContext, CheckEffect, Forecast, PlannedEffect, PlannedPackage, Purpose};

use crate::plan::files::PlannedFile;
use crate::plan::predict::{PlannedResult, Prediction, predict};

/// The packages of a plan.
pub(super) struct PlannedPackages {
    later: LaterPackages,
    /// The first package that would be installed before each vertex.
    before: Vec<Option<String>>,
    /// Whether each vertex would wait for a package.
    awaiting: Vec<bool>,
    /// Whether the change of each vertex depends on the contents of a package.
    uncertain: Vec<bool>,
    /// The packages that would be installed, by vertex number.
    installed: BTreeMap<usize, String>,
    /// The packages that have no prediction yet.
    unpredicted: BTreeSet<usize>,
    /// What all other resources would change, once a package needs to know it.
    source_effects: Option<Arc<BTreeMap<PathBuf, (PlannedEffect, String)>>>,
}

impl PlannedPackages {
    pub(super) fn new(graph: &Graph) -> Self {
        let count = graph.vertices().len();
        let is_package = |number: &usize| graph.vertices()[*number].resource.traits().installs_package;
        Self {
            later: LaterPackages::of(graph),
            before: vec![None; count],
            awaiting: vec![false; count],
            uncertain: vec![false; count],
            installed: BTreeMap::new(),
            unpredicted: (0..count).filter(is_package).collect(),
            source_effects: None,
        }
    }

    /// The order of the vertices, with each package as early as possible.
    pub(super) fn order(&self, graph: &Graph) -> Vec<usize> {
        graph.order_by(|number| match graph.vertices()[number].resource.traits().installs_package {
            true => 0,
            false => self.later.rank(number).position().saturating_add(1),
        })
    }

    /// Whether this vertex would only wait, such as for a package. Those after it are predicted all the same.
    pub(super) fn awaits(&self, number: usize) -> bool {
        self.awaiting[number]
    }

    fn may_wait_for(&self, number: usize, package: usize) -> bool {
        self.later.may_wait_for(self.later.rank(number), self.later.rank(package))
    }

    /// A package that would be installed and may provide what this vertex lacks; the nearest, if there are several.
    pub(super) fn planned_for(&self, number: usize, incoming: &[(usize, bool)]) -> Option<PlannedPackage> {
        let direct = incoming.iter().find_map(|(from, _)| self.installed.get(from));
        let earlier = direct.or_else(|| incoming.iter().find_map(|(from, _)| self.before[*from].as_ref()));
        let unordered = || self.installed.iter().find(|(package, _)| self.may_wait_for(number, **package));
        Some(PlannedPackage {
            resource: earlier.or_else(|| unordered().map(|(_, id)| id))?.clone(),
            is_predecessor: earlier.is_some(),
            is_direct_predecessor: direct.is_some(),
        })
    }

    /// Predicts the packages that this vertex would wait for, although they come later in the order of the plan.
    async fn look_ahead(&mut self, graph: &Graph, number: usize) {
        let awaited: Vec<_> = self.unpredicted.iter().copied().filter(|it| self.may_wait_for(number, *it)).collect();
        for package in awaited {
            let context = CheckContext { purpose: Purpose::PlanAhead, ..CheckContext::for_cause(Cause::First) };
            let result = predict(graph, package, context).await.result;
            self.note_package(graph, package, &result);
        }
    }

    fn note_package(&mut self, graph: &Graph, number: usize, result: &PlannedResult) {
        self.unpredicted.remove(&number);
        match result {
            PlannedResult::WouldChange { noop: false, notifies: true, .. } => {
                self.installed.insert(number, graph.vertices()[number].id.to_string())
            }
            _ => self.installed.remove(&number),
        };
    }

    /// Corrects the prediction for a vertex whose refresh depends on the contents of a package.
    pub(super) fn qualify_refresh(
        &mut self,
        graph: &Graph,
        number: usize,
        incoming: &[(usize, bool)],
        results: &[PlannedResult],
        prediction: &mut Prediction,
    ) {
        let notifiers = incoming.iter().filter(|(from, notify)| *notify && !results[*from].is_quiet());
        if !notifiers.clone().all(|(from, _)| self.uncertain[*from] || self.awaiting[*from]) {
            return;
        }
        let Some(first) = notifiers.map(|(from, _)| &graph.vertices()[*from].id).next() else { return };
        match &mut prediction.result {
            PlannedResult::WouldChange { drift, .. } if prediction.forecast == Some(Forecast::Refresh) => {
                drift.push_str(", if a resource that notifies it changes");
                prediction.forecast = Some(Forecast::LikelyChange);
            }
            PlannedResult::Ok if graph.vertices()[number].resource.traits().planned_refresh.is_some() => {
                self.awaiting[number] = true;
                prediction.result = PlannedResult::Unknown { reason: format!("{first} may refresh it") };
            }
            _ => {}
        }
    }

    /// Predicts a vertex again that would fail: with the directory that a package may bring, or, for a package, with
    /// regard to resources that may add a package source.
    pub(super) async fn reconsider(
        &mut self,
        graph: &Graph,
        number: usize,
        incoming: &[(usize, bool)],
        mut context: CheckContext,
        mut prediction: Prediction,
    ) -> Prediction {
        if prediction.lacks_something && context.planned_effects.package().is_none() {
            self.look_ahead(graph, number).await;
            if let Some(package) = self.planned_for(number, incoming) {
                context.planned_effects = context.planned_effects.with_package(Some(package));
                prediction = predict(graph, number, context.clone()).await;
            }
        }
        if let (Some(directory), Some(package)) = (&prediction.missing_directory, self.planned_for(number, incoming)) {
            context.planned_effects = context.planned_effects.with_directory(directory, &package.resource);
            return Prediction { lacks_something: true, ..predict(graph, number, context).await };
        }
        let installs_package = graph.vertices()[number].resource.traits().installs_package;
        if !installs_package || !matches!(prediction.result, PlannedResult::WouldFail { .. }) {
            return prediction;
        }
        if self.source_effects.is_none() {
            self.source_effects = Some(Arc::new(effects_of_others(graph).await));
        }
        let Some(effects) = self.source_effects.as_ref().filter(|effects| !effects.is_empty()) else {
            return prediction;
        };
        context.planned_effects = context.planned_effects.with_unordered(Arc::clone(effects));
        predict(graph, number, context).await
    }

    /// Records which package would have been installed when this vertex is done.
    pub(super) fn note(&mut self, graph: &Graph, number: usize, incoming: &[(usize, bool)], result: &PlannedResult) {
        if graph.vertices()[number].resource.traits().installs_package {
            self.note_package(graph, number, result);
        }
        let earlier = || incoming.iter().find_map(|(from, _)| self.before[*from].clone());
        self.before[number] = self.installed.get(&number).cloned().or_else(earlier);
    }

    /// A package that the lists lack may come from a repository that another package installs, such as `epel-release`.
    fn judge_unavailable(
        &mut self,
        graph: &Graph,
        number: usize,
        incoming: &[(usize, bool)],
        result: PlannedResult,
    ) -> PlannedResult {
        let (PlannedResult::WouldFail { fault }, Some(provider)) = (&result, self.planned_for(number, incoming)) else {
            return result;
        };
        let id = graph.vertices()[number].id.to_string();
        self.awaiting[number] = true;
        self.before[number] = Some(id.clone());
        self.installed.insert(number, id);
        let reason = format!("{provider} may still install its repository; otherwise it would fail: {fault}");
        PlannedResult::Unknown { reason }
    }

    /// The result of a vertex and its effects, with regard to packages that would be installed.
    pub(super) fn judge(
        &mut self,
        graph: &Graph,
        number: usize,
        incoming: &[(usize, bool)],
        prediction: Prediction,
    ) -> (PlannedResult, Vec<(PathBuf, PlannedEffect)>) {
        let vertex = &graph.vertices()[number];
        let Prediction { result, effects, lacks_something, forecast, .. } = prediction;
        self.uncertain[number] = forecast == Some(Forecast::LikelyChange);
        self.note(graph, number, incoming, &result);
        self.awaiting[number] = vertex.resource.traits().check_effect == CheckEffect::Observes;
        if vertex.resource.traits().installs_package {
            // What a package changes is described by `before`.
            let result = if lacks_something { self.judge_unavailable(graph, number, incoming, result) } else { result };
            return (result, Vec::new());
        }
        let expected = self.planned_for(number, incoming).filter(|package| lacks_something || package.is_predecessor);
        let Some(provider) = expected else { return (result, effects) };
        let package = &provider.resource;
        let result = match result {
            PlannedResult::WouldFail { fault } if lacks_something => {
                self.awaiting[number] = true;
                PlannedResult::Unknown { reason: format!("it would wait for {package}: {fault}") }
            }
            PlannedResult::WouldFail { fault } if provider.is_predecessor => {
                let reason = format!("{package} would be installed first; without it, this would fail: {fault}");
                PlannedResult::Unknown { reason }
            }
            PlannedResult::WouldChange { .. } if provider.is_predecessor && may_change_anything(&effects) => {
                self.awaiting[number] = true;
                return (PlannedResult::Unknown { reason: format!("{package} would be installed first") }, effects);
            }
            PlannedResult::WouldChange { drift, files, noop, warnings, is_restorable, notifies }
                if lacks_something || creates(&files, &effects) =>
            {
                let drift = format!("{drift}, unless {provider} provides it");
                PlannedResult::WouldChange { drift, files, noop, warnings, is_restorable, notifies }
            }
            result => result,
        };
        (result, effects)
    }
}

/// Whether the effects are those of a command, which may find its work done by the package.
fn may_change_anything(effects: &[(PathBuf, PlannedEffect)]) -> bool {
    effects.iter().any(|(path, effect)| *effect == PlannedEffect::Anything && path == Path::new("/"))
}

/// Whether a repair creates something that does not exist now.
fn creates(files: &[PlannedFile], effects: &[(PathBuf, PlannedEffect)]) -> bool {
    files.iter().any(|file| file.member.is_none() && file.is_new())
        || effects.iter().any(|(_, effect)| *effect == PlannedEffect::Directory)
}

/// What all resources other than packages would change, without regard to their order.
async fn effects_of_others(graph: &Graph) -> BTreeMap<PathBuf, (PlannedEffect, String)> {
    let mut all = BTreeMap::new();
    for (number, vertex) in graph.vertices().iter().enumerate() {
        if vertex.resource.traits().installs_package {
            continue;
        }
        let context = CheckContext { purpose: Purpose::PlanWithoutGuards, ..CheckContext::for_cause(Cause::First) };
        let effects = predict(graph, number, context).await.effects;
        all.extend(effects.into_iter().map(|(path, effect)| (path, (effect, vertex.id.to_string()))));
    }
    // A command could change anything, but is not assumed to add a package source.
    all.remove(Path::new("/"));
    all
}
