//! Finds out how a host is doing during a change, and stops and reloads its graph for a rollback.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::plural::some_of;
use mgmt_base::verdict::{Consumer, Grade, HealthFacts, ResourceFacts, VerificationRole, verdict};
use mgmt_engine::Id;
use mgmt_engine::reason::Reason;
use mgmt_engine::report::VertexState;
use mgmt_engine::resource::CheckEffect;
use mgmt_host::safety::restarts::ServiceDrain as _;
use mgmt_host::safety::restore_point::interrupted_units;
use mgmt_host::system::systemd::{JudgedService, RunRules, RunVerdict};
use mgmt_resources::kinds::svc::name::exclusive_name;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use super::executor::{ChangeTerms, ChangedGraph};
use crate::change::baseline::{Baseline, Excuse, is_failing_or_down, is_pending_service, notified_services};
use crate::change::directory::ChangeDirectory;
use crate::change::machine::VerificationSample;
use crate::change::notes::Unverified;
use crate::change::rescue::Rescue;
use crate::change::rules::{HostBefore, Objection, RuleInput, objections};
use crate::change::unloaded_files::{UnloadedFile, unloaded_files};
use crate::change::verification::ResourceHealth;
use crate::run::running_graph::{POLL_INTERVAL, RunningGraph};
use crate::run::site_switch::SiteSwitch;

/// A slow sample lengthens the delay before the next by this factor, up to the maximum.
const SAMPLE_REST_FACTOR: u32 = 10;
const SAMPLE_REST_MAX: Duration = Duration::from_secs(1);
const STANDSTILL_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a rollback waits for cancelled work, which may be that of a package tool.
const CANCEL_WAIT: Duration = Duration::from_secs(600);
/// How long a rollback waits for the previous graph.
const PREVIOUS_GRAPH_WAIT: Duration = Duration::from_secs(30);

/// How much a process knows about the time before its change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::run) enum ChangeStart {
    /// An agent is about to switch its graph.
    Switch,
    /// An agent has restarted during the change, so anything may have changed.
    Restart,
    /// A run begins that ends with the change. It has no earlier graph, and no agent has to survive the change.
    SingleRun,
}

pub(in crate::run) struct ChangeSampler {
    running: Arc<RunningGraph>,
    start: ChangeStart,
    began: Instant,
    /// The resources that the change declares differently.
    pub(in crate::run) redeclared: BTreeSet<Id>,
    /// The resources with a window or a period of which the change replaces only a source file.
    pub(in crate::run) with_new_sources: BTreeSet<Id>,
    /// The excused resources that have been OK since. They are verified like any other.
    cured: BTreeSet<String>,
    /// A settings or binary problem that the agent had before the change.
    program_problem: Option<String>,
    sample_cost: Duration,
}

/// The host at one moment, as verification has to see it.
pub(in crate::run) struct JudgedHost {
    pub(in crate::run) facts: HealthFacts,
    excused: Vec<(String, Excuse)>,
    /// The services that are not excused, each with the name of its resource.
    services: Vec<(String, JudgedService)>,
}

impl ChangeSampler {
    /// Call it before the engine gets the graph of the change.
    pub(in crate::run) fn new(running: &Arc<RunningGraph>, start: ChangeStart) -> Self {
        running.records.change_log.restart();
        Self {
            running: Arc::clone(running),
            start,
            began: Instant::now(),
            redeclared: BTreeSet::new(),
            with_new_sources: BTreeSet::new(),
            cured: BTreeSet::new(),
            program_problem: running.warnings.lock().get("program").cloned().filter(|_| start == ChangeStart::Switch),
            sample_cost: Duration::ZERO,
        }
    }

    fn has_changed(&self) -> bool {
        self.start == ChangeStart::Restart || self.running.records.change_log.read(|log| !log.changed.is_empty())
    }

    /// Sleeps at least this long.
    pub(in crate::run) async fn rest(&self, delay: Duration) {
        sleep(delay.max((self.sample_cost * SAMPLE_REST_FACTOR).min(SAMPLE_REST_MAX))).await;
    }

    /// Whether a resource has yet to be checked or repaired after the switch. An excused service is not waited for.
    pub(in crate::run) fn is_applying(&mut self, terms: &ChangeTerms) -> bool {
        let start = Instant::now();
        self.running.engine.flush();
        let excused = self.excused(&terms.baseline, &self.judge_services(terms), &[]);
        let has_work = self.running.has_work(|it| !(is_pending_service(it) && excused.ignores(&it.name)));
        self.sample_cost = start.elapsed();
        has_work || (self.running.refusal().is_none() && self.has_new_input())
    }

    /// The graph may just have made a file that it reads.
    fn has_new_input(&self) -> bool {
        block_in_place(|| self.running.records.index().inputs.has_arrival())
    }

    /// The changed files that their services have not read. Blocks.
    pub(in crate::run) fn unloaded_files(running: &RunningGraph) -> Vec<UnloadedFile> {
        unloaded_files(&running.records.change_log.changed(), &running.records.index(), &running.host.machine)
    }

    /// Call it right before a change, for its baseline.
    pub(in crate::run) fn host_before(running: &RunningGraph) -> HostBefore {
        let services = followed_services(running, &RunRules::OF_CHECK).map(|(_, service)| service);
        block_in_place(|| HostBefore::read(&Vec::from_iter(services)))
    }

    fn judge_services(&self, ChangeTerms { policy, baseline, .. }: &ChangeTerms) -> Vec<(String, JudgedService)> {
        let rules = RunRules { since: Some(self.began), window: policy.service_soak, crashes_max: policy.failures_max };
        let index = self.running.records.index();
        let mut notable = Vec::new();
        for (object, mut it) in followed_services(&self.running, &rules) {
            // It crashed during the change, while no agent was running.
            if it.was_failing
                && self.start == ChangeStart::Restart
                && !baseline.host.crashing.contains(&it.service.unit)
            {
                it.was_failing = false;
                if let Some(crash) = it.last_crash.take().filter(|_| !it.service.role.is_kept_running) {
                    it.verdict = RunVerdict::Failed(crash);
                }
            }
            it.is_touched |= self.start == ChangeStart::Restart;
            if it.is_touched || it.was_failing || it.verdict != RunVerdict::Up {
                notable.extend(index.owner_of(&object).map(|id| (id.to_string(), it)));
            }
        }
        notable
    }

    /// The baseline as it counts now. A service that had been crashing is excused even if it was running when the change
    /// began. One that the change notifies is not, because the change is then its fix.
    fn excused(&self, saved: &Baseline, services: &[(String, JudgedService)], all: &[ResourceFacts]) -> Baseline {
        let mut baseline = saved.clone();
        baseline.ignored.retain(|name| !self.cured.contains(name));
        let crashing = services.iter().filter(|(_, it)| it.was_failing && !it.service.is_part).map(|(name, _)| name);
        let is_redeclared = |name: &str| Id::parse(name).is_some_and(|id| self.redeclared.contains(&id));
        baseline.ignored.extend(crashing.filter(|name| !is_redeclared(name)).cloned());
        if !baseline.ignored.is_empty() {
            let graph = self.running.engine.graph();
            let log = &self.running.records.change_log;
            let mut fixed = log.read(|log| notified_services(&graph, |id| log.changed.contains_key(id)));
            all.iter().filter(|it| cannot_be_refreshed(it)).for_each(|it| _ = fixed.remove(&it.name));
            baseline.ignored.retain(|name| !fixed.contains(name));
        }
        baseline
    }

    /// Also gives the consent to the removals of the terms.
    pub(in crate::run) fn judge(&mut self, terms: &ChangeTerms) -> JudgedHost {
        let running = Arc::clone(&self.running);
        let index = running.records.index();
        // A resource must not look done before its change is in the log.
        let vertices = running.unsettled_vertices();
        running.engine.flush();
        let mut facts = running.health_of(&vertices);
        let notable: BTreeSet<_> = facts.resources.iter().map(|it| &it.name).collect();
        self.cured.extend(terms.baseline.ignored.iter().filter(|name| !notable.contains(name)).cloned());
        let mut services = self.judge_services(terms);
        let baseline = self.excused(&terms.baseline, &services, &facts.resources);
        services.retain(|(name, it)| !baseline.ignores(name) && !(it.was_failing && it.service.is_part));
        let has_changed = self.has_changed();
        // The exports follow the vertices.
        for (it, vertex) in facts.resources.iter_mut().zip(&vertices) {
            let is_new =
                (!it.is_tried && !baseline.unverified.contains(&it.name) && self.start != ChangeStart::SingleRun)
                    || (it.has_kept_refresh && has_changed)
                    || self.with_new_sources.contains(&vertex.id);
            it.role = if is_new { VerificationRole::New } else { VerificationRole::Known };
            it.makers = index.inputs.makers_for(&vertex.id);
        }
        let mut excused = Vec::new();
        for it in &mut facts.resources {
            let wait = Excuse::of_wait(it, running.host.noop).filter(|_| !terms.policy.is_patient);
            let is_held = (it.state, it.reason) == (VertexState::Held, Some(Reason::Removals));
            if let Some(excuse) = wait.or_else(|| baseline.excuse(it)) {
                it.role = VerificationRole::Ignored;
                excused.push((it.name.clone(), excuse));
            } else if is_held && terms.removals.contains(&it.name) && self.accept_removal(&it.name) {
                it.state = VertexState::Busy;
            } else if it.lasting_state() == VertexState::Contested && !terms.policy.is_patient {
                it.state = VertexState::Failed;
                it.text = Some("something keeps undoing its repair".to_owned());
            }
        }
        JudgedHost { facts, excused, services }
    }

    /// Returns whether the confirmation is stored.
    fn accept_removal(&self, resource: &str) -> bool {
        let Some(guard) = &self.running.host.safety.removals else { return false };
        let result = block_in_place(|| {
            guard.held()?.iter().filter(|held| held.resource == resource).try_for_each(|held| guard.accept(held))
        });
        self.running.pauses.recheck_held();
        result
            .inspect_err(|error| tracing::warn!("cannot accept the removals of {}: {error}", Escaped(resource)))
            .is_ok()
    }

    async fn wait_while(&self, limit: Duration, condition: impl Fn(&RunningGraph) -> bool) {
        let deadline = Instant::now() + limit;
        while condition(&self.running) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Each with the exclusive name of its resource's unit.
fn followed_services(running: &RunningGraph, rules: &RunRules) -> impl Iterator<Item = (String, JudgedService)> {
    let systemd = &running.host.systemd;
    [(systemd.system(), false), (systemd.session(), true)].into_iter().flat_map(|(manager, session)| {
        manager.judge_services(rules).into_iter().map(move |it| (exclusive_name(&it.service.owner, session), it))
    })
}

fn cannot_be_refreshed(resource: &ResourceFacts) -> bool {
    use VertexState::{Blocked, Held, Paused};
    matches!(resource.state, Blocked | Held | Paused)
        || resource.reason == Some(Reason::Noop)
        || !resource.waits_for.is_empty()
}

impl JudgedHost {
    fn into_sample(self, before: &HostBefore, has_changed: bool) -> VerificationSample {
        let Self { facts, excused, services } = self;
        let mut failure =
            verdict(&facts, Consumer::Verification).conditions_with(Grade::Critical).next().map(ToString::to_string);
        let Some(mut health) = ResourceHealth::judge(&facts, has_changed) else {
            return VerificationSample { failure, ..VerificationSample::default() };
        };
        for objection in block_in_place(|| objections(&RuleInput { before, health: &health, services: &services })) {
            match objection {
                Objection::Soaks(left) => health.service_soak_left = health.service_soak_left.max(left),
                Objection::Waits(what) => health.unsettled = Some(what),
                Objection::Fails(why) => _ = failure.get_or_insert(why),
            }
        }
        let with = |wanted: Excuse| excused.iter().filter(move |(_, excuse)| *excuse == wanted).map(|(name, _)| name);
        let unrelated = Vec::from_iter(with(Excuse::UnrelatedToRevocation).map(|name| format!("{name} is failing")));
        let remainder = &mut health.remainder;
        remainder.unverified.already_failing = Unverified::from_iter(with(Excuse::AlreadyFailing)).names;
        remainder.unverified.excused = Unverified::from_iter(&unrelated).names;
        let causes = excused.iter().filter_map(|(name, excuse)| Some(format!("{name} ({})", excuse.words()?)));
        remainder.with_causes.splice(..0, causes);
        VerificationSample { failure, health: Some(health), ..VerificationSample::default() }
    }
}

impl ChangedGraph for ChangeSampler {
    fn open_restore_point(&self, path: &Path) -> std::io::Result<()> {
        let RunningGraph { host, pruner, engine, .. } = &*self.running;
        host.safety.restore_point.open(path)?;
        // The copy of the ledger must have what the latest repairs created and removed.
        pruner.settle(pruner.has_removals().then(|| engine.snapshot()).as_ref());
        Ok(())
    }

    fn close_restore_point(&self) {
        self.running.host.safety.restore_point.close();
    }

    async fn sample(&mut self, terms: &ChangeTerms, delay: Duration) -> VerificationSample {
        if !delay.is_zero() {
            self.rest(delay).await;
        }
        let start = Instant::now();
        let mut sample = self.judge(terms).into_sample(&terms.baseline.host, self.has_changed());
        sample.health.take_if(|_| terms.policy.is_patient && self.running.total_pause().is_some());
        if let Some(health) = sample.health.as_mut().filter(|health| health.unsettled.is_none()) {
            health.unsettled = self.has_new_input().then(|| "a new file is being read".to_owned());
        }
        self.sample_cost = start.elapsed();
        sample
    }

    fn retry_failed(&mut self, terms: &ChangeTerms) {
        let facts = self.judge(terms).facts;
        let failed: BTreeSet<_> =
            verdict(&facts, Consumer::Verification).resources_with(Grade::Critical).map(|it| &it.name).collect();
        self.running.engine.recheck(|id, _| failed.contains(&id.to_string()));
    }

    /// Rechecks the resources that only observe, because their own interval may be longer than the soak. The next sample
    /// finds them busy, or has their results.
    fn repeat_observations(&self) -> bool {
        let graph = self.running.engine.graph();
        let observes = |number: usize| graph.vertices()[number].resource.traits().check_effect == CheckEffect::Observes;
        self.running.engine.recheck(|id, _| graph.number(id).is_some_and(observes));
        self.has_changed()
    }

    /// A binary that is not usable is replaced by the old one.
    async fn check_program(&self, rescue: Option<&Rescue>) -> Result<bool, String> {
        if self.start == ChangeStart::SingleRun {
            return Ok(false);
        }
        match self.running.switch(SiteSwitch::CheckProgram).await.map_err(|failure| failure.to_string()) {
            Ok(restarts) => self.running.refusal().filter(|_| !restarts).map_or(Ok(restarts), Err),
            Err(why) if Some(&why) == self.program_problem.as_ref() => Ok(false),
            Err(why) => match rescue {
                Some(Rescue::Agent(service)) if let Err(failure) = block_in_place(|| service.restore_program()) => {
                    Err(format!("{why}; {failure}"))
                }
                _ => Err(why),
            },
        }
    }

    /// Waits until the whole host is no longer paused. Before it stops the graph, it drains the services that the
    /// rollback will interrupt.
    async fn stop(&self, restore_point: &Path) {
        let running = &self.running;
        while running.total_pause().is_some() {
            sleep(STANDSTILL_POLL_INTERVAL).await;
        }
        // The rollback reports a list that cannot be read.
        let units = block_in_place(|| interrupted_units(restore_point)).unwrap_or_default();
        let services = units.iter().map(|unit| exclusive_name(&unit.name, unit.session));
        let mut drained = Vec::new();
        for service in services.filter(|service| running.drainer.is_announced(service)) {
            drained.push(Arc::clone(&running.drainer).drain(service, Duration::MAX).await);
        }
        running.host.safety.restarts.request(None);
        drop(running.switch(SiteSwitch::Clear).await);
        drop(drained);
        self.wait_while(CANCEL_WAIT, |it| it.engine.convergence().0.is_none() || !it.engine.working().is_empty()).await;
    }

    async fn load_previous(
        &self,
        (load, trusts_commands): (SiteSwitch, bool),
        directory: &ChangeDirectory,
    ) -> Vec<String> {
        let running = &self.running;
        running.host.safety.set_repeats_no_commands(trusts_commands);
        let mut remarks = Vec::new();
        // The change may have replaced the settings, which stop all repairs while they are wrong.
        for switch in [load, SiteSwitch::CheckProgram] {
            let problem = running.switch(switch).await.err().map(|failure| failure.to_string());
            let problem = problem.filter(|why| Some(why) != self.program_problem.as_ref());
            remarks.extend(problem.map(|why| format!("not restored: {why}")));
        }
        self.wait_while(PREVIOUS_GRAPH_WAIT, |running| running.has_work(|_| true)).await;
        running.host.safety.set_repeats_no_commands(false);
        remarks.extend(block_in_place(|| directory.restored_access().settle(&running.host)));
        let failing = some_of(running.health().resources.into_iter().filter(is_failing_or_down).map(|it| it.name));
        remarks.extend(
            (!failing.is_empty()).then(|| format!("still failing after the rollback: {failing}. See `mgmt status`")),
        );
        remarks
    }
}
