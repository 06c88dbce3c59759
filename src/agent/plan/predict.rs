//! Predicts the result for one vertex without regard to others.

use std::path::PathBuf;

use mgmt_engine::Graph;
use mgmt_engine::gate::CheckUse;
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::redaction::blank_in_message;
use mgmt_engine::report::VertexState;
use mgmt_engine::resource::{CheckContext, CheckResult, ContentChange, Fault, Forecast, PackageOverlap, PlannedEffect};
use mgmt_host::safety::undo::NO_UNDO;

use super::files::PlannedFile;

/// The prediction for one vertex.
#[derive(Debug, Clone, PartialEq)]
pub enum PlannedResult {
    /// Already in the desired state.
    Ok,
    WouldChange {
        /// The difference to the desired state.
        drift: String,
        /// What it writes, as far as there is anything to show.
        files: Vec<PlannedFile>,
        /// Whether `meta.noop` prevents the change.
        noop: bool,
        /// The check's warnings about the change.
        warnings: Vec<String>,
        /// Whether a rollback undoes this change, regardless of its kind.
        is_restorable: bool,
        /// Whether the change fires the resource's notify edges.
        notifies: bool,
    },
    /// Cannot be predicted.
    Unknown { reason: String },
    WouldFail {
        /// The error.
        fault: String,
    },
    /// Would not be repaired now.
    Deferred(Deferral),
}

/// The four answers that a plan prints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlanAnswer {
    WouldChange,
    Unknown,
    WouldFail,
    Ok,
}

impl PlanAnswer {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::WouldChange => "would change",
            Self::Unknown => "unknown",
            Self::WouldFail => "would fail",
        }
    }
}

impl PlannedResult {
    /// A change without contents.
    pub(super) const fn change(drift: String, noop: bool) -> Self {
        Self::WouldChange { drift, files: Vec::new(), noop, warnings: Vec::new(), is_restorable: false, notifies: true }
    }

    pub const fn answer(&self) -> PlanAnswer {
        match self {
            Self::Ok => PlanAnswer::Ok,
            Self::WouldChange { .. } => PlanAnswer::WouldChange,
            Self::Unknown { .. } => PlanAnswer::Unknown,
            Self::WouldFail { .. } => PlanAnswer::WouldFail,
            Self::Deferred(deferral) => match deferral.reason.rule().state {
                VertexState::Clean => PlanAnswer::Ok,
                VertexState::WouldChange => PlanAnswer::WouldChange,
                VertexState::Failed | VertexState::Held => PlanAnswer::WouldFail,
                _ => PlanAnswer::Unknown,
            },
        }
    }

    /// The change of the resource's own contents, without secrets.
    pub fn content_change(&self) -> Option<ContentChange> {
        let Self::WouldChange { files, .. } = self else { return None };
        files.iter().find(|file| file.member.is_none())?.public_change()
    }

    /// The difference, the fault, or why it is unknown.
    pub fn text(&self) -> String {
        match self {
            Self::Ok => String::new(),
            Self::WouldChange { drift: text, .. }
            | Self::Unknown { reason: text }
            | Self::WouldFail { fault: text } => text.clone(),
            Self::Deferred(deferral) if deferral.reason == Reason::Removals => format!("held: {deferral}"),
            Self::Deferred(deferral) => match self.answer() {
                PlanAnswer::Ok | PlanAnswer::Unknown => format!("it waits for {deferral}"),
                PlanAnswer::WouldChange | PlanAnswer::WouldFail => deferral.to_string(),
            },
        }
    }

    /// Whether it would neither change nor keep a successor from running.
    pub(super) const fn is_quiet(&self) -> bool {
        match self {
            Self::Ok => true,
            Self::Deferred(deferral) => deferral.reason.rule().successors_run,
            _ => false,
        }
    }
}

/// The prediction for one vertex without regard to packages.
pub(super) struct Prediction {
    pub(super) result: PlannedResult,
    pub(super) effects: Vec<(PathBuf, PlannedEffect)>,
    /// Something does not exist, which makes the vertex fail, or which it would create. A package may bring it.
    pub(super) lacks_something: bool,
    /// The directory that does not exist, if that is what makes the vertex fail.
    pub(super) missing_directory: Option<PathBuf>,
    /// The basis of a change that no comparison has found.
    pub(super) forecast: Option<Forecast>,
}

impl Prediction {
    pub(super) fn new(result: PlannedResult) -> Self {
        Self { result, effects: Vec::new(), lacks_something: false, missing_directory: None, forecast: None }
    }
}

/// Predicts the result for one vertex.
pub(super) async fn predict(graph: &Graph, number: usize, context: CheckContext) -> Prediction {
    let vertex = &graph.vertices()[number];
    let refresh_pending = context.refresh_pending;
    let resource = vertex.gated();
    let check = resource.check(context, CheckUse { may_change: true, is_trusted: false }, None);
    let result = match vertex.meta.timeout {
        None => check.await,
        Some(limit) => tokio::time::timeout(limit, check)
            .await
            .unwrap_or_else(|_| Err(Fault::new("check took longer than meta.timeout"))),
    };
    let (noop, is_sensitive) = (vertex.meta.noop, vertex.meta.sensitive);
    let blank = |message: &str| blank_in_message(message, is_sensitive).into_owned();
    match result {
        Ok(CheckResult::Converged) => match vertex.resource.traits().planned_refresh.filter(|_| refresh_pending) {
            Some(refresh) => {
                let result = PlannedResult::change(refresh.to_owned(), noop);
                Prediction { forecast: Some(Forecast::Refresh), ..Prediction::new(result) }
            }
            None => Prediction::new(PlannedResult::Ok),
        },
        Ok(CheckResult::Unknown(_)) if vertex.meta.hides_faults() => {
            Prediction::new(PlannedResult::Unknown { reason: "the reason is hidden: sensitive resource".to_owned() })
        }
        Ok(CheckResult::Unknown(reason)) => Prediction::new(PlannedResult::Unknown { reason: blank(&reason) }),
        Ok(CheckResult::Deferred(deferral)) => {
            Prediction::new(PlannedResult::Deferred(deferral.redacted(is_sensitive, vertex.meta.hides_faults())))
        }
        Ok(CheckResult::Drifted(drift)) => {
            let files = PlannedFile::all_of(vertex, &*drift);
            let effects = if noop { Vec::new() } else { drift.planned_effects() };
            let lacks_something = drift.package_overlap() == PackageOverlap::Creates;
            let text = match drift.undo_refusal() {
                _ if !is_sensitive => blank(&drift.to_string()),
                Some(why) => format!("{}; {NO_UNDO}: {why}", drift.sensitive_text()),
                None => drift.sensitive_text(),
            };
            let warnings =
                if is_sensitive { Vec::new() } else { drift.warnings().iter().map(|it| blank(it)).collect() };
            let is_restorable = drift.is_restorable();
            let notifies = !drift.is_only_noted();
            let result = PlannedResult::WouldChange { drift: text, files, noop, warnings, is_restorable, notifies };
            Prediction { effects, lacks_something, ..Prediction::new(result) }
        }
        Err(fault) if fault.forecast().is_some() => {
            let result = PlannedResult::change(fault.to_string(), noop);
            Prediction { forecast: fault.forecast(), ..Prediction::new(result) }
        }
        Err(fault) => {
            let (lacks_something, missing_directory) = (fault.is_missing(), fault.directory().map(Into::into));
            let fault = match vertex.meta.hides_faults() {
                true => "the reason is hidden: sensitive resource".to_owned(),
                false => blank(&fault.to_string()),
            };
            let fault = vertex.meta.with_origin(fault);
            Prediction { lacks_something, missing_directory, ..Prediction::new(PlannedResult::WouldFail { fault }) }
        }
    }
}
