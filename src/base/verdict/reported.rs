//! The health in an agent's answer. It is the agent's own grade, unless its release is no longer supported.

use crate::control::health::{HealthGrade, HealthReason, HealthTopic, HostHealth};
use crate::control::members::PeerStatus;
use crate::control::status::AgentStatus;
use crate::release::OutdatedHost;

pub fn health_of_agent(status: &AgentStatus) -> HostHealth {
    status.outdated().map_or_else(|| status.health.clone(), health_of_outdated)
}

pub fn health_of_peer(peer: &PeerStatus) -> HostHealth {
    let own = || peer.summary.as_ref().map(|summary| summary.health.clone()).unwrap_or_default();
    peer.outdated().map_or_else(own, health_of_outdated)
}

/// Critical, because such a host blocks deploys, and may have faults that it does not report.
fn health_of_outdated(host: OutdatedHost) -> HostHealth {
    let grade = HealthGrade::Critical;
    HostHealth { grade, reasons: vec![HealthReason { grade, topic: HealthTopic::Mesh, text: host.to_string() }] }
}
