//! Plans the copy of a site, and presents the plan with the paths that matter to the operator.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use mgmt_agent::change::risks::PlanRisks;
use mgmt_agent::handover::CopyDestination;
use mgmt_agent::plan::{PlanAnswer, PlannedResult};
use mgmt_agent::prune::{Occasion, PruneOptions, RemnantList};
use mgmt_agent::restored_access::rollback_warning;
use mgmt_agent::service::index::StoredId;
use mgmt_base::failure::{Failure, print_message};
use mgmt_base::host_dir::HostDirArgs;
use mgmt_fleet::caller::local_pruning;
use mgmt_fleet::options::SshRunArgs;
use mgmt_fleet::ssh::worker::commands::Applier;
use mgmt_host::system::paths::normalize_path;
use mgmt_resources::kind::DependencyKey;
use mgmt_site::assemble::AssembledGraph;

use super::request::{Handover, invalid_site};
use super::site_review::{SiteReview, review_site};
use crate::cli::args::{GraphSourceArgs, PlanArgs, SiteReplacement};
use crate::cli::graph::plan;
use crate::cli::operate::dialog::asks;
use crate::cli::print::ResultStyle;

/// The plan of a copy, with the paths that the copy has after the handover.
pub(super) struct CopyPlan {
    pub(super) text: String,
    pub(super) record: serde_json::Value,
    pub(super) has_changes: bool,
    pub(super) remnants: RemnantList,
    pub(super) risks: PlanRisks,
    pub(super) corrected: BTreeSet<StoredId>,
    pub(super) site: SiteReview,
}

fn plan_args(handover: &Handover<'_>, destination: &CopyDestination, replacement: SiteReplacement) -> PlanArgs {
    let graph = replacement.copy.join(handover.origin.relative_graph()).display().to_string();
    PlanArgs {
        source: GraphSourceArgs { graph: Some(graph), strict: handover.is_strict, ..GraphSourceArgs::default() },
        host_dir: HostDirArgs {
            hostname: Some(destination.hostname.clone()),
            prefix: handover.host_dir.prefix.clone(),
        },
        no_guards: false,
        no_autoedges: false,
        full_diff: false,
        show_private: false,
        detailed_exitcode: false,
        output: handover.output,
        remote: SshRunArgs::default(),
        replacement: Some(replacement),
    }
}

impl CopyPlan {
    pub(super) fn make(
        handover: &Handover<'_>,
        destination: &CopyDestination,
        style: ResultStyle,
    ) -> Result<Self, Failure> {
        let origin = &handover.origin;
        let replacement = SiteReplacement {
            copy: normalize_path(&destination.copy),
            site: normalize_path(&destination.site),
            running_graph: destination.running_graph.clone(),
            ends_pauses: asks(handover.yes),
        };
        let copy = replacement.copy.display().to_string();
        let site = replacement.site.display().to_string();
        // The author corrects the original, not the copy.
        let at_source = |text: &str| text.replace(&copy, &handover.source_directory().to_string_lossy());
        let pruning = PruneOptions {
            applied_as: Some(replacement.site.join(origin.relative_graph())),
            occasion: if handover.restores.is_some() { Occasion::Rollback } else { Occasion::Other },
            ..local_pruning()
        };
        let inspect = |assembled: &AssembledGraph| {
            print_message(at_source(&assembled.problems.labelled()));
            match paths_beside(Path::new(&copy), assembled, &origin.top).as_slice() {
                [] => Ok(()),
                paths => Err(origin.needs_root(paths)),
            }
        };
        let args = plan_args(handover, destination, replacement);
        let mut plan = plan::make(&args, pruning, Applier::Agent, inspect)?.ok_or_else(invalid_site)?;
        let provisional = plan.plan.provisional.values_mut().map(|it| &mut it.result);
        for result in plan.plan.results.iter_mut().chain(provisional) {
            if let PlannedResult::WouldFail { fault } = result {
                *fault = at_source(fault);
            }
        }
        let review = review_site(handover, destination);
        plan.plan.warnings.extend(review.warnings.iter().cloned());
        if handover.restores.is_some() {
            plan.plan.warnings.extend(rollback_warning(&plan.risks.access.effects.gains()));
        }
        let mut text = Vec::new();
        let summary = plan::print(&mut text, &plan, &args, style).map_err(|error| Failure::output(&error))?;
        let text = String::from_utf8_lossy(&text).replace(&copy, &site);
        Ok(Self {
            text: format!("{text}{summary}\n"),
            record: with_replaced_text(plan.to_json(), &copy, &site),
            has_changes: plan.plan.results.iter().any(|result| result.answer() != PlanAnswer::Ok),
            remnants: plan.remnants,
            risks: plan.risks,
            corrected: plan.corrected,
            site: review,
        })
    }
}

/// The paths that a graph reaches through `..` from its copy, as they are from its original in `top`.
fn paths_beside(copy: &Path, assembled: &AssembledGraph, top: &Path) -> Vec<PathBuf> {
    let Some((scratch, above)) = copy.parent().zip(top.parent()) else { return Vec::new() };
    let wanted = assembled.relations.iter().flat_map(|it| &it.wants).filter_map(|key| match key {
        DependencyKey::Path(path) | DependencyKey::NearestParent(path) => Some(path),
        _ => None,
    });
    let outside = wanted.filter(|path| !path.starts_with(copy)).filter_map(|path| path.strip_prefix(scratch).ok());
    outside.map(|path| above.join(path)).collect::<BTreeSet<_>>().into_iter().collect()
}

fn with_replaced_text(value: serde_json::Value, old: &str, new: &str) -> serde_json::Value {
    use serde_json::Value;
    match value {
        Value::String(text) => text.replace(old, new).into(),
        Value::Array(items) => items.into_iter().map(|item| with_replaced_text(item, old, new)).collect(),
        Value::Object(map) => map.into_iter().map(|(key, item)| (key, with_replaced_text(item, old, new))).collect(),
        other => other,
    }
}
