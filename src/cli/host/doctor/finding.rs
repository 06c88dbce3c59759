//! A line of `mgmt doctor`, as it is printed and relayed.

use mgmt_base::control::health::{HealthGrade, HealthReason, HealthTopic, HostHealth};
use mgmt_mesh::admin::doctor::Finding;
use serde::{Deserialize, Serialize};

/// A [`Finding`] of this machine or of another one.
#[derive(Serialize, Deserialize)]
pub(in crate::cli) struct ShownFinding {
    pub(super) check: String,
    /// False makes the command fail.
    pub(super) ok: bool,
    level: FindingLevel,
    pub(super) found: String,
    pub(super) remedy: Option<String>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum FindingLevel {
    Ok,
    Note,
    Warning,
    /// It makes the host CRITICAL, and leaves the exit code alone.
    Critical,
    /// Also a level of a newer release.
    #[serde(other)]
    Error,
}

impl FindingLevel {
    const fn of(ok: bool, has_remedy: bool) -> Self {
        match (ok, has_remedy) {
            (true, false) => Self::Ok,
            (true, true) => Self::Warning,
            (false, _) => Self::Error,
        }
    }

    const fn of_grade(grade: HealthGrade) -> Self {
        match grade {
            HealthGrade::Ok => Self::Ok,
            HealthGrade::Warning | HealthGrade::Unknown => Self::Warning,
            HealthGrade::Critical => Self::Critical,
        }
    }
}

impl From<Finding> for ShownFinding {
    fn from(Finding { check, ok, found, remedy }: Finding) -> Self {
        Self { check: check.to_owned(), ok, level: FindingLevel::of(ok, remedy.is_some()), found, remedy }
    }
}

impl ShownFinding {
    /// Something that is worth knowing, and needs no action.
    pub(super) fn note(check: &'static str, found: String) -> Self {
        Self { level: FindingLevel::Note, ..Finding::good(check, found).into() }
    }

    /// The agent's grade, followed by its reasons.
    pub(super) fn of_health(health: &HostHealth) -> Vec<Self> {
        let graded = |grade, finding: Finding| Self { level: FindingLevel::of_grade(grade), ..finding.into() };
        let of_reason = |reason: &HealthReason| match (reason.grade, reason.topic) {
            // A resource that fails is no fault of the agent.
            (HealthGrade::Critical, topic) if topic != HealthTopic::Resources => {
                Finding::bad("resources", &reason.text, "see mgmt status").into()
            }
            (grade, _) => graded(grade, Finding::warning("resources", &reason.text, "see mgmt status")),
        };
        // The findings `disk`, `disks` and `mesh` have these already, with more details.
        let is_new = |reason: &&HealthReason| !matches!(reason.topic, HealthTopic::Disk | HealthTopic::Quorum);
        let reasons = health.reasons.iter().filter(is_new).map(of_reason);
        [graded(health.grade, Finding::good("health", health.grade.to_string()))].into_iter().chain(reasons).collect()
    }

    pub(super) fn mark(&self) -> &'static str {
        match self.level {
            FindingLevel::Ok => "ok",
            FindingLevel::Note => "note",
            FindingLevel::Warning => "warn",
            FindingLevel::Critical => "crit",
            FindingLevel::Error => "error",
        }
    }
}
