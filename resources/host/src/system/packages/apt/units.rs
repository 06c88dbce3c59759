//! Finds systemd units that belong to an installed package and were deleted.
//!
//! Deleting a unit file removes a service, and the package database does not show it. Other files of packages are not
//! checked: there are many, and most of them are not missed. Units are few, and each one matters.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

/// Where packages install units. On machines where `/lib` is a link, both are the same directory.
pub(super) const UNIT_DIRS: [&str; 2] = ["/usr/lib/systemd/system", "/lib/systemd/system"];

/// The units of each package by its name, cached for one version of the package.
#[derive(Debug, Default)]
pub(super) struct PackageUnits(Mutex<BTreeMap<String, CachedUnits>>);

#[derive(Debug, Clone)]
struct CachedUnits {
    version: String,
    units: Arc<[Box<Path>]>,
}

impl PackageUnits {
    /// The first unit of this package that is missing. `list_files` returns the files of the package, and is called
    /// only if needed.
    pub(super) fn missing(
        &self,
        name: &str,
        version: &str,
        list_files: impl FnOnce() -> Vec<Box<Path>>,
        is_diverted: impl Fn(&Path) -> bool,
    ) -> Option<PathBuf> {
        let cached = self.cached(name, version);
        let units = cached.unwrap_or_else(|| self.cache_units(name, version, list_files()));
        let is_missing = |unit: &&Path| fs::symlink_metadata(unit).is_err_and(|error| is_absence(&error));
        units.iter().map(|unit| &**unit).find(is_missing).filter(|unit| !is_diverted(unit)).map(Path::to_path_buf)
    }

    fn cached(&self, name: &str, version: &str) -> Option<Arc<[Box<Path>]>> {
        let cache = self.0.lock();
        cache.get(name).filter(|cached| cached.version == version).map(|cached| Arc::clone(&cached.units))
    }

    fn cache_units(&self, name: &str, version: &str, files: Vec<Box<Path>>) -> Arc<[Box<Path>]> {
        // A package that is being installed has no list of files yet. That is not cached.
        let has_list = !files.is_empty();
        let units: Arc<[Box<Path>]> = files.into_iter().filter(|path| is_unit(path)).collect();
        if has_list {
            let cached = CachedUnits { version: version.to_owned(), units: Arc::clone(&units) };
            self.0.lock().insert(name.to_owned(), cached);
        }
        units
    }
}

/// Whether this is a unit file directly in one of the directories. Files further down are drop-ins or links, which the
/// administrator may remove on purpose.
fn is_unit(path: &Path) -> bool {
    let inside = path.parent().is_some_and(|parent| UNIT_DIRS.iter().any(|directory| parent == Path::new(directory)));
    let suffix = path.extension().and_then(|suffix| suffix.to_str()).unwrap_or_default();
    inside && matches!(suffix, "service" | "socket" | "timer" | "path" | "mount" | "automount" | "target" | "slice")
}

fn is_absence(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_in_the_unit_directories_count_as_units() {
        for (path, expected) in [
            ("/usr/lib/systemd/system/a.service", true),
            ("/lib/systemd/system/a@.socket", true),
            ("/lib/systemd/system/a.service.d/b.conf", false),
            ("/lib/systemd/system/multi-user.target.wants/a.service", false),
            ("/lib/systemd/system/a.service.d", false),
            ("/etc/systemd/system/a.service", false),
        ] {
            assert_eq!(is_unit(Path::new(path)), expected, "{path}");
        }
    }

    #[test]
    fn a_deleted_unit_is_found_and_the_file_list_is_cached_for_each_version() {
        let units = PackageUnits::default();
        let deleted: Box<Path> = Path::new("/lib/systemd/system/no-such-unit.service").into();
        let files = || vec![Path::new("/bin").into(), deleted.clone()];
        let missing = |version: &str, files: Vec<Box<Path>>| units.missing("a", version, || files, |_| false);
        assert_eq!(missing("1", Vec::new()), None, "without a list of files, nothing is known");
        assert_eq!(missing("1", files()), Some(deleted.to_path_buf()));
        assert_eq!(missing("1", Vec::new()), Some(deleted.to_path_buf()), "it is cached");
        assert_eq!(missing("2", vec![Path::new("/bin").into()]), None);
        assert_eq!(units.missing("b", "1", files, |path| path == &*deleted), None, "it was diverted");
    }
}
