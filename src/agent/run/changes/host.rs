//! The steps of a change that are the same for deploys and for `mgmt apply --agent`.

use std::sync::Arc;
use std::time::Duration;

use mgmt_base::failure::Failure;
use mgmt_base::wording::RecordedDrift;
use mgmt_engine::resource::CheckEffect;
use mgmt_host::safety::restarts::ServiceDrain as _;
use mgmt_host::safety::restore_point::interrupted_units;
use mgmt_resources::kinds::svc::name::exclusive_name;
use mgmt_resources::remnants::administrators::grants::GrantChanges;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use crate::change::account_changes;
use crate::change::machine::VerificationSample;
use crate::deploy::agent_state::graph_choice::SiteSwitch;
use crate::run::control_handler::AgentControlHandler;
use crate::service::selector::ResourceSelector;

const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(20);
const STANDSTILL_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a rollback waits for cancelled work, which may be that of a package tool.
const CANCEL_WAIT: Duration = Duration::from_secs(600);
/// How long a rollback waits for the previous graph.
const PREVIOUS_GRAPH_WAIT: Duration = Duration::from_secs(30);

pub(in crate::run) struct ChangedHost(pub(in crate::run) Arc<AgentControlHandler>);

impl ChangedHost {
    /// Starts saving what repairs replace, and saves the ledger and the accounts. `name` is that of the restore point.
    pub(in crate::run) fn open_restore_point(&self, name: &str, grants: &GrantChanges) -> Result<(), Failure> {
        let AgentControlHandler { deploys, host, pruner, engine, .. } = &*self.0;
        let path = deploys.directory.path(name);
        block_in_place(|| {
            host.safety.restore_point.open(&path).map_err(|error| Failure::path("write", &path, &error))?;
            // The copy must have what the latest repairs created and removed.
            pruner.settle(pruner.has_removals().then(|| engine.snapshot()).as_ref());
            pruner.file.save_copy(&path)?;
            account_changes::record(&path, grants, &host.accounts)
        })
    }

    pub(in crate::run) fn close_restore_point(&self) {
        self.0.host.safety.restore_point.close();
    }

    /// Does nothing unless systemd runs the agent.
    pub(in crate::run) async fn arm_rescue(&self) -> Result<(), Failure> {
        match &self.0.deploys.rescue {
            Some(rescue) => rescue.arm().await,
            None => Ok(()),
        }
    }

    pub(in crate::run) async fn disarm_rescue(&self) {
        // After a failure, the timer removes itself when it finds no open change.
        if let Some(rescue) = &self.0.deploys.rescue
            && let Err(failure) = rescue.disarm().await
        {
            tracing::warn!("cannot remove the rescue timer: {failure}");
        }
    }

    /// Rechecks the resources that only observe, because their own interval may be longer than the soak. The next sample
    /// finds them busy, or has their results.
    pub(in crate::run) fn repeat_observations(&self) {
        let graph = self.0.engine.graph();
        let observes = |number: usize| graph.vertices()[number].resource.traits().check_effect == CheckEffect::Observes;
        self.0.engine.recheck(|id, _| graph.number(id).is_some_and(observes));
    }

    /// Adds to a sample the crashes of the services that mgmt changed at `changed_since` or later. systemd restarts them
    /// by itself, so the engine reports no repair, and may not have noticed yet that they are down.
    pub(in crate::run) async fn add_crashes(
        &self,
        sample: &mut VerificationSample,
        changed_since: Instant,
        ignores: impl Fn(&str) -> bool,
    ) {
        let systemd = &self.0.host.systemd;
        let index = self.0.records.index();
        for (manager, session) in [(systemd.system(), false), (systemd.session(), true)] {
            for crash in manager.take_crashes(changed_since) {
                let object = exclusive_name(&crash.unit, session);
                let resource = index.resources.iter().find(|it| it.object.as_deref() == Some(&object));
                let Some(service) = resource.map(|it| it.id.0.to_string()).filter(|it| !ignores(it)) else { continue };
                if let Some(health) = sample.health.as_mut().filter(|_| crash.is_down) {
                    health.unsettled = Some(format!("{service} crashed, and systemd has not restarted it yet"));
                    // A resource without `state: running` does not report this itself. The next sample asks again if
                    // systemd does not answer.
                    if health.failed.iter().all(|(failed, _)| *failed != service)
                        && let Ok(Some(wait)) = manager.describe_long_restart_delay(&crash.unit).await
                    {
                        health.failed.push((service.clone(), format!("{} has crashed, and {wait}", crash.unit)));
                    }
                }
                if crash.is_new {
                    sample.stopped.push((service, RecordedDrift::ServiceFailed));
                }
            }
        }
    }

    /// Returns whether the agent is about to restart. A binary that is not usable is replaced by the old one.
    pub(in crate::run) async fn check_program(&self) -> Result<bool, String> {
        let deploys = &self.0.deploys;
        let restarts = deploys.switch(SiteSwitch::CheckProgram).await.map_err(|why| {
            match deploys.rescue.as_ref().map(|rescue| block_in_place(|| rescue.restore_program())) {
                Some(Err(failure)) => format!("{why}; {failure}"),
                _ => why,
            }
        })?;
        self.0.refusal().filter(|_| !restarts).map_or(Ok(restarts), Err)
    }

    pub(in crate::run) fn is_all_paused(&self) -> bool {
        self.0.pauses.in_force().iter().any(|pause| pause.target == ResourceSelector::Everything)
    }

    /// Waits until the whole host is no longer paused, and stops the graph. Before that, it drains the services that the
    /// rollback to the restore point `name` will interrupt.
    pub(in crate::run) async fn stop_graph(&self, name: &str) {
        while self.is_all_paused() {
            sleep(STANDSTILL_POLL_INTERVAL).await;
        }
        // The rollback reports a list that cannot be read.
        let units = block_in_place(|| interrupted_units(&self.0.deploys.directory.path(name))).unwrap_or_default();
        let services = units.iter().map(|unit| exclusive_name(&unit.name, unit.session));
        let mut drained = Vec::new();
        for service in services.filter(|service| self.0.drainer.is_announced(service)) {
            drained.push(Arc::clone(&self.0.drainer).drain(service, Duration::MAX).await);
        }
        self.0.host.safety.restarts.request(None);
        drop(self.0.deploys.switch(SiteSwitch::Clear).await);
    }

    pub(in crate::run) async fn wait_for_cancelled_work(&self) {
        self.wait_until_idle(CANCEL_WAIT).await;
    }

    /// Waits for the graph that a rollback loaded, and lets commands run again. Returns a remark on restored access.
    pub(in crate::run) async fn settle_previous_graph(&self) -> Option<String> {
        self.wait_until_idle(PREVIOUS_GRAPH_WAIT).await;
        self.0.host.safety.set_repeats_no_commands(false);
        block_in_place(|| self.0.deploys.directory.restored_access().settle(&self.0.host))
    }

    async fn wait_until_idle(&self, limit: Duration) {
        let deadline = Instant::now() + limit;
        let engine = &self.0.engine;
        while (engine.convergence().0.is_none() || !engine.working().is_empty()) && Instant::now() < deadline {
            sleep(IDLE_POLL_INTERVAL).await;
        }
    }
}
