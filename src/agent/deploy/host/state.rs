//! What a host remembers of deploys, and the steps from one stage to the next. Pure.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_base::verdict::ResourceFacts;
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_engine::reason::Reason;
use mgmt_mesh::messages::printable;
use mgmt_site::host_choice::HostLabels;
use serde::{Deserialize, Serialize};

use super::labels::PinnedLabels;
use super::login_groups::LoginGroups;
use super::verification::VerificationRemainder;
use crate::content_hash::ContentHash;
use crate::deploy::messages::{ReachResult, VerificationPhase};
use crate::deploy::records::{
    HostReport, HostStage, LoginState, OfferReport, RollbackReason, Unverified, VerificationNotes,
};
use crate::deploy::signed::manifest::{BundleId, DeployManifest, VersionRank, parse_program_version};
use crate::deploy::signed::text::Signed;
use crate::deploy::signed::trust::SiteTrust;

/// Beyond this number of refused versions, all up to the oldest of them are refused.
const REFUSED_MAX: usize = 64;
/// A host can go back from this many versions in a row that are not done.
const ROLLBACK_TARGETS_MAX: usize = 8;
/// A version with which the agent has to start more often than this is not good.
const VERIFICATION_STARTS_MAX: u32 = 3;

/// How a host was before its first change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerificationBaseline {
    /// The resources that were not well, and that the version leaves as they are.
    pub ignored: BTreeSet<String>,
    /// Those that had not been tried, and that the version leaves as they are.
    #[serde(rename = "untried", default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unverified: BTreeSet<String>,
    /// Those that lacked a file under a version that is done, and that the version leaves as they are.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub without_file: BTreeSet<String>,
    /// Whether a secret or file had come late, and the version before had not proven itself with it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_arrival: bool,
    /// The hosts that answered, with what they reached.
    pub witnesses: BTreeMap<String, ReachResult>,
    /// The UDP port of the mesh, if one of them reached it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesh_port: Option<u16>,
    /// Whether the command of the deploy was logged in.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_login: bool,
    /// The groups of that login's account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login_groups: Option<LoginGroups>,
    /// Whether its permit said that a host of its group already passed verification.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_later: bool,
}

impl VerificationBaseline {
    /// Whether the trial ignores a resource. A version that brings a missing file answers for its use.
    pub fn excuses(&self, resource: &ResourceFacts) -> bool {
        self.ignored.contains(&resource.name)
            || (resource.reason == Some(Reason::HostFile) && self.without_file.contains(&resource.name))
    }
}

/// A version that has begun to change the host, and is not good yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionVerification {
    /// The version.
    pub manifest: Signed<DeployManifest>,
    /// When it began, in milliseconds since 1970.
    pub began_ms: u64,
    /// How the host was before.
    pub baseline: VerificationBaseline,
    /// How often the agent has started since.
    pub starts: u32,
    /// Whether the host is going back.
    #[serde(rename = "returns")]
    pub is_rolling_back: bool,
}

/// The version before the one that runs, while the way back is kept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackTargets {
    /// `None` for the host's own graph.
    pub runs: Option<Signed<DeployManifest>>,
    /// If that one is not done either: the versions before it, the newest last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<Option<Signed<DeployManifest>>>,
}

/// A step from one stage to the next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateChange {
    /// The agent has started.
    CountStart,
    /// The trial of a version begins, of which the host has reported this.
    Begin(Box<(Signed<DeployManifest>, OfferReport, VerificationBaseline)>),
    /// The version changes these resources, so their earlier failures are no excuse.
    RemoveFromBaseline(BTreeSet<String>),
    /// The changes are made, and the soak runs.
    StartSoak,
    /// The trial has these notes now.
    Note(VerificationNotes),
    /// The version on trial is good.
    Pass(VerificationRemainder),
    /// What the host lacked has come and works. These resources are still untried.
    InputsArrived(Unverified),
    /// The host begins to go back, for this reason.
    RollBack(String),
    /// The same, because this operator has said so.
    Abort(String),
    /// Adds to that reason.
    AppendReason(String),
    /// The host is back, and refuses the version unless it is done.
    FinishRollback,
    /// The version that runs is done.
    DropRollbackTargets,
    /// The host obeys no site any more.
    Forget,
}

impl StateChange {
    /// Whether the next step needs it on disk. All others are made anyway: a full disk must not keep a host from
    /// going back.
    pub const fn must_be_saved(&self) -> bool {
        matches!(self, Self::Begin(_) | Self::DropRollbackTargets)
    }
}

/// What a host says about itself besides its memory.
#[derive(Debug, Clone, Default)]
pub struct HostAttributes {
    /// All its labels.
    pub labels: HostLabels,
    /// Those that it was given, and its identity.
    pub pinned: PinnedLabels,
    /// A resource of its graph that waits for a secret or a file, or what is not right since that has come.
    pub lack: Option<String>,
}

/// The memory of a host. It is on disk before each step that it describes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostDeployState {
    /// The newest list of keys of the site that it obeys.
    pub trust: Option<SiteTrust>,
    /// Its last good version.
    pub runs: Option<Signed<DeployManifest>>,
    /// The version that it tries.
    #[serde(rename = "trial")]
    pub verification: Option<VersionVerification>,
    /// Kept until the version that runs is done, so that an operator can take it back.
    #[serde(rename = "way_back")]
    pub rollback_targets: Option<RollbackTargets>,
    /// Its report on the last version that it has tried.
    #[serde(rename = "tried")]
    pub last_applied: Option<OfferReport>,
    /// The versions from which it has gone back.
    refused: BTreeSet<VersionRank>,
    refused_up_to: Option<VersionRank>,
    /// Those of them that an operator has taken back. The store is not trusted, so no "done" brings them back.
    #[serde(rename = "taken_back", default, skip_serializing_if = "BTreeSet::is_empty")]
    aborted: BTreeSet<VersionRank>,
    /// How often the version that was refused last has failed again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retries: Option<u32>,
    /// The newest version that is done, as the store last said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub done: Option<u64>,
    /// See [`VerificationRemainder::lacking`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lacking: BTreeSet<String>,
    /// That of the last trial that has passed, if it has left a secret or a file missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_baseline: Option<VerificationBaseline>,
    /// The signed commands that have changed something and have not ended, with their times.
    #[serde(rename = "orders")]
    pub commands: BTreeMap<ContentHash, u64>,
}

impl HostDeployState {
    /// Whether a version of this site is above all that the host has run, and is not refused.
    pub fn is_new(&self, manifest: &DeployManifest) -> bool {
        let running = self.runs.as_ref().filter(|runs| runs.site == manifest.site).map(|runs| runs.rank());
        Some(manifest.rank()) > running.max(self.refused_up_to) && !self.refused.contains(&manifest.rank())
    }

    /// Whether a version is above all that the host has run, and is refused only because its trial has failed.
    pub fn has_failed(&self, manifest: &DeployManifest) -> bool {
        self.refused.contains(&manifest.rank()) && !self.aborted.contains(&manifest.rank())
    }

    /// Whether the host has gone back from the version with this number.
    pub fn refuses(&self, number: u64) -> bool {
        self.refused.iter().any(|rank| rank.number == number)
    }

    /// Whether it has a good version of the site that it obeys.
    pub fn has_version(&self) -> bool {
        self.runs.as_ref().zip(self.trust.as_ref()).is_some_and(|(runs, trust)| runs.site == trust.site())
    }

    /// The completed version, if the host rolled it back, or runs an older one or none and is not verifying one.
    pub fn lacks(&self) -> Option<u64> {
        let runs = self.runs.as_ref().filter(|_| self.has_version()).map(|runs| runs.number);
        self.done.filter(|done| self.refuses(*done) || (runs < Some(*done) && self.verification.is_none()))
    }

    /// The baseline of a trial that begins with these resources, without its witnesses.
    pub fn baseline<'r>(&self, resources: impl Iterator<Item = &'r ResourceFacts> + Clone) -> VerificationBaseline {
        let lacking: BTreeSet<_> = resources.clone().filter(|it| it.has_lack()).map(|it| it.name.clone()).collect();
        // What runs with a late secret or file has passed no trial, so its failure is no excuse.
        let has_arrival = !self.lacking.is_subset(&lacking);
        let mut baseline = VerificationBaseline { has_arrival, ..VerificationBaseline::default() };
        // A new version ends the upgrade hold, so it answers for the changes that were held.
        for it in resources.filter(|it| it.reason != Some(Reason::UpgradeHold)) {
            let was_excused = self.last_baseline.as_ref().is_some_and(|last| last.excuses(it));
            let is_unproven = has_arrival || (!lacking.is_empty() && !it.waits_for.is_empty() && !it.is_failing());
            if it.is_wrong() && !it.has_lack() && (was_excused || !is_unproven) {
                baseline.ignored.insert(it.name.clone());
            } else if !it.is_tried {
                baseline.unverified.insert(it.name.clone());
            }
            if it.reason == Some(Reason::HostFile) && (was_excused || self.rollback_targets.is_none()) {
                baseline.without_file.insert(it.name.clone());
            }
        }
        baseline
    }

    /// Whether going back may count the commands of the earlier version as done. That must not hide a late failure.
    pub fn trusts_earlier_commands(&self) -> bool {
        self.verification.as_ref().is_none_or(|verification| !verification.baseline.has_arrival)
    }

    /// The version whose graph is to run: that on trial, or else the last good one.
    pub fn active(&self) -> Option<&Signed<DeployManifest>> {
        self.verification
            .as_ref()
            .filter(|verification| !verification.is_rolling_back)
            .map(|verification| &verification.manifest)
            .or(self.runs.as_ref())
    }

    /// How far the host is with the version that has this number and hash.
    pub fn phase(&self, (number, hash): (u64, ContentHash)) -> VerificationPhase {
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
        let earlier = self.rollback_targets.iter().flat_map(|way| way.earlier.iter().chain([&way.runs]).flatten());
        self.runs
            .iter()
            .chain(self.verification.iter().map(|verification| &verification.manifest))
            .chain(earlier)
            .map(|manifest| manifest.files)
    }

    /// Forgets what belongs to another site than this one. The version that runs stays until the new site has one.
    pub fn obey(&mut self, site: ContentHash) {
        if self.trust.as_ref().is_some_and(|trust| trust.site() != site) {
            *self = Self { runs: self.runs.take(), verification: self.verification.take(), ..Self::default() };
        }
    }

    /// Makes a step.
    pub fn apply(&mut self, change: &StateChange, now_ms: u64) {
        match change {
            StateChange::CountStart => {
                self.verification.iter_mut().for_each(|verification| verification.starts += 1);
                if self.verification.as_ref().is_some_and(|verification| verification.starts > VERIFICATION_STARTS_MAX)
                {
                    self.roll_back(
                        &format!("the agent started {} times during verification", VERIFICATION_STARTS_MAX + 1),
                        now_ms,
                    );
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
                if let Some(VersionVerification { baseline, .. }) = &mut self.verification {
                    baseline.ignored.retain(|id| !changed.contains(id));
                    baseline.unverified.retain(|id| !changed.contains(id));
                    baseline.without_file.retain(|id| !changed.contains(id));
                }
            }
            StateChange::StartSoak => self.set_stage(HostStage::Verifying, ""),
            StateChange::Note(notes) => self.last_applied.iter_mut().for_each(|offer| offer.notes.clone_from(notes)),
            StateChange::Pass(remainder) => self.pass_verification(remainder),
            StateChange::InputsArrived(unverified) => {
                self.lacking.clear();
                let good = self.last_applied.iter_mut().filter(|offer| offer.stage == HostStage::Verified);
                good.for_each(|offer| offer.unverified.clone_from(unverified));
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

    fn pass_verification(&mut self, remainder: &VerificationRemainder) {
        let Some(verification) = self.verification.take() else { return };
        self.refused.retain(|rank| *rank > verification.manifest.rank());
        let mut earlier =
            self.rollback_targets.take().map_or_else(Vec::new, |way| [way.earlier, vec![way.runs]].concat());
        earlier.drain(..earlier.len().saturating_sub(ROLLBACK_TARGETS_MAX - 1));
        self.rollback_targets = Some(RollbackTargets { runs: self.runs.replace(verification.manifest), earlier });
        self.set_stage(HostStage::Verified, "");
        self.last_applied.iter_mut().for_each(|offer| offer.unverified.clone_from(&remainder.unverified));
        self.lacking.clone_from(&remainder.lacking);
        self.last_baseline =
            Some(verification.baseline).filter(|it| !self.lacking.is_empty() || !it.without_file.is_empty());
    }

    /// Begins to go back: from the version on trial, or else from the one that runs, if the way back is kept.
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

    /// Sets the stage of the version that was tried last.
    fn set_stage(&mut self, stage: HostStage, why: &str) {
        self.last_applied
            .iter_mut()
            .for_each(|offer| (offer.stage, offer.why, offer.notes.awaits) = (stage, printable(why), None));
    }

    /// The report for a site, with what the host says about a version that it has not tried.
    pub fn report(&self, site: ContentHash, offer: Option<OfferReport>, attributes: HostAttributes) -> HostReport {
        // A forged version with the same number must not hide how the trial of the real one has ended.
        let is_tried = |number| self.last_applied.as_ref().is_some_and(|last_applied| last_applied.number == number);
        let offer = offer.filter(|offer| offer.stage != HostStage::Waiting || !is_tried(offer.number));
        let (runs, mut offer) =
            (self.runs.as_ref().filter(|runs| runs.site == site), offer.or_else(|| self.last_applied.clone()));
        // The host keeps the version, because going back would not bring what it lacks either.
        if let Some(good) = offer.as_mut().filter(|offer| offer.stage == HostStage::Verified)
            && let Some(why) = attributes.lack.filter(|_| !mutant::is(Mutant::GoodWithoutSecret))
        {
            (good.stage, good.why) = (HostStage::Waiting, printable(&why));
        }
        HostReport {
            runs: runs.map(|runs| (runs.number, runs.hash())),
            offer,
            keys: self.trust.as_ref().map_or(0, |trust| trust.list().version),
            labels: attributes.labels,
            member: Some((attributes.pinned.peer, attributes.pinned.labels)),
            program: parse_program_version(env!("CARGO_PKG_VERSION")),
        }
    }
}
