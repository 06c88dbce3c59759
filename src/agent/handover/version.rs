//! One version of the site that `mgmt apply --agent` installed, and how its apply ended.

use std::path::PathBuf;

use mgmt_base::control::status::SiteStatus;
use mgmt_base::diagnostic::Printable;
use mgmt_base::time::{rfc3339_of_ms, unix_ms};
use serde::{Deserialize, Serialize};

use super::installed_site::{DirectoryId, site_hash};
use super::terms::SiteSource;
use crate::content_hash::ContentHash;
use crate::git_checkout::{Ancestry, GitCheckout};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VersionResult {
    Verified,
    /// Nothing failed because of the version, but some or all of it could not be verified.
    Unverified,
    /// It failed verification, and stayed.
    Failed,
    RolledBack,
}

impl VersionResult {
    pub const fn word(self) -> &'static str {
        match self {
            Self::Verified => "verified",
            Self::Unverified => "unverified",
            Self::Failed => "failed",
            Self::RolledBack => "rolled-back",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteVersion {
    pub number: u64,
    pub source: SiteSource,
    /// The path of the graph within the site.
    pub graph: PathBuf,
    /// Who applied it last. `None` for a site that was already there.
    pub by: Option<String>,
    /// When it was last applied, in milliseconds since 1970.
    pub time_ms: u64,
    pub result: VersionResult,
    /// The health check that made it fail. No resource shows that problem, so the status does.
    pub failed_check: Option<String>,
    /// Whether somebody edited the agent's copy, so that it differs from its source.
    pub is_edited: bool,
    /// Where its site is while another version is active.
    pub kept_at: Option<PathBuf>,
    /// The contents at `kept_at`, if nobody is meant to edit them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kept_hash: Option<ContentHash>,
    /// The contents when mgmt installed it.
    pub(crate) hash: Option<ContentHash>,
    /// Matters only while its apply is open.
    pub(crate) directory: DirectoryId,
}

impl SiteVersion {
    /// A version of unknown origin, which begins now.
    pub(crate) fn new(number: u64, graph: PathBuf, directory: DirectoryId) -> Self {
        Self {
            number,
            source: SiteSource::default(),
            graph,
            by: None,
            time_ms: unix_ms(),
            result: VersionResult::Unverified,
            failed_check: None,
            is_edited: false,
            kept_at: None,
            kept_hash: None,
            hash: None,
            directory,
        }
    }

    /// Whether its kept site is damaged or edited. Blocks.
    pub fn is_altered(&self) -> bool {
        self.kept_at.as_ref().zip(self.kept_hash).is_some_and(|(path, hash)| site_hash(path) != Some(hash))
    }

    /// The warning if this checkout certainly lacks the version's commit. A shallow clone cannot tell.
    pub fn undone_by(&self, checkout: &GitCheckout) -> Option<String> {
        let commit = self.source.commit.as_deref().filter(|commit| *commit != checkout.commit())?;
        (checkout.ancestry(commit) == Ok(Ancestry::Missing)).then(|| {
            format!(
                "your checkout lacks commit {}, which {} applied, so this apply would undo that commit. Run `git pull` \
                 or merge the commit first",
                Printable(commit),
                Printable(self.by.as_deref().unwrap_or("somebody")),
            )
        })
    }

    pub fn status(&self) -> SiteStatus {
        SiteStatus {
            version: self.number,
            source: self.source.directory.as_ref().map(|path| path.to_string_lossy().into_owned()),
            commit: self.source.commit.clone(),
            dirty: self.source.is_dirty,
            edited: self.is_edited,
            by: self.by.clone(),
            time: rfc3339_of_ms(self.time_ms),
            result: self.result.word().to_owned(),
        }
    }
}

/// What became of the operator's login.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LoginOutcome {
    Unaffected,
    Tested,
    Untested,
    Lost,
    LockoutAccepted,
}

/// How an apply ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyOutcome {
    /// Identifies the apply. Its version number may be that of an earlier one.
    pub serial: u64,
    pub version: u64,
    pub result: VersionResult,
    /// Whether `mgmt rollback` began the apply.
    pub is_manual_rollback: bool,
    /// Why the apply failed.
    pub reason: Option<String>,
    /// The version that runs afterwards. `None` after the rollback of the first one.
    pub active_version: Option<u64>,
    /// What verification could not judge, each with its cause.
    pub unverified: Vec<String>,
    pub login: LoginOutcome,
    /// The resources whose changes the rollback left in place.
    pub not_undone: Vec<String>,
    pub remarks: Vec<String>,
    /// Where the replaced site is now, if it may hold work that exists nowhere else.
    pub kept: Option<PathBuf>,
}

/// The key `verification` of `--json`.
#[derive(Debug, Serialize)]
pub struct VerificationRecord<'a> {
    /// Applies over SSH have no version numbers.
    #[serde(flatten)]
    versions: Option<VersionNumbers>,
    result: VersionResult,
    reason: Option<&'a str>,
    login: LoginOutcome,
    unverified: &'a [String],
    not_undone: &'a [String],
    remarks: &'a [String],
}

#[derive(Debug, Serialize)]
struct VersionNumbers {
    version: u64,
    active_version: Option<u64>,
}

impl<'a> VerificationRecord<'a> {
    pub fn new(outcome: &'a ApplyOutcome) -> Self {
        let versions = VersionNumbers { version: outcome.version, active_version: outcome.active_version };
        Self { versions: Some(versions), ..Self::without_versions(outcome) }
    }

    pub fn without_versions(outcome: &'a ApplyOutcome) -> Self {
        Self {
            versions: None,
            result: outcome.result,
            reason: outcome.reason.as_deref(),
            login: outcome.login,
            unverified: &outcome.unverified,
            not_undone: &outcome.not_undone,
            remarks: &outcome.remarks,
        }
    }
}
