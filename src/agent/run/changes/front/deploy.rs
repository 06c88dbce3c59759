//! The front end of deploys: it saves to the host's deploy state, and asks other members of the mesh.

use std::sync::Arc;

use mgmt_base::failure::Failure;
use mgmt_resources::remnants::administrators::grants::GrantChanges;

use crate::change::checks::{CheckFailure, HealthCheck};
use crate::change::machine::VerificationSample;
use crate::change::notes::Unverified;
use crate::change::verification::ReachOutcome;
use crate::deploy::agent_state::HostDeploys;
use crate::deploy::host::directory::RESTORE_POINT;
use crate::deploy::host::reach::{call_members, closed_mesh_port, probe};
use crate::deploy::host::state::{StateChange, VersionVerification};
use crate::deploy::signed::manifest::{CheckTime, DeployManifest};
use crate::prune::AccessEffects;
use crate::run::changes::executor::{ChangeFront, ChangeTerms};
use crate::run::running_graph::RunningGraph;
use crate::run::site_switch::SiteSwitch;

pub(in crate::run) struct DeployFront {
    running: Arc<RunningGraph>,
    deploys: Arc<HostDeploys>,
    /// What the version does to access. A restarted agent no longer knows.
    pub(in crate::run) access: AccessEffects,
    /// The failure of a health check that cannot fail the version, because the version only revokes access.
    excused_check: Option<String>,
}

impl DeployFront {
    pub(in crate::run) fn new(running: &Arc<RunningGraph>, deploys: &Arc<HostDeploys>, access: AccessEffects) -> Self {
        Self { running: Arc::clone(running), deploys: Arc::clone(deploys), access, excused_check: None }
    }

    pub(in crate::run) fn verification(&self) -> VersionVerification {
        self.deploys.state().verification.expect("the machine asks for this during a verification")
    }

    /// The health checks that a version has for this host.
    pub(in crate::run) fn checks(
        &self,
        manifest: &DeployManifest,
        time: CheckTime,
        is_excused: bool,
    ) -> Vec<HealthCheck> {
        let labels = self.running.options().site.facts.labels;
        let commands = manifest.policy.checks_for(&self.running.hostname, &labels, time).into_iter();
        commands.map(|command| HealthCheck { command, before: time == CheckTime::BeforeChange, is_excused }).collect()
    }
}

impl ChangeFront for DeployFront {
    fn restore_point(&self) -> (&'static str, GrantChanges) {
        (RESTORE_POINT, self.access.grants.clone())
    }

    fn terms(&self) -> ChangeTerms {
        let verification = self.verification();
        let policy = verification.policy(&self.running.hostname);
        let baseline = verification.baseline.resources;
        let checks = self.checks(&verification.manifest, CheckTime::AfterChange, baseline.revocations.is_some());
        ChangeTerms { policy, baseline, checks, removals: verification.manifest.removals.clone() }
    }

    fn complete_sample(&mut self, sample: &mut VerificationSample) {
        sample.login = self.deploys.logins.verdict(self.verification().manifest.hash());
        sample.failure = self.deploys.damage.lock().clone().or(sample.failure.take());
        if let Some(health) = &mut sample.health {
            let excused = &mut health.remainder.unverified.excused;
            *excused = Unverified::from_iter(self.excused_check.iter().chain(&*excused)).names;
        }
    }

    fn record_checks(&mut self, failure: Option<(CheckFailure, bool)>) {
        self.excused_check = failure.filter(|(_, is_excused)| *is_excused).map(|(failure, _)| failure.to_string());
    }

    async fn call_members(&self) -> bool {
        call_members(self.deploys.mesh.node().as_deref(), &self.verification().baseline).await
    }

    async fn probe_reach(&self) -> (ReachOutcome, Option<u16>) {
        let node = self.deploys.mesh.node();
        let verification = self.verification();
        tokio::join!(probe(node.as_deref(), &verification), closed_mesh_port(node.as_deref(), &verification.baseline))
    }

    async fn restore(&mut self) -> Result<(), Failure> {
        self.deploys.restore(&self.running.pauses.in_force()).await
    }

    fn previous_graph(&self) -> (SiteSwitch, bool) {
        let state = self.deploys.state();
        let version = state.runs.as_ref().map(|manifest| (manifest.files, manifest.number));
        (SiteSwitch::Load(version), state.trusts_earlier_commands())
    }

    fn add_remarks(&mut self, remarks: Vec<String>) -> Result<(), Failure> {
        remarks.into_iter().try_for_each(|remark| self.deploys.save(&StateChange::AppendReason(remark)))
    }
}
