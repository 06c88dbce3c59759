//! Gates decide whether a resource may be checked and changed now. No kind asks that itself.
//!
//! [`GatedResource`] is the one way to a check, a repair or a refresh, for runs and for plans. The engine does not know
//! what a gate looks at.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::dyn_resource::{AnyResource, PendingRepair};
use crate::id::Id;
use crate::reason::Deferral;
use crate::resource::{
    Applied, ApplyContext, BoxedFuture, Cause, CheckContext, CheckResult, Drift, Fault, ResourceWatch, Signal,
    WatchTask,
};

/// The longest time for which questions may share one observation of the system.
const SHARING_TIME_MAX: Duration = Duration::from_millis(1);

/// The moment at which a gate is asked.
#[derive(Debug, Clone, Copy)]
pub enum Stage<'a> {
    BeforeCheck,
    /// A closed gate may explain the failure, and then takes its place.
    AfterFailedCheck,
    /// Before the repair of this drift, or before a refresh.
    BeforeChange(Option<&'a dyn Drift>),
}

#[derive(Debug, Clone, Copy)]
pub struct GateQuestion<'a> {
    pub id: &'a Id,
    pub stage: Stage<'a>,
    pub context: &'a CheckContext,
    /// A closed gate calls [`Signal::reopen`] when it opens. `None` in a plan, which waits for nothing.
    pub signal: Option<&'a Signal>,
    /// When the check ended, if the question is about its result.
    checked_at: Option<Instant>,
}

impl GateQuestion<'_> {
    /// How old an observation of the system may be, if another question made it.
    ///
    /// It must be newer than whatever led to this question: the event, or the end of the check. Then it shows everything
    /// that could explain them.
    pub fn observation_age_max(&self) -> Duration {
        let cause_age = match self.stage {
            Stage::BeforeCheck => self.context.event_age.unwrap_or(Duration::MAX),
            Stage::AfterFailedCheck | Stage::BeforeChange(_) => {
                self.checked_at.map_or(Duration::ZERO, |at| at.elapsed())
            }
        };
        cause_age.min(SHARING_TIME_MAX)
    }
}

pub enum GateAnswer {
    Open,
    Closed(Deferral),
    /// The gate cannot tell, or waiting is of no use.
    Failed(Fault),
    Slow(BoxedFuture<GateAnswer>),
}

/// The events that a gate adds to those of its resource.
pub enum GateWatch {
    Nothing,
    Beside(WatchTask),
    /// The resource itself is not watched.
    Instead(WatchTask),
}

/// One condition for working on a resource.
pub trait Gate: Debug + Send + Sync {
    /// Runs on a worker, for each check. An open gate costs a few system calls at most, and leaves no timer or task.
    fn ask(&self, question: &GateQuestion<'_>) -> GateAnswer;

    fn watch(&self, _signal: &Signal) -> GateWatch {
        GateWatch::Nothing
    }

    /// Why a plan cannot promise the repair, although a run would try it.
    fn plan_caveat(&self) -> Option<String> {
        None
    }

    /// Learns that a run has found the resource right, or has repaired it.
    fn note_success(&self, _id: &Id) -> Option<BoxedFuture<Result<(), Fault>>> {
        None
    }

    /// What the declaration says about this gate. If that changes, the vertex starts afresh.
    fn declared(&self) -> Option<&str> {
        None
    }
}

/// The gates of a vertex. The first closed one gives the reason.
#[derive(Debug, Clone, Default)]
pub struct Gates(Arc<[Arc<dyn Gate>]>);

impl FromIterator<Arc<dyn Gate>> for Gates {
    fn from_iter<I: IntoIterator<Item = Arc<dyn Gate>>>(gates: I) -> Self {
        Self(gates.into_iter().collect())
    }
}

impl Gates {
    pub fn declared(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|gate| gate.declared())
    }
}

/// What may follow from a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckUse {
    /// Whether a drift leads to a repair.
    pub may_change: bool,
    /// Whether a right result is a success. After a failed repair, it may not be.
    pub is_trusted: bool,
}

/// A resource behind its gates.
#[derive(Debug, Clone)]
pub struct GatedResource {
    pub(crate) id: Id,
    pub(crate) resource: AnyResource,
    pub(crate) gates: Gates,
}

type AnyResult = Result<CheckResult<Box<dyn PendingRepair>>, Fault>;

/// A result that the gates have not seen yet.
pub(crate) struct UnfinishedCheck {
    context: CheckContext,
    result: AnyResult,
    /// `None` if a gate prevented the check.
    ended_at: Option<Instant>,
}

impl UnfinishedCheck {
    pub(crate) fn has_drift(&self) -> bool {
        matches!(self.result, Ok(CheckResult::Drifted(_)))
    }
}

impl GatedResource {
    /// Arms the watch of the resource, and returns it with the tasks of the gates.
    pub(crate) fn watch(&self, signal: &Signal) -> Result<(ResourceWatch, Vec<WatchTask>), Fault> {
        let mut tasks = Vec::new();
        let mut is_watched = true;
        for gate in self.gates.0.iter() {
            let watch = gate.watch(signal);
            is_watched &= !matches!(watch, GateWatch::Instead(_));
            if let GateWatch::Beside(task) | GateWatch::Instead(task) = watch {
                tasks.push(task);
            }
        }
        Ok((if is_watched { self.resource.watch(signal)? } else { ResourceWatch::Nothing }, tasks))
    }

    /// Checks the resource if its gates allow that. A drift that may be repaired has passed them too.
    pub async fn check(&self, context: CheckContext, usage: CheckUse, signal: Option<&Signal>) -> AnyResult {
        let check = self.begin_check(context, signal).await;
        self.finish_check(check, usage, signal).await
    }

    /// The first half of [`check`](Self::check), up to the resource's own result.
    pub(crate) async fn begin_check(&self, context: CheckContext, signal: Option<&Signal>) -> UnfinishedCheck {
        if self.resource.traits().placeholder_reason.is_none() {
            let ask = |gate: &dyn Gate| gate.ask(&self.question(Stage::BeforeCheck, &context, signal));
            if let Some(closed) = self.first_closed(ask).await.transpose() {
                return UnfinishedCheck { context, result: closed.map(CheckResult::Deferred), ended_at: None };
            }
        }
        let result = Arc::clone(&self.resource).check(context.clone()).await;
        UnfinishedCheck { context, result, ended_at: Some(Instant::now()) }
    }

    /// The second half, in which the gates see the result.
    pub(crate) async fn finish_check(
        &self,
        check: UnfinishedCheck,
        usage: CheckUse,
        signal: Option<&Signal>,
    ) -> AnyResult {
        let UnfinishedCheck { context, mut result, ended_at: checked_at } = check;
        if checked_at.is_none() {
            return result;
        }
        let context = &context;
        let placeholder_reason = self.resource.traits().placeholder_reason;
        let ask = |gate: &dyn Gate, stage: Stage<'_>| {
            gate.ask(&GateQuestion { checked_at, ..self.question(stage, context, signal) })
        };
        let deferral = match &mut result {
            Ok(CheckResult::Converged) if usage.is_trusted => self.note_success().await.map(|()| None)?,
            Ok(CheckResult::Drifted(drift)) if usage.may_change => {
                self.first_closed(move |gate| ask(gate, Stage::BeforeChange(Some(&**drift)))).await?
            }
            Err(_) if placeholder_reason.is_none() => {
                self.first_closed(|gate| ask(gate, Stage::AfterFailedCheck)).await?
            }
            _ => None,
        };
        if let (None, None, Ok(CheckResult::Drifted(drift))) = (&deferral, signal, &result)
            && let Some(plan_caveat) = self.gates.0.iter().find_map(|gate| gate.plan_caveat())
        {
            return Ok(CheckResult::Unknown(format!("{plan_caveat} (drift: {drift})")));
        }
        match (deferral, placeholder_reason) {
            (None, _) => result,
            (Some(deferral), Some(reason)) if deferral.reason.is_routine() => {
                Ok(CheckResult::Deferred(Deferral::new(reason, format!("a value, and for {deferral}"))))
            }
            (Some(deferral), _) => Ok(CheckResult::Deferred(deferral)),
        }
    }

    /// Whether the gates would allow a check now. Like a plan, this waits for nothing and records nothing.
    pub(crate) async fn is_open_for_check(&self) -> bool {
        let context = CheckContext::for_cause(Cause::First);
        let ask = |gate: &dyn Gate| gate.ask(&self.question(Stage::BeforeCheck, &context, None));
        matches!(self.first_closed(ask).await, Ok(None))
    }

    pub(crate) async fn apply(&self, repair: Box<dyn PendingRepair>, context: ApplyContext) -> Result<Applied, Fault> {
        let applied = repair.apply(context).await?;
        if !matches!(applied, Applied::Deferred { .. }) {
            self.note_success().await?;
        }
        Ok(applied)
    }

    pub(crate) async fn refresh(&self, context: ApplyContext, signal: &Signal) -> Result<Applied, Fault> {
        let asked = CheckContext { refresh_pending: true, ..CheckContext::for_cause(context.cause) };
        let ask = |gate: &dyn Gate| gate.ask(&self.question(Stage::BeforeChange(None), &asked, Some(signal)));
        match self.first_closed(ask).await.map_err(Fault::untouched)? {
            Some(deferral) => Ok(Applied::Deferred { deferral, done: None }),
            None => Arc::clone(&self.resource).refresh(context).await,
        }
    }

    fn question<'a>(
        &'a self,
        stage: Stage<'a>,
        context: &'a CheckContext,
        signal: Option<&'a Signal>,
    ) -> GateQuestion<'a> {
        GateQuestion { id: &self.id, stage, context, signal, checked_at: None }
    }

    async fn first_closed(&self, ask: impl Fn(&dyn Gate) -> GateAnswer) -> Result<Option<Deferral>, Fault> {
        for gate in self.gates.0.iter() {
            let mut answer = ask(&**gate);
            loop {
                answer = match answer {
                    GateAnswer::Open => break,
                    GateAnswer::Closed(deferral) => return Ok(Some(deferral)),
                    GateAnswer::Failed(fault) => return Err(fault),
                    GateAnswer::Slow(later) => later.await,
                };
            }
        }
        Ok(None)
    }

    async fn note_success(&self) -> Result<(), Fault> {
        for gate in self.gates.0.iter() {
            if let Some(noted) = gate.note_success(&self.id) {
                noted.await?;
            }
        }
        Ok(())
    }
}
