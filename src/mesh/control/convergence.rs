//! Decides whether the whole mesh is converged: every host is, and none of them is missing the last change of exports.
//!
//! Each host reports its own state, independent of the others, so that hosts never wait for each other in a circle. All
//! members count. A member without an answer prevents convergence, unless the leader reports it as down or it has
//! announced the end of its run. This module must not depend on what waits for convergence.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;

use mgmt_consensus::RaftMember;
use mgmt_engine::runner::core::EngineState;

use crate::control::api::DOWN_MS;
use crate::control::handle::MeshHandle;
use crate::messages::peer_query::{ConvergenceReport, PeerQuery, PeerQueryAnswer};
use crate::node::Node;
use crate::queries::server::{MemberQueryResult, QueryError, query_members};
use crate::replica::attached_hosts;
use crate::state::{Mesh, MeshState};

/// Delay between two queries while the mesh is not converged.
const DELAY: Duration = Duration::from_millis(200);
/// Delay between two queries while it is. Only an agent that keeps running still asks then.
const CONVERGED_INTERVAL: Duration = Duration::from_secs(1);
/// Both are longer by this for each host, because every host may be asking all others.
const DELAY_PER_HOST: Duration = Duration::from_millis(5);
/// The shortest delay, also if the mesh may converge earlier.
const DELAY_MIN: Duration = Duration::from_millis(5);
/// Time limit for an answer.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the mesh is converged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MeshConvergence {
    /// All hosts are, for long enough.
    Converged,
    /// All hosts are quiet. The mesh is converged after this time, if nothing happens.
    ConvergedAfter(Duration),
    /// This host is not converged; with the reason.
    NotConvergedHere(String),
    /// Another host is not.
    NotConverged(String),
    /// This host is not in the mesh any more; with the reason.
    NoLongerMember(String),
}

/// What is known of another member.
#[derive(Debug, Clone, PartialEq, Eq)]
enum PeerReport {
    /// Its report.
    Received(ConvergenceReport),
    /// It has not answered, and that does not matter.
    Ignored,
    /// It has not answered; with the reason.
    NoAnswer(String),
}

/// Publishes the convergence of the mesh until dropped. `engine_state` is the state of this host's engine: as long as
/// it is busy, other hosts are not asked.
pub async fn run_convergence_watch(
    mesh_handle: MeshHandle,
    timeout: Duration,
    mut engine_state: watch::Receiver<EngineState>,
    sender: watch::Sender<MeshConvergence>,
) {
    let mut last_blocker = None;
    loop {
        let convergence = check_convergence(&mesh_handle, timeout, &mut last_blocker).await;
        let hosts = mesh_handle.mesh().map_or(0, |mesh| mesh.store().read(|keyspace| keyspace.hosts().count()));
        let longer = DELAY_PER_HOST.mul_f64(hosts as f64);
        let delay = match &convergence {
            MeshConvergence::Converged => CONVERGED_INTERVAL + longer,
            MeshConvergence::ConvergedAfter(remaining) => (*remaining).clamp(DELAY_MIN, DELAY + longer),
            MeshConvergence::NotConvergedHere(_)
            | MeshConvergence::NotConverged(_)
            | MeshConvergence::NoLongerMember(_) => DELAY + longer,
        };
        sender.send_if_modified(|published| {
            let is_changed = *published != convergence;
            *published = convergence;
            is_changed
        });
        tokio::select! {
            biased;
            // The engine may stop before this task does.
            changed = engine_state.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(delay) => {}
        }
    }
}

/// Asks all members. If one of them prevented convergence at the last check, it is asked alone first. This saves
/// queries when many hosts wait for one.
async fn check_convergence(
    mesh_handle: &MeshHandle,
    timeout: Duration,
    last_blocker: &mut Option<String>,
) -> MeshConvergence {
    let Some(mesh) = mesh_handle.mesh() else {
        return MeshConvergence::NotConvergedHere("this host is not in a mesh yet".to_owned());
    };
    let node = match (mesh.node(), mesh.state()) {
        (_, MeshState::Left) => return MeshConvergence::NoLongerMember("this host has left the mesh".to_owned()),
        (_, MeshState::Stopped(why) | MeshState::Outdated(why)) => return MeshConvergence::NoLongerMember(why),
        (_, MeshState::Joining(why)) => {
            return MeshConvergence::NotConvergedHere(format!("this host is joining the mesh: {why}"));
        }
        (None, MeshState::Member) => {
            return MeshConvergence::NotConvergedHere("this host is joining the mesh".to_owned());
        }
        (Some(node), MeshState::Member) => node,
    };
    let own_report = || mesh.query_server().convergence_report().unwrap_or_default();
    if let Some(why) = pending_reason(&own_report(), 0) {
        return MeshConvergence::NotConvergedHere(format!("this host {why}"));
    }
    // A new member does not know the others yet. It knows them once the membership contains itself, or it has caught up.
    let is_listed = || node.replica.status().members().any(|(id, _)| id == node.replica.id());
    if !node.replica.feed().map_or_else(is_listed, |feed| feed.age.is_some()) {
        return MeshConvergence::NotConvergedHere("this host does not know the members of the mesh yet".to_owned());
    }
    if let Some(last) = last_blocker.as_deref() {
        let reports = member_reports(&mesh, &node, |host| host == last).await;
        if let Some(blocker) = find_blocker(&own_report(), &reports) {
            return blocker.into();
        }
    }
    let reports = member_reports(&mesh, &node, |_| true).await;
    // Read again: this host may have started to work meanwhile.
    let own_report = own_report();
    *last_blocker = find_blocker(&own_report, &reports).and_then(|blocker| blocker.host);
    decide_convergence(&own_report, &reports, timeout)
}

/// Waits until all hosts, including this one, have applied what they collect up to a revision. Hosts that are down do
/// not count. `lagging` has the hosts that it is still waiting for, so that the caller can name them after a timeout.
pub async fn wait_for_collectors(mesh: &Mesh, node: &Node, revision: u64, lagging: &mut BTreeSet<String>) {
    let has_applied = |report: &ConvergenceReport| report.ended || (report.settled >= revision && !report.following);
    let mut reports = member_reports(mesh, node, |_| true).await;
    loop {
        reports.extend(
            mesh.query_server().convergence_report().map(|own| (node.host.name.to_string(), PeerReport::Received(own))),
        );
        reports.retain(|(_, report)| match report {
            PeerReport::Received(report) => !has_applied(report),
            PeerReport::NoAnswer(_) => true,
            PeerReport::Ignored => false,
        });
        *lagging = reports.into_iter().map(|(host, _)| host).collect();
        if lagging.is_empty() {
            return;
        }
        tokio::time::sleep(DELAY).await;
        reports = member_reports(mesh, node, |host| lagging.contains(host)).await;
    }
}

/// The reports of the selected members, without this host.
async fn member_reports(mesh: &Mesh, node: &Node, is_selected: impl Fn(&str) -> bool) -> Vec<(String, PeerReport)> {
    let is_selected = |_, member: &RaftMember| member.peer != node.host.peer && is_selected(&member.host);
    let results =
        query_members(mesh.runtime(), node.members(), is_selected, &PeerQuery::Standing {}, REPORT_TIMEOUT).await;
    let is_silent = |result: &MemberQueryResult| matches!(result.answer, Err(QueryError::NoAnswer(_)));
    let down_hosts: BTreeSet<String> = if results.iter().any(is_silent) {
        let views = node.member_views().await.unwrap_or_default();
        // Attached hosts can neither be asked nor get anything new once the runs of all feeders have ended.
        let has_feeder = node
            .replica
            .status()
            .members()
            .any(|(_, member)| member.peer == node.host.peer || !mesh.query_server().has_ended(member));
        let absent = attached_hosts(&node.replica, &node.store)
            .into_iter()
            .filter(|(.., absence)| absence.is_some() || !has_feeder);
        views
            .into_iter()
            .filter(|view| view.silent_ms > DOWN_MS)
            .map(|view| view.host)
            .chain(absent.map(|(host, ..)| host.to_string()))
            .collect()
    } else {
        BTreeSet::new()
    };
    let answering_hosts: BTreeSet<_> =
        results.iter().filter(|result| result.answer.is_ok()).map(|result| result.member.host.clone()).collect();
    let report = |result: MemberQueryResult| {
        let MemberQueryResult { member, answer, .. } = result;
        let report = match answer {
            Ok(PeerQueryAnswer::Standing(report)) => {
                if !report.ended {
                    mesh.query_server().clear_ended(&member);
                }
                PeerReport::Received(report)
            }
            Ok(_) => PeerReport::NoAnswer(QueryError::Unsupported.to_string()),
            // It has left for good, but is still in the Raft group.
            Err(QueryError::NoAnswer(_)) if !node.is_registered(&member) => PeerReport::Ignored,
            // An old entry of a host that answers under a new id; a member that has announced its end; a member that
            // the leader reports as down.
            Err(_) if answering_hosts.contains(&member.host) || mesh.query_server().has_ended(&member) => {
                PeerReport::Ignored
            }
            Err(QueryError::NoAnswer(_)) if down_hosts.contains(&member.host) => PeerReport::Ignored,
            Err(error) => PeerReport::NoAnswer(error.to_string()),
        };
        (member.host, report)
    };
    results.into_iter().map(report).collect()
}

/// Why a host is not converged, or `None`. `exports` is the revision of the last change of exports.
fn pending_reason(report: &ConvergenceReport, exports: u64) -> Option<String> {
    match report {
        _ if report.ended => None,
        ConvergenceReport { converged: false, .. } | ConvergenceReport { quiet_ms: None, .. } => {
            Some("is not converged".to_owned())
        }
        ConvergenceReport { publishing: true, .. } => Some("has changes to publish".to_owned()),
        ConvergenceReport { settled, .. } if *settled < exports => {
            Some(format!("has applied the exports of revision {settled}, but they changed at revision {exports}"))
        }
        _ => None,
    }
}

/// The first host that prevents convergence.
struct ConvergenceBlocker {
    /// Its name; `None` for this host.
    host: Option<String>,
    why: String,
}

impl From<ConvergenceBlocker> for MeshConvergence {
    fn from(ConvergenceBlocker { host, why }: ConvergenceBlocker) -> Self {
        match host {
            Some(host) => Self::NotConverged(format!("{host} {why}")),
            None => Self::NotConvergedHere(format!("this host {why}")),
        }
    }
}

fn received_reports(others: &[(String, PeerReport)]) -> impl Iterator<Item = &ConvergenceReport> {
    others.iter().filter_map(|(_, report)| if let PeerReport::Received(report) = report { Some(report) } else { None })
}

fn find_blocker(own: &ConvergenceReport, others: &[(String, PeerReport)]) -> Option<ConvergenceBlocker> {
    // All hosts are compared with the latest change of exports that any of them knows.
    let exports = received_reports(others).chain([own]).map(|report| report.exports).max().unwrap_or_default();
    if let Some(why) = pending_reason(own, exports) {
        return Some(ConvergenceBlocker { host: None, why });
    }
    let blocker = |(host, report): &(String, PeerReport)| {
        let why = match report {
            PeerReport::Received(report) => pending_reason(report, exports),
            PeerReport::NoAnswer(why) => Some(format!("does not answer: {why}")),
            PeerReport::Ignored => None,
        };
        why.map(|why| ConvergenceBlocker { host: Some(host.clone()), why })
    };
    others.iter().find_map(blocker)
}

fn decide_convergence(own: &ConvergenceReport, others: &[(String, PeerReport)], timeout: Duration) -> MeshConvergence {
    if let Some(blocker) = find_blocker(own, others) {
        return blocker.into();
    }
    let active = received_reports(others).chain([own]).filter(|report| !report.ended);
    let quiet_time = active.filter_map(|report| report.quiet_ms).min().map(Duration::from_millis);
    match timeout.checked_sub(quiet_time.unwrap_or_default()) {
        None | Some(Duration::ZERO) => MeshConvergence::Converged,
        Some(remaining) => MeshConvergence::ConvergedAfter(remaining),
    }
}
