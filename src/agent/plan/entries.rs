//! The wording of a plan: one entry for each resource that is not simply OK. Every command that shows a plan prints
//! these entries, also when another host has made the plan.

use std::collections::BTreeSet;

use mgmt_base::plural::{counted, some_of};
use mgmt_base::wording::RecordedDrift;
use mgmt_engine::reason::Reason;
use mgmt_engine::{Graph, Id, Vertex};
use mgmt_resources::remnants::is_removal;
use mgmt_resources::traits::Subject;
use serde::{Deserialize, Serialize};

use super::files::{Disclosure, PlannedFile, diffs_text};
use super::{Condition, Plan, PlanAnswer, PlannedResult, Provisional};
use crate::kinds::subject_of;

/// The kind of news in an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PlanMark {
    Failure,
    Removal,
    Change,
    /// A change that depends on what an unknown resource does.
    ProvisionalChange,
    /// A difference that is reported, and not repaired.
    ReportedOnly,
    /// Also the marks of later releases.
    #[serde(other)]
    Unknown,
}

/// What a plan says about one resource, or about several that are OK so far.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanEntry {
    pub resource: String,
    pub mark: PlanMark,
    /// Such as `would change: content differs`.
    pub text: String,
    /// The unified diff, or the summary of a hidden one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diff: Option<String>,
    /// The lines at the end of the diff that did not fit into the host's answer.
    #[serde(default)]
    pub unsent_lines: usize,
}

impl PlanEntry {
    fn new(resource: String, mark: PlanMark, text: String) -> Self {
        Self { resource, mark, text, diff: None, unsent_lines: 0 }
    }

    pub fn change(resource: String, drift: &str, is_removal: bool) -> Self {
        match is_removal {
            true => Self::new(resource, PlanMark::Removal, format!("would be removed, because {drift}")),
            false => Self::new(resource, PlanMark::Change, RecordedDrift::from(drift).describe_planned()),
        }
    }

    fn unknown(resource: String, reason: &str, is_removal: bool) -> Self {
        let text = match is_removal {
            true => format!("removed from the graph; cannot tell whether it would be pruned, because {reason}"),
            false => format!("unknown, because {reason}"),
        };
        Self::new(resource, PlanMark::Unknown, text)
    }

    pub fn failure(resource: String, fault: &str) -> Self {
        Self::new(resource, PlanMark::Failure, format!("would fail: {fault}"))
    }

    fn of_result(
        vertex: &Vertex,
        result: &PlannedResult,
        disclosure: impl Fn(&PlannedFile) -> Disclosure,
    ) -> Option<Self> {
        let resource = vertex.id.to_string();
        let is_removal = is_removal(&vertex.resource);
        Some(match (result, result.answer()) {
            (PlannedResult::Ok, _) => return None,
            (PlannedResult::WouldChange { drift, noop, files, .. }, _) => {
                let mut entry =
                    Self { diff: diffs_text(files, disclosure), ..Self::change(resource, drift, is_removal) };
                let own_remarks = files.iter().filter(|file| file.member.is_none()).flat_map(PlannedFile::remarks);
                entry.text.extend(own_remarks.map(|remark| format!(" ({remark})")));
                entry.text.push_str(if *noop { " (reported only, because of meta.noop)" } else { "" });
                entry
            }
            (PlannedResult::Deferred(deferral), _) if deferral.reason == Reason::Removals => {
                Self::new(resource, PlanMark::Failure, format!("needs confirmation: {deferral}"))
            }
            (_, PlanAnswer::Ok) => {
                Self::new(resource, PlanMark::Unknown, format!("not checked, because {}", result.text()))
            }
            (_, PlanAnswer::WouldChange) => {
                Self::new(resource, PlanMark::ReportedOnly, format!("reported only: {}", result.text()))
            }
            (_, PlanAnswer::Unknown) => Self::unknown(resource, &result.text(), is_removal),
            (_, PlanAnswer::WouldFail) => Self::failure(resource, &result.text()),
        })
    }

    fn under(self, condition: &Condition) -> Self {
        let text = match condition {
            Condition::Unless(id) => format!("{} ({id} runs first, and may change this result)", self.text),
            Condition::IfChanged(id) => format!("{}, if {id} changes", self.text),
        };
        Self { mark: PlanMark::ProvisionalChange, text, ..self }
    }
}

impl Plan {
    /// The entries in the order of the graph. Resources that are OK unless an earlier one changes them share one entry,
    /// at the end.
    pub fn entries(&self, graph: &Graph, disclosure: impl Fn(&Id, &PlannedFile) -> Disclosure) -> Vec<PlanEntry> {
        let mut entries = Vec::new();
        let mut ok_so_far = Vec::new();
        let mut sources = BTreeSet::new();
        for number in graph.order() {
            let vertex = &graph.vertices()[number];
            let entry = |result| PlanEntry::of_result(vertex, result, |file| disclosure(&vertex.id, file));
            let is_junction = subject_of(&vertex.id) == Subject::Junction;
            match (self.provisional.get(&number), &self.results[number]) {
                // It only passes the order on.
                (None, PlannedResult::Unknown { .. }) if is_junction => {}
                (None, result) => entries.extend(entry(result)),
                (Some(Provisional { result: PlannedResult::Ok, condition: Condition::Unless(source) }), _) => {
                    ok_so_far.push(&vertex.id);
                    sources.insert(source);
                }
                (Some(Provisional { result, condition }), _) => {
                    entries.extend(entry(result).map(|it| it.under(condition)))
                }
            }
        }
        if ok_so_far.iter().any(|id| subject_of(id) != Subject::Junction) {
            let verb = if sources.len() == 1 { "runs" } else { "run" };
            let text = format!("currently ok ({} {verb} first, and may change this result)", some_of(sources));
            let resources = match ok_so_far[..] {
                [only] => only.to_string(),
                _ => counted(ok_so_far.len() as u64, "resource"),
            };
            entries.push(PlanEntry::new(resources, PlanMark::Unknown, text));
        }
        entries
    }
}
