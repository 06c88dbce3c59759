//! The records through which the leader and the hosts coordinate a deploy.
//!
//! A deploy rolls out one signed *version* of a site, which its *manifest* describes:
//!
//! 1. The leader stores the manifest and a new [`Rollout`].
//! 2. Each host fetches the version's files, plans them, and says so in its [`HostReport`].
//! 3. The leader issues a [`HostPermit`] to the canary. When the canary has finished, the leader issues permits to the
//!    next [waves](DeployWave), a few hosts at a time. It keeps one host serving in each map of `while_healthy` entries,
//!    and waits for an operator where the manifest says so.
//! 4. A host with a permit applies the version, and then verifies it: the host must stay healthy for the *soak* time.
//!    If verification fails, the host rolls itself back. [`HostStage`] lists these stages.
//! 5. When more hosts have failed than the manifest allows, the leader stops the rollout. By default, one failure is
//!    enough, so a failed canary stops it. Verified hosts keep the new version until an operator runs `mgmt deploy
//!    abort` or deploys another version.
//!
//! The records are below `d/SITE/` in the store. A host applies only versions and commands that an operator signed. The
//! unsigned rollout and permits decide when the host does so, and when it discards its restore points. Hosts of other
//! releases read the same JSON, so its names never change.
//!
//! | key | written by | value |
//! | --- | --- | --- |
//! | `keys/N`, `m/NUMBER` | the leader, for an operator | the signed key lists and manifests |
//! | `turn` | the leader | the [`Rollout`] of the newest version |
//! | `step` | the leader | empty; its revision invalidates a former leader's pending decision |
//! | `go/HOST` | the leader | the host's [`HostPermit`] |
//! | `labels/HOST` | the leader, for an operator | the signed commands that changed the host's labels |
//! | `h/HOST` | the leader for that host, or the host if the report is long | the host's [`HostReport`] |

mod sentences;

use std::collections::{BTreeMap, BTreeSet};

use mgmt_consensus::PeerId;
use mgmt_site::host_choice::HostLabels;
use mgmt_store::command::{Compare, Relation, Test, TxnOp};
use mgmt_store::model::limits::DEPLOY_RECORD_BYTES_MAX;
use mgmt_store::{HostName, Key, Keyspace, Revision, Space, ValueBytes};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::signed::command::{OperatorAction, OperatorCommand};
use super::signed::keys::KeyList;
use super::signed::manifest::DeployManifest;
use super::signed::text::{Signed, SignedText};
use super::signed::trust::SiteTrust;
use crate::content_hash::ContentHash;

pub use crate::change::notes::{LoginState, Unverified, VerificationNotes, VerificationWait};
pub use sentences::RollbackReason;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutState {
    /// The leader is issuing permits.
    #[serde(rename = "open")]
    InProgress,
    /// No host can start, for example because the canary is offline. The rollout resumes automatically when one can. It
    /// stops when the manifest's time limit has passed since the rollout began or was continued.
    #[serde(rename = "held")]
    Halted,
    /// Hosts failed, the canary did not start, a halt timed out, or an operator stopped the rollout. No further host
    /// applies the version until an operator runs `mgmt deploy continue`, which is refused after `mgmt deploy abort`.
    Stopped,
    /// The rollout is complete. Hosts that were offline or join later apply the version without a permit.
    #[default]
    Done,
}

impl RolloutState {
    /// Whether the leader has work to do.
    pub const fn is_under_way(self) -> bool {
        matches!(self, Self::InProgress | Self::Halted)
    }
}

/// The hosts that currently get permits. A wave starts when the previous one has finished.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeployWave {
    /// The one host that the manifest specifies.
    #[default]
    #[serde(rename = "first")]
    Canary,
    /// One host of each group, and then more, up to a tenth of all hosts. A *group* is a set of hosts whose plans have
    /// the same changes.
    Tenth,
    /// All remaining hosts.
    Rest,
}

/// The progress of a site's newest deploy. The default value stands for a site that was never deployed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The version that is being rolled out.
    pub number: u64,
    pub state: RolloutState,
    pub wave: DeployWave,
    /// Why the rollout is halted or stopped.
    pub why: String,
    /// The newest version whose rollout completed.
    pub done: Option<u64>,
    /// The number of operator decisions about this rollout: stop, continue or roll back.
    pub decisions: u32,
    /// The signed `mgmt deploy abort` command, if there was one. Each host that applied the version then rolls back.
    #[serde(rename = "back")]
    pub abort: Option<SignedText>,
    /// Those commands for the last few earlier versions. A host that was offline may still run one of them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier_aborts: BTreeMap<u64, SignedText>,
    /// The last state of each earlier rollout. One that is still in progress or halted here was replaced by a newer
    /// version.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier: BTreeMap<u64, RolloutState>,
    /// How the operator's SSH login is tested.
    #[serde(default, skip_serializing_if = "LoginTerms::is_empty")]
    pub logins: LoginTerms,
    /// `None` until the rollout reaches the manifest's `stop_after`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planned_stop: Option<PlannedStop>,
    /// The hosts before which the rollout has stopped, because each was the last one serving. They may go once an
    /// operator continues.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub last_serving: BTreeSet<String>,
}

impl Rollout {
    /// Whether the rollout is in progress, but issues no permit until an operator runs `mgmt deploy continue`.
    pub fn awaits_operator(&self) -> bool {
        self.state == RolloutState::InProgress && self.planned_stop == Some(PlannedStop::Reached)
    }
}

/// A rollout's progress past the manifest's `stop_after`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PlannedStop {
    Reached,
    /// An operator has continued the rollout.
    Passed,
}

/// How `mgmt deploy` tests that the operator can still log in with SSH after the change.
///
/// These terms are not in the manifest. Although they are unsigned, they give a master no power
/// beyond what it already has by issuing permits and testing ports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoginTerms {
    /// For each group, the host on which the login is tested. The rest of the group waits for that host. A second host
    /// of the same group has a key such as `GROUP 2`.
    pub hosts: BTreeMap<String, String>,
    /// Whether the version may close the SSH port.
    pub accepts_lockout: bool,
}

impl LoginTerms {
    /// Whether these are the default terms, which have no effect.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The leader's permission for one host to apply a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPermit {
    /// The version.
    pub number: u64,
    /// The wave in which the permit was issued.
    pub wave: DeployWave,
    /// The group that the host reported with its plan.
    pub group: String,
    /// False once the leader has withdrawn the permit, so that the rollout continues without this host.
    pub is_open: bool,
    /// Whether a host of the group already passed verification, so that the manifest's shorter soak applies.
    #[serde(rename = "is_later", default, skip_serializing_if = "std::ops::Not::not")]
    pub has_short_soak: bool,
}

/// A host's progress with one version.
///
/// A successful deploy goes `Planned` → `Applying` → `Verifying` → `Verified`. A failure while applying or verifying
/// leads to `RollingBack` → `RolledBack`. So does `mgmt deploy abort`, even on a verified host, until the rollout is
/// complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostStage {
    /// The host cannot apply the version now, for example because it is paused. A host also reports this stage if it
    /// applied the version but still lacks a secret or a file.
    #[serde(rename = "waits")]
    Waiting,
    /// The host has fetched the files and planned the version, and is waiting for a permit.
    #[serde(rename = "has")]
    Planned,
    /// The host is applying the version, and saving what it replaces in a restore point.
    #[serde(rename = "takes")]
    Applying,
    /// All resources are OK. The host must now stay healthy and reachable for the soak time.
    #[serde(rename = "watched")]
    Verifying,
    /// The version passed verification, and the host keeps it.
    #[serde(rename = "good")]
    Verified,
    /// The host is restoring its previous state.
    #[serde(rename = "returns")]
    RollingBack,
    /// The host runs its previous version again. It does not retry the failed version unless that version's rollout
    /// completes.
    #[serde(rename = "back")]
    RolledBack,
}

/// A host's report on one version that the leader offers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferReport {
    /// The version.
    pub number: u64,
    pub stage: HostStage,
    /// The number of changes in the host's plan.
    pub changes: usize,
    /// Equal for hosts whose plans have the same changes.
    pub group: String,
    /// Why the host is waiting, or the [`RollbackReason`].
    pub why: String,
    /// The maps that announce a service which the version would stop or restart.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub interrupts: BTreeSet<String>,
    #[serde(flatten)]
    pub unverified: Unverified,
    #[serde(flatten)]
    pub notes: VerificationNotes,
}

impl OfferReport {
    /// The report of a host that cannot apply a version now.
    pub fn waiting(number: u64, why: &str) -> Self {
        Self {
            number,
            stage: HostStage::Waiting,
            changes: 0,
            group: String::new(),
            why: mgmt_mesh::messages::printable(why),
            interrupts: BTreeSet::new(),
            unverified: Unverified::default(),
            notes: VerificationNotes::default(),
        }
    }
}

/// What a host reports to the leader about a site that it obeys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostReport {
    /// The number and manifest hash of the host's last verified version.
    pub runs: Option<(u64, ContentHash)>,
    /// The host's progress with the newest version that it has seen.
    pub offer: Option<OfferReport>,
    /// The version of the newest key list that the host knows.
    pub keys: u32,
    pub labels: HostLabels,
    /// The host's peer ID, and the labels that a replacement host with the same name inherits. Old stored reports lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<(String, HostLabels)>,
    /// The host's version of mgmt. Reports that were stored before 0.3.0 lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<[u64; 3]>,
    /// The maps in which the host's graph declares an entry with `while_healthy`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub announces: BTreeSet<String>,
}

/// The state of a host's `while_healthy` entries, by the names of their maps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostService {
    /// The entries that exist.
    pub serving: BTreeSet<String>,
    /// The entries that the host declares, but that do not exist.
    pub withdrawn: BTreeSet<String>,
}

impl HostService {
    pub fn is_out_of_service(&self) -> bool {
        !self.withdrawn.is_empty()
    }
}

impl HostReport {
    /// Whether this is the host's last verified version.
    pub fn runs_version(&self, manifest: &Signed<DeployManifest>) -> bool {
        self.runs == Some((manifest.number, manifest.hash()))
    }

    /// The host's report on this version.
    pub fn offer_of(&self, number: u64) -> Option<&OfferReport> {
        self.offer.as_ref().filter(|offer| offer.number == number)
    }

    /// The labels for a replacement host that has the same name and an empty disk.
    pub fn inherited_labels(self) -> HostLabels {
        self.member.map_or(self.labels, |(_, labels)| labels)
    }
}

/// The undecoded records of a member that has reported. Reading the store blocks the Raft log, so callers decode
/// thousands of records only after that read.
#[derive(Debug)]
pub struct StoredHost {
    pub name: HostName,
    peer: PeerId,
    report: ValueBytes,
    permit: Option<ValueBytes>,
    /// The maps in which it has an entry with a lease.
    serving: BTreeSet<String>,
}

impl StoredHost {
    /// `None` if the report cannot be decoded.
    pub fn report(&self) -> Option<HostReport> {
        let report: HostReport = serde_json::from_slice(&self.report).ok()?;
        // A replacement host must not inherit the progress of an earlier host with the same name.
        let is_own = report.member.as_ref().is_none_or(|(author, _)| *author == self.peer.to_string());
        Some(if is_own { report } else { HostReport { runs: None, offer: None, program: None, ..report } })
    }

    /// `report` is the host's own.
    pub fn service(&self, report: &HostReport) -> HostService {
        HostService { serving: self.serving.clone(), withdrawn: &report.announces - &self.serving }
    }

    /// The last permit that the host got.
    pub fn permit(&self) -> Option<HostPermit> {
        serde_json::from_slice(self.permit.as_ref()?).ok()
    }
}

#[derive(Clone, Copy)]
pub struct SiteRecords<'k> {
    /// The state of the store.
    pub keyspace: &'k Keyspace,
    pub site: ContentHash,
}

/// The key of a record.
pub fn site_key(site: ContentHash, name: &str) -> Key {
    Key::parse(&format!("{}{site}/{name}", Space::Deploys.prefix()))
        .expect("the names of records are numbers and host names")
}

/// The value of a record.
pub fn encode_record(record: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(record).expect("a record has only texts and numbers")
}

/// The store operation that writes a record.
pub fn put_record(site: ContentHash, name: &str, record: &impl Serialize) -> TxnOp {
    TxnOp::Put { key: site_key(site, name), value: encode_record(record).into(), lease: None }
}

pub fn all_sites(keyspace: &Keyspace) -> BTreeSet<ContentHash> {
    let (mut sites, mut start) = (BTreeSet::new(), Space::Deploys.prefix().to_owned());
    // `0` is the character after `/`.
    let first_name = |start: &str| {
        keyspace.range(start, "d0").next().and_then(|(key, _)| key.as_str().split('/').nth(1)).map(str::to_owned)
    };
    while let Some(name) = first_name(&start) {
        sites.extend(ContentHash::parse(&name));
        start = format!("{}{name}0", Space::Deploys.prefix());
    }
    sites
}

/// The labels that a host got from its token.
pub fn token_labels(keyspace: &Keyspace, host: &str) -> HostLabels {
    let entry = keyspace.get(&format!("{}{host}", Key::HOST_LABELS));
    entry.and_then(|entry| serde_json::from_slice(&entry.value).ok()).unwrap_or_default()
}

impl<'k> SiteRecords<'k> {
    pub fn value(self, name: &str) -> Option<&'k [u8]> {
        Some(&self.keyspace.get(site_key(self.site, name).as_str())?.value)
    }

    /// A record. One that cannot be decoded counts as missing.
    pub fn get<T: DeserializeOwned>(self, name: &str) -> Option<T> {
        serde_json::from_slice(self.value(name)?).ok()
    }

    /// The values of all records below `kind/` that have at most `bytes_max` bytes, by the last part of their keys.
    fn all(self, kind: &str, bytes_max: usize) -> BTreeMap<String, ValueBytes> {
        let prefix = format!("{}/", site_key(self.site, kind));
        let entries = self.keyspace.prefix(&prefix).filter(|(_, entry)| entry.value.len() <= bytes_max);
        entries.map(|(key, entry)| (key.as_str()[prefix.len()..].to_owned(), entry.value.clone())).collect()
    }

    /// The revision of the last write of a record; 0 if it is missing.
    pub fn revision(self, name: &str) -> Revision {
        self.keyspace.get(site_key(self.site, name).as_str()).map_or(Revision(0), |entry| entry.mod_revision)
    }

    /// The revisions of the two records that allow a host to begin: the rollout and the host's permit.
    pub fn permit_revisions(self, host: &str) -> (u64, u64) {
        (self.revision("turn").0, self.revision(&format!("go/{host}")).0)
    }

    /// A transaction condition that holds for as long as the record is not modified.
    pub fn unchanged(self, name: &str) -> Compare {
        Compare::Key(site_key(self.site, name), Test::Modify(Relation::Equal, self.revision(name)))
    }

    /// The rollout of the newest version.
    pub fn rollout(self) -> Rollout {
        self.get("turn").unwrap_or_default()
    }

    pub fn manifest_text(self, number: u64) -> Option<SignedText> {
        self.get(&format!("m/{number}"))
    }

    /// All manifests that can be parsed, by number.
    pub fn manifests(self) -> BTreeMap<u64, Signed<DeployManifest>> {
        let all = self.all("m", usize::MAX).into_iter();
        let all =
            all.filter_map(|(name, it)| Some((name, serde_json::from_slice::<Signed<DeployManifest>>(&it).ok()?)));
        all.filter(|(name, manifest)| *name == manifest.number.to_string())
            .map(|(_, manifest)| (manifest.number, manifest))
            .collect()
    }

    /// The consecutive key lists after this version.
    pub fn key_lists(self, after: u32) -> Vec<Signed<KeyList>> {
        (after + 1..=super::signed::keys::KEY_LISTS_MAX)
            .map_while(|version| self.get(&format!("keys/{version}")))
            .collect()
    }

    /// The members that have reported. Other reports are ignored, because a restored mesh may have reports from hosts
    /// that never return.
    pub fn hosts(self) -> Vec<StoredHost> {
        let [mut reports, mut permits] = ["h", "go"].map(|kind| self.all(kind, DEPLOY_RECORD_BYTES_MAX));
        let mut serving = BTreeMap::<_, BTreeSet<_>>::new();
        for (key, _) in self.keyspace.prefix(Space::Maps.prefix()).filter(|(_, entry)| entry.lease.is_some()) {
            if let Some((map, host)) = key.as_str()[Space::Maps.prefix().len()..].split_once('/') {
                serving.entry(host).or_default().insert(map.to_owned());
            }
        }
        let stored = |(name, peer, _): (&HostName, PeerId, _)| {
            let (report, permit) = (reports.remove(name.as_str())?, permits.remove(name.as_str()));
            Some(StoredHost {
                name: name.clone(),
                peer,
                report,
                permit,
                serving: serving.remove(name.as_str()).unwrap_or_default(),
            })
        };
        self.keyspace.hosts().filter_map(stored).collect()
    }

    /// The reports of the members.
    pub fn reports(self) -> BTreeMap<String, HostReport> {
        self.hosts().iter().filter_map(|host| Some((host.name.to_string(), host.report()?))).collect()
    }

    /// The signed commands that changed a host's labels since it last got labels from a token, oldest first.
    pub fn label_commands(self, host: &str) -> Vec<Signed<OperatorCommand>> {
        let (name, of_token) = (format!("labels/{host}"), format!("{}{host}", Key::HOST_LABELS));
        let written_at = |key: &str| self.keyspace.get(key).map(|entry| entry.mod_revision);
        let is_newer = written_at(site_key(self.site, &name).as_str()) > written_at(&of_token);
        self.get(&name).filter(|_| is_newer).unwrap_or_default()
    }

    /// A host's labels. Those from its token override those in its report, unless an operator changed them.
    pub fn labels(self, host: &str, report: &HostReport) -> HostLabels {
        let mut given = token_labels(self.keyspace, host);
        for command in self.label_commands(host) {
            if let OperatorAction::Label { changes, .. } = &command.action {
                given.retain(|name, _| !changes.contains_key(name));
            }
        }
        report.labels.clone().into_iter().chain(given).collect()
    }
}

/// Applies key lists in order, up to the first one with an invalid signature.
pub fn follow_key_lists(
    mut trust: Option<SiteTrust>,
    site: ContentHash,
    lists: Vec<Signed<KeyList>>,
) -> Option<SiteTrust> {
    for list in lists {
        let Ok(next) = SiteTrust::advance(trust.as_ref(), site, list) else { break };
        trust = Some(next);
    }
    trust
}
