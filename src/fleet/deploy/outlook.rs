//! The end of the plan of a deploy: where the login is tested, how long it all takes, and which commit it may undo.

use std::time::Duration;

use mgmt_agent::deploy::host::choice::time_to_wait;
use mgmt_agent::deploy::leader::estimate::{RolloutTime, estimate_rollout};
use mgmt_agent::deploy::leader::rollout::RolloutHost;
use mgmt_agent::deploy::messages::SiteSnapshot;
use mgmt_agent::deploy::records::{HostReport, HostStage, LoginTerms, OfferReport};
use mgmt_agent::deploy::signed::manifest::DeployManifest;
use mgmt_base::plural::counted;
use mgmt_base::time::rough_duration;
use serde::Serialize;

use super::checkout::CheckoutGap;
use super::logins::choice::LoginPlan;
use super::plan::FleetPlan;

/// What `--plan --json` prints.
#[derive(Serialize)]
pub(super) struct DeployOutlook<'p> {
    #[serde(flatten)]
    pub(super) plan: &'p FleetPlan,
    pub(super) login: LoginPlan,
    pub(super) checkout: Option<&'p CheckoutGap>,
    #[serde(flatten)]
    pub(super) time: ExpectedTime,
}

#[derive(Serialize)]
pub(super) struct ExpectedTime {
    expected_ms: u64,
    soak_ms: u64,
    /// All soaks in a row, including the shorter ones.
    soaks: u32,
    later_soak_ms: Option<u64>,
    later_soaks: u32,
    /// Where the deploy would stop or wait for an operator.
    #[serde(skip_serializing_if = "Option::is_none")]
    expected_stop: Option<String>,
}

impl ExpectedTime {
    pub(super) fn new(snapshot: &SiteSnapshot, plan: &FleetPlan, login: &LoginPlan, manifest: &DeployManifest) -> Self {
        let hosts = plan.hosts.iter().map(|(name, own)| {
            let is_late = own.waits.is_some() && manifest.canary.as_ref() != Some(name);
            let stage = if is_late { HostStage::Waiting } else { HostStage::Planned };
            let offer = OfferReport {
                stage,
                changes: own.changes,
                group: own.group.clone(),
                interrupts: own.interrupts.clone(),
                ..OfferReport::waiting(manifest.number, "")
            };
            let known = snapshot.hosts.get(name);
            RolloutHost {
                name: name.clone(),
                is_master: known.is_some_and(|host| host.is_master),
                silent: Duration::ZERO,
                report: HostReport {
                    offer: Some(offer),
                    labels: known.map(|it| it.labels.clone()).unwrap_or_default(),
                    ..HostReport::default()
                },
                service: known.map(|it| it.service.clone()).unwrap_or_default(),
                permit: None,
            }
        });
        // An offline backend still counts as one that is out of service.
        let absent = snapshot
            .hosts
            .iter()
            .filter(|(name, host)| !plan.hosts.contains_key(*name) && host.service.is_out_of_service());
        let hosts = hosts.chain(absent.map(|(name, host)| RolloutHost {
            name: name.clone(),
            is_master: host.is_master,
            silent: Duration::MAX,
            report: HostReport::default(),
            service: host.service.clone(),
            permit: None,
        }));
        let delay = |name: &str| {
            let report = snapshot.hosts.get(name).map(|host| &host.report);
            let runs = snapshot.manifests.iter().find(|it| report.is_some_and(|report| report.runs_version(it)));
            time_to_wait(manifest, name, runs.map(|runs| runs.files), Duration::ZERO, manifest.time_ms)
        };
        let terms = LoginTerms { hosts: login.hosts(), ..LoginTerms::default() };
        let (RolloutTime { elapsed, soaks, later_soaks }, end) =
            estimate_rollout(manifest, terms, hosts.collect(), delay);
        let expected_stop = match &manifest.stop_after {
            Some(stop) if end.awaits_operator() => {
                Some(format!("after {stop}, the deploy waits for `mgmt deploy continue`"))
            }
            _ if end.last_serving.is_empty() => None,
            _ => Some(format!("the deploy will stop unless another host returns to service, because {}", end.why)),
        };
        Self {
            expected_ms: u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX),
            soak_ms: manifest.policy.soak_ms,
            soaks,
            later_soak_ms: manifest.policy.later_soak_ms,
            later_soaks,
            expected_stop,
        }
    }

    fn lines(&self) -> Vec<String> {
        let full = counted((self.soaks - self.later_soaks).into(), "verification period");
        let later = self.later_soak_ms.filter(|_| self.later_soaks > 0);
        let later = later.map(|soak_ms| format!(" and {} of {}", self.later_soaks, rough_duration(soak_ms)));
        let time = format!(
            "expected time: about {} plus the time to apply changes ({full} of {}{}; set with --soak)",
            rough_duration(self.expected_ms),
            rough_duration(self.soak_ms),
            later.unwrap_or_default()
        );
        (self.soaks > 0).then_some(time).into_iter().chain(self.expected_stop.clone()).collect()
    }
}

impl DeployOutlook<'_> {
    pub(super) fn lines(&self) -> Vec<String> {
        let checkout = Vec::from_iter(self.checkout.map(CheckoutGap::plan_line));
        [self.login.lines(), self.time.lines(), checkout].concat()
    }
}
