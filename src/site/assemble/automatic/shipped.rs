//! Finds the packages of a graph that ship a path, a directory above it, or a unit.
//!
//! An installed package has a list of its files. For all packages, the usual paths are assumed too: they are derived
//! from the name. Thus a graph has the same edges before and after an installation.

use std::collections::{BTreeSet, HashMap};
use std::os::unix::ffi::OsStrExt as _;

use mgmt_host::system::paths::is_shared_directory;
use mgmt_resources::kind::{DependencyKey, PackageFiles, ResourceRelations};

/// The directories above a normalised path, nearest first. [`Path::ancestors`] would parse the path again each time.
pub(crate) fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(parent(path), |path| parent(path))
}

pub(crate) fn parent(path: &[u8]) -> Option<&[u8]> {
    match path.iter().rposition(|byte| *byte == b'/')? {
        0 if path.len() == 1 => None,
        0 => Some(b"/"),
        slash => Some(&path[..slash]),
    }
}

/// Paths that a package named `*` usually ships.
const USUAL_PATHS: [&str; 20] = [
    "/bin/*",
    "/sbin/*",
    "/lib/systemd/system/*.service",
    "/lib/systemd/system/*@.service",
    "/lib/systemd/system/*.socket",
    "/lib/systemd/system/*.timer",
    "/lib/*",
    "/etc/*",
    "/etc/*.conf",
    "/etc/*.d",
    "/etc/default/*",
    "/etc/init.d/*",
    "/etc/logrotate.d/*",
    "/etc/cron.d/*",
    "/opt/*",
    "/usr/share/*",
    "/var/cache/*",
    "/var/lib/*",
    "/var/log/*",
    "/var/spool/*",
];

/// Packages whose names do not give away a directory that they configure when they are installed.
const KNOWN_PATHS: [(&str, &str); 1] = [("openssh-server", "/etc/ssh")];

/// The packages that ship each wanted path. Paths that no resource needs are not stored.
pub(super) struct ShippingPackages(HashMap<Vec<u8>, Vec<usize>>);

impl ShippingPackages {
    /// Reads the file lists of all packages once.
    pub(super) fn index(participants: &[(usize, &ResourceRelations)]) -> Self {
        let packages =
            || participants.iter().filter_map(|(number, relations)| Some((*number, relations.package.as_ref()?)));
        let mut packages_by_path: HashMap<Vec<u8>, Vec<usize>> = HashMap::new();
        if packages().next().is_none() {
            return Self(packages_by_path);
        }
        for dependency in participants.iter().flat_map(|(_, relations)| &relations.wants) {
            find_in_paths(dependency, |path| {
                if !packages_by_path.contains_key(path) {
                    packages_by_path.insert(path.to_owned(), Vec::new());
                }
                None::<()>
            });
        }
        for (number, PackageFiles { name, paths }) in packages() {
            let mut add_package = |path: &[u8]| {
                if let Some(numbers) = packages_by_path.get_mut(without_usr(path))
                    && numbers.last() != Some(&number)
                {
                    numbers.push(number);
                }
            };
            // File names do not contain the architecture.
            let package_name = name.split(':').next().unwrap_or(name);
            USUAL_PATHS.iter().for_each(|path| add_package(path.replace('*', package_name).as_bytes()));
            KNOWN_PATHS.iter().filter(|(name, _)| *name == package_name).for_each(|it| add_package(it.1.as_bytes()));
            paths.iter().for_each(|path| add_package(path.as_os_str().as_bytes()));
        }
        packages_by_path.retain(|_, numbers| !numbers.is_empty());
        Self(packages_by_path)
    }

    /// Adds the packages that ship the path or unit of a dependency, or the nearest directory above it.
    pub(super) fn add_packages_for(&self, dependency: &DependencyKey, packages: &mut Vec<usize>) {
        if self.0.is_empty() {
            return;
        }
        if let Some(numbers) = find_in_paths(dependency, |path| self.0.get(path)) {
            packages.extend(numbers);
        }
    }
}

/// Calls `lookup` with each path that satisfies a dependency, the best one first, until it returns something.
fn find_in_paths<T>(dependency: &DependencyKey, mut lookup: impl FnMut(&[u8]) -> Option<T>) -> Option<T> {
    match dependency {
        DependencyKey::NearestParent(path) | DependencyKey::PackageOf(path) => {
            let path = path.as_os_str().as_bytes();
            std::iter::once(path)
                .chain(ancestors(path))
                .map(without_usr)
                .take_while(|path| !is_shared_directory(path))
                .find_map(lookup)
        }
        DependencyKey::Unit(name) => unit_paths(name).iter().find_map(|path| lookup(path.as_bytes())),
        _ => None,
    }
}

/// The paths where a package may ship a unit: the unit file, its template, or an init script.
fn unit_paths(name: &str) -> BTreeSet<String> {
    let mut paths = BTreeSet::from([format!("/lib/systemd/system/{name}")]);
    if let Some((stem, suffix)) = name.rsplit_once('.') {
        paths.insert(format!("/etc/init.d/{stem}"));
        if let Some((template, _)) = stem.split_once('@') {
            paths.insert(format!("/lib/systemd/system/{template}@.{suffix}"));
        }
    }
    paths
}

/// Removes `/usr` from paths below `/bin`, `/sbin` and `/lib`, which are links to their counterparts in `/usr`.
fn without_usr(path: &[u8]) -> &[u8] {
    let Some(rest) = path.strip_prefix(b"/usr") else { return path };
    let is_merged = |name: &[u8]| rest.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest[0] == b'/');
    if [&b"/bin"[..], b"/sbin", b"/lib", b"/lib64"].into_iter().any(is_merged) { rest } else { path }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn package(name: &str, paths: &[&str]) -> ResourceRelations {
        let paths = paths.iter().map(|path| Path::new(path).into()).collect();
        ResourceRelations {
            package: Some(PackageFiles { name: name.to_owned(), paths }),
            ..ResourceRelations::default()
        }
    }

    /// The packages that a resource with this dependency waits for.
    fn before(packages: &[ResourceRelations], dependency: DependencyKey) -> Vec<usize> {
        let wants = ResourceRelations { wants: vec![dependency.clone()], ..ResourceRelations::default() };
        let all: Vec<(usize, &ResourceRelations)> = packages.iter().chain([&wants]).enumerate().collect();
        let mut found = Vec::new();
        ShippingPackages::index(&all).add_packages_for(&dependency, &mut found);
        found
    }

    #[test]
    fn a_directory_in_usr_is_the_one_beside_it() {
        assert!(is_shared_directory(without_usr(b"/usr/bin")) && !is_shared_directory(b"/usr/bin"));
    }

    #[test]
    fn a_file_waits_for_the_package_that_ships_it_or_the_nearest_directory() {
        let list =
            ["/.", "/etc", "/etc/web", "/etc/web/sites", "/usr/lib/web/run", "/lib/systemd/system/httpd.service"];
        let packages = [package("server", &list), package("base", &["/etc", "/etc/web"])];
        let path = |path: &str| DependencyKey::NearestParent(path.into());
        assert_eq!(before(&packages, path("/etc/web/sites/a")), [0]);
        assert_eq!(before(&packages, path("/etc/web/a")), [0, 1]);
        assert_eq!(before(&packages, path("/etc/a")), [0; 0]);
        assert_eq!(before(&packages, path("/lib/web/run")), [0]);
        assert_eq!(before(&packages, DependencyKey::PackageOf("/usr/lib/web/run".into())), [0]);
        assert_eq!(before(&packages, DependencyKey::Unit("httpd.service".into())), [0]);
        assert_eq!(before(&packages, DependencyKey::Unit("other.service".into())), [0; 0]);
    }

    #[test]
    fn packages_that_are_not_installed_are_matched_by_name() {
        let packages = [package("web:i386", &[]), package("other", &[])];
        assert_eq!(before(&packages, DependencyKey::Unit("web.service".into())), [0]);
        assert_eq!(before(&packages, DependencyKey::Unit("web@one.service".into())), [0]);
        for path in ["/etc/web/web.conf", "/etc/web.conf", "/etc/default/web", "/usr/sbin/web", "/var/lib/web/a/b"] {
            assert_eq!(before(&packages, DependencyKey::PackageOf(path.into())), [0], "{path}");
        }
        assert_eq!(before(&packages, DependencyKey::PackageOf("/etc/webs".into())), [0; 0]);
        let config = DependencyKey::NearestParent("/etc/ssh/sshd_config".into());
        assert_eq!(before(&[package("openssh-server", &[])], config), [0]);
    }

    #[test]
    fn shared_directories_belong_to_no_package() {
        let packages = [package("all", &["/", "/usr", "/usr/share", "/etc/default"])];
        for path in ["/", "/usr/x", "/usr/share/y", "/etc/default/z"] {
            assert_eq!(before(&packages, DependencyKey::NearestParent(path.into())), [0; 0], "{path}");
        }
    }
}
