//! The manifest: one version of a site, with the rules of its deploy.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use mgmt_site::host_choice::{HostLabels, HostSelector};
use serde::{Deserialize, Serialize};

use super::text::SignedKind;
use crate::content_hash::ContentHash;

/// The most ports of `reach`, and the most commands of `checks` and of `undo`.
pub const POLICY_ITEMS_MAX: usize = 8;
/// The default for [`DeployPolicy::later_soak_ms`]: long enough for a service that fails at startup to fail three times.
pub const LATER_SOAK_MS: u64 = 15_000;
const TIME_MS_MAX: u64 = 24 * 3_600_000;

/// The list of the files of a version, by its hash. Reading stops at these sizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BundleId {
    /// The hash of the list.
    pub hash: ContentHash,
    /// The size of the list.
    pub size: u64,
}

/// How a version is tried.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeployPolicy {
    /// How long a host must be well before it is good.
    pub soak_ms: u64,
    /// A host that is not good after this time goes back.
    pub limit_ms: u64,
    /// How many hosts may fail before the deploy stops.
    pub failures: usize,
    /// TCP ports, besides that of SSH, which other hosts must still reach.
    pub reach: Vec<u16>,
    /// Shell commands that must pass before and after the change.
    pub checks: Vec<String>,
    /// Shell commands that run when a host has gone back.
    pub undo: Vec<String>,
    /// Further checks, which only run on some hosts, or only after the change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limited_checks: Vec<LimitedCheck>,
    /// The soak of a host whose group has a verified host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub later_soak_ms: Option<u64>,
}

/// A check that is for some hosts, or counts only after the change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LimitedCheck {
    /// The shell command.
    pub cmd: String,
    /// The hosts that run it.
    pub hosts: HostSelector,
    /// Whether it must pass before the change too.
    pub before: bool,
}

/// What to do about a check that fails before the change.
pub const BLOCKING_CHECK_REMEDY: &str = "fix the cause, set `before: false` on the check, or deploy with --no-checks";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckTime {
    /// Before the host takes the version.
    BeforeChange,
    /// During its trial.
    AfterChange,
}

impl Default for DeployPolicy {
    fn default() -> Self {
        Self {
            soak_ms: 120_000,
            limit_ms: 1_800_000,
            failures: 0,
            reach: Vec::new(),
            checks: Vec::new(),
            undo: Vec::new(),
            limited_checks: Vec::new(),
            later_soak_ms: None,
        }
    }
}

impl DeployPolicy {
    pub const fn soak(&self) -> Duration {
        Duration::from_millis(self.soak_ms)
    }

    pub const fn limit(&self) -> Duration {
        Duration::from_millis(self.limit_ms)
    }

    /// The commands that this host runs.
    pub fn checks_for(&self, host: &str, labels: &HostLabels, time: CheckTime) -> Vec<String> {
        let is_due = |check: &&LimitedCheck| {
            (check.before || time == CheckTime::AfterChange) && check.hosts.matches(host, labels)
        };
        self.checks.iter().chain(self.limited_checks.iter().filter(is_due).map(|check| &check.cmd)).cloned().collect()
    }

    /// Checks the limits.
    ///
    /// # Errors
    /// The reason.
    pub fn validate(&self) -> Result<(), String> {
        if self.limit_ms > TIME_MS_MAX || self.soak_ms >= self.limit_ms {
            Err("`limit` must be longer than `soak`, and 24 hours at most".to_owned())
        } else if self.later_soak_ms > Some(self.soak_ms) {
            Err("the soak of later hosts must not be longer than `soak`".to_owned())
        } else if [self.reach.len(), self.checks.len() + self.limited_checks.len(), self.undo.len()]
            .iter()
            .any(|count| *count > POLICY_ITEMS_MAX)
        {
            Err(format!("`reach`, `checks` and `undo` are limited to {POLICY_ITEMS_MAX} items each"))
        } else {
            Ok(())
        }
    }
}

/// The place of a version among others. A newer list of keys outranks any number that a stolen key has signed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VersionRank {
    /// The version of the list of keys.
    pub keys: u32,
    pub number: u64,
}

/// Where a rollout waits for `mgmt deploy continue`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StopAfter {
    /// After the first host that passes verification and is in service.
    Canary,
    /// After these hosts, which go first.
    Hosts(HostSelector),
}

impl FromStr for StopAfter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.trim().eq_ignore_ascii_case("canary") { Ok(Self::Canary) } else { text.parse().map(Self::Hosts) }
    }
}

impl fmt::Display for StopAfter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Canary => f.write_str("the canary"),
            Self::Hosts(hosts) => write!(f, "the hosts that match {hosts}"),
        }
    }
}

/// A rolling restart. Its version has the same files as the one before.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServiceRestart {
    /// The name of an `svc` resource, or of its unit.
    pub service: String,
    pub hosts: HostSelector,
}

/// One version of a site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeployManifest {
    pub site: ContentHash,
    /// The version of the list of keys that signs it.
    pub keys: u32,
    pub number: u64,
    /// The number of the last version that its author knew of; 0 if there was none.
    pub previous: u64,
    /// What its author says about it.
    pub message: String,
    /// When it was signed, in milliseconds since 1970.
    pub time_ms: u64,
    /// The folder, and the commit if it is in git.
    pub source: String,
    /// Whether files differed from that commit.
    pub dirty: bool,
    /// The oldest version of mgmt that may take it.
    pub agent: [u64; 3],
    pub files: BundleId,
    /// The host that takes it first.
    #[serde(rename = "first")]
    pub canary: Option<String>,
    /// How it is tried.
    pub policy: DeployPolicy,
    /// The resources whose removals beyond the limit are accepted.
    pub removals: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_after: Option<StopAfter>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<ServiceRestart>,
}

impl DeployManifest {
    /// Its place among other versions.
    pub const fn rank(&self) -> VersionRank {
        VersionRank { keys: self.keys, number: self.number }
    }

    /// The soak of a host. `has_short_soak` is from its permit, which is not signed, so it never counts for the first host.
    pub fn soak_of(&self, host: &str, has_short_soak: bool) -> Duration {
        let later = self.policy.later_soak_ms.filter(|_| has_short_soak && self.canary.as_deref() != Some(host));
        later.map_or(self.policy.soak(), Duration::from_millis)
    }
}

impl SignedKind for DeployManifest {
    const NAMESPACE: &'static str = "deploy@mgmt";

    fn validate(&self) -> Result<(), String> {
        self.policy.validate()
    }
}
