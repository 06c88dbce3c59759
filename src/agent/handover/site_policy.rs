//! The part of a site's `deploy` key that also holds for `mgmt apply --agent` and `--ssh`: health checks, undo commands
//! and the time limit.

use std::path::Path;
use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};
use mgmt_site::deploy_settings::DeploySettings;
use mgmt_site::host_choice::{HostLabels, HostSelector};
use serde::{Deserialize, Serialize};

use super::terms::ApplyTerms;
use crate::change::checks::{HealthCheck, passes_before_change};

/// Without `deploy.limit`, a change that can be rolled back fails if it is still being applied after this time.
const DEFAULT_LIMIT: Duration = Duration::from_secs(30 * 60);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SitePolicy {
    /// Those of this host.
    pub(crate) checks: Vec<HealthCheck>,
    /// Whether the operator turned off checks that the site has.
    pub(crate) has_skipped_checks: bool,
    pub(crate) undo: Vec<String>,
    pub(crate) limit: Duration,
}

impl SitePolicy {
    /// Blocks. Loading the graph reports what else is wrong with the file.
    pub(crate) fn read(graph: &Path, host: &str, labels: &HostLabels) -> Result<Self, Failure> {
        let settings = DeploySettings::of_graph(graph).map_err(|error| Failure::path("read", graph, &error))?;
        if settings.len() > 1 {
            return Err(Failure::new(Exit::Graph, "several files of the graph have the key `deploy`: keep one"));
        }
        let settings = settings.into_iter().next().unwrap_or_default();
        let mut checks = Vec::new();
        for check in settings.checks.into_iter().flatten() {
            let hosts = check.hosts.as_deref().unwrap_or("*").parse::<HostSelector>();
            let hosts = hosts.map_err(|why| Failure::new(Exit::Graph, format!("deploy: checks: hosts: {why}")))?;
            if hosts.matches(host, labels) {
                checks.push(HealthCheck { command: check.cmd, before: check.before, is_excused: false });
            }
        }
        Ok(Self {
            checks,
            has_skipped_checks: false,
            undo: settings.undo.unwrap_or_default(),
            limit: settings.limit.unwrap_or(DEFAULT_LIMIT),
        })
    }

    /// Runs the checks before a change, and excuses those that already fail. `previous` reads the replaced policy.
    pub(crate) async fn prepare_checks(&mut self, terms: &ApplyTerms, previous: impl FnOnce() -> Option<Self>) {
        if !terms.runs_checks {
            self.has_skipped_checks = !std::mem::take(&mut self.checks).is_empty();
        }
        if terms.only_revokes() {
            return self.checks.iter_mut().for_each(|check| check.is_excused = true);
        }
        for check in self.checks.iter_mut().filter(|check| check.before) {
            check.is_excused = !passes_before_change(&check.command).await;
        }
        if !self.checks.iter().any(|check| check.is_excused) {
            return;
        }
        let Some(previous) = previous() else { return };
        // A check that replaces a passing one, for example with another port, cannot be expected to pass beforehand.
        let mut replaces_passing_check = false;
        for replaced in previous.checks.iter().filter(|check| !self.has_check(&check.command)) {
            replaces_passing_check |= passes_before_change(&replaced.command).await;
        }
        if replaces_passing_check {
            let new = self.checks.iter_mut().filter(|check| !previous.has_check(&check.command));
            new.for_each(|check| check.is_excused = false);
        }
    }

    fn has_check(&self, command: &str) -> bool {
        self.checks.iter().any(|check| check.command == command)
    }
}
