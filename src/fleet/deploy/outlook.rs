//! The end of the plan of a deploy: where the login is tested, how long it all takes, and which commit it may undo.

use std::time::Duration;

use mgmt_agent::deploy::leader::estimate::soaks_in_a_row;
use mgmt_agent::deploy::leader::rollout::RolloutHost;
use mgmt_agent::deploy::records::{HostReport, HostStage, LoginTerms, OfferReport};
use mgmt_agent::deploy::signed::manifest::DeployManifest;
use mgmt_base::plural::counted;
use mgmt_base::time::rough_duration;
use serde::Serialize;

use super::checkout::CheckoutGap;
use super::logins::choice::LoginPlan;
use super::plan::FleetPlan;
use super::session::SiteSession;

/// What a trial with small changes takes besides its soak.
const VERIFICATION_OVERHEAD_MS: u64 = 2000;

/// What `--plan --json` prints.
#[derive(Serialize)]
pub(super) struct DeployOutlook<'p> {
    #[serde(flatten)]
    pub(super) plan: &'p FleetPlan,
    pub(super) login: LoginPlan,
    pub(super) checkout: Option<&'p CheckoutGap>,
    expected_ms: u64,
    soak_ms: u64,
    soaks: u32,
}

impl<'p> DeployOutlook<'p> {
    pub(super) fn new(
        session: &SiteSession,
        plan: &'p FleetPlan,
        login: LoginPlan,
        manifest: &DeployManifest,
        checkout: Option<&'p CheckoutGap>,
    ) -> Self {
        let hosts = plan.hosts.iter().map(|(name, own)| {
            let is_late = own.waits.is_some() && manifest.first.as_ref() != Some(name);
            let stage = if is_late { HostStage::Waits } else { HostStage::Has };
            let offer = OfferReport {
                stage,
                changes: own.changes,
                group: own.group.clone(),
                ..OfferReport::waiting(manifest.number, "")
            };
            RolloutHost {
                name: name.clone(),
                is_master: session.snapshot.hosts.get(name).is_some_and(|host| host.is_master),
                silent: Duration::ZERO,
                report: HostReport { offer: Some(offer), ..HostReport::default() },
                permit: None,
            }
        });
        let terms = LoginTerms { hosts: login.hosts(), ..LoginTerms::default() };
        let (soaks, soak_ms) = (soaks_in_a_row(manifest, terms, hosts.collect()), manifest.policy.soak_ms);
        Self {
            plan,
            login,
            checkout,
            expected_ms: u64::from(soaks) * (soak_ms + VERIFICATION_OVERHEAD_MS),
            soak_ms,
            soaks,
        }
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let ([time, soak], soaks) =
            ([self.expected_ms, self.soak_ms].map(rough_duration), counted(self.soaks.into(), "verification period"));
        let time =
            format!("expected time: about {time} plus the time to apply changes ({soaks} of {soak}; set with --soak)");
        let mut lines = self.login.lines(self.plan);
        lines.extend((self.soaks > 0).then_some(time));
        lines.extend(self.checkout.map(CheckoutGap::plan_line));
        lines
    }
}
