//! The services of this host that resources share: watches, accounts, grouped fsync calls, saved state, systemd,
//! packages.
//!
//! There is one [`HostServices`] per process. Kinds that are defined outside of this crate find their own dependencies
//! in [`HostServices::extensions`]; this crate knows nothing about those.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use crate::machine::Machine;
use crate::safety::Safeguards;
use crate::system::accounts::Accounts;
use crate::system::bus::{Bus, BusAddress};
use crate::system::files::fsync::FsyncBatcher;
use crate::system::packages::Packages;
use crate::system::saved_state::SavedState;
use crate::system::system_info::SystemInfo;
use crate::system::systemd::Systemd;
use crate::system::watches::FileWatches;

/// The host as resources see it.
pub struct HostServices {
    pub machine: Machine,
    /// File watches; all of them share one inotify instance.
    pub watches: FileWatches,
    /// Users and groups.
    pub accounts: Accounts,
    /// Groups the fsync calls of many files.
    pub fsync: FsyncBatcher,
    /// Small records that resources keep across restarts.
    pub saved_state: SavedState,
    /// The distribution, init system and package manager, by which kinds choose how to work.
    pub system_info: SystemInfo,
    /// The connection to the D-Bus system bus.
    pub bus: Arc<Bus>,
    /// systemd: services, other units and scopes.
    pub systemd: Systemd,
    /// The package database and the package manager.
    pub packages: Packages,
    /// Whether nothing on this host may be changed (`--noop`). Leftover temporary files stay, too.
    pub noop: bool,
    /// Whether mgmt ends as soon as everything is as wanted (`mgmt apply`). Nothing notices later failures then.
    pub single_run: bool,
    /// Paths that are never removed, purged or replaced, nor are the directories above them: the state directory and
    /// the graph file.
    pub protected_paths: Vec<PathBuf>,
    /// The safeguards against harmful repairs.
    pub safety: Safeguards,
    /// Whether this process is `mgmt agent`, the service.
    pub is_service: bool,
    /// Values for kinds that are defined outside of this crate.
    pub extensions: Extensions,
}

/// A map with one value for each type, for kinds that this crate does not know.
#[derive(Default)]
pub struct Extensions(BTreeMap<TypeId, Box<dyn Any + Send + Sync>>);

impl Extensions {
    /// Adds a value. It replaces an earlier value of the same type.
    #[must_use]
    pub fn with<T: Any + Send + Sync>(mut self, value: T) -> Self {
        self.0.insert(TypeId::of::<T>(), Box::new(value));
        self
    }

    /// The value of this type, if there is one.
    #[must_use]
    pub fn get<T: Any + Send + Sync>(&self) -> Option<&T> {
        self.0.get(&TypeId::of::<T>())?.downcast_ref()
    }
}

impl HostServices {
    /// A host with these watches and defaults for the rest: no saved state across restarts, no protected paths.
    #[must_use]
    pub fn new(machine: Machine, watches: FileWatches) -> Self {
        let bus = Arc::new(Bus::new(BusAddress::System));
        let system_info = SystemInfo::read(&machine);
        Self {
            systemd: Systemd::new(Arc::clone(&bus), &watches, &system_info),
            watches,
            system_info,
            packages: Packages::new(&machine, Arc::clone(&bus)),
            bus,
            accounts: Accounts::default(),
            fsync: FsyncBatcher::default(),
            saved_state: SavedState::default(),
            noop: false,
            single_run: false,
            protected_paths: Vec::new(),
            safety: Safeguards::new(&machine),
            is_service: false,
            extensions: Extensions::default(),
            machine,
        }
    }

    /// A host on [an empty machine](Machine::empty). All of them share one inotify instance.
    #[must_use]
    pub fn for_tests() -> Self {
        Self::new(Machine::empty(), FileWatches::shared())
    }
}

impl fmt::Debug for HostServices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Host")
    }
}

/// A resource's reference to the host. Always equal, so that it does not take part in comparing two resources.
#[derive(Debug, Clone)]
pub struct HostRef(pub Arc<HostServices>);

impl PartialEq for HostRef {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for HostRef {}

impl std::ops::Deref for HostRef {
    type Target = HostServices;
    fn deref(&self) -> &HostServices {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extensions_have_one_value_for_each_type() {
        let extensions = Extensions::default().with(7_u8).with("seven").with(8_u8);
        assert_eq!(extensions.get::<u8>(), Some(&8));
        assert_eq!(extensions.get::<&str>(), Some(&"seven"));
        assert_eq!(extensions.get::<u16>(), None);
    }
}
