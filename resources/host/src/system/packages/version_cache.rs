//! Caches the available versions of packages until the package lists change.
//!
//! The result for an installed package also depends on the package database. The result for a package that a source
//! offers and that is not installed does not, so one query serves all transactions that build a server.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use mgmt_engine::resource::Fault;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::system::packages::file_cache::FileSetVersion;
use crate::system::packages::model::{AvailableVersions, VersionsByPackage};

/// A query of dnf causes events in its database. Without this, each failure would lead to the next query at once.
const FAILURE_KEPT_TIME: Duration = Duration::from_secs(30);

/// Available versions that were looked up. Simultaneous requests share one query.
#[derive(Debug, Default)]
pub(super) struct VersionCache {
    /// Names that the next query looks up.
    requested_names: Mutex<BTreeSet<String>>,
    results: tokio::sync::Mutex<QueryResults>,
}

/// The installed packages at the moment of a lookup.
pub(super) struct InstalledState<'a> {
    /// The version of the database's files.
    pub(super) version: FileSetVersion,
    pub(super) contains: &'a (dyn Fn(&str) -> bool + Sync),
}

/// Results for one state of the package lists; `None` for a package that is not available.
#[derive(Debug, Default)]
struct QueryResults {
    lists_version: FileSetVersion,
    database_version: FileSetVersion,
    by_name: BTreeMap<String, Option<AvailableVersions>>,
    /// The names that a source offered, and that were not installed at the time of their query.
    only_offered: BTreeSet<String>,
    failure: Option<(Instant, Fault)>,
}

impl VersionCache {
    /// Adds a name to the next query, so that checks which run one after the other share it too.
    pub(super) fn announce(&self, name: &str) {
        self.requested_names.lock().insert(name.to_owned());
    }

    /// The available versions of these packages. Calls `query` with all names that were not looked up since one of the
    /// files in `lists` has changed.
    pub(super) async fn get<P: AsRef<Path>, F: Future<Output = Result<VersionsByPackage, Fault>>>(
        &self,
        names: &[&str],
        lists: &[P],
        installed: InstalledState<'_>,
        query: impl FnOnce(BTreeSet<String>) -> F,
    ) -> Result<VersionsByPackage, Fault> {
        let requested = || self.requested_names.lock();
        requested().extend(names.iter().map(|name| (*name).to_owned()));
        let mut results = self.results.lock().await;
        let lists_version = FileSetVersion::of(lists);
        if results.lists_version != lists_version {
            // Later transactions will ask for these again.
            requested().extend(results.by_name.keys().filter(|name| !(installed.contains)(name)).cloned());
            *results = QueryResults { lists_version, ..QueryResults::default() };
        }
        if results.database_version != installed.version {
            let QueryResults { by_name, only_offered, .. } = &mut *results;
            only_offered.retain(|name| !(installed.contains)(name));
            by_name.retain(|name, _| only_offered.contains(name));
            results.database_version = installed.version;
            results.failure = None;
        }
        if names.iter().any(|name| !results.by_name.contains_key(*name)) {
            if let Some((_, fault)) = results.failure.as_ref().filter(|(time, _)| time.elapsed() < FAILURE_KEPT_TIME) {
                return Err(fault.clone());
            }
            let mut missing = std::mem::take(&mut *requested());
            missing.extend(names.iter().map(|name| (*name).to_owned()));
            missing.retain(|name| !results.by_name.contains_key(name));
            let found = query(missing.clone()).await;
            results.failure = found.as_ref().err().map(|fault| (Instant::now(), fault.clone()));
            let mut found = found?;
            for name in missing {
                let versions = found.remove(&name);
                if versions.as_ref().is_some_and(|versions| versions.newest.is_some()) && !(installed.contains)(&name) {
                    results.only_offered.insert(name.clone());
                }
                results.by_name.insert(name, versions);
            }
        }
        let versions = |name: &&str| Some(((*name).to_owned(), results.by_name.get(*name)?.clone()?));
        Ok(names.iter().filter_map(versions).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_package_is_looked_up_again_after_the_lists_have_changed() {
        let directory = tempfile::tempdir().unwrap();
        let lists = [directory.path().join("lists")];
        let cache = VersionCache::default();
        let look_up = async |names: &[&str], expected: &[&str]| {
            let mut queried = BTreeSet::new();
            let installed = InstalledState { version: FileSetVersion::default(), contains: &|_| true };
            let found = cache.get(names, &lists, installed, |names| {
                queried = names;
                std::future::ready(Ok(BTreeMap::from([("a".to_owned(), AvailableVersions::default())])))
            });
            let found: Vec<_> = found.await.unwrap().into_keys().collect();
            assert_eq!(queried, expected.iter().map(|name| (*name).to_owned()).collect());
            found
        };
        assert_eq!(look_up(&["a", "none"], &["a", "none"]).await, ["a"]);
        assert_eq!(look_up(&["a", "none"], &[]).await, ["a"]);
        assert_eq!(look_up(&["a", "b"], &["b"]).await, ["a"]);
        std::fs::write(&lists[0], "new").unwrap();
        assert_eq!(look_up(&["a"], &["a"]).await, ["a"]);
    }

    #[tokio::test]
    async fn a_transaction_outdates_all_results_but_those_of_packages_that_are_still_only_offered() {
        let directory = tempfile::tempdir().unwrap();
        let database = [directory.path().join("status")];
        let cache = VersionCache::default();
        let queried_with = async |installed_names: &[&str]| {
            std::fs::write(&database[0], installed_names.concat()).unwrap();
            let contains = |name: &str| installed_names.contains(&name);
            let installed = InstalledState { version: FileSetVersion::of(&database), contains: &contains };
            let mut queried = Vec::new();
            let names = ["first", "later", "old", "unknown"];
            let found = cache
                .get(&names, &[directory.path().join("lists")], installed, |names| {
                    queried.extend(names);
                    let offer = AvailableVersions { newest: Some("1".to_owned()), ..AvailableVersions::default() };
                    std::future::ready(Ok(["first", "later", "old"]
                        .map(|name| (name.to_owned(), offer.clone()))
                        .into()))
                })
                .await;
            assert_eq!(found.unwrap().len(), 3);
            queried
        };
        assert_eq!(queried_with(&["old"]).await, ["first", "later", "old", "unknown"]);
        assert_eq!(queried_with(&["old", "first"]).await, ["first", "old", "unknown"]);
        assert_eq!(queried_with(&[]).await, ["first", "old", "unknown"]);
    }
}
