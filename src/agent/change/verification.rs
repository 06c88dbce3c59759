//! Decides whether a version passes verification or is rolled back. Pure: times count from the start of the
//! verification.

mod ports;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mgmt_base::time::rough_duration;
use mgmt_base::verdict::{Consumer, Grade, HealthFacts, ResourceFacts, verdict};
use mgmt_base::wording::state_label;
use mgmt_mesh::messages::printable;

use super::notes::{Unverified, VerificationWait};

use ports::PortProbes;
pub use ports::{RATE_LIMIT_WINDOW, ReachOutcome};

/// In a deploy, verification fails when one resource has failed this many times.
const DEPLOY_FAILURES_MAX: u32 = 3;
/// The delay before a failed resource or test is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The delay between two tests that pass.
const TEST_INTERVAL: Duration = Duration::from_secs(15);
/// How long the health checks may keep failing, for example while an application starts.
pub const CHECK_PATIENCE: Duration = Duration::from_secs(30);
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The rules of one verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VerificationPolicy {
    /// How long the host must stay healthy after a change.
    pub soak: Duration,
    /// How long each service must run after the change has touched it.
    pub service_soak: Duration,
    /// Verification fails if it has not passed after this time.
    pub limit: Duration,
    /// Verification fails when one resource has failed, or one service has crashed, this many times.
    pub failures_max: u32,
    /// Whether to wait for the operator, until the limit: for the end of a pause or of a contest, a confirmation or a
    /// mount. Otherwise, a contested resource fails, and the others stay unverified.
    pub is_patient: bool,
    /// See [`CHECK_PATIENCE`].
    pub check_patience: Duration,
    /// Whether other members of a mesh must still reach the host. They can all read why verification failed.
    pub has_witnesses: bool,
    /// The mesh's UDP port, if a witness reached it before the change.
    pub mesh_port: Option<u16>,
}

impl VerificationPolicy {
    pub const fn for_deploy(soak: Duration, limit: Duration, mesh_port: Option<u16>) -> Self {
        Self {
            soak,
            service_soak: soak,
            limit,
            failures_max: DEPLOY_FAILURES_MAX,
            is_patient: true,
            check_patience: CHECK_PATIENCE,
            has_witnesses: true,
            mesh_port,
        }
    }

    /// For `mgmt apply --agent` and `--ssh`.
    pub const fn for_apply(soak: Duration, service_soak: Duration, limit: Duration, check_patience: Duration) -> Self {
        Self {
            soak,
            service_soak,
            limit,
            failures_max: 1,
            is_patient: false,
            check_patience,
            has_witnesses: false,
            mesh_port: None,
        }
    }
}

/// The health of the resources that verification considers, at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResourceHealth {
    /// The failed resources and their faults, root causes first.
    pub failed: Vec<(String, String)>,
    /// A resource that is still running or waiting.
    pub unsettled: Option<String>,
    /// How much longer a service has to run.
    pub service_soak_left: Duration,
    /// Whether any resource changed since the verification began.
    pub has_changed: bool,
    /// What would remain unverified if the verification ended now.
    pub remainder: VerificationRemainder,
}

/// The resources that are not OK, but are no reason to roll back.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VerificationRemainder {
    /// The host counts as verified although these resources have not run.
    pub unverified: Unverified,
    /// The host counts as verified only after these resources have received their secrets and files, and are OK.
    pub lacking: BTreeSet<String>,
    /// All of them, each with its cause.
    pub with_causes: Vec<String>,
}

impl ResourceHealth {
    /// `None` while a pause keeps the version from being applied.
    pub fn judge(facts: &HealthFacts, has_changed: bool) -> Option<Self> {
        let verdict = verdict(facts, Consumer::Verification);
        let names = |grade| verdict.resources_with(grade).map(|resource| &resource.name);
        let failed = verdict.resources_with(Grade::Critical).map(|it| (it.name.clone(), it.description().to_owned()));
        let describe = |it: &ResourceFacts| {
            let text = it.text.as_ref().map(|text| format!(": {text}")).unwrap_or_default();
            format!("{} is {}{text}", it.name, it.state.word())
        };
        let waiting = verdict.resources_with(Grade::Unverified).chain(verdict.resources_with(Grade::Unmet));
        names(Grade::Suspends).next().is_none().then(|| Self {
            failed: failed.collect(),
            unsettled: verdict.resources_with(Grade::Waits).next().map(describe),
            service_soak_left: Duration::ZERO,
            has_changed,
            remainder: VerificationRemainder {
                with_causes: waiting.map(|it| format!("{} ({})", it.name, state_label(it.state.word()))).collect(),
                unverified: names(Grade::Unverified).collect(),
                lacking: names(Grade::Unmet).cloned().collect(),
            },
        })
    }
}

/// What to do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VerificationStep {
    /// Sample the resources again in a moment.
    Wait,
    /// Retry the failed resources.
    Retry,
    RunChecks,
    /// Find out whether a member answers.
    CallMembers,
    /// Ask other hosts to connect.
    ProbeReach,
    /// The version passed verification.
    Pass,
    /// Roll back, for this reason.
    RollBack(String),
}

#[derive(Debug, Default)]
struct RepeatedTest {
    last_start: Option<Duration>,
    /// The start of the first failure in a row, and the last reason.
    failing: Option<(Duration, String)>,
}

impl RepeatedTest {
    fn record(&mut self, start: Duration, failure: Option<String>) {
        let since = self.failing.take().map_or(start, |(since, _)| since);
        (self.last_start, self.failing) = (Some(start), failure.map(|why| (since, why)));
    }

    /// A test is due once after `moment`, and regularly.
    fn is_due(&self, moment: Option<Duration>, now: Duration) -> bool {
        let (last, delay) =
            (self.last_start.unwrap_or_default(), if self.failing.is_some() { RETRY_DELAY } else { TEST_INTERVAL });
        now >= last + delay || (moment.is_some() && self.last_start < moment)
    }
}

/// The verification of one version on one host.
#[derive(Debug)]
pub struct Verification {
    policy: VerificationPolicy,
    /// Since when all resources have been OK, apart from brief repairs.
    settled_since: Option<Duration>,
    /// When the last service will have run for long enough.
    services_until: Duration,
    failures: BTreeMap<String, u32>,
    retried_at: Option<Duration>,
    verdict: Option<String>,
    checks: RepeatedTest,
    ports: PortProbes,
    silence: RepeatedTest,
}

impl Verification {
    /// `starts` is how often the agent has already started during this verification.
    pub fn new(policy: VerificationPolicy, starts: u32) -> Self {
        Self {
            policy,
            settled_since: None,
            services_until: Duration::ZERO,
            failures: BTreeMap::new(),
            retried_at: None,
            verdict: None,
            checks: RepeatedTest::default(),
            ports: if starts == 0 { PortProbes::default() } else { PortProbes::after_restart() },
            silence: RepeatedTest::default(),
        }
    }

    /// Whether the version is applied, and the soak is running.
    pub const fn is_settled(&self) -> bool {
        self.settled_since.is_some()
    }

    /// Records the result of the checks.
    pub fn record_checks(&mut self, start: Duration, result: Result<(), String>) {
        self.checks.record(start, result.err());
    }

    /// Records whether other hosts could connect.
    pub fn record_reach(&mut self, start: Duration, outcome: ReachOutcome) {
        self.record_members(start, outcome != ReachOutcome::Silent);
        self.ports.record(start, outcome);
    }

    /// Records whether a member has answered.
    pub fn record_members(&mut self, start: Duration, has_answer: bool) {
        self.silence.record(start, (!has_answer).then(|| "no mesh member is responding".to_owned()));
    }

    /// The soak starts again.
    fn record_failure(&mut self, resource: &str, fault: &str) {
        self.settled_since = None;
        let count = self.failures.entry(resource.to_owned()).or_default();
        *count += 1;
        if *count >= self.policy.failures_max {
            self.verdict.get_or_insert_with(|| format!("{resource}: {fault}"));
        }
    }

    /// Decides the next step from a sample of the resources' health.
    pub fn next(&mut self, health: &ResourceHealth, now: Duration) -> VerificationStep {
        let retries = !health.failed.is_empty() && self.retried_at.is_none_or(|last| now >= last + RETRY_DELAY);
        if retries {
            self.retried_at = Some(now);
            health.failed.iter().for_each(|(resource, fault)| self.record_failure(resource, fault));
        }
        let is_all_ok = health.failed.is_empty() && health.unsettled.is_none();
        if is_all_ok {
            self.settled_since.get_or_insert(now);
        }
        if !health.service_soak_left.is_zero() {
            self.services_until = now + health.service_soak_left;
        }
        // If the version changed nothing, the host skips the soak.
        let soak = if health.has_changed { self.policy.soak } else { Duration::ZERO };
        let soak_end = self.settled_since.map(|since| self.services_until.max(since + soak));
        let has_soaked = soak_end.is_some_and(|end| now >= end);
        let milestone = if has_soaked { soak_end } else { self.settled_since };
        let problem = self.problem();
        let has_witnesses = self.policy.has_witnesses;
        let has_ports = !has_witnesses || soak_end.is_some_and(|end| self.ports.pass(end));
        match self.verdict.clone().or_else(|| self.failed_test(now)) {
            Some(why) => VerificationStep::RollBack(why),
            None if retries => VerificationStep::Retry,
            None if now > self.policy.limit => {
                let cause = problem.or(health.unsettled.as_ref());
                let limit = rough_duration(self.policy.limit.as_secs() * 1000);
                VerificationStep::RollBack(format!(
                    "the host did not become healthy within {limit}{}",
                    cause.map_or(String::new(), |cause| format!(": {cause}"))
                ))
            }
            // If both tests are due, run the one that started less recently, so that neither can starve the other.
            None if has_witnesses
                && self.silence.is_due(milestone, now)
                && (self.silence.last_start <= self.checks.last_start || !self.checks.is_due(milestone, now)) =>
            {
                VerificationStep::CallMembers
            }
            None if self.checks.is_due(milestone, now) => VerificationStep::RunChecks,
            None if has_witnesses && self.ports.is_due(soak_end, now) && self.silence.failing.is_none() => {
                VerificationStep::ProbeReach
            }
            None if has_soaked && is_all_ok && has_ports && problem.is_none() => VerificationStep::Pass,
            None => VerificationStep::Wait,
        }
    }

    fn problem(&self) -> Option<&String> {
        let [checks, silence] = [&self.checks, &self.silence].map(|test| test.failing.as_ref().map(|(.., why)| why));
        checks.or(self.ports.loss()).or(silence)
    }

    /// What the version still needs to pass.
    pub fn awaited(&self, health: &ResourceHealth) -> VerificationWait {
        let text = if let Some((resource, _)) = health.failed.first() {
            format!("a retry: {resource} failed")
        } else if let Some(problem) = self.problem() {
            format!("a retry: {problem}")
        } else if let Some(resource) = &health.unsettled {
            format!("its resources: {resource}")
        } else {
            return VerificationWait::Soak(format!(
                " of {}",
                rough_duration(self.policy.service_soak.as_secs() * 1000)
            ));
        };
        VerificationWait::Other(printable(&text))
    }

    fn failed_test(&self, now: Duration) -> Option<String> {
        let checks = self
            .checks
            .failing
            .as_ref()
            .filter(|(since, ..)| self.checks.last_start >= Some(*since + self.policy.check_patience));
        let is_cut_off = self.silence.failing.as_ref().is_some_and(|(since, ..)| now >= *since + SILENCE_MAX);
        let silence = || {
            let hint = self.policy.mesh_port.map(|port| format!(": the version may block the mesh's UDP port {port}"));
            format!("no member answered for {} s{}", SILENCE_MAX.as_secs(), hint.unwrap_or_default())
        };
        self.ports.final_loss().or(checks.map(|(.., why)| why)).cloned().or_else(|| is_cut_off.then(silence))
    }
}
