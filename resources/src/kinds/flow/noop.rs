//! `noop`: does nothing. It gives edges a common point, and is the shortest example of how to write a kind.

use std::convert::Infallible;
use std::sync::Arc;

use mgmt_engine::resource::{Applied, ApplyContext, CheckContext, CheckResult, Drift, Fault, Resource, ResourceTraits};

use crate::kind::{BuildContext, BuiltResource, KindInfo, ParamProblem, ParamType, Params, ResourceRelations, field};
use crate::traits::{CreatedPaths, Identity, KindTraits, Sharing, Subject};

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "noop",
    traits: KindTraits {
        leaves_remnants: false,
        identity: Identity::Label,
        subject: Subject::Junction,
        paths: CreatedPaths::Nowhere,
        sharing: Sharing::AnyHost,
        private_fields: &["comment"],
        ..KindTraits::RESTORED
    },
    summary: "does nothing; orders groups of resources",
    notes: "\
Changes nothing and is always in the desired state. Use it to order groups of resources: let many resources come
before one noop, and others after it.",
    watches: "Nothing is watched. Ignores notifications, unless `pass` is set.",
    undo: "The resource changes nothing, so there is nothing to undo.",
    example: "\
resources:
  noop:
  - name: all-users-exist
    comment: all users exist from here on
",
    task_examples: "",
    fields: &[
        field("comment", ParamType::Text, "", "A note for readers of the file."),
        field("pass", ParamType::Bool, "false", "Pass a refresh on to the resources that this one notifies."),
    ],
    rare_fields: &[],
    build,
};

#[derive(Debug, PartialEq, Eq)]
struct Noop {
    passes_refresh: bool,
}

/// The drift of a kind that never drifts. It has no values.
#[derive(Debug)]
pub(super) struct NoDrift(pub(super) Infallible);

impl std::fmt::Display for NoDrift {
    fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {}
    }
}

impl Drift for NoDrift {}

impl Resource for Noop {
    type Drift = NoDrift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits { passes_refresh: self.passes_refresh, ..ResourceTraits::DEFAULT }
    }

    async fn check(&self, _: &CheckContext) -> Result<CheckResult<NoDrift>, Fault> {
        Ok(CheckResult::Converged)
    }

    async fn apply(&self, drift: NoDrift, _: &ApplyContext) -> Result<Applied, Fault> {
        match drift.0 {}
    }
}

fn build(params: &mut Params, _: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    // The comment is not part of the resource, so a new comment does not replace it.
    let resource = Arc::new(Noop { passes_refresh: params.bool("pass") == Some(true) });
    Ok(BuiltResource { resource, relations: ResourceRelations::default(), warnings: Vec::new() })
}
