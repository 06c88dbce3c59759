//! Caches the available versions of packages until the package lists change.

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

/// Results for one state of the package lists; `None` for a package that is not available.
#[derive(Debug, Default)]
struct QueryResults {
    lists_version: FileSetVersion,
    by_name: BTreeMap<String, Option<AvailableVersions>>,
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
        query: impl FnOnce(BTreeSet<String>) -> F,
    ) -> Result<VersionsByPackage, Fault> {
        let requested = || self.requested_names.lock();
        requested().extend(names.iter().map(|name| (*name).to_owned()));
        let mut results = self.results.lock().await;
        let lists_version = FileSetVersion::of(lists);
        if results.lists_version != lists_version {
            *results = QueryResults { lists_version, ..QueryResults::default() };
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
            results.by_name.extend(missing.into_iter().map(|name| {
                let versions = found.remove(&name);
                (name, versions)
            }));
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
            let found = cache.get(names, &lists, |names| {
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
}
