//! A version before it has a number, with the command's options applied to it.

use std::collections::BTreeSet;
use std::time::Duration;

use mgmt_agent::deploy::signed::command::{OperatorAction, SharedChanges};
use mgmt_agent::deploy::signed::manifest::{BundleId, DeployManifest, DeployPolicy, ServiceRestart, StopAfter};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::time::unix_ms;
use mgmt_site::host_choice::{HostLabels, HostSelector};

use crate::options::VerificationArgs;

use super::checkout::CheckoutGap;
use super::session::SiteSession;

/// A number above this is not from an honest count, and the next version does not follow it.
const PLAUSIBLE_NUMBER_MAX: u64 = 1_000_000_000;
const MESSAGE_BYTES_MAX: usize = 1000;

pub(super) struct VersionDraft {
    pub(super) files: BundleId,
    pub(super) source: String,
    pub(super) dirty: bool,
    pub(super) message: String,
    pub(super) agent: [u64; 3],
    pub(super) policy: DeployPolicy,
    pub(super) canary: HostSelector,
    pub(super) stop_after: Option<StopAfter>,
    pub(super) restart: Option<ServiceRestart>,
    /// Whether a graph file is sent without its folder.
    pub(super) is_alone: bool,
    pub(super) checkout_gap: Option<CheckoutGap>,
    /// The earlier version that this one redeploys.
    pub(super) rollback_target: Option<u64>,
}

impl VersionDraft {
    pub(super) fn manifest(
        &self,
        session: &SiteSession,
        previous: u64,
        canary: Option<String>,
        removals: BTreeSet<String>,
    ) -> DeployManifest {
        let known = [previous, session.known.signed, session.known.site.lowest_number];
        DeployManifest {
            site: session.site(),
            keys: session.trust.list().version,
            number: known.into_iter().filter(|number| *number < PLAUSIBLE_NUMBER_MAX).max().unwrap_or(0) + 1,
            previous,
            message: self.message.clone(),
            time_ms: unix_ms(),
            source: self.source.clone(),
            dirty: self.dirty,
            agent: self.agent,
            files: self.files,
            canary,
            policy: self.policy.clone(),
            removals: removals.into_iter().collect(),
            stop_after: self.stop_after.clone(),
            restart: self.restart.clone(),
        }
    }

    pub(super) fn with_options(mut self, args: &VerificationArgs) -> Result<Self, Failure> {
        let policy = &mut self.policy;
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        if let Some(soak) = args.soak {
            policy.soak_ms = millis(soak);
            policy.later_soak_ms = None;
        }
        policy.limit_ms = args.limit.map_or(policy.limit_ms, millis);
        policy.failures = args.failures.unwrap_or(policy.failures);
        if !args.reach.is_empty() {
            policy.reach.clone_from(&args.reach);
        }
        if args.no_checks || !args.check.is_empty() {
            (policy.checks, policy.limited_checks) = (args.check.clone(), Vec::new());
        }
        policy.validate().map_err(|why| Failure::new(Exit::Usage, why))?;
        match args.message.len() {
            0 => {}
            1..=MESSAGE_BYTES_MAX => self.message.clone_from(&args.message),
            _ => return Err(Failure::new(Exit::Usage, format!("the message is limited to {MESSAGE_BYTES_MAX} bytes"))),
        }
        let stop_after = if args.no_stop { None } else { args.stop_after.clone().or(self.stop_after) };
        Ok(Self { canary: args.first.clone().unwrap_or(self.canary), stop_after, ..self })
    }

    pub(super) fn plan_action(&self, guards: bool, shared: SharedChanges) -> OperatorAction {
        OperatorAction::Plan {
            files: Some(self.files),
            guards,
            shared,
            restart: self.restart.clone(),
            rollback_target: self.rollback_target,
        }
    }

    /// Whether a host with these labels may be the canary.
    pub(super) fn allows_canary(&self, host: &str, labels: &HostLabels) -> bool {
        let goes_first = match &self.stop_after {
            Some(StopAfter::Hosts(hosts)) => hosts.matches(host, labels),
            Some(StopAfter::Canary) | None => true,
        };
        goes_first && self.canary.matches(host, labels)
    }
}
