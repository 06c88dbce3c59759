//! Carries out the steps of the [`ChangeMachine`](crate::change::machine::ChangeMachine), for every front end.

use std::path::Path;
use std::time::Duration;

use mgmt_base::failure::Failure;
use mgmt_host::safety::restore_point::RestorePoint;
use mgmt_host::system::accounts::Accounts;
use mgmt_resources::remnants::administrators::grants::GrantChanges;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use crate::change::account_changes;
use crate::change::baseline::Baseline;
use crate::change::checks::{CheckFailure, HealthCheck, run_checks};
use crate::change::directory::ChangeDirectory;
use crate::change::machine::{ChangeEvent, FailureDecision, HostStep, VerificationSample};
use crate::change::rescue::Rescue;
use crate::change::verification::{ReachOutcome, VerificationPolicy};
use crate::prune::LedgerFile;
use crate::restored_access::present_host;
use crate::run::running_graph::POLL_INTERVAL;
use crate::run::site_switch::SiteSwitch;

/// The terms on which an open change is verified.
#[derive(Debug, Clone)]
pub(in crate::run) struct ChangeTerms {
    pub(in crate::run) policy: VerificationPolicy,
    pub(in crate::run) baseline: Baseline,
    pub(in crate::run) checks: Vec<HealthCheck>,
    /// The resources whose large removals the operator has confirmed.
    pub(in crate::run) removals: Vec<String>,
}

/// What differs between `mgmt apply --agent`, `--ssh` and deploys.
pub(in crate::run) trait ChangeFront {
    /// The name of the restore point, and the rights that the change grants.
    fn restore_point(&self) -> (&'static str, GrantChanges);
    fn terms(&self) -> ChangeTerms;
    /// Adds the result of the login test, and the failures that only the front end knows.
    fn complete_sample(&mut self, sample: &mut VerificationSample);
    /// Gets the first health check that failed in a round, and whether it is excused.
    fn record_checks(&mut self, failure: Option<(CheckFailure, bool)>);
    /// Restores the host, and whatever the front end has switched. Can be repeated.
    async fn restore(&mut self) -> Result<(), Failure>;
    /// How to get the previous graph, and whether its commands count as already run.
    fn previous_graph(&self) -> (SiteSwitch, bool);
    /// Saves remarks on the rollback.
    fn add_remarks(&mut self, remarks: Vec<String>) -> Result<(), Failure>;

    /// `None` while the operator may still answer.
    fn decision(&mut self) -> Option<FailureDecision> {
        Some(FailureDecision::RollBack)
    }

    /// Whether a witness answers.
    async fn call_members(&self) -> bool {
        true
    }

    /// Which ports the witnesses reach, and the mesh's port if it is now closed.
    async fn probe_reach(&self) -> (ReachOutcome, Option<u16>) {
        (ReachOutcome::Reached, None)
    }
}

/// The graph that a change runs. The defaults are those of a process without an engine.
pub(in crate::run) trait ChangedGraph {
    /// Makes repairs save what they replace. Blocks.
    fn open_restore_point(&self, path: &Path) -> std::io::Result<()> {
        RestorePoint::default().open(path)
    }

    fn close_restore_point(&self) {}

    async fn sample(&mut self, _: &ChangeTerms, _delay: Duration) -> VerificationSample {
        VerificationSample { failure: Some("the apply was interrupted".to_owned()), ..VerificationSample::default() }
    }

    fn retry_failed(&mut self, _: &ChangeTerms) {}

    /// Prepares a round of health checks. Returns whether the change has changed anything.
    fn repeat_observations(&self) -> bool {
        false
    }

    /// Returns whether the agent is about to restart.
    async fn check_program(&self, _: Option<&Rescue>) -> Result<bool, String> {
        Ok(false)
    }

    async fn stop(&self, _restore_point: &Path) {}

    /// Runs the previous graph. Returns remarks.
    async fn load_previous(&self, _: (SiteSwitch, bool), directory: &ChangeDirectory) -> Vec<String> {
        Vec::from_iter(match present_host() {
            Ok(host) => directory.restored_access().settle(&host),
            Err(failure) => Some(format!("revoked access may be back: {failure}")),
        })
    }
}

/// `mgmt apply --ssh` has no engine before and after its run.
pub(in crate::run) struct NoGraph;

impl ChangedGraph for NoGraph {}

/// Executes one change.
pub(in crate::run) struct ChangeExecutor<G> {
    pub(in crate::run) graph: G,
    directory: ChangeDirectory,
    /// `None` unless systemd can run a rescue.
    rescue: Option<Rescue>,
    /// Until when a check that already failed before the change may start to pass.
    excused_until: Option<Instant>,
}

impl<G: ChangedGraph> ChangeExecutor<G> {
    pub(in crate::run) fn new(graph: G, state_directory: &Path, rescue: Option<Rescue>) -> Self {
        Self { graph, directory: ChangeDirectory::new(state_directory), rescue, excused_until: None }
    }

    pub(in crate::run) async fn perform(
        &mut self,
        step: HostStep,
        front: &mut impl ChangeFront,
    ) -> Result<ChangeEvent, Failure> {
        match step {
            HostStep::OpenRestorePoint => block_in_place(|| self.open_restore_point(front))?,
            HostStep::CloseRestorePoint => self.graph.close_restore_point(),
            HostStep::ArmRescue if let Some(rescue) = &self.rescue => rescue.arm().await?,
            HostStep::DisarmRescue if let Some(rescue) = &self.rescue => rescue.disarm().await,
            HostStep::ArmRescue | HostStep::DisarmRescue => {}
            HostStep::Sample(delay) => {
                let mut sample = self.graph.sample(&front.terms(), delay).await;
                front.complete_sample(&mut sample);
                return Ok(ChangeEvent::Sampled(Box::new(sample)));
            }
            HostStep::RetryFailed => self.graph.retry_failed(&front.terms()),
            HostStep::RunChecks => return Ok(ChangeEvent::Checked(self.run_checks(front).await)),
            HostStep::CallMembers => return Ok(ChangeEvent::Called(front.call_members().await)),
            HostStep::ProbeReach => {
                let (ports, closed_mesh_port) = front.probe_reach().await;
                return Ok(ChangeEvent::Probed(ports, closed_mesh_port));
            }
            HostStep::CheckProgram => {
                return Ok(ChangeEvent::ProgramChecked(self.graph.check_program(self.rescue.as_ref()).await));
            }
            HostStep::AwaitDecision => loop {
                match front.decision() {
                    Some(decision) => return Ok(ChangeEvent::Decided(decision)),
                    None => sleep(POLL_INTERVAL).await,
                }
            },
            HostStep::StopRepairs => self.graph.stop(&self.directory.path(front.restore_point().0)).await,
            HostStep::Restore => front.restore().await?,
            HostStep::LoadPreviousVersion => {
                let remarks = self.graph.load_previous(front.previous_graph(), &self.directory).await;
                front.add_remarks(remarks)?;
            }
        }
        Ok(ChangeEvent::Done)
    }

    /// Also saves the ledger and the accounts. Blocks.
    fn open_restore_point(&self, front: &impl ChangeFront) -> Result<(), Failure> {
        let (name, grants) = front.restore_point();
        let path = self.directory.path(name);
        // A killed process may have left the restore point of another change.
        let opened = self.directory.discard(name).and_then(|()| self.graph.open_restore_point(&path));
        opened.map_err(|error| Failure::path("write", &path, &error))?;
        LedgerFile::in_directory(self.directory.host_directory()).save_copy(&path)?;
        account_changes::record(&path, &grants, &Accounts::new())
    }

    async fn run_checks(&mut self, front: &mut impl ChangeFront) -> Result<(), String> {
        let ChangeTerms { policy, baseline, checks, .. } = front.terms();
        let may_be_remedy = self.graph.repeat_observations() && baseline.revocations.is_none();
        let patience = if may_be_remedy { policy.check_patience } else { Duration::ZERO };
        let failure = run_checks(&checks, *self.excused_until.get_or_insert_with(|| Instant::now() + patience)).await;
        let result = match &failure {
            None | Some((_, true)) => Ok(()),
            Some((failure, false)) if policy.has_witnesses => Err(failure.to_string()),
            Some((failure, false)) => Err(failure.with_output()),
        };
        front.record_checks(failure);
        result
    }
}
