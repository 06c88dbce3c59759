//! The health of a host, as its agent graded it. Every view shows this value, and none computes its own.
//!
//! It crosses the control socket and the mesh, and `--json` prints it. It has no times, so hosts in the same state
//! have equal values.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::plural::counted;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostHealth {
    pub grade: HealthGrade,
    /// The worst first. Empty if the grade is OK.
    pub reasons: Vec<HealthReason>,
}

/// The numbers are the exit codes of a monitoring plug-in, and the values of the gauge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HealthGrade {
    Ok = 0,
    Warning = 1,
    Critical = 2,
    /// No agent has answered, or a newer one has another grade.
    #[default]
    #[serde(other)]
    Unknown = 3,
}

impl fmt::Display for HealthGrade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ok => "OK",
            Self::Warning => "WARNING",
            Self::Critical => "CRITICAL",
            Self::Unknown => "UNKNOWN",
        })
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthReason {
    pub grade: HealthGrade,
    pub topic: HealthTopic,
    /// What is wrong, and how to clear it.
    pub text: String,
}

/// What a reason is about.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HealthTopic {
    /// The settings or the pauses cannot be read.
    Settings,
    Graph,
    /// The resources in one state. Views that list resources leave these reasons out.
    Resources,
    Deploy,
    /// The mesh cannot store writes, or this host does not hear it.
    Quorum,
    Mesh,
    Store,
    Disk,
    /// One of the status field `warnings`. It may name any file or account, so only admins get its text.
    Agent,
    /// A topic of a newer agent.
    #[default]
    #[serde(other)]
    Other,
}

impl HostHealth {
    /// The reasons that concern the host as a whole.
    pub fn host_reasons(&self) -> impl Iterator<Item = &HealthReason> {
        self.reasons.iter().filter(|reason| reason.topic != HealthTopic::Resources)
    }

    /// Each reason with its label.
    pub fn lines(&self) -> Vec<String> {
        self.reasons.iter().map(|reason| format!("{}: {}", reason.label(), reason.text)).collect()
    }

    /// Replaces the agent's warnings by their number, for a member that is no admin.
    pub fn restrict(&mut self) {
        let count = self.reasons.extract_if(.., |reason| reason.topic == HealthTopic::Agent).count();
        self.reasons.extend(HealthReason::unlisted_warnings(count as u64));
    }
}

impl HealthReason {
    /// Stands for warnings whose texts the reader does not get; `None` for 0.
    pub fn unlisted_warnings(count: u64) -> Option<Self> {
        let text = format!("{} (run `mgmt status` on that host)", counted(count, "warning"));
        (count > 0).then_some(Self { grade: HealthGrade::Warning, topic: HealthTopic::Other, text })
    }

    /// `warning` or `critical`, to stand before the text.
    pub fn label(&self) -> String {
        self.grade.to_string().to_lowercase()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_grade_of_a_newer_agent_is_not_ok() {
        let newer = json!({"grade": "degraded", "reasons": [{"grade": "degraded", "topic": "clock", "text": "late"}]});
        let health = HostHealth::deserialize(newer).unwrap();
        assert_eq!((health.grade, health.reasons[0].topic), (HealthGrade::Unknown, HealthTopic::Other));
    }
}
