//! Predicts how long a deploy takes, by playing it with the leader's own decisions. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::deploy::records::{HostPermit, HostStage, LoginTerms, Rollout, RolloutState};
use crate::deploy::signed::manifest::DeployManifest;

use super::rollout::{RolloutHost, decide_rollout};

/// What a verification with small changes takes besides its soak.
const VERIFICATION_OVERHEAD: Duration = Duration::from_secs(2);

/// A moment of a rollout in which all goes well, and the soaks that lead up to it one after another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RolloutTime {
    /// The time since the version was signed.
    pub elapsed: Duration,
    pub soaks: u32,
    /// How many of them are shortened.
    pub later_soaks: u32,
}

impl RolloutTime {
    fn after_soak(self, soak: Duration, manifest: &DeployManifest) -> Self {
        Self {
            elapsed: self.elapsed + soak + VERIFICATION_OVERHEAD,
            soaks: self.soaks + 1,
            later_soaks: self.later_soaks + u32::from(soak < manifest.policy.soak()),
        }
    }
}

/// When the rollout ends or waits for an operator, and its state then. The hosts have reported that they are ready. `delay` is how long a host waits after the
/// signature, whatever its permit says.
pub fn estimate_rollout(
    manifest: &DeployManifest,
    logins: LoginTerms,
    mut hosts: Vec<RolloutHost>,
    delay: impl Fn(&str) -> Duration,
) -> (RolloutTime, Rollout) {
    let end_of = |host: &RolloutHost, permit: &HostPermit, now: RolloutTime| {
        let start = match delay(&host.name) {
            Duration::ZERO => now,
            delay => now.max(RolloutTime::default().after_soak(delay, manifest)),
        };
        let has_changes = host.report.offer.as_ref().is_some_and(|offer| offer.changes > 0);
        if has_changes {
            start.after_soak(manifest.soak_of(&host.name, permit.has_short_soak), manifest)
        } else {
            start
        }
    };
    let mut rollout =
        Rollout { number: manifest.number, state: RolloutState::InProgress, logins, ..Rollout::default() };
    let mut now = RolloutTime::default();
    // The indices of the active hosts, by the time at which they pass verification.
    let mut active = BTreeMap::<RolloutTime, Vec<usize>>::new();
    loop {
        let mut step = decide_rollout(manifest, &rollout, &hosts, Duration::ZERO);
        rollout = step.rollout;
        if step.permits.is_empty() {
            let Some((end, finished)) = active.pop_first() else { return (now, rollout) };
            now = end;
            for index in finished {
                hosts[index].report.offer.iter_mut().for_each(|offer| offer.stage = HostStage::Verified);
            }
        }
        for (index, host) in hosts.iter_mut().enumerate() {
            let Some(permit) = step.permits.remove(&host.name) else { continue };
            if permit.is_open {
                active.entry(end_of(host, &permit, now)).or_default().push(index);
            }
            host.permit = Some((permit, Duration::ZERO));
        }
    }
}
