//! What `mgmt plan --json` prints.

use std::collections::BTreeMap;

use mgmt_agent::plan::files::{Disclosure, diffs_text};
use mgmt_agent::plan::{Condition, Plan, PlanAnswer, PlannedResult, Provisional};
use mgmt_agent::prune::RemnantRecord;
use mgmt_base::diff::format_diff;
use mgmt_engine::Graph;
use mgmt_site::assemble::PartSummary;
use serde::Serialize;

use crate::cli::graph::source::ExportsAgeRecord;

#[derive(Serialize)]
pub(super) struct PlanRecord<'a> {
    graph: &'a str,
    counts: BTreeMap<String, usize>,
    resources: Vec<ResourceRecord>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    warnings: &'a [String],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    remnants: &'a [RemnantRecord],
    #[serde(skip_serializing_if = "Option::is_none")]
    partial: Option<&'a PartSummary>,
    #[serde(skip_serializing_if = "Option::is_none")]
    collected_as_of: Option<&'a ExportsAgeRecord>,
}

#[derive(Serialize)]
struct ResourceRecord {
    resource: String,
    #[serde(flatten)]
    result: ResultRecord,
    #[serde(skip_serializing_if = "Option::is_none")]
    provisional: Option<ProvisionalRecord>,
}

#[derive(Serialize)]
struct ResultRecord {
    answer: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    #[serde(flatten)]
    details: Option<ResultDetails>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum ResultDetails {
    WouldChange {
        drift: String,
        noop: bool,
        diff: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        summary: Option<String>,
    },
    Unknown {
        because: String,
    },
    WouldFail {
        fault: String,
    },
}

#[derive(Serialize)]
struct ProvisionalRecord {
    #[serde(flatten)]
    result: ResultRecord,
    #[serde(flatten)]
    condition: ConditionRecord,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum ConditionRecord {
    Unless(String),
    IfChanged(String),
}

fn result_record(result: &PlannedResult) -> ResultRecord {
    let details = match (result, result.answer()) {
        (PlannedResult::WouldChange { drift, files, noop, .. }, _) => Some(ResultDetails::WouldChange {
            drift: drift.clone(),
            noop: *noop,
            diff: match result.content_change() {
                Some(change) => Some(format_diff(&change, usize::MAX)),
                None => {
                    diffs_text(files, |it| if it.member.is_some() { Disclosure::Diff } else { Disclosure::Nothing })
                }
            },
            summary: files.iter().find(|file| file.member.is_none()).and_then(|it| it.summary()).map(str::to_owned),
        }),
        (_, PlanAnswer::Ok) => None,
        (_, PlanAnswer::WouldChange) => {
            Some(ResultDetails::WouldChange { drift: result.text(), noop: true, diff: None, summary: None })
        }
        (_, PlanAnswer::Unknown) => Some(ResultDetails::Unknown { because: result.text() }),
        (_, PlanAnswer::WouldFail) => Some(ResultDetails::WouldFail { fault: result.text() }),
    };
    let reason = if let PlannedResult::Deferred(deferral) = result { Some(deferral.reason.word()) } else { None };
    ResultRecord { answer: result.answer().name(), reason, details }
}

fn provisional_record(Provisional { result, condition }: &Provisional) -> ProvisionalRecord {
    let condition = match condition {
        Condition::Unless(id) => ConditionRecord::Unless(id.to_string()),
        Condition::IfChanged(id) => ConditionRecord::IfChanged(id.to_string()),
    };
    ProvisionalRecord { result: result_record(result), condition }
}

pub(super) fn of<'a>(
    graph: &'a Graph,
    plan: &'a Plan,
    partial: Option<&'a PartSummary>,
    remnants: &'a [RemnantRecord],
    collected_as_of: Option<&'a ExportsAgeRecord>,
) -> PlanRecord<'a> {
    let resource = |number: usize| ResourceRecord {
        resource: graph.vertices()[number].id.to_string(),
        result: result_record(&plan.results[number]),
        provisional: plan.provisional.get(&number).map(provisional_record),
    };
    let counts = plan.counts().into_iter().map(|(answer, count)| (answer.name().replace(' ', "_"), count));
    PlanRecord {
        graph: graph.name(),
        counts: counts.collect(),
        resources: graph.order().into_iter().map(resource).collect(),
        warnings: &plan.warnings,
        remnants,
        partial,
        collected_as_of,
    }
}
