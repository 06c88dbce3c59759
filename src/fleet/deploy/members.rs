//! Checks that the members can carry out a deploy with all its safeguards.
//!
//! Members that obey no site count too, because they may lead the rollout or relay the operator's requests.

use mgmt_base::control::status::AgentStatus;
use mgmt_base::failure::Failure;
use mgmt_base::release::{OutdatedHost, refuse_outdated};
use mgmt_mesh::members::versions::deploy_level_warning;

use super::session::SiteSession;

/// Fails if a member runs an unsupported release. An offline one may have been upgraded since its last report, and must
/// not block deploys, so it only gets a warning.
pub(super) fn check_members(session: &SiteSession) -> Result<(), Failure> {
    let status: AgentStatus = session.link.0.connect()?.status(false, false)?;
    refuse_outdated(&status.outdated_members())?;
    for peer in status.peers.iter().flatten().filter(|peer| !peer.answered) {
        let name = &peer.member.host;
        let reported = session.snapshot.hosts.get(name).and_then(|host| host.report.program);
        if let Some(outdated) = reported.and_then(|version| OutdatedHost::new(name, version)) {
            tracing::warn!("a host is not responding, and by its last report, {outdated}");
        }
    }
    if let Some(warning) = status.mesh.and_then(|mesh| deploy_level_warning(mesh.level)) {
        tracing::warn!("{warning}");
    }
    Ok(())
}
