//! One host of `mgmt plan --ssh` or `mgmt apply --ssh`, from its plan to its result.

use mgmt_agent::handover::version::{ApplyOutcome, VersionResult};
use mgmt_site::host_choice::HostLabels;

use crate::ssh::SurveyedHost;
use crate::ssh::protocol::{ApplySummary, SitePlan, SiteSender};

pub(super) struct PlannedHost {
    pub(super) host: SurveyedHost,
    pub(super) sender: SiteSender,
    pub(super) plan: SitePlan,
    /// What the run did, before any rollback.
    pub(super) applied: Option<ApplySummary>,
    pub(super) outcome: Option<ApplyOutcome>,
}

impl PlannedHost {
    pub(super) fn name(&self) -> &str {
        &self.host.survey.name
    }

    pub(super) fn is_rolled_back(&self) -> bool {
        self.outcome.as_ref().is_some_and(|outcome| outcome.result == VersionResult::RolledBack)
    }

    /// The run, unless it was rolled back.
    pub(super) fn kept_run(&self) -> Option<&ApplySummary> {
        if self.is_rolled_back() { None } else { self.applied.as_ref() }
    }
}

/// The labels of the list come first, so that `--label` counts more.
pub(super) fn host_options(host: &SurveyedHost, options: &[String]) -> Vec<String> {
    host.labels.iter().map(|(name, value)| format!("--label={name}={value}")).chain(options.iter().cloned()).collect()
}

/// The labels that the graph sees on a host.
pub(super) fn labels_in_run(host: &SurveyedHost, options: &[String]) -> HostLabels {
    let options = host_options(host, options);
    let given = options.iter().filter_map(|option| option.strip_prefix("--label=")?.split_once('='));
    let own = host.survey.enrolled_site().map(|_| host.survey.own_labels.clone()).unwrap_or_default();
    own.into_iter()
        .chain(host.survey.labels.clone())
        .chain(given.map(|(name, value)| (name.into(), value.into())))
        .collect()
}
