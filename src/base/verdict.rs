//! The one judgement of the health of a host. Pure.
//!
//! Exit codes, monitoring, deploys and reboots all call [`verdict`]. None of them has a list of bad states of its own. For
//! monitoring, the agent asks through [`grade_host`], and every view shows that result.

mod facts;
mod health;
mod reported;

use std::collections::{HashMap, HashSet};

use mgmt_engine::reason::Reason;
use mgmt_engine::report::VertexState;

pub use facts::{HealthFacts, HostCondition, ResourceFacts, VerificationRole};
pub use health::grade_host;
pub use reported::{health_of_agent, health_of_peer};

/// Who asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consumer {
    /// The exit code of a run, and every use of the word "converged".
    Run,
    /// `status --check`, `recheck`, `doctor`, and what other hosts and the page are told.
    Check,
    Verification,
    /// Whether the host may reboot, and is ready again afterwards.
    Reboot,
}

/// What a fact means to a consumer. The worst comes last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grade {
    Ok,
    /// It is named, and changes no result.
    Note,
    /// A trial passes without it, and names it.
    Unverified,
    Warning,
    /// It is too early to tell.
    Waits,
    /// It has not failed for good, but waiting is of no use. A run has not converged; a host keeps the version on trial
    /// without being good.
    Unmet,
    /// The time of a trial stands still.
    Suspends,
    Critical,
}

/// What a reason means while its resource rests.
pub const fn grade_of(reason: Reason, consumer: Consumer) -> Grade {
    use Grade::{Critical, Note, Ok, Suspends, Unmet, Unverified, Waits, Warning};
    let (run, check, trial) = match reason {
        Reason::UnknownKey
        | Reason::ReportedOnlyError
        | Reason::Unreadable
        | Reason::Removals
        | Reason::Failed
        | Reason::Unfinished => (Critical, Critical, Critical),
        // A rollback would give the revoked access back.
        Reason::InUse => (Critical, Critical, Unverified),
        // It may come only with a later wave.
        Reason::Value => (Unmet, Warning, Unverified),
        // Going back would not bring these either.
        Reason::Secret | Reason::HostFile => (Unmet, Warning, Unmet),
        Reason::Window => (Note, Note, Unverified),
        Reason::Period => (Ok, Ok, Unverified),
        Reason::ReportedOnlyWarning => (Note, Warning, Unverified),
        Reason::FailedJob => (Note, Warning, Ok),
        Reason::Noop => (Ok, Warning, Ok),
        Reason::Pause => (Ok, Warning, Suspends),
        Reason::Mount | Reason::Contested => (Unmet, Warning, Waits),
        Reason::Semaphore | Reason::OpenWriter => (Waits, Ok, Waits),
        Reason::Program => (Waits, Note, Waits),
        Reason::AgentRestart
        | Reason::ClusterSemaphore
        | Reason::NotReady
        | Reason::OwnPackages
        | Reason::PackageTool
        | Reason::Shutdown
        | Reason::RunsLast => (Waits, Warning, Waits),
    };
    match (consumer, run) {
        (Consumer::Run, _) => run,
        (Consumer::Check, _) => check,
        (Consumer::Verification, _) => trial,
        (Consumer::Reboot, Ok | Note) if !matches!(trial, Suspends) => Ok,
        (Consumer::Reboot, _) => Waits,
    }
}

const fn grade_condition(condition: &HostCondition, consumer: Consumer) -> Grade {
    use Grade::{Critical, Ok, Unmet, Waits, Warning};
    let (run, check, trial, reboot) = match condition {
        HostCondition::Unreadable(_) => return grade_of(Reason::Unreadable, consumer),
        // The last good graph runs.
        HostCondition::GraphRefused(_) => (Ok, Critical, Critical, Waits),
        // A deploy may be the remedy for the rest.
        HostCondition::NoVersion { .. } => (Unmet, Critical, Ok, Ok),
        HostCondition::OlderVersion { .. } | HostCondition::LeftBehind { .. } => (Unmet, Warning, Ok, Ok),
        HostCondition::NoQuorum(_)
        | HostCondition::StoreFull(_)
        | HostCondition::MastersFull { .. }
        | HostCondition::SiteNotJoined { .. } => (Ok, Critical, Ok, Ok),
        HostCondition::OutsideItsMesh(_) => (Unmet, Critical, Ok, Ok),
        HostCondition::DeployWarning(_) | HostCondition::LowDisk(_) | HostCondition::Warning(_) => {
            (Ok, Warning, Ok, Ok)
        }
    };
    match consumer {
        Consumer::Run => run,
        Consumer::Check => check,
        Consumer::Verification => trial,
        Consumer::Reboot => reboot,
    }
}

impl ResourceFacts {
    /// Whether it waits for a secret or a file.
    pub fn has_lack(&self) -> bool {
        self.reason.is_some_and(|reason| grade_of(reason, Consumer::Verification) == Grade::Unmet)
    }

    /// Whether its repair has failed for a reason that a verification accepts.
    fn has_accepted_failure(&self) -> bool {
        self.reason.is_some_and(|it| it.is_own_failure() && grade_of(it, Consumer::Verification) == Grade::Unverified)
    }

    /// What this resource means by itself.
    pub fn grade(&self, consumer: Consumer) -> Grade {
        let awaits_rest = matches!(consumer, Consumer::Verification | Consumer::Reboot);
        let by_reason = match self.reason {
            Some(Reason::Pause) if awaits_rest && !self.has_kept_drift && !self.has_kept_refresh => Grade::Ok,
            Some(reason) => grade_of(reason, consumer),
            None => Grade::Ok,
        };
        match (consumer, by_reason) {
            (Consumer::Reboot, _) if self.is_at_work() || !self.waits_for.is_empty() => Grade::Waits,
            (Consumer::Reboot, _) => by_reason,
            (Consumer::Verification, _) if self.has_accepted_failure() => by_reason,
            // A gate whose patience has ended fails with its own reason.
            _ if matches!(self.state, VertexState::Failed | VertexState::Held) => Grade::Critical,
            (Consumer::Check, _) if self.is_retried() => Grade::Warning,
            (Consumer::Run, Grade::Critical) => Grade::Unmet,
            (Consumer::Run, Grade::Ok) if self.is_at_work() || !self.waits_for.is_empty() => Grade::Waits,
            (Consumer::Verification, _) if self.is_at_work() => Grade::Waits,
            (Consumer::Verification, Grade::Critical) if self.state == VertexState::Waiting => Grade::Waits,
            // The resource that it waits for decides whether the trial passes.
            (Consumer::Verification, Grade::Ok) if !self.waits_for.is_empty() => Grade::Unverified,
            _ => by_reason,
        }
    }
}

/// The facts that a consumer has to heed, each list with the worst first.
#[derive(Debug)]
pub struct Verdict<'f> {
    pub conditions: Vec<(Grade, &'f HostCondition)>,
    /// Within a grade, causes come before the resources that wait for them.
    pub resources: Vec<(Grade, &'f ResourceFacts)>,
}

impl<'f> Verdict<'f> {
    pub fn grade(&self) -> Grade {
        let of_host = self.conditions.first().map(|(grade, _)| *grade);
        of_host.max(self.resources.first().map(|(grade, _)| *grade)).unwrap_or(Grade::Ok)
    }

    /// Whether something stays wrong when the present work has ended.
    pub fn is_stuck(&self) -> bool {
        self.grade() >= Grade::Unmet
    }

    pub fn resources_with(&self, wanted: Grade) -> impl Iterator<Item = &'f ResourceFacts> {
        self.resources.iter().filter(move |(grade, _)| *grade == wanted).map(|(_, resource)| *resource)
    }

    pub fn conditions_with(&self, wanted: Grade) -> impl Iterator<Item = &'f HostCondition> {
        self.conditions.iter().filter(move |(grade, _)| *grade == wanted).map(|(_, condition)| *condition)
    }
}

pub fn verdict(facts: &HealthFacts, consumer: Consumer) -> Verdict<'_> {
    let trial = (consumer == Consumer::Verification)
        .then(|| VerificationGraph(facts.resources.iter().map(|it| (&*it.name, it)).collect()));
    let grade = |it: &ResourceFacts| trial.as_ref().map_or_else(|| it.grade(consumer), |trial| trial.grade(it));
    let mut resources: Vec<_> = facts.resources.iter().map(|it| (grade(it), it)).collect();
    let mut conditions: Vec<_> = facts.conditions.iter().map(|it| (grade_condition(it, consumer), it)).collect();
    resources.retain(|(grade, _)| *grade != Grade::Ok);
    conditions.retain(|(grade, _)| *grade != Grade::Ok);
    resources.sort_by_key(|(grade, it)| (std::cmp::Reverse(*grade), !it.waits_for.is_empty()));
    conditions.sort_by_key(|(grade, _)| std::cmp::Reverse(*grade));
    Verdict { conditions, resources }
}

/// The resources of a trial, by name.
struct VerificationGraph<'f>(HashMap<&'f str, &'f ResourceFacts>);

impl VerificationGraph<'_> {
    fn grade(&self, resource: &ResourceFacts) -> Grade {
        let mut earlier = resource.waits_for.iter().filter_map(|name| self.0.get(&**name));
        let own = match resource.grade(Consumer::Verification) {
            Grade::Unmet if self.is_made_later(resource) => Grade::Unverified,
            // The version may just have cured a resource that the trial ignores.
            Grade::Unverified if earlier.any(|it| it.reason.is_none() && it.is_at_work()) => Grade::Waits,
            own => own,
        };
        match (resource.role, own) {
            // A second deploy must not make a host good that still lacks a secret.
            (_, Grade::Unmet) if resource.reason == Some(Reason::Secret) => own,
            // Its repair has run, but is not complete.
            (VerificationRole::Known, _) if resource.has_accepted_failure() => own,
            (VerificationRole::Ignored, _) | (VerificationRole::Known, Grade::Unverified) => Grade::Ok,
            _ => own,
        }
    }

    /// Whether the file that a resource lacks comes from one that the trial does not wait for.
    fn is_made_later(&self, reader: &ResourceFacts) -> bool {
        let (mut left, mut seen) = (Vec::from_iter(&reader.makers), HashSet::new());
        while let Some(name) = left.pop() {
            let Some(maker) = self.0.get(&**name).filter(|_| seen.insert(name)) else { continue };
            match maker.reason.map(|reason| grade_of(reason, Consumer::Verification)) {
                None | Some(Grade::Unmet) => left.extend(maker.makers.iter().chain(&maker.waits_for)),
                Some(Grade::Unverified)
                    if !maker.is_tried || maker.has_kept_refresh || maker.has_accepted_failure() =>
                {
                    return true;
                }
                Some(Grade::Waits | Grade::Suspends | Grade::Critical) if maker.role == VerificationRole::Ignored => {
                    return true;
                }
                Some(_) => {}
            }
        }
        false
    }
}
