//! The versions of the site that `mgmt apply --agent` installed on this host, and the rules for keeping them. Pure.
//!
//! These numbers are local to the host, and have nothing to do with those of deploys.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use mgmt_base::failure::{Exit, Failure};
use mgmt_mesh::messages::abridged;
use serde::{Deserialize, Serialize};

use super::open_apply::OpenApply;
use super::version::{ApplyOutcome, SiteVersion, VersionResult};
use crate::change::unloaded_files::UnloadedFile;

/// How many earlier sites stay on the disk.
const KEPT_SITES_MAX: usize = 3;
/// How many versions are listed.
const VERSIONS_MAX: usize = 20;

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
    /// The files that kept applies changed, and that their services have not read since.
    #[serde(default)]
    pub unloaded: Vec<UnloadedFile>,
    /// The resources that failed in the last apply that was kept. Only a host without an agent needs to remember them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub failing: BTreeSet<String>,
    /// The digests of the declarations of those resources, and of all units.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub declarations: BTreeMap<String, u64>,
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

    /// The version in the site directory, even if it is not verified yet.
    pub fn installed(&self) -> Option<&SiteVersion> {
        self.open.as_ref().map(|open| &open.version).or_else(|| self.active_version())
    }

    /// # Errors
    /// The installed version is no longer the one against which a plan was made.
    pub fn check_installed(&self, planned: Option<&SiteVersion>) -> Result<(), Failure> {
        if self.installed().map(|version| version.number) == planned.map(|version| version.number) {
            return Ok(());
        }
        let by = self.installed().and_then(|version| version.by.as_deref()).unwrap_or("somebody");
        let message =
            format!("{by} changed the site after this plan was made: run the command again to see a new plan");
        Err(Failure::new(Exit::TryAgain, message))
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.versions.last().map_or(1, |version| version.number + 1)
    }

    /// Says so if the latest apply was rolled back, because its command may have lost the connection by then.
    pub fn rollback_note(&self) -> Option<String> {
        let last = self.last.as_ref().filter(|last| last.result == VersionResult::RolledBack && self.open.is_none())?;
        let reason = abridged(last.reason.as_deref().unwrap_or_default());
        Some(format!("the latest apply, of version {}, was rolled back: {reason}", last.version))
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
            version.failed_check = known.failed_check.take();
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
    use crate::handover::installed_site::DirectoryId;
    use VersionResult::{Failed, RolledBack, Unverified, Verified};

    const SHELF: &str = "/etc/mgmt/.sites";

    fn version(number: u64, result: VersionResult) -> SiteVersion {
        let directory = DirectoryId::of(Path::new("/")).unwrap();
        SiteVersion { time_ms: number, result, ..SiteVersion::new(number, "graph.yaml".into(), directory) }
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
