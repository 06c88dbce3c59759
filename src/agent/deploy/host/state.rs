//! The deploy state that a host keeps on disk, and the transitions between its stages. Pure.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_base::release::parse_program_version;
use mgmt_base::verdict::ResourceFacts;
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_mesh::messages::printable;
use mgmt_site::host_choice::HostLabels;
use serde::{Deserialize, Serialize};

use super::labels::PinnedLabels;
use crate::change::baseline::{Baseline, OpenInputs};
use crate::change::login_groups::LoginGroups;
use crate::change::machine::{ChangeStage, OpenChange, restart_failure};
use crate::change::verification::{VerificationPolicy, VerificationRemainder};
use crate::content_hash::ContentHash;
use crate::deploy::messages::{ReachResult, VerificationPhase};
use crate::deploy::records::{
    HostReport, HostStage, LoginState, OfferReport, RollbackReason, Unverified, VerificationNotes,
};
use crate::deploy::signed::manifest::{BundleId, DeployManifest, VersionRank};
use crate::deploy::signed::text::Signed;
use crate::deploy::signed::trust::SiteTrust;

/// The host remembers this many rolled-back versions. Beyond that, it refuses every version up to the oldest of them.
const REFUSED_MAX: usize = 64;
/// A host can roll back through this many consecutive versions whose rollouts did not complete.
const ROLLBACK_TARGETS_MAX: usize = 8;

/// The host's condition before a version's first change. Verification does not blame the version for earlier problems.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerificationBaseline {
    #[serde(flatten)]
    pub resources: Baseline,
    /// The witnesses (other hosts that test this host's ports) that answered, with the ports that each one reached.
    pub witnesses: BTreeMap<String, ReachResult>,
    /// The mesh's UDP port, if a witness reached it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesh_port: Option<u16>,
    /// Whether `mgmt deploy` was logged in to this host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_login: bool,
    /// The groups of that login's account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login_groups: Option<LoginGroups>,
    /// Whether the permit said that a host of the same group already passed verification.
    #[serde(rename = "is_later", default, skip_serializing_if = "std::ops::Not::not")]
    pub has_short_soak: bool,
}

/// A version that the host is applying, verifying or rolling back. `mgmt deploy abort` creates one for a version that
/// was already verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionVerification {
    pub manifest: Signed<DeployManifest>,
    /// When the host began to apply the version, or when a verified version was aborted. In milliseconds since 1970.
    pub began_ms: u64,
    pub baseline: VerificationBaseline,
    /// How often the agent has started since then.
    pub starts: u32,
    /// Whether the host has decided to roll back. After a crash, the host then continues the rollback.
    #[serde(rename = "returns")]
    pub is_rolling_back: bool,
}

impl VersionVerification {
    pub fn policy(&self, host: &str) -> VerificationPolicy {
        let soak = self.manifest.soak_of(host, self.baseline.has_short_soak);
        VerificationPolicy::for_deploy(soak, self.manifest.policy.limit(), self.baseline.mesh_port)
    }
}

/// The versions to which `mgmt deploy abort` can return a verified host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackTargets {
    /// The previous version. `None` stands for the host's local graph.
    pub runs: Option<Signed<DeployManifest>>,
    /// If the previous version's rollout did not complete either: the versions before it, newest last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<Option<Signed<DeployManifest>>>,
}

/// A transition of [`HostDeployState`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateChange {
    /// The agent started.
    CountStart,
    /// The host begins to apply a version. The report describes its plan.
    Begin(Box<(Signed<DeployManifest>, OfferReport, VerificationBaseline)>),
    /// The version changes these resources, so verification no longer ignores their earlier failures.
    RemoveFromBaseline(BTreeSet<String>),
    /// The version is applied, and the soak begins.
    StartSoak,
    /// The verification has new notes.
    Note(VerificationNotes),
    /// The version passed verification.
    Pass(VerificationRemainder),
    /// The missing secrets and files arrived, and their resources are OK. These resources remain unverified.
    InputsArrived(Unverified),
    /// The host begins to roll back, for this reason.
    RollBack(String),
    /// The host begins to roll back, because this operator ran `mgmt deploy abort`.
    Abort(String),
    /// Adds to the reason for the rollback, for example what could not be restored.
    AppendReason(String),
    /// The rollback is finished. The host refuses the version, unless its rollout completes.
    FinishRollback,
    /// The running version's rollout completed, so the version can no longer be rolled back.
    DropRollbackTargets,
    /// The host no longer obeys any site.
    Forget,
}

impl StateChange {
    /// Whether the deploy must stop if this change cannot be saved. All other changes take effect anyway, because a
    /// full disk must not prevent a rollback.
    pub const fn must_be_saved(&self) -> bool {
        matches!(self, Self::Begin(_) | Self::DropRollbackTargets)
    }
}

/// The parts of a host's report that do not come from its saved state.
#[derive(Debug, Clone, Default)]
pub struct HostAttributes {
    /// All of the host's labels.
    pub labels: HostLabels,
    /// The labels that were assigned to the host, and its identity.
    pub pinned: PinnedLabels,
    /// See [`HostReport::announces`].
    pub announces: BTreeSet<String>,
    /// A resource that is waiting for a secret or a file, or that has not been OK since one arrived.
    pub lack: Option<String>,
}

/// A host's deploy state, from which it resumes after a crash. See [`StateChange::must_be_saved`] for what happens if
/// the disk fails.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostDeployState {
    /// The newest key list of the site that the host obeys.
    pub trust: Option<SiteTrust>,
    /// The last verified version.
    pub runs: Option<Signed<DeployManifest>>,
    /// The version that is being applied, verified or rolled back.
    #[serde(rename = "trial")]
    pub verification: Option<VersionVerification>,
    /// Kept until the running version's rollout completes, so that an operator can roll the version back.
    #[serde(rename = "way_back")]
    pub rollback_targets: Option<RollbackTargets>,
    /// The host's report on the last version that it began to apply.
    #[serde(rename = "tried")]
    pub last_applied: Option<OfferReport>,
    /// The versions that the host rolled back.
    refused: BTreeSet<VersionRank>,
    refused_up_to: Option<VersionRank>,
    /// Those of them that an operator aborted. The store is not trusted, so the host refuses them even if the store
    /// says that their rollout completed.
    #[serde(rename = "taken_back", default, skip_serializing_if = "BTreeSet::is_empty")]
    aborted: BTreeSet<VersionRank>,
    /// How often the last rolled-back version has failed again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retries: Option<u32>,
    /// The newest version whose rollout completed, according to the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub done: Option<u64>,
    /// See [`VerificationRemainder::lacking`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lacking: BTreeSet<String>,
    /// The baseline of the last verification that passed, if a secret or a file was still missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_baseline: Option<VerificationBaseline>,
    /// The signed commands that changed something and have not expired, with their times.
    #[serde(rename = "orders")]
    pub commands: BTreeMap<ContentHash, u64>,
}

impl HostDeployState {
    /// Whether a version is newer than all that the host has run of its site, and is not refused.
    pub fn is_new(&self, manifest: &DeployManifest) -> bool {
        let running = self.runs.as_ref().filter(|runs| runs.site == manifest.site).map(|runs| runs.rank());
        Some(manifest.rank()) > running.max(self.refused_up_to) && !self.refused.contains(&manifest.rank())
    }

    /// Whether the host refuses a version only because its verification failed.
    pub fn has_failed(&self, manifest: &DeployManifest) -> bool {
        self.refused.contains(&manifest.rank()) && !self.aborted.contains(&manifest.rank())
    }

    /// Whether the host rolled back the version with this number.
    pub fn refuses(&self, number: u64) -> bool {
        self.refused.iter().any(|rank| rank.number == number)
    }

    /// Whether the host has a verified version of the site that it obeys.
    pub fn has_version(&self) -> bool {
        self.runs.as_ref().zip(self.trust.as_ref()).is_some_and(|(runs, trust)| runs.site == trust.site())
    }

    /// The completed version, if the host rolled it back, or runs an older one or none and is not verifying one.
    pub fn missed_version(&self) -> Option<u64> {
        let runs = self.runs.as_ref().filter(|_| self.has_version()).map(|runs| runs.number);
        self.done.filter(|done| self.refuses(*done) || (runs < Some(*done) && self.verification.is_none()))
    }

    /// The baseline for a verification that begins with these resources.
    pub fn baseline<'r>(&self, resources: impl Iterator<Item = &'r ResourceFacts> + Clone) -> Baseline {
        let baseline = self.last_baseline.as_ref().map(|last| &last.resources);
        let is_incomplete = self.rollback_targets.is_some();
        Baseline::of(resources, OpenInputs { lacking: Some(&self.lacking), baseline, is_incomplete })
    }

    /// Whether a rollback may treat the previous version's `exec` resources as already run. Doing so must not hide a
    /// failure caused by a late secret or file.
    pub fn trusts_earlier_commands(&self) -> bool {
        self.verification.as_ref().is_none_or(|verification| !verification.baseline.resources.has_arrival)
    }

    /// The stage of the version that is being applied, verified or rolled back.
    pub fn stage(&self) -> Option<ChangeStage> {
        let is_applying = self.last_applied.as_ref().is_some_and(|offer| offer.stage == HostStage::Applying);
        Some(if self.verification.as_ref()?.is_rolling_back {
            ChangeStage::RollingBack
        } else if is_applying {
            ChangeStage::Applying
        } else {
            ChangeStage::Soaking
        })
    }

    /// That version as a change of `host`.
    pub fn open_change(&self, host: &str) -> Option<OpenChange> {
        let verification = self.verification.as_ref()?;
        Some(OpenChange {
            stage: self.stage()?,
            policy: verification.policy(host),
            starts: verification.starts,
            notes: self.last_applied.as_ref().map(|offer| offer.notes.clone()).unwrap_or_default(),
        })
    }

    /// The version whose graph should run: the one being verified, or else the last verified one.
    pub fn active(&self) -> Option<&Signed<DeployManifest>> {
        self.verification
            .as_ref()
            .filter(|verification| !verification.is_rolling_back)
            .map(|verification| &verification.manifest)
            .or(self.runs.as_ref())
    }

    /// The phase of a version's verification, as the SSH login test needs it. A verification that expects no login
    /// counts as ended.
    pub fn login_test_phase(&self, (number, hash): (u64, ContentHash)) -> VerificationPhase {
        let Some(last_applied) = self.last_applied.as_ref().filter(|last_applied| last_applied.number == number) else {
            return VerificationPhase::Unsettled;
        };
        let is_verifying = self.verification.as_ref().is_some_and(|verification| verification.manifest.hash() == hash);
        match (last_applied.stage, last_applied.notes.login.filter(|_| is_verifying)) {
            (HostStage::Applying, Some(LoginState::Expected)) => VerificationPhase::Unsettled,
            (HostStage::Verifying, Some(LoginState::Expected)) => VerificationPhase::Soaking,
            (HostStage::Verifying, Some(LoginState::Due)) => VerificationPhase::Soaked,
            _ => VerificationPhase::Ended(last_applied.notes.login),
        }
    }

    /// The files that must stay on disk.
    pub fn bundles(&self) -> impl Iterator<Item = BundleId> {
        let earlier =
            self.rollback_targets.iter().flat_map(|targets| targets.earlier.iter().chain([&targets.runs]).flatten());
        self.runs
            .iter()
            .chain(self.verification.iter().map(|verification| &verification.manifest))
            .chain(earlier)
            .map(|manifest| manifest.files)
    }

    /// Forgets the state of any other site. The running version stays until the new site provides one.
    pub fn obey(&mut self, site: ContentHash) {
        if self.trust.as_ref().is_some_and(|trust| trust.site() != site) {
            *self = Self { runs: self.runs.take(), verification: self.verification.take(), ..Self::default() };
        }
    }

    pub fn apply(&mut self, change: &StateChange, now_ms: u64) {
        match change {
            StateChange::CountStart => {
                self.verification.iter_mut().for_each(|verification| verification.starts += 1);
                if let Some(why) = self.verification.as_ref().and_then(|it| restart_failure(it.starts)) {
                    self.roll_back(&why, now_ms);
                }
            }
            StateChange::Begin(begun) => {
                let (manifest, offer, baseline) = (**begun).clone();
                let notes = VerificationNotes {
                    login: baseline.has_login.then_some(LoginState::Expected),
                    ..offer.notes.clone()
                };
                self.verification = Some(VersionVerification {
                    manifest,
                    began_ms: now_ms,
                    baseline,
                    starts: 0,
                    is_rolling_back: false,
                });
                self.last_applied = Some(OfferReport { stage: HostStage::Applying, notes, ..offer });
            }
            StateChange::RemoveFromBaseline(changed) => {
                self.verification.iter_mut().for_each(|it| it.baseline.resources.remove(changed));
            }
            StateChange::StartSoak => self.set_stage(HostStage::Verifying, ""),
            StateChange::Note(notes) => self.last_applied.iter_mut().for_each(|offer| offer.notes.clone_from(notes)),
            StateChange::Pass(remainder) => self.pass_verification(remainder),
            StateChange::InputsArrived(unverified) => {
                self.lacking.clear();
                let verified = self.last_applied.iter_mut().filter(|offer| offer.stage == HostStage::Verified);
                verified.for_each(|offer| offer.unverified.clone_from(unverified));
            }
            StateChange::Abort(by) => {
                self.roll_back(&format!("aborted by {by}"), now_ms);
                self.aborted.extend(self.verification.as_ref().map(|verification| verification.manifest.rank()));
            }
            StateChange::RollBack(why) => self.roll_back(why, now_ms),
            StateChange::AppendReason(text) => {
                self.last_applied.iter_mut().for_each(|offer| offer.why += &format!("; {}", printable(text)));
            }
            StateChange::FinishRollback => self.finish_rollback(),
            StateChange::DropRollbackTargets => self.rollback_targets = None,
            StateChange::Forget => *self = Self::default(),
        }
    }

    /// Whether redeploying this version takes the host back from the one that it runs. A host that was offline may be
    /// behind the target.
    pub(crate) fn is_undone_by(&self, rollback_target: Option<u64>) -> bool {
        rollback_target.zip(self.runs.as_ref()).is_some_and(|(target, runs)| target < runs.number)
    }

    fn pass_verification(&mut self, remainder: &VerificationRemainder) {
        let Some(verification) = self.verification.take() else { return };
        self.refused.retain(|rank| *rank > verification.manifest.rank());
        let mut earlier = self
            .rollback_targets
            .take()
            .map_or_else(Vec::new, |targets| [targets.earlier, vec![targets.runs]].concat());
        earlier.drain(..earlier.len().saturating_sub(ROLLBACK_TARGETS_MAX - 1));
        self.rollback_targets = Some(RollbackTargets { runs: self.runs.replace(verification.manifest), earlier });
        self.set_stage(HostStage::Verified, "");
        self.last_applied.iter_mut().for_each(|offer| offer.unverified.clone_from(&remainder.unverified));
        self.lacking.clone_from(&remainder.lacking);
        let mut baseline = verification.baseline;
        baseline.resources.revocations = None;
        self.last_baseline =
            Some(baseline).filter(|it| !self.lacking.is_empty() || !it.resources.without_file.is_empty());
    }

    /// Begins to roll back the version that is being verified, or else the running version if it has a rollback target.
    fn roll_back(&mut self, why: &str, now_ms: u64) {
        if self.verification.is_none()
            && let Some(RollbackTargets { runs, mut earlier }) = self.rollback_targets.take()
            && let Some(manifest) = std::mem::replace(&mut self.runs, runs)
        {
            self.rollback_targets = earlier.pop().map(|runs| RollbackTargets { runs, earlier });
            if self.rollback_targets.is_none() {
                (self.lacking, self.last_baseline) = Default::default();
            }
            self.last_applied.iter_mut().for_each(|offer| offer.number = manifest.number);
            self.verification = Some(VersionVerification {
                manifest,
                began_ms: now_ms,
                baseline: VerificationBaseline::default(),
                starts: 0,
                is_rolling_back: false,
            });
        }
        if let Some(verification) = self.verification.as_mut().filter(|verification| !verification.is_rolling_back) {
            verification.is_rolling_back = true;
            let seconds = now_ms.saturating_sub(verification.began_ms) / 1000;
            self.set_stage(HostStage::RollingBack, &RollbackReason { seconds, cause: why }.encode());
        }
    }

    fn finish_rollback(&mut self) {
        let is_repeated =
            self.verification.take().is_some_and(|verification| !self.refused.insert(verification.manifest.rank()));
        self.retries = is_repeated.then(|| self.retries.unwrap_or(0).saturating_add(1));
        if self.refused.len() > REFUSED_MAX {
            self.refused_up_to = self.refused.pop_first();
        }
        self.aborted.retain(|rank| self.refused.contains(rank));
        self.last_applied
            .iter_mut()
            .for_each(|offer| (offer.stage, offer.unverified) = (HostStage::RolledBack, Unverified::default()));
    }

    /// Sets the stage of the last applied version.
    fn set_stage(&mut self, stage: HostStage, why: &str) {
        self.last_applied
            .iter_mut()
            .for_each(|offer| (offer.stage, offer.why, offer.notes.awaits) = (stage, printable(why), None));
    }

    /// The report for a site. `offer` describes a version that the host has not begun to apply.
    pub fn report(&self, site: ContentHash, offer: Option<OfferReport>, attributes: HostAttributes) -> HostReport {
        // A refused manifest gives a `Waiting` report. A forged one with the same number must not hide the real result.
        let is_tried = |number| self.last_applied.as_ref().is_some_and(|last_applied| last_applied.number == number);
        let offer = offer.filter(|offer| offer.stage != HostStage::Waiting || !is_tried(offer.number));
        let (runs, mut offer) =
            (self.runs.as_ref().filter(|runs| runs.site == site), offer.or_else(|| self.last_applied.clone()));
        // The host keeps the version, because a rollback would not provide the missing input either.
        if let Some(verified) = offer.as_mut().filter(|offer| offer.stage == HostStage::Verified)
            && let Some(why) = attributes.lack.filter(|_| !mutant::is(Mutant::GoodWithoutSecret))
        {
            (verified.stage, verified.why) = (HostStage::Waiting, printable(&why));
        }
        HostReport {
            runs: runs.map(|runs| (runs.number, runs.hash())),
            offer,
            keys: self.trust.as_ref().map_or(0, |trust| trust.list().version),
            labels: attributes.labels,
            member: Some((attributes.pinned.peer, attributes.pinned.labels)),
            program: parse_program_version(env!("CARGO_PKG_VERSION")),
            announces: attributes.announces,
        }
    }
}
