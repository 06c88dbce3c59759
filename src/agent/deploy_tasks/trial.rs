//! Tries a version on this host, and goes back if it is not good.

use std::collections::BTreeSet;
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::Failure;
use mgmt_base::time::unix_ms;
use mgmt_engine::graph::diff::{VertexDiff, diff_graphs};
use mgmt_engine::report::VertexState;
use mgmt_mesh::node::Node;
use mgmt_resources::system::tools::Tool;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use crate::deploy::agent_state::graph_choice::SiteSwitch;
use crate::deploy::agent_state::locked;
use crate::deploy::host::choice::SiteOffer;
use crate::deploy::host::probation::{Probation, ProbationStep, ResourceHealth};
use crate::deploy::host::reach::{find_witnesses, probe};
use crate::deploy::host::state::{TrialBaseline, VersionTrial};
use crate::deploy::records::{HostStage, OfferReport, SiteRecords};
use crate::deploy::signed::manifest::DeployManifest;
use crate::deploy::signed::text::Signed;
use crate::service::selector::ResourceSelector;

use super::follower::SiteFollower;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// After a report has failed, the trial continues this long without one.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);
/// How long going back waits for cancelled work, which may be that of a package tool, and then for the old graph.
const CANCEL_WAIT: Duration = Duration::from_secs(600);
const OLD_GRAPH_WAIT: Duration = Duration::from_secs(30);

async fn run_checks(checks: &[String]) -> Result<(), String> {
    for check in checks {
        let output = Tool::new("sh").args(["-c", check]).within(CHECK_TIMEOUT).run().await;
        // All members can read the reason, so the output goes only to the log of this host.
        match output {
            Ok(output) if output.status.success() => {}
            Ok(output) => {
                tracing::warn!("deploy: the check `{}` fails: {}", Escaped(check), Escaped(&output.last_lines()));
                return Err(format!("the check `{check}` fails ({})", output.status));
            }
            Err(fault) => return Err(format!("the check `{check}` fails: {fault}")),
        }
    }
    Ok(())
}

impl SiteFollower {
    fn note(&self, text: String) {
        tracing::info!("deploy: {}", Escaped(&text));
        self.control.records.note("deploy", text);
    }

    /// Makes the first change, after everything that going back needs is on disk. `false`: the permit has changed.
    pub(super) async fn begin_trial(
        &self,
        node: &Node,
        manifest: &Signed<DeployManifest>,
        report: &OfferReport,
        offer: &SiteOffer,
    ) -> Result<bool, String> {
        let (control, deploys, host) = (&self.control, &self.control.deploys, node.host.name.as_str());
        run_checks(&manifest.policy.checks)
            .await
            .map_err(|why| format!("{why} already: repair that, or deploy with --no-checks"))?;
        let witnesses = find_witnesses(node, &manifest.policy.reach).await;
        let conditions = node.store.read(|keyspace| {
            let records = SiteRecords { keyspace, site: manifest.site };
            (SiteOffer::read(records, host) == *offer)
                .then(|| vec![records.unchanged("turn"), records.unchanged(&format!("go/{host}"))])
        });
        let Some(conditions) = conditions else { return Ok(false) };
        *locked(&deploys.offer) = Some(OfferReport { stage: HostStage::Takes, ..report.clone() });
        let is_claimed = self.report(node, manifest.site, conditions).await;
        *locked(&deploys.offer) = None;
        if !is_claimed {
            return Ok(false);
        }
        let unwell = control
            .engine
            .snapshot()
            .vertices
            .into_iter()
            .filter(|vertex| !vertex.state.is_right() && vertex.state != VertexState::Busy);
        let baseline = TrialBaseline { ignored: unwell.map(|vertex| vertex.id.to_string()).collect(), witnesses };
        let (before, old_graph) = (deploys.directory.path("before"), control.engine.graph());
        let prepare = async {
            deploys.update(|state| state.way_back = None)?;
            block_in_place(|| {
                deploys.directory.discard("before").and_then(|()| control.host.safety.restore_point.open(&before))
            })
            .map_err(|error| Failure::path("write", &before, &error))?;
            if let Some(rescue) = deploys.rescue.as_ref().filter(|_| report.changes > 0) {
                rescue.arm().await?;
            }
            deploys.update(|state| state.begin(manifest.clone(), report.clone(), baseline, unix_ms()))
        };
        prepare.await.inspect_err(|_| control.host.safety.restore_point.close()).map_err(|failure| failure.message)?;
        let by = deploys
            .state()
            .trust
            .map(|trust| trust.list().signers(manifest, crate::deploy::signed::keys::KeyRight::Deploy).join(" and "));
        let by = by.filter(|by| !by.is_empty()).map_or(String::new(), |by| format!(" by {by}"));
        self.note(
            format!("takes version {}{by}: {}", manifest.number, manifest.message).trim_end_matches(": ").to_owned(),
        );
        *locked(&self.changes_before) = Some(control.counters.changes());
        let loaded = deploys.switch(SiteSwitch::Load(Some((manifest.files, manifest.number)))).await;
        let graph = control.engine.graph();
        let changed = graph
            .vertices()
            .iter()
            .zip(diff_graphs(&old_graph, &graph).vertices)
            .filter(|(_, diff)| !matches!(diff, VertexDiff::Kept(_)));
        let changed: BTreeSet<_> = changed.map(|(vertex, _)| vertex.id.to_string()).collect();
        deploys.update_or_log(|state| {
            state.trial.iter_mut().for_each(|trial| trial.baseline.ignored.retain(|id| !changed.contains(id)));
            if let Err(why) = &loaded {
                state.turn_back(why, unix_ms());
            }
        });
        Ok(true)
    }

    /// Sees a trial through to its end, if there is one.
    pub(super) async fn finish_trial(&self) {
        let deploys = &self.control.deploys;
        let Some(trial) = deploys.state().trial else { return };
        *locked(&deploys.offer) = None;
        let verdict = if trial.returns { None } else { Some(self.watch(&trial).await) };
        match verdict {
            Some(Ok(())) => {
                self.control.host.safety.restore_point.close();
                deploys.update_or_log(|state| state.confirm());
                self.note(format!("version {} is good", trial.manifest.number));
            }
            verdict => {
                deploys.update_or_log(|state| {
                    verdict
                        .iter()
                        .filter_map(|verdict| verdict.as_ref().err())
                        .for_each(|why| state.turn_back(why, unix_ms()))
                });
                self.go_back(&trial).await;
            }
        }
        if let Some(rescue) = &deploys.rescue
            && let Err(failure) = rescue.disarm().await
        {
            tracing::warn!("deploy: {}", failure.message);
        }
    }

    async fn watch(&self, trial: &VersionTrial) -> Result<(), String> {
        let (control, deploys, manifest) = (&self.control, &self.control.deploys, &trial.manifest);
        let (mut probation, mut events) = (Probation::new(&manifest.policy), control.events.follow(0).1);
        let (mut start, mut report_at, changes_before) =
            (Instant::now(), Instant::now(), locked(&self.changes_before).take());
        loop {
            let (node, round_start) = (deploys.mesh.node(), Instant::now());
            if let Some((node, site)) = node.as_ref().zip(deploys.obedience()).filter(|_| round_start >= report_at) {
                if let Some(by) =
                    deploys.read_offer(node, &site).ok().and_then(|offer| offer.taken_back_by(&deploys.state()))
                {
                    return Err(format!("taken back by {by}"));
                }
                report_at = if self.report(node, site.id, Vec::new()).await {
                    round_start
                } else {
                    Instant::now() + REPORT_INTERVAL
                };
            }
            locked(&deploys.damage).clone().or_else(|| control.refusal()).map_or(Ok(()), Err)?;
            let Some(health) = self.health(trial, changes_before) else {
                // The time of an operator's pause does not count.
                sleep(5 * SAMPLE_INTERVAL).await;
                start += round_start.elapsed();
                continue;
            };
            while let Ok(event) = events.try_recv() {
                let has_stopped = event.resource.starts_with("svc[")
                    && event.cause.as_deref() == Some("drift")
                    && event.event == "changed";
                if has_stopped && !trial.baseline.ignored.contains(&event.resource) {
                    probation.record_failure(
                        &event.resource,
                        &format!("it had to be repaired again and again: {}", event.drift.unwrap_or_default()),
                    );
                }
            }
            let now = start.elapsed();
            match probation.next(&health, now) {
                ProbationStep::Wait => {
                    sleep(SAMPLE_INTERVAL.max(round_start.elapsed() * 10).min(10 * SAMPLE_INTERVAL)).await
                }
                ProbationStep::Retry => control.engine.recheck(|id, state| {
                    matches!(state, VertexState::Failed | VertexState::Held)
                        && !trial.baseline.ignored.contains(&id.to_string())
                }),
                ProbationStep::RunChecks => probation.record_checks(now, run_checks(&manifest.policy.checks).await),
                ProbationStep::ProbeReach => {
                    probation.record_reach(now, probe(node.as_deref(), &trial.baseline.witnesses).await)
                }
                ProbationStep::GoBack(why) => return Err(why),
                // With a new program or new settings, the trial continues after the restart.
                ProbationStep::Good if self.check_program().await? => sleep(10 * SAMPLE_INTERVAL).await,
                ProbationStep::Good => return control.refusal().map_or(Ok(()), Err),
            }
            if probation.is_settled() {
                deploys.update_or_log(|state| state.set_stage(HostStage::Watched, ""));
            }
        }
    }

    /// Returns whether the service is about to start again. A program that is not usable is replaced by the old one.
    async fn check_program(&self) -> Result<bool, String> {
        let deploys = &self.control.deploys;
        deploys.switch(SiteSwitch::CheckProgram).await.map_err(|why| {
            match deploys.rescue.as_ref().map(|rescue| block_in_place(|| rescue.restore_program())) {
                Some(Err(failure)) => format!("{why}; {}", failure.message),
                _ => why,
            }
        })
    }

    /// `None` while a pause keeps the version from being applied.
    fn health(&self, trial: &VersionTrial, changes_before: Option<u64>) -> Option<ResourceHealth> {
        let (control, exchange) = (&self.control, self.control.exchange_report.graph_exchange());
        let mut health = ResourceHealth {
            has_changed: changes_before != Some(control.counters.changes()),
            ..ResourceHealth::default()
        };
        let mut vertices = control.engine.snapshot().vertices;
        vertices.retain(|vertex| !vertex.state.is_right() && !trial.baseline.ignored.contains(&vertex.id.to_string()));
        vertices.sort_by_key(|vertex| vertex.state);
        for vertex in vertices {
            let (id, word) = (vertex.id.to_string(), vertex.state.word());
            match vertex.state {
                VertexState::Paused if vertex.deferred_drift.is_some() || vertex.deferred_refresh => return None,
                VertexState::Held if trial.manifest.removals.contains(&id) && self.accept_removal(&id) => {
                    health.unsettled = Some(format!("{id} is held"))
                }
                VertexState::Failed | VertexState::Held => {
                    health.failed.push((id, vertex.fault.unwrap_or_else(|| word.to_owned())))
                }
                VertexState::Blocked => health
                    .failed
                    .push((id, format!("it is blocked by {}", mgmt_base::plural::some_of(&vertex.waits_for)))),
                // Values of other hosts may come only with later waves.
                VertexState::Waiting if vertex.waiting_for.is_none() || exchange.waiting.contains_key(&vertex.id) => {}
                VertexState::Waiting | VertexState::Busy | VertexState::Retrying | VertexState::Contested => {
                    health.unsettled = Some(format!("{id} is {word}"))
                }
                VertexState::Paused | VertexState::WouldChange | VertexState::Clean | VertexState::Changed => {}
            }
        }
        (!self.is_all_paused()).then_some(health)
    }

    fn is_all_paused(&self) -> bool {
        self.control.pauses.state().in_force.iter().any(|pause| pause.target == ResourceSelector::Everything)
    }

    /// Returns whether the consent is stored.
    fn accept_removal(&self, resource: &str) -> bool {
        let Some(guard) = &self.control.host.safety.removals else { return false };
        let result = block_in_place(|| {
            guard.held()?.iter().filter(|held| held.resource == resource).try_for_each(|held| guard.accept(held))
        });
        self.control.pauses.recheck_held();
        result
            .inspect_err(|error| tracing::warn!("deploy: cannot accept the removals of {}: {error}", Escaped(resource)))
            .is_ok()
    }

    async fn go_back(&self, trial: &VersionTrial) {
        let (control, deploys, safety) = (&self.control, &self.control.deploys, &self.control.host.safety);
        let why = deploys.state().tried.map(|offer| offer.why).unwrap_or_default();
        tracing::error!("deploy: going back from version {} {}", trial.manifest.number, Escaped(&why));
        while self.is_all_paused() {
            sleep(10 * SAMPLE_INTERVAL).await;
        }
        drop(deploys.switch(SiteSwitch::Clear).await);
        if let Some(node) = deploys.mesh.node() {
            self.report(&node, trial.manifest.site, Vec::new()).await;
        }
        self.wait_until_idle(CANCEL_WAIT).await;
        safety.restore_point.close();
        deploys.restore(&safety.paused_paths()).await;
        safety.set_repeats_no_commands(true);
        let old = deploys.state().runs.map(|manifest| (manifest.files, manifest.number));
        // The version may have changed the settings, which stop all repairs while they are wrong.
        for switch in [SiteSwitch::Load(old), SiteSwitch::CheckProgram] {
            if let Err(problem) = deploys.switch(switch).await {
                deploys.update_or_log(|state| state.note_unrestored(&problem));
            }
        }
        self.wait_until_idle(OLD_GRAPH_WAIT).await;
        safety.set_repeats_no_commands(false);
        deploys.update_or_log(|state| state.finish_return());
        let text = format!("went back from version {} {why}", trial.manifest.number);
        control.records.note_refusal("deploy", &text);
        tracing::info!("deploy: version {} is refused from now on", trial.manifest.number);
    }

    async fn wait_until_idle(&self, limit: Duration) {
        let (deadline, engine) = (Instant::now() + limit, &self.control.engine);
        while (engine.convergence().0.is_none() || !engine.working().is_empty()) && Instant::now() < deadline {
            sleep(SAMPLE_INTERVAL / 5).await;
        }
    }
}
