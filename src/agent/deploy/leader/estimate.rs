//! Predicts how long a deploy takes, by playing it with the leader's own decisions. Pure.

use std::time::Duration;

use crate::deploy::records::{DeployTurn, HostStage, LoginTerms, TurnState};
use crate::deploy::signed::manifest::DeployManifest;

use super::rollout::{RolloutHost, decide_rollout};

/// The number of soaks that follow each other if all goes well. The hosts have reported that they are ready.
pub fn soaks_in_a_row(manifest: &DeployManifest, logins: LoginTerms, mut hosts: Vec<RolloutHost>) -> u32 {
    let mut turn = DeployTurn { number: manifest.number, state: TurnState::Open, logins, ..DeployTurn::default() };
    let mut soaks = 0;
    loop {
        let mut step = decide_rollout(manifest, &turn, &hosts, Duration::ZERO);
        let (is_full, mut has_soaked) = (step.permits.is_empty(), false);
        for host in &mut hosts {
            host.permit = step.permits.remove(&host.name).map(|it| (it, Duration::ZERO)).or(host.permit.take());
            if let Some(offer) = host.report.offer.as_mut().filter(|offer| offer.stage == HostStage::Has)
                && host.permit.is_some()
                && (is_full || offer.changes == 0)
            {
                (offer.stage, has_soaked) = (HostStage::Good, is_full);
            }
        }
        if is_full && !has_soaked {
            // Even without changes, no host follows the first one before the version is as old as a soak.
            return soaks.max(u32::from(hosts.len() > 1));
        }
        (turn, soaks) = (step.turn, soaks + u32::from(has_soaked));
    }
}
