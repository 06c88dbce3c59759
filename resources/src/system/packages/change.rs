//! The changes of a package transaction, and their results.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

use crate::system::packages::model::{CurrentPackageState, DesiredPackageState, PackageDrift, VersionsByPackage};

/// The last known state of a package.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct KnownPackageState {
    pub(super) state: CurrentPackageState,
    /// The newest available version, if a resource needs it.
    pub(super) newest: Option<String>,
}

/// One package of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PackageChange {
    pub(super) name: String,
    pub(super) wanted: DesiredPackageState,
}

/// What a transaction would do to packages that are not its members.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct TransactionPreview {
    /// All packages that it removes, its members included.
    pub(super) removed: Vec<String>,
}

/// The action of a transaction. The tools support only one at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PackageAction {
    /// Installs packages, or changes their version.
    Install,
    /// Removes packages.
    Remove,
}

impl PackageChange {
    pub(super) fn action(&self) -> PackageAction {
        if self.wanted == DesiredPackageState::Uninstalled { PackageAction::Remove } else { PackageAction::Install }
    }

    /// How the package differs from its wanted state, by its current state and the available versions.
    pub(crate) fn difference(&self, found: &StatesByPackage, offers: &VersionsByPackage) -> Option<PackageDrift> {
        let newest = offers.get(&self.name).and_then(|offer| offer.newest.as_deref());
        self.wanted.difference(found.get(&self.name).unwrap_or(&CurrentPackageState::default()), newest)
    }
}

pub(crate) type StatesByPackage = BTreeMap<String, CurrentPackageState>;

impl fmt::Display for PackageAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Install => "install",
            Self::Remove => "remove",
        })
    }
}

/// How many other packages a change may remove, among those that no resource names.
#[derive(Debug, Default)]
pub struct RemovalAllowance {
    /// `None`: there is no limit.
    pub limit: Option<u32>,
    /// The packages whose removal an operator has accepted.
    pub accepted: BTreeSet<String>,
    /// Receives the packages if the change is held.
    pub held: OnceLock<BTreeSet<String>>,
}

impl RemovalAllowance {
    pub(super) fn covers(&self, removed: &BTreeSet<String>) -> bool {
        self.limit.is_none_or(|limit| removed.len() <= limit as usize) || removed.is_subset(&self.accepted)
    }
}

/// The allowances of a transaction, by package.
pub(super) type RemovalAllowances = BTreeMap<String, Arc<RemovalAllowance>>;
