//! The state of a deploy and of each host, read from a snapshot. Pure.

use mgmt_agent::deploy::messages::{SiteHost, SiteSnapshot};
use mgmt_agent::deploy::records::{DeployTurn, HostStage, OfferReport, TurnState};
use mgmt_base::plural::counted;
use mgmt_base::time::rough_duration;

use crate::deploy::findings::is_off;

pub const NO_MAJORITY: &str =
    "the mesh has no quorum: this is the last known state, and no more hosts will start. Run `mgmt doctor`";

pub fn runs(host: &SiteHost) -> Option<u64> {
    host.report.runs.map(|(number, _)| number)
}

/// A host that waits for a secret has applied the version, but is not healthy.
pub fn is_good(host: &SiteHost, number: u64) -> bool {
    runs(host) == Some(number) && host.report.offer_of(number).is_none_or(|offer| offer.stage != HostStage::Waits)
}

/// The hosts that run the newest version, and all hosts.
pub fn good_hosts(snapshot: &SiteSnapshot) -> (usize, usize) {
    (snapshot.hosts.values().filter(|host| is_good(host, snapshot.turn.number)).count(), snapshot.hosts.len())
}

/// What a host does with a version, after its name.
pub fn describe_offer(offer: &OfferReport) -> String {
    let OfferReport { number, why, .. } = offer;
    let awaits = offer.notes.awaits.as_ref().map(|it| format!("; waiting for {it}")).unwrap_or_default();
    match offer.stage {
        HostStage::Waits => format!("is waiting with version {number}: {why}"),
        HostStage::Has => format!("is queued for version {number}"),
        HostStage::Takes => format!("is applying version {number}{awaits}"),
        HostStage::Watched => format!("is verifying version {number}{awaits}"),
        HostStage::Good => format!("is healthy with version {number}"),
        HostStage::Returns => format!("is rolling back from version {number} {why}"),
        HostStage::Back => format!("rolled back from version {number} {why}"),
    }
}

/// Why a host does not run the newest version, if there is more to say than that its turn has not come.
pub fn remark(host: &SiteHost) -> Option<String> {
    match &host.report.offer {
        _ if is_off(host) => Some(format!("has been offline for {}", rough_duration(host.silent_ms.unwrap_or(0)))),
        Some(offer) if ![HostStage::Good, HostStage::Has].contains(&offer.stage) => Some(describe_offer(offer)),
        _ => None,
    }
}

pub fn headline(snapshot: &SiteSnapshot) -> String {
    let (turn, (good, hosts)) = (&snapshot.turn, good_hosts(snapshot));
    let (number, why, share) = (turn.number, &turn.why, format!("{good} of {}", counted(hosts as u64, "host")));
    match turn.state {
        TurnState::Done if number == 0 => "no version yet".to_owned(),
        TurnState::Done => format!("version {number} is deployed: {share}"),
        TurnState::Open => format!("version {number} is in progress: {share}"),
        TurnState::Halted => format!("version {number} was halted after updating {share}: {why}"),
        TurnState::Stopped => format!("version {number} stopped after updating {share}: {why}"),
    }
}

/// Whether the headline already has the host's rollback, as the reason for stopping.
pub fn is_in_headline(snapshot: &SiteSnapshot, name: &str) -> bool {
    let turn = &snapshot.turn;
    let offer = snapshot.hosts.get(name).filter(|host| !is_off(host)).and_then(|it| it.report.offer_of(turn.number));
    let is_named = turn.why.split_once(' ').is_some_and(|(subject, _)| subject == name);
    is_named && offer.is_some_and(|offer| offer.stage == HostStage::Back && turn.why.ends_with(&offer.why))
}

/// Whether `mgmt deploy back` would change the host.
pub(super) fn is_ahead(host: &SiteHost, turn: &DeployTurn) -> bool {
    let is_on_trial = |offer: &OfferReport| matches!(offer.stage, HostStage::Takes | HostStage::Watched);
    runs(host) > turn.done || host.report.offer.iter().any(is_on_trial)
}
