//! The versions of the site that `mgmt apply --agent` installed on this host, and the rules for keeping them. Pure.
//!
//! These numbers are local to the host, and have nothing to do with those of deploys.

use std::path::{Path, PathBuf};

use mgmt_base::control::status::SiteStatus;
use mgmt_base::time::rfc3339_of_ms;
use serde::{Deserialize, Serialize};

use super::installed_site::DirectoryId;
use super::open_apply::OpenApply;
use super::terms::SiteSource;
use crate::content_hash::ContentHash;

/// How many earlier sites stay on the disk.
const KEPT_SITES_MAX: usize = 3;
/// How many versions are listed.
const VERSIONS_MAX: usize = 20;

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
    /// Whether somebody edited the agent's copy, so that it differs from its source.
    pub is_edited: bool,
    /// Where its site is while another version is active.
    pub kept_at: Option<PathBuf>,
    pub(crate) hash: Option<ContentHash>,
    pub(crate) directory: DirectoryId,
}

impl SiteVersion {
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
    /// See [`ApplyHistory::serial`].
    pub serial: u64,
    pub version: u64,
    pub result: VersionResult,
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

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyHistory {
    /// Ordered by number.
    pub versions: Vec<SiteVersion>,
    /// The version that was in the site directory before the open apply.
    pub active: Option<u64>,
    /// Counts the applies. Applying the same site again keeps its version number, but not its serial number.
    pub serial: u64,
    pub open: Option<OpenApply>,
    pub last: Option<ApplyOutcome>,
}

impl ApplyHistory {
    pub fn version(&self, number: u64) -> Option<&SiteVersion> {
        self.versions.iter().find(|version| version.number == number)
    }

    pub(crate) fn version_mut(&mut self, number: u64) -> Option<&mut SiteVersion> {
        self.versions.iter_mut().find(|version| version.number == number)
    }

    pub fn active_version(&self) -> Option<&SiteVersion> {
        self.version(self.active?)
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.versions.last().map_or(1, |version| version.number + 1)
    }

    /// The default of `mgmt rollback`: the newest older version that did not fail, and whose site is kept.
    pub fn rollback_target(&self) -> Option<&SiteVersion> {
        let active = self.active.unwrap_or(u64::MAX);
        let has_failed = |it: &SiteVersion| matches!(it.result, VersionResult::Failed | VersionResult::RolledBack);
        self.versions.iter().rfind(|it| it.number < active && it.kept_at.is_some() && !has_failed(it))
    }

    /// Makes a version the active one. If it was applied before, a verification that could not judge it changes nothing.
    pub(crate) fn activate(&mut self, mut version: SiteVersion) {
        self.active = Some(version.number);
        let Some(known) = self.version_mut(version.number) else { return self.versions.push(version) };
        if version.result == VersionResult::Unverified && known.result != VersionResult::RolledBack {
            version.result = known.result;
        }
        *known = version;
    }

    /// Forgets the oldest sites in `shelf`, and the oldest versions. The last verified site always stays.
    pub(crate) fn trim(&mut self, shelf: &Path) {
        let is_shelved = |it: &SiteVersion| it.kept_at.as_ref().is_some_and(|path| path.starts_with(shelf));
        let mut shelved: Vec<_> = self.versions.iter_mut().filter(|it| is_shelved(it)).collect();
        shelved.sort_by_key(|it| std::cmp::Reverse(it.time_ms));
        if let Some(position) = shelved.iter().position(|it| it.result == VersionResult::Verified) {
            shelved[..=position].rotate_right(1);
        }
        for version in shelved.into_iter().skip(KEPT_SITES_MAX) {
            version.kept_at = None;
        }
        let active = self.active;
        let mut surplus = self.versions.len().saturating_sub(VERSIONS_MAX);
        // The newest number must not be used again.
        let newest = self.next_number() - 1;
        self.versions.retain(|it| {
            let is_needed = is_shelved(it) || Some(it.number) == active || it.number == newest;
            let is_dropped = surplus > 0 && !is_needed;
            surplus -= usize::from(is_dropped);
            !is_dropped
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use VersionResult::{Failed, RolledBack, Unverified, Verified};

    const SHELF: &str = "/etc/mgmt/.sites";

    fn version(number: u64, result: VersionResult) -> SiteVersion {
        SiteVersion {
            number,
            source: SiteSource::default(),
            graph: "graph.yaml".into(),
            by: None,
            time_ms: number,
            result,
            is_edited: false,
            kept_at: None,
            hash: None,
            directory: DirectoryId::of(Path::new("/")).unwrap(),
        }
    }

    fn history_of(results: &[VersionResult]) -> ApplyHistory {
        let mut history = ApplyHistory::default();
        for result in results {
            if let Some(left) = history.active.and_then(|number| history.version_mut(number)) {
                left.kept_at = Some(Path::new(SHELF).join(left.number.to_string()));
            }
            history.activate(version(history.next_number(), *result));
            history.trim(Path::new(SHELF));
        }
        history
    }

    fn kept(history: &ApplyHistory) -> Vec<u64> {
        history.versions.iter().filter(|it| it.kept_at.is_some()).map(|it| it.number).collect()
    }

    #[test]
    fn three_sites_are_kept_and_the_last_verified_one_is_among_them() {
        assert_eq!(kept(&history_of(&[Verified; 6])), [3, 4, 5]);
        let mut results = vec![Verified, Verified];
        results.extend([Failed; 30]);
        let history = history_of(&results);
        assert_eq!(kept(&history), [2, 30, 31]);
        assert_eq!(history.versions.len(), VERSIONS_MAX);
        assert_eq!(history.next_number(), 33);
    }

    #[test]
    fn a_rollback_skips_the_versions_that_failed() {
        let target = |results| history_of(results).rollback_target().map(|it| it.number);
        assert_eq!(target(&[Verified]), None);
        assert_eq!(target(&[Verified, Unverified, Failed]), Some(2));
        assert_eq!(target(&[Verified, RolledBack, Failed, Verified]), Some(1));
    }

    #[test]
    fn an_inconclusive_second_apply_keeps_the_first_result() {
        for (first, second, expected) in
            [(Failed, Unverified, Failed), (Verified, Unverified, Verified), (Failed, Verified, Verified)]
        {
            let mut history = history_of(&[first]);
            history.activate(version(1, second));
            assert_eq!(history.active_version().unwrap().result, expected);
        }
    }
}
