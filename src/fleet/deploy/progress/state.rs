//! The state of a deploy and of each host, read from a snapshot. Pure.

use mgmt_agent::deploy::messages::{SiteHost, SiteSnapshot};
use mgmt_agent::deploy::records::{HostStage, OfferReport, Rollout, RolloutState};
use mgmt_base::plural::counted;
use mgmt_base::time::rough_duration;

use crate::deploy::findings::is_off;

pub const NO_QUORUM: &str =
    "the mesh has no quorum: this is the last known state, and no more hosts will start. Run `mgmt doctor`";

pub fn runs(host: &SiteHost) -> Option<u64> {
    host.report.runs.map(|(number, _)| number)
}

/// A host that waits for a secret has applied the version, but is not healthy.
pub fn is_verified(host: &SiteHost, number: u64) -> bool {
    runs(host) == Some(number) && host.report.offer_of(number).is_none_or(|offer| offer.stage != HostStage::Waiting)
}

/// The hosts that run the newest version, and all hosts.
pub fn verified_hosts(snapshot: &SiteSnapshot) -> (usize, usize) {
    (snapshot.hosts.values().filter(|host| is_verified(host, snapshot.rollout.number)).count(), snapshot.hosts.len())
}

/// What a host does with a version, after its name.
pub fn describe_offer(offer: &OfferReport) -> String {
    let OfferReport { number, why, .. } = offer;
    let awaits = offer.notes.awaits.as_ref().map(|it| format!("; waiting for {it}")).unwrap_or_default();
    match offer.stage {
        HostStage::Waiting => format!("is waiting with version {number}: {why}"),
        HostStage::Planned => format!("is queued for version {number}"),
        HostStage::Applying => format!("is applying version {number}{awaits}"),
        HostStage::Verifying => format!("is verifying version {number}{awaits}"),
        HostStage::Verified => format!("is healthy with version {number}"),
        HostStage::RollingBack => format!("is rolling back from version {number} {why}"),
        HostStage::RolledBack => format!("rolled back from version {number} {why}"),
    }
}

/// Why a host does not run the newest version, if there is more to say than that its turn has not come.
pub fn remark(host: &SiteHost) -> Option<String> {
    match &host.report.offer {
        _ if is_off(host) => Some(format!("has been offline for {}", rough_duration(host.silent_ms.unwrap_or(0)))),
        Some(offer) if ![HostStage::Verified, HostStage::Planned].contains(&offer.stage) => Some(describe_offer(offer)),
        _ => None,
    }
}

pub fn headline(snapshot: &SiteSnapshot) -> String {
    let (rollout, (good, hosts)) = (&snapshot.rollout, verified_hosts(snapshot));
    let (number, why, share) = (rollout.number, &rollout.why, format!("{good} of {}", counted(hosts as u64, "host")));
    match rollout.state {
        RolloutState::Done if number == 0 => "no version yet".to_owned(),
        RolloutState::Done => format!("version {number} is deployed: {share}"),
        RolloutState::InProgress if rollout.awaits_operator() => {
            format!("version {number} is waiting for `mgmt deploy continue`: {share}")
        }
        RolloutState::InProgress => format!("version {number} is in progress: {share}"),
        RolloutState::Halted => format!("version {number} was halted after updating {share}: {why}"),
        RolloutState::Stopped => format!("version {number} stopped after updating {share}: {why}"),
    }
}

/// Whether the headline already has the host's rollback, as the reason for stopping.
pub fn is_in_headline(snapshot: &SiteSnapshot, name: &str) -> bool {
    let rollout = &snapshot.rollout;
    let offer = snapshot.hosts.get(name).filter(|host| !is_off(host)).and_then(|it| it.report.offer_of(rollout.number));
    let is_named = rollout.why.split_once(' ').is_some_and(|(subject, _)| subject == name);
    is_named && offer.is_some_and(|offer| offer.stage == HostStage::RolledBack && rollout.why.ends_with(&offer.why))
}

/// Whether `mgmt deploy abort` would change the host.
pub(super) fn is_ahead(host: &SiteHost, rollout: &Rollout) -> bool {
    let is_verifying = |offer: &OfferReport| matches!(offer.stage, HostStage::Applying | HostStage::Verifying);
    runs(host) > rollout.done || host.report.offer.iter().any(is_verifying)
}
