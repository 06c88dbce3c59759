//! Decides what a host does with what the store offers. Pure. Nothing in the offer is trusted.

use std::time::Duration;

use mgmt_consensus::mutant::{self, Mutant};

use mgmt_base::release::parse_program_version;

use crate::deploy::records::{HostPermit, Rollout, RolloutState, SiteRecords};
use crate::deploy::signed::command::{DeployDecision, OperatorAction, OperatorCommand};
use crate::deploy::signed::manifest::{BundleId, DeployManifest};
use crate::deploy::signed::text::{Signed, SignedText};
use crate::obeyed_site::ObeyedSite;

use super::state::HostDeployState;

/// What the store has for one host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SiteOffer {
    /// The newest deploy.
    pub rollout: Rollout,
    /// The permit of the host.
    pub permit: Option<HostPermit>,
    /// The manifest of the newest deploy.
    pub newest: Option<SignedText>,
    /// The manifest of the newest version that is done.
    pub done: Option<SignedText>,
    /// The manifests of the versions in [`Rollout::earlier_aborts`].
    pub aborted: Vec<SignedText>,
}

/// A version that is newer than what the host runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfferedVersion {
    /// Its number in the store.
    pub number: u64,
    /// Its manifest, or why that does not count.
    pub manifest: Result<Signed<DeployManifest>, String>,
    /// Whether the leader lets this host take it, or it is done.
    pub is_permitted: bool,
}

impl SiteOffer {
    /// Reads it from the store.
    pub fn read(records: SiteRecords<'_>, host: &str) -> Self {
        let rollout = records.rollout();
        let (newest, done) =
            (records.manifest_text(rollout.number), rollout.done.and_then(|number| records.manifest_text(number)));
        let aborted = rollout.earlier_aborts.keys().filter_map(|number| records.manifest_text(*number)).collect();
        Self { permit: records.get(&format!("go/{host}")), newest, done, aborted, rollout }
    }

    /// The versions to deal with, in this order.
    pub fn versions(&self, state: &HostDeployState, site: &ObeyedSite, now_ms: u64) -> Vec<OfferedVersion> {
        let Self { rollout, permit, newest, done, .. } = self;
        let has_permit = rollout.state == RolloutState::InProgress
            && permit.as_ref().is_some_and(|permit| permit.number == rollout.number && permit.is_open);
        let done = rollout.done.zip(done.as_ref()).map(|(number, text)| (number, text, true));
        let newest =
            newest.as_ref().filter(|_| rollout.state.is_under_way()).map(|text| (rollout.number, text, has_permit));
        let offered = |(number, text, is_permitted): (u64, &SignedText, bool)| {
            let manifest = Signed::<DeployManifest>::try_from(text.clone());
            if manifest.as_ref().is_ok_and(|manifest| manifest.site == site.id && !state.is_new(manifest)) {
                return None;
            }
            let manifest =
                manifest.and_then(|manifest| check_version(&manifest, number, state, site, now_ms).map(|()| manifest));
            Some(OfferedVersion { number, manifest, is_permitted })
        };
        done.filter(|_| !has_permit).into_iter().chain(newest).filter_map(offered).collect()
    }

    /// The version that is done, if it has failed on this host. A deploy that is under way goes first: it may be the remedy.
    pub fn failed_version(&self, state: &HostDeployState, site: &ObeyedSite, now_ms: u64) -> Option<OfferedVersion> {
        let number = self.rollout.done.filter(|done| state.refuses(*done) && !self.rollout.state.is_under_way())?;
        let manifest = Signed::<DeployManifest>::try_from(self.done.clone()?).ok()?;
        (state.has_failed(&manifest) && check_version(&manifest, number, state, site, now_ms).is_ok())
            .then_some(OfferedVersion { number, manifest: Ok(manifest), is_permitted: true })
    }

    /// The operator whose signed command takes back the version that the host tries or has confirmed. A command about
    /// a later version also takes back the earlier ones that are not done.
    pub fn aborted_by(&self, state: &HostDeployState) -> Option<String> {
        let mut commands = self.rollout.abort.iter().chain(self.rollout.earlier_aborts.values());
        commands.find_map(|command| self.signer_of_abort(command, state))
    }

    /// `None` unless the command is a valid abort of the host's version.
    fn signer_of_abort(&self, command: &SignedText, state: &HostDeployState) -> Option<String> {
        let version = state.active().filter(|_| state.verification.is_some() || state.rollback_targets.is_some())?;
        let command = Signed::<OperatorCommand>::try_from(command.clone()).ok()?;
        let OperatorAction::Decide { manifest, decision: DeployDecision::RollBack, .. } = command.action else {
            return None;
        };
        let is_unfinished = Some(version.number) > self.rollout.done
            || self.rollout.earlier.get(&version.number).is_some_and(|state| *state != RolloutState::Done);
        let texts = self.newest.iter().chain(&self.aborted);
        let mut known = texts.filter_map(|text| Signed::<DeployManifest>::try_from(text.clone()).ok());
        let is_covered = is_unfinished
            && !mutant::is(Mutant::BackOnlyFromNewest)
            && known
                .any(|later| later.hash() == manifest && later.site == version.site && later.rank() > version.rank());
        state.trust.as_ref().filter(|_| manifest == version.hash() || is_covered)?.check_lasting_command(&command).ok()
    }

    /// A warning if the site's keys have signed another version with the number of the one that runs.
    pub fn twin(&self, state: &HostDeployState, now_ms: u64) -> Option<String> {
        let (runs, trust) = state.runs.as_ref().zip(state.trust.as_ref())?;
        let mut offered = self
            .newest
            .iter()
            .chain(&self.done)
            .filter_map(|text| Signed::<DeployManifest>::try_from(text.clone()).ok());
        let has_twin = offered.any(|other| {
            other.site == runs.site
                && other.rank() == runs.rank()
                && other.hash() != runs.hash()
                && trust.check_manifest(&other, now_ms).is_ok()
        });
        has_twin.then(|| {
            format!("two different versions have the number {}: a master or a key may be compromised. Review `mgmt deploy keys`, then deploy a new version", runs.number)
        })
    }
}

fn check_version(
    manifest: &Signed<DeployManifest>,
    number: u64,
    state: &HostDeployState,
    site: &ObeyedSite,
    now_ms: u64,
) -> Result<(), String> {
    let trust =
        state.trust.as_ref().filter(|trust| trust.site() == site.id && trust.list().version >= site.lowest_keys);
    trust
        .ok_or_else(|| format!("the mesh does not have key list {} of site {}", site.lowest_keys, site.name))?
        .check_manifest(manifest, now_ms)?;
    let [major, minor, patch] = manifest.agent;
    if manifest.number != number {
        Err(format!("it is signed as version {}", manifest.number))
    } else if number < site.lowest_number && manifest.keys <= site.lowest_keys {
        Err(format!("this host accepts only version {} or later", site.lowest_number))
    } else if Some(manifest.agent) > parse_program_version(env!("CARGO_PKG_VERSION")) {
        Err(format!(
            "the version requires mgmt {major}.{minor}.{patch}, but this host runs {}",
            env!("CARGO_PKG_VERSION")
        ))
    } else {
        Ok(())
    }
}

/// How long a host must still wait that has known a manifest for `known_for`. Invented reports cannot hurry it.
///
/// `running` are the files of its last verified version. The same files need no canary, unless they may remove more,
/// or restart a service.
pub fn time_to_wait(
    manifest: &DeployManifest,
    host: &str,
    running: Option<BundleId>,
    known_for: Duration,
    now_ms: u64,
) -> Duration {
    let age = Duration::from_millis(now_ms.saturating_sub(manifest.time_ms)).max(known_for);
    let is_unchanged = running == Some(manifest.files) && manifest.removals.is_empty() && manifest.restart.is_none();
    let is_canary = manifest.canary.as_deref() == Some(host);
    if is_canary || is_unchanged { Duration::ZERO } else { manifest.policy.soak().saturating_sub(age) }
}
