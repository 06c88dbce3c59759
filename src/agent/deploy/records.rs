//! The records of a site in the store, below `d/SITE/`. Only signed texts among them are trusted.
//!
//! | key | written by | holds |
//! | --- | --- | --- |
//! | `keys/N`, `m/NUMBER` | the leader, for an operator | the signed lists of keys and manifests |
//! | `turn` | the leader | the state of the newest deploy |
//! | `step` | the leader | nothing; its version orders the decisions of successive leaders |
//! | `go/HOST` | the leader | the permit of a host |
//! | `labels/HOST` | the leader, for an operator | the signed commands that have changed its labels |
//! | `h/HOST` | the leader, for that host; in older meshes the host | its report |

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

pub use sentences::{RollbackReason, VerificationWait};

/// The names of untried resources in a report end after this many bytes.
const UNVERIFIED_BYTES_MAX: usize = 1 << 10;

/// The state of a deploy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutState {
    /// Hosts get permits.
    #[serde(rename = "open")]
    InProgress,
    /// It waits for a host that can take the version.
    #[serde(rename = "held")]
    Halted,
    /// No further host takes it, until a person decides.
    Stopped,
    /// Every host takes it, also those that come later.
    #[default]
    Done,
}

impl RolloutState {
    /// Whether the leader has work to do.
    pub const fn is_under_way(self) -> bool {
        matches!(self, Self::InProgress | Self::Halted)
    }
}

/// The part of a deploy that gets permits now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeployWave {
    /// The host that the manifest names.
    #[default]
    #[serde(rename = "first")]
    Canary,
    /// A tenth, with one host of each group.
    Tenth,
    /// All others.
    Rest,
}

/// The newest deploy of a site. The default is that of a site without one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The number of its version.
    pub number: u64,
    /// Its state.
    pub state: RolloutState,
    /// Its wave.
    pub wave: DeployWave,
    /// Why it is halted or stopped.
    pub why: String,
    /// The newest version that is done.
    pub done: Option<u64>,
    /// How often a person has decided about it.
    pub decisions: u32,
    /// The signed command to go back.
    #[serde(rename = "back")]
    pub abort: Option<SignedText>,
    /// How the deploys of earlier versions have ended. One that was under way was replaced.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier: BTreeMap<u64, RolloutState>,
    /// Empty if an older program has passed the version on, or has led since.
    #[serde(default, skip_serializing_if = "LoginTerms::is_empty")]
    pub logins: LoginTerms,
}

/// What the command of a deploy says about the operator's login. It is not in the manifest, where older hosts would
/// refuse it. Unsigned, it lets a master do no more than with permits and as a witness.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoginTerms {
    /// By group, the host at which the command logs in. The rest of the group waits for it. Further hosts of a
    /// group have a space and a number after it.
    pub hosts: BTreeMap<String, String>,
    /// Whether the version may close the port of SSH.
    pub accepts_lockout: bool,
}

impl LoginTerms {
    /// Whether they change nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// How far the test of the operator's login on a host is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LoginState {
    /// The trial will not end without it.
    Expected,
    /// The trial waits for nothing else.
    Due,
    /// A new login has worked after the change.
    Works,
    /// It did so only before the change.
    Lost,
    /// The command has gone.
    #[serde(other)]
    Untested,
}

/// What a trial waits for, and what it has found besides its verdict. Older hosts say nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VerificationNotes {
    /// A text that follows "waits for".
    #[serde(skip_serializing_if = "Option::is_none")]
    pub awaits: Option<VerificationWait>,
    /// `None` if no command was logged in when the trial began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login: Option<LoginState>,
    /// The UDP port of the mesh, if new connections reached it only before the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed_mesh_port: Option<u16>,
    /// A resource that changes sshd's configuration, and notifies nothing. A login proves nothing about that change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unloaded_sshd_config: Option<String>,
}

/// The permit of a host to take a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPermit {
    /// The version.
    pub number: u64,
    /// The wave that it belongs to.
    pub wave: DeployWave,
    /// The group that the host had reported.
    pub group: String,
    /// False if the deploy continues without this host.
    pub is_open: bool,
    /// Whether a host of the group already passed verification, so that the manifest's shorter soak applies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_later: bool,
}

/// How far a host is with a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostStage {
    /// It cannot take it now.
    #[serde(rename = "waits")]
    Waiting,
    /// It has the files, and has made its plan.
    #[serde(rename = "has")]
    Planned,
    /// It is being changed.
    #[serde(rename = "takes")]
    Applying,
    /// It is changed, and must stay well.
    #[serde(rename = "watched")]
    Verifying,
    /// It runs the version.
    #[serde(rename = "good")]
    Verified,
    /// It is going back.
    #[serde(rename = "returns")]
    RollingBack,
    /// It has gone back, and refuses the version.
    #[serde(rename = "back")]
    RolledBack,
}

/// What a host says about one version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferReport {
    /// The version.
    pub number: u64,
    /// How far the host is.
    pub stage: HostStage,
    /// The number of its changes.
    pub changes: usize,
    /// Equal for hosts with like changes.
    pub group: String,
    /// Why it waits, or has gone back.
    pub why: String,
    /// What the host is good without.
    #[serde(flatten)]
    pub unverified: Unverified,
    /// About its trial.
    #[serde(flatten)]
    pub notes: VerificationNotes,
}

/// The resources of a version that run after its trial, when there is no way back. Older hosts name none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Unverified {
    /// The first ones.
    #[serde(rename = "untried", skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// The number of further ones.
    #[serde(rename = "more_untried", skip_serializing_if = "Option::is_none")]
    pub more: Option<usize>,
}

impl<'n> FromIterator<&'n String> for Unverified {
    fn from_iter<I: IntoIterator<Item = &'n String>>(all: I) -> Self {
        let (mut unverified, mut bytes) = (Self::default(), 0);
        for name in all {
            if bytes < UNVERIFIED_BYTES_MAX {
                unverified.names.push(mgmt_mesh::messages::printable(name));
            } else {
                *unverified.more.get_or_insert(0) += 1;
            }
            bytes += name.len();
        }
        unverified
    }
}

impl OfferReport {
    /// The report of a host that cannot take a version now.
    pub fn waiting(number: u64, why: &str) -> Self {
        Self {
            number,
            stage: HostStage::Waiting,
            changes: 0,
            group: String::new(),
            why: mgmt_mesh::messages::printable(why),
            unverified: Unverified::default(),
            notes: VerificationNotes::default(),
        }
    }
}

/// What a host that obeys a site says about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostReport {
    /// The number of its last good version, and the hash of that manifest.
    pub runs: Option<(u64, ContentHash)>,
    /// The newest version that it has dealt with.
    pub offer: Option<OfferReport>,
    /// The version of the newest list of keys that it knows.
    pub keys: u32,
    /// Its labels.
    pub labels: HostLabels,
    /// Its identity, and those of its labels that a successor of the same name inherits. Older hosts do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<(String, HostLabels)>,
    /// Its version of mgmt. Hosts before 0.3.0 do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<[u64; 3]>,
}

impl HostReport {
    /// Whether this is the host's last verified version.
    pub fn runs_version(&self, manifest: &Signed<DeployManifest>) -> bool {
        self.runs == Some((manifest.number, manifest.hash()))
    }

    /// What the host says about this version.
    pub fn offer_of(&self, number: u64) -> Option<&OfferReport> {
        self.offer.as_ref().filter(|offer| offer.number == number)
    }

    /// The labels of a successor that has the same name and an empty disk.
    pub fn inherited_labels(self) -> HostLabels {
        self.member.map_or(self.labels, |(_, labels)| labels)
    }
}

/// The records of a member that has reported. Thousands of them are decoded only after the read of the store, which
/// holds up the log.
#[derive(Debug)]
pub struct StoredHost {
    /// Its name.
    pub name: HostName,
    peer: PeerId,
    report: ValueBytes,
    permit: Option<ValueBytes>,
}

impl StoredHost {
    /// `None` if it cannot be decoded.
    pub fn report(&self) -> Option<HostReport> {
        let report: HostReport = serde_json::from_slice(&self.report).ok()?;
        // What a predecessor of the same name has run says nothing about this host.
        let is_own = report.member.as_ref().is_none_or(|(author, _)| *author == self.peer.to_string());
        Some(if is_own { report } else { HostReport { runs: None, offer: None, program: None, ..report } })
    }

    /// Its last permit.
    pub fn permit(&self) -> Option<HostPermit> {
        serde_json::from_slice(self.permit.as_ref()?).ok()
    }
}

/// The records of one site.
#[derive(Clone, Copy)]
pub struct SiteRecords<'k> {
    /// The state of the store.
    pub keyspace: &'k Keyspace,
    /// The id of the site.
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

/// The change that writes a record.
pub fn put_record(site: ContentHash, name: &str, record: &impl Serialize) -> TxnOp {
    TxnOp::Put { key: site_key(site, name), value: encode_record(record).into(), lease: None }
}

/// The ids of all sites.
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
    /// The value of a record.
    pub fn value(self, name: &str) -> Option<&'k [u8]> {
        Some(&self.keyspace.get(site_key(self.site, name).as_str())?.value)
    }

    /// A record. One that cannot be decoded counts as missing.
    pub fn get<T: DeserializeOwned>(self, name: &str) -> Option<T> {
        serde_json::from_slice(self.value(name)?).ok()
    }

    /// The values of all records of a kind that have at most this size, by the last part of their keys.
    fn all(self, kind: &str, bytes_max: usize) -> BTreeMap<String, ValueBytes> {
        let prefix = format!("{}/", site_key(self.site, kind));
        let entries = self.keyspace.prefix(&prefix).filter(|(_, entry)| entry.value.len() <= bytes_max);
        entries.map(|(key, entry)| (key.as_str()[prefix.len()..].to_owned(), entry.value.clone())).collect()
    }

    /// The revision of the last write of a record; 0 if it is missing.
    pub fn revision(self, name: &str) -> Revision {
        self.keyspace.get(site_key(self.site, name).as_str()).map_or(Revision(0), |entry| entry.mod_revision)
    }

    /// The revisions of what permits a host to begin: the turn, and its permit.
    pub fn permit_revisions(self, host: &str) -> (u64, u64) {
        (self.revision("turn").0, self.revision(&format!("go/{host}")).0)
    }

    /// The comparison that holds while a record stays as it is.
    pub fn unchanged(self, name: &str) -> Compare {
        Compare::Key(site_key(self.site, name), Test::Modify(Relation::Equal, self.revision(name)))
    }

    /// The newest deploy.
    pub fn rollout(self) -> Rollout {
        self.get("turn").unwrap_or_default()
    }

    /// The text of a manifest.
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

    /// The lists of keys after this version, without a gap.
    pub fn key_lists(self, after: u32) -> Vec<Signed<KeyList>> {
        (after + 1..=super::signed::keys::KEY_LISTS_MAX)
            .map_while(|version| self.get(&format!("keys/{version}")))
            .collect()
    }

    /// The members that have reported. After the mesh was restored, it may have reports of hosts that never return.
    pub fn hosts(self) -> Vec<StoredHost> {
        let [mut reports, mut permits] = ["h", "go"].map(|kind| self.all(kind, DEPLOY_RECORD_BYTES_MAX));
        let stored = |(name, peer, _): (&HostName, PeerId, _)| {
            let (report, permit) = (reports.remove(name.as_str())?, permits.remove(name.as_str()));
            Some(StoredHost { name: name.clone(), peer, report, permit })
        };
        self.keyspace.hosts().filter_map(stored).collect()
    }

    /// The reports of the members.
    pub fn reports(self) -> BTreeMap<String, HostReport> {
        self.hosts().iter().filter_map(|host| Some((host.name.to_string(), host.report()?))).collect()
    }

    /// The signed commands that have changed the labels of a host since it got some from a token, the oldest first.
    pub fn label_commands(self, host: &str) -> Vec<Signed<OperatorCommand>> {
        let (name, of_token) = (format!("labels/{host}"), format!("{}{host}", Key::HOST_LABELS));
        let written_at = |key: &str| self.keyspace.get(key).map(|entry| entry.mod_revision);
        let is_newer = written_at(site_key(self.site, &name).as_str()) > written_at(&of_token);
        self.get(&name).filter(|_| is_newer).unwrap_or_default()
    }

    /// The labels of a host. Those of its token win over its report, unless an operator has changed them.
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

/// Follows lists of keys as far as their signatures are right.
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
