//! The state in which a graph has left the host, as `mgmt apply` reports it. An agent can send it to a command.

use std::time::Duration;

use mgmt_base::failure::Exit;
use mgmt_base::verdict::{Consumer, Grade, HealthFacts, verdict};
use mgmt_engine::reason::Reason;
use mgmt_engine::report::{VertexDetails, VertexState};
use serde::{Deserialize, Serialize};

use crate::prune::RemnantList;

/// Why the wait for a graph has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunEnding {
    /// Nothing was left to do.
    Finished,
    Stopped,
    TimedOut,
}

impl RunEnding {
    pub(crate) const fn of(timed_out: bool, converged: bool) -> Self {
        if timed_out {
            Self::TimedOut
        } else if converged {
            Self::Finished
        } else {
            Self::Stopped
        }
    }
}

/// One resource, also in `--json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ResourceResult {
    pub resource: String,
    /// A [`VertexState::word`].
    pub standing: String,
    pub reason: Option<String>,
    pub fault: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RunResult {
    /// The name of the graph.
    pub graph: String,
    pub ending: RunEnding,
    pub duration: Duration,
    /// Whether something stays wrong.
    pub is_stuck: bool,
    pub resources: Vec<ResourceResult>,
    /// The resources whose drift is only reported.
    pub reported_only: Vec<String>,
    /// The resources that wait for a window.
    pub postponed: Vec<String>,
    pub remnants: RemnantList,
}

impl RunResult {
    pub fn new(
        graph: &str,
        (ending, duration): (RunEnding, Duration),
        vertices: &[VertexDetails],
        health: &HealthFacts,
        remnants: RemnantList,
    ) -> Self {
        let verdict = verdict(health, Consumer::Run);
        let noted = |is_reported_only: bool| {
            let all = verdict.resources_with(Grade::Note);
            all.filter(|it| it.reason.is_some_and(Reason::is_reported_only) == is_reported_only)
                .map(|it| it.name.clone())
                .collect()
        };
        // An agent may be checking a held or reported resource again.
        let lasting_state = |vertex: &VertexDetails| match (vertex.state, vertex.reason) {
            (VertexState::Busy | VertexState::Waiting, Some(reason)) if ending == RunEnding::Finished => {
                reason.rule().state
            }
            (state, _) => state,
        };
        let resource = |vertex: &VertexDetails| ResourceResult {
            resource: vertex.id.to_string(),
            standing: lasting_state(vertex).word().to_owned(),
            reason: vertex.reason.map(|reason| reason.word().to_owned()),
            fault: vertex.fault.clone(),
        };
        Self {
            graph: graph.to_owned(),
            ending,
            duration,
            is_stuck: verdict.is_stuck(),
            resources: vertices.iter().map(resource).collect(),
            reported_only: noted(true),
            postponed: noted(false),
            remnants,
        }
    }

    /// The number of resources in these states.
    pub fn count(&self, states: &[VertexState]) -> usize {
        self.resources.iter().filter(|it| states.iter().any(|state| state.word() == it.standing)).count()
    }

    /// Whether the run came to its end, and nothing stays wrong.
    pub fn exit(&self, is_detailed: bool) -> Exit {
        if self.ending == RunEnding::TimedOut {
            return Exit::TimedOut;
        }
        let has_changes = self.count(&[VertexState::Changed, VertexState::WouldChange]) > 0;
        Exit::from_result(!self.is_success(), has_changes, is_detailed)
    }

    pub fn is_success(&self) -> bool {
        self.ending == RunEnding::Finished && !self.is_stuck
    }
}
