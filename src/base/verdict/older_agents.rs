//! The health in an agent's answer. Agents up to 0.2.0 send none, so theirs is derived here, and nowhere else.

use mgmt_engine::report::VertexState;

use super::{HealthFacts, HostCondition, ResourceFacts, grade_host};
use crate::control::health::{HealthGrade, HealthReason, HealthTopic, HostHealth};
use crate::control::members::PeerStatus;
use crate::control::status::AgentStatus;

pub fn health_of_agent(status: &AgentStatus) -> HostHealth {
    status.health.clone().unwrap_or_else(|| grade_host(&HealthFacts::of_status(status)))
}

pub fn health_of_peer(peer: &PeerStatus) -> HostHealth {
    if !peer.answered {
        return HostHealth::default();
    }
    peer.summary.as_ref().and_then(|summary| summary.health.clone()).unwrap_or_else(|| estimate(peer))
}

/// An older peer does not say whether it has lost its quorum, nor what its warnings are.
fn estimate(peer: &PeerStatus) -> HostHealth {
    let summary = peer.summary.clone().unwrap_or_default();
    let graph_error = peer.graph.as_ref().and_then(|graph| graph.error.clone());
    let refusal = graph_error.map(HostCondition::GraphRefused).or(summary.refusal.map(HostCondition::OutsideItsMesh));
    let older = summary.lacks.zip(summary.deployed).map(|(done, runs)| HostCondition::OlderVersion { done, runs });
    let other_warnings = summary.warnings.saturating_sub(older.iter().count() as u64);
    // Its list has only the first problems, and none that an operator has asked for. The counts have routine waits too.
    let listed = peer.resources.iter().map(|problem| ResourceFacts::of_standing(&problem.standing));
    let placed = summary.problems.iter().map(|problem| ResourceFacts::of_standing(&problem.standing));
    let counted = peer.counts.keys().map(|standing| ResourceFacts::of_standing(standing));
    let counted = counted.filter(|facts| facts.state != VertexState::Waiting);
    let conditions = refusal.into_iter().chain(older).collect();
    let mut health = grade_host(&HealthFacts { conditions, resources: listed.chain(placed).chain(counted).collect() });
    health.reasons.retain(|reason| reason.topic != HealthTopic::Resources);
    if let Some(reason) = HealthReason::unlisted_warnings(other_warnings) {
        health.grade = health.grade.max(HealthGrade::Warning);
        health.reasons.push(reason);
    }
    health
}
