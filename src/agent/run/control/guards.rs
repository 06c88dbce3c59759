//! Asks the guards of commands again. No event tells that a guard would now answer differently, so without this a
//! command would look right forever. The answer is only reported: no command runs because of it.

use std::collections::BTreeMap;
use std::time::Duration;

use mgmt_engine::dyn_resource::AnyResource;
use mgmt_engine::graph::Vertex;
use mgmt_engine::report::VertexDetails;
use mgmt_engine::resource::CheckEffect;
use mgmt_engine::runner::Engine;
use mgmt_engine::runner::core::EngineState;
use mgmt_engine::{Graph, Id};
use mgmt_host::HostServices;
use mgmt_host::gates::system_work;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::plan::{PlannedResult, ask_guard};

/// The time between two rounds.
pub(in crate::run) const GUARD_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// The longest wait for one guard.
const GUARD_TIMEOUT: Duration = Duration::from_secs(60);

/// The last answer of a guard. Its objection counts until the command runs.
struct Answer {
    resource: AnyResource,
    changes: u64,
    /// Whether the guard has ever answered "nothing to do". Some guards never do, by design.
    was_content: bool,
    objection: Option<String>,
}

impl Answer {
    fn is_about(&self, graph: &Graph, id: &Id) -> bool {
        graph.number(id).is_some_and(|number| graph.vertices()[number].resource.equals(&*self.resource))
    }
}

/// The answers of the guards that were asked again.
#[derive(Default)]
pub(crate) struct GuardAnswers {
    answers: Mutex<BTreeMap<Id, Answer>>,
    pub(in crate::run) graph_changed: Notify,
}

/// Commands with a poll ask their guards by themselves.
fn is_asked(vertex: &Vertex) -> bool {
    vertex.resource.traits().check_effect == CheckEffect::AsksGuard && vertex.meta.poll.is_none()
}

/// Sentences about the guards that want their command to run.
#[derive(Default)]
pub(super) struct GuardObjections {
    /// Of those that had nothing to do before, which means drift.
    pub(super) warnings: Vec<String>,
    /// Of those that have never given another answer.
    pub(super) notes: Vec<String>,
}

impl GuardAnswers {
    /// Asks all guards at intervals. A graph without guards needs no timer.
    pub(in crate::run) async fn follow(&self, engine: &Engine, host: &HostServices, interval: Duration) {
        let (mut state, mut due_at, mut has_guards) = (engine.subscribe_state(), Instant::now() + interval, false);
        loop {
            tokio::select! {
                biased;
                () = self.graph_changed.notified() => {
                    has_guards = engine.graph().vertices().iter().any(is_asked);
                    // The graph may have converged before this task began.
                    state.mark_changed();
                }
                () = sleep_until(due_at), if has_guards => {
                    self.ask_all(engine, host).await;
                    due_at = Instant::now() + interval;
                }
                // After the first run of a command, its guard shows whether it is ever content.
                Ok(()) = state.changed(), if has_guards => {
                    if *state.borrow_and_update() == EngineState::Converged {
                        let is_new = |details: &VertexDetails| details.changes > 0 && !self.answers.lock().contains_key(&details.id);
                        self.ask(engine, host, is_new).await;
                    }
                }
            }
        }
    }

    pub(super) async fn ask_all(&self, engine: &Engine, host: &HostServices) {
        self.ask(engine, host, |_| true).await;
    }

    /// Asks the guards of the selected commands that count as right, one after the other.
    async fn ask(&self, engine: &Engine, host: &HostServices, selects: impl Fn(&VertexDetails) -> bool) {
        let graph = engine.graph();
        self.answers.lock().retain(|id, answer| answer.is_about(&graph, id));
        for details in engine.snapshot().vertices.into_iter().filter(|it| it.state.is_right() && selects(it)) {
            let Some(number) = graph.number(&details.id).filter(|n| is_asked(&graph.vertices()[*n])) else { continue };
            // Guards test what packages bring.
            if system_work(host).await.is_some() {
                return;
            }
            let objection = match tokio::time::timeout(GUARD_TIMEOUT, ask_guard(&graph, number)).await {
                Ok(PlannedResult::Ok) => None,
                Ok(PlannedResult::Unknown { .. } | PlannedResult::Deferred(_)) => continue,
                Ok(PlannedResult::WouldChange { .. }) => Some("says that the command needs to run".to_owned()),
                Ok(PlannedResult::WouldFail { fault }) => Some(format!("cannot be run ({fault})")),
                Err(_) => Some(format!("times out after {} s", GUARD_TIMEOUT.as_secs())),
            };
            let mut answers = self.answers.lock();
            let was_content = details.changes == 0
                || objection.is_none()
                || answers.get(&details.id).is_some_and(|it| it.was_content);
            let resource = graph.vertices()[number].resource.clone();
            answers.insert(details.id, Answer { resource, changes: details.changes, was_content, objection });
        }
    }

    /// The objections that no run has answered yet.
    pub(super) fn objections(&self, engine: &Engine) -> GuardObjections {
        let (answers, mut found) = (self.answers.lock(), GuardObjections::default());
        if answers.values().all(|answer| answer.objection.is_none()) {
            return found;
        }
        let graph = engine.graph();
        for details in engine.snapshot().vertices {
            let answer =
                answers.get(&details.id).filter(|it| it.changes == details.changes && it.is_about(&graph, &details.id));
            let Some(Answer { was_content, objection: Some(objection), .. }) = answer else { continue };
            let (list, when) = if *was_content { (&mut found.warnings, "now") } else { (&mut found.notes, "still") };
            list.push(format!(
                "{}: its guard {when} {objection}, but the command is not rerun automatically. Set `meta.poll`, or \
                 fix the guard, `creates` or the host and run `mgmt recheck`",
                details.id
            ));
        }
        found
    }
}
