//! The packages that the resources of this process want. A transaction must not remove a package that another resource
//! wants installed: the two would replace each other forever.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::system::packages::change::{PackageChange, PackageOrigin};
use crate::system::packages::model::{DesiredPackageState, Provider};

/// All wanted states, each with the number of resources that want it.
#[derive(Debug, Default)]
pub(super) struct WantedPackages(Mutex<BTreeMap<(Provider, PackageChange), usize>>);

/// Registers a wanted state. It counts until this is dropped.
#[derive(Debug)]
pub struct WantedPackage {
    registry: Arc<WantedPackages>,
    key: (Provider, PackageChange),
}

/// Two registrations never differ: the resources that hold them are compared by their other fields.
impl PartialEq for WantedPackage {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Drop for WantedPackage {
    fn drop(&mut self) {
        let mut wanted = self.registry.lock();
        if let Some(count) = wanted.get_mut(&self.key) {
            *count -= 1;
            if *count == 0 {
                wanted.remove(&self.key);
            }
        }
    }
}

impl WantedPackages {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(Provider, PackageChange), usize>> {
        self.0.lock()
    }

    pub(super) fn register(self: &Arc<Self>, provider: Provider, change: &PackageChange) -> WantedPackage {
        let key = (provider, change.clone());
        *self.lock().entry(key.clone()).or_default() += 1;
        WantedPackage { registry: Arc::clone(self), key }
    }

    /// Whether a resource wants this package installed. The name may lack an architecture that the resource gives.
    pub(super) fn wants_installed(&self, name: &str) -> bool {
        let plain = |name: &str| name.split(':').next().unwrap_or_default().to_owned();
        let is_same = |wanted: &str| {
            wanted == name || (!wanted.contains(':') || !name.contains(':')) && plain(wanted) == plain(name)
        };
        self.lock().keys().any(|(_, change)| change.wanted != DesiredPackageState::Uninstalled && is_same(&change.name))
    }

    /// The names that resources want installed.
    pub(super) fn installed_names(&self) -> Vec<String> {
        let wanted = self.lock();
        let changes = wanted.keys().map(|(_, change)| change);
        changes.filter(|it| it.wanted != DesiredPackageState::Uninstalled).map(|it| it.name.clone()).collect()
    }

    /// Whether a resource names this package, whatever the architecture.
    pub(super) fn is_named(&self, name: &str) -> bool {
        self.lock().keys().any(|(_, change)| change.name.split(':').next() == name.split(':').next())
    }

    /// For a package from a file: the other such packages, which it may need.
    pub(super) fn other_files(&self, provider: Provider, member: &PackageChange) -> Vec<PackageChange> {
        if member.origin == PackageOrigin::Sources {
            return Vec::new();
        }
        let mut others = self.of_provider(provider);
        others.retain(|other| other.origin != PackageOrigin::Sources && other.name != member.name);
        others
    }

    /// All changes that resources want of one provider.
    pub(super) fn of_provider(&self, provider: Provider) -> Vec<PackageChange> {
        let wanted = self.lock();
        let of_provider = wanted.keys().filter(|(other, ..)| *other == provider);
        of_provider.map(|(_, change)| change.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_is_wanted_as_long_as_a_resource_wants_it() {
        let registry = Arc::<WantedPackages>::default();
        let register = |name: &str, wanted| registry.register(Provider::Apt, &PackageChange::new(name, wanted));
        let first = register("a", DesiredPackageState::Installed);
        let second = register("a", DesiredPackageState::Installed);
        let _other = register("b:i386", DesiredPackageState::Newest);
        let _unwanted = register("c", DesiredPackageState::Uninstalled);
        assert!(registry.wants_installed("a") && registry.wants_installed("a:amd64"));
        assert!(registry.wants_installed("b") && !registry.wants_installed("b:amd64"));
        assert!(!registry.wants_installed("c") && !registry.wants_installed("d"));
        drop(first);
        assert!(registry.wants_installed("a"));
        drop(second);
        assert!(!registry.wants_installed("a"));
        assert_eq!(registry.of_provider(Provider::Apt).len(), 2);
    }
}
