//! Compares the vertices that follow an unknown one with the host as it is, so that one unknown result does not hide
//! the rest of a plan. Runs no guard, script or module of the site.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::{Cause, CheckContext, PlannedEffect, PlannedEffects, Purpose};
use mgmt_engine::{Graph, Id};

use super::certain::{CertainResults, PredictedChanges, combine_changes};
use super::earlier::EarlierRuns;
use super::packages::PlannedPackages;
use super::predict::{PlanAnswer, PlannedResult, Prediction, predict};

/// What would happen to an unknown vertex under a condition.
#[derive(Debug, Clone, PartialEq)]
pub struct Provisional {
    /// `Ok` or `WouldChange`.
    pub result: PlannedResult,
    pub condition: Condition,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// This earlier resource may change what the vertex finds.
    Unless(Id),
    /// The vertex is OK, and is refreshed if this resource changes.
    IfChanged(Id),
}

/// Whether a vertex would notify its successors. Later cases take precedence.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Notification {
    #[default]
    None,
    /// Only if the unknown vertex with this number changes.
    IfChanged(usize),
    Sent,
}

/// What a vertex hands on to its successors.
#[derive(Clone, Default)]
struct Outlook {
    /// The nearest vertex that may change anything.
    source: Option<usize>,
    /// Whether a failure keeps them from running.
    is_blocked: bool,
    notification: Notification,
    /// The changes of paths, without those of commands, which may change anything.
    changes: PredictedChanges,
}

struct Comparison<'a> {
    graph: &'a Graph,
    incoming: &'a [Vec<(usize, bool)>],
    certain: &'a CertainResults,
    earlier: &'a EarlierRuns,
    /// Also those whose installation is provisional.
    packages: PlannedPackages,
}

pub(super) async fn compare(
    graph: &Graph,
    incoming: &[Vec<(usize, bool)>],
    certain: &CertainResults,
    earlier: &EarlierRuns,
) -> BTreeMap<usize, Provisional> {
    let mut found = BTreeMap::new();
    if !certain.results.iter().any(|result| matches!(result, PlannedResult::Unknown { .. })) {
        return found;
    }
    let mut comparison = Comparison { graph, incoming, certain, earlier, packages: PlannedPackages::new(graph) };
    let mut outlooks = vec![Outlook::default(); graph.vertices().len()];
    for number in comparison.packages.order(graph) {
        let before = comparison.outlook_before(number, &outlooks);
        let compared = match (&certain.results[number], before.source) {
            (PlannedResult::Unknown { .. }, Some(source)) if !before.is_blocked => {
                comparison.compare_vertex(number, &before, source).await
            }
            _ => None,
        };
        let result = compared.as_ref().map_or(&certain.results[number], |(provisional, _)| &provisional.result);
        comparison.packages.note(graph, number, &incoming[number], result);
        outlooks[number] = comparison.outlook_after(number, before, compared.as_ref());
        found.extend(compared.map(|(provisional, _)| (number, provisional)));
    }
    found
}

type Compared = (Provisional, Vec<(PathBuf, PlannedEffect)>);

impl Comparison<'_> {
    fn id(&self, number: usize) -> &Id {
        &self.graph.vertices()[number].id
    }

    fn outlook_before(&self, number: usize, outlooks: &[Outlook]) -> Outlook {
        let before = || self.incoming[number].iter().map(|(from, _)| &outlooks[*from]);
        let notifiers = self.incoming[number].iter().filter(|(_, notify)| *notify);
        let is_owed = self.earlier.refreshes.contains(self.id(number));
        Outlook {
            source: before().find_map(|outlook| outlook.source),
            is_blocked: before().any(|outlook| outlook.is_blocked),
            notification: match is_owed {
                true => Notification::Sent,
                false => notifiers.map(|(from, _)| outlooks[*from].notification).max().unwrap_or_default(),
            },
            changes: combine_changes(self.id(number), Vec::new(), before().map(|outlook| &outlook.changes)),
        }
    }

    fn outlook_after(&self, number: usize, before: Outlook, compared: Option<&Compared>) -> Outlook {
        let vertex = &self.graph.vertices()[number];
        let (result, effects) = match compared {
            Some((provisional, effects)) => (&provisional.result, effects),
            None => (&self.certain.results[number], &self.certain.effects[number]),
        };
        let (anywhere, effects): (Vec<_>, Vec<_>) =
            effects.iter().cloned().partition(|(path, _)| path == Path::new("/"));
        let is_unknown = result.answer() == PlanAnswer::Unknown && !result.is_quiet();
        let is_conditional = compared.is_some_and(|(it, _)| matches!(it.condition, Condition::IfChanged(_)));
        let notification = match result {
            _ if self.certain.passing.contains(&number) || self.earlier.owes_refreshes(vertex) => Notification::Sent,
            PlannedResult::WouldChange { .. } if is_conditional => before.notification,
            PlannedResult::WouldChange { noop: false, notifies: true, .. } => Notification::Sent,
            _ if vertex.passes_refresh() && before.notification != Notification::None => before.notification,
            _ if is_unknown => Notification::IfChanged(number),
            _ => Notification::None,
        };
        Outlook {
            source: if is_unknown || !anywhere.is_empty() { Some(number) } else { before.source },
            is_blocked: !result.is_quiet() && (before.is_blocked || result.answer() == PlanAnswer::WouldFail),
            notification,
            changes: combine_changes(&vertex.id, effects, std::iter::once(&before.changes)),
        }
    }

    /// `None` if the host as it is gives no answer either.
    async fn compare_vertex(&self, number: usize, before: &Outlook, source: usize) -> Option<Compared> {
        let mut condition = Condition::Unless(self.id(source).clone());
        let mut prediction = self.predict(number, before, source, before.notification == Notification::Sent).await;
        if let (PlannedResult::Ok, Notification::IfChanged(notifier)) = (&prediction.result, before.notification) {
            prediction = self.predict(number, before, source, true).await;
            if prediction.result != PlannedResult::Ok {
                condition = Condition::IfChanged(self.id(notifier).clone());
            }
        }
        let Prediction { result, mut effects, .. } = prediction;
        if self.graph.vertices()[number].resource.traits().installs_package {
            // `packages` stands for what it changes.
            effects.clear();
        }
        let is_answer = matches!(result, PlannedResult::Ok | PlannedResult::WouldChange { .. });
        is_answer.then_some((Provisional { result, condition }, effects))
    }

    async fn predict(&self, number: usize, before: &Outlook, source: usize, is_refreshed: bool) -> Prediction {
        let vertex = &self.graph.vertices()[number];
        if self.earlier.settled.contains(&vertex.id) && !is_refreshed {
            return Prediction::new(PlannedResult::Ok);
        }
        let effects = before.changes.as_deref().cloned().map_or_else(PlannedEffects::none, PlannedEffects::new);
        let mut context = CheckContext {
            refresh_pending: is_refreshed,
            purpose: Purpose::PlanAhead,
            plan_start: Some(self.certain.start),
            planned_effects: effects.with_package(self.packages.planned_for(number, &self.incoming[number])),
            is_unfinished: self.earlier.is_unfinished(vertex),
            has_restore_point: self.earlier.has_restore_point,
            ..CheckContext::for_cause(Cause::First)
        };
        let mut prediction = predict(self.graph, number, context.clone()).await;
        // The unknown vertex may create the directory, as a package does for its configuration.
        if let Some(directory) = &prediction.missing_directory {
            context.planned_effects = context.planned_effects.with_directory(directory, &self.id(source).to_string());
            prediction = predict(self.graph, number, context).await;
        }
        prediction.result = self.earlier.correct_for_failed_repair(vertex, prediction.result);
        // A restart is announced even if the state of its service cannot be told.
        match (&prediction.result, vertex.resource.traits().planned_refresh) {
            (PlannedResult::Unknown { .. }, Some(refresh)) if is_refreshed => {
                Prediction::new(PlannedResult::change(refresh.to_owned(), vertex.meta.noop))
            }
            _ => prediction,
        }
    }
}
