//! Decides what keeps a host from receiving the deploys of its site, and whether it is ahead of the fleet. Pure.

use std::time::Duration;

use mgmt_base::verdict::HostCondition;

use crate::deploy::host::state::HostDeployState;
use crate::deploy::records::{HostStage, OfferReport, Rollout, RolloutState};
use crate::obeyed_site::ObeyedSite;

/// The time that a host has to join a mesh after its agent has started, or after `mgmt obey`.
pub(super) const JOIN_GRACE: Duration = Duration::from_secs(20);

/// A host that obeys a site and takes versions.
pub(super) struct SiteDeployStatus<'a> {
    pub(super) site: &'a ObeyedSite,
    pub(super) state: &'a HostDeployState,
    /// Its report on a version that it has not tried.
    pub(super) offer: Option<&'a OfferReport>,
    /// The newest deploy; `None` while the host is not in a mesh.
    pub(super) rollout: Option<Rollout>,
    pub(super) is_grace_over: bool,
    pub(super) now_ms: u64,
}

impl SiteDeployStatus<'_> {
    pub(super) fn conditions(&self) -> Vec<HostCondition> {
        // The keys are the first thing that a host gets from the mesh of its site, and it keeps them.
        let Some(trust) = self.state.trust.as_ref().filter(|trust| trust.site() == self.site.id) else {
            return Vec::from_iter(
                self.is_grace_over.then(|| HostCondition::SiteNotJoined { site: self.site.name.clone() }),
            );
        };
        let warnings = [
            self.outside_mesh(),
            self.waiting_deploy(),
            self.ahead_of_fleet(),
            trust.list().expiry_warning(self.now_ms),
        ];
        warnings.into_iter().flatten().map(HostCondition::DeployWarning).collect()
    }

    fn outside_mesh(&self) -> Option<String> {
        (self.rollout.is_none() && self.is_grace_over).then(|| {
            format!(
                "this host obeys site {}, but is not in a mesh, so it receives no deploys. Rejoin with `mgmt join`, \
                 or run `mgmt obey --none`",
                self.site.name
            )
        })
    }

    /// [`HostDeployState::missed_version`] covers a host that is behind.
    fn ahead_of_fleet(&self) -> Option<String> {
        // A copy of the store that is still being filled has no deploy.
        let rollout = self.rollout.as_ref().filter(|rollout| rollout.number > 0 && !rollout.state.is_under_way())?;
        let runs = self.state.runs.as_ref()?.number;
        if !self.state.has_version() || self.state.verification.is_some() || Some(runs) <= rollout.done {
            return None;
        }
        // A rolling restart changes no file.
        if self.state.runs.as_ref()?.restart.is_some() {
            return None;
        }
        let completed = rollout.done.map_or_else(
            || "no deploy has completed".to_owned(),
            |done| format!("the last completed deploy is version {done}"),
        );
        let can_abort = rollout.state == RolloutState::Stopped && rollout.abort.is_none();
        let abort = if can_abort { ", or roll back with `mgmt deploy abort`" } else { "" };
        Some(format!("this host runs version {runs}, but {completed}. Deploy a new version{abort}"))
    }

    /// A stopped deploy needs nothing from this host, and after a completed one the host lacks a version.
    fn waiting_deploy(&self) -> Option<String> {
        let rollout = self.rollout.as_ref().filter(|rollout| rollout.state.is_under_way())?;
        let offer = self.offer.filter(|offer| offer.number == rollout.number && offer.stage == HostStage::Waiting)?;
        Some(format!(
            "this host cannot apply version {}. Fix the cause, or run `mgmt deploy stop`: {}",
            offer.number, offer.why
        ))
    }
}
