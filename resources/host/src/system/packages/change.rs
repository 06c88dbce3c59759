//! The changes of a package transaction, and their results.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

use crate::system::packages::dpkg::debconf::DebconfAnswer;
use crate::system::packages::model::{CurrentPackageState, DesiredPackageState, PackageDrift, VersionsByPackage};

/// The last known state of a package.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct KnownPackageState {
    pub(super) state: CurrentPackageState,
    /// The newest available version, if a resource needs it.
    pub(super) newest: Option<String>,
}

/// One package of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PackageChange {
    pub name: String,
    pub wanted: DesiredPackageState,
    pub origin: PackageOrigin,
    /// Whether recommended packages are installed with it. `None`: the host decides.
    pub recommends: Option<bool>,
    /// Whether it has to be on hold. If the graph decides that, a hold does not prevent the change.
    pub hold: Option<bool>,
    pub answers: Vec<DebconfAnswer>,
}

/// Where a package comes from.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PackageOrigin {
    Sources,
    /// A file that has not been read yet.
    UnreadFile,
    /// An absolute path with the ending that the tool expects.
    File(String),
}

/// The setting for recommended packages, if all members agree on it.
pub(super) fn common_recommends(members: &[PackageChange]) -> Option<bool> {
    members.first()?.recommends.filter(|first| members.iter().all(|member| member.recommends == Some(*first)))
}

/// What a transaction would do to packages that are not its members.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct TransactionPreview {
    /// All packages that it removes, its members included.
    pub(super) removed: Vec<String>,
    /// All packages that it installs or upgrades, its members included.
    pub(super) installed: Vec<String>,
    /// The wanted virtual packages that lose their last provider. The backends leave this empty.
    pub(super) unprovided: Vec<String>,
}

/// What an installation does about installed packages that conflict with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Conflicts {
    /// The preview showed no removal. Only dnf enforces that.
    Fail,
    /// The preview showed removals, and they are allowed.
    Remove,
    /// There was no preview, so the tool must stop before it removes anything. Only apt can do that.
    NotPreviewed,
}

/// A transaction for all packages of the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpgradeStep {
    /// Upgrades packages, where no other one has to be removed for that.
    Safe,
    /// Also removes packages that are in the way.
    Full,
    /// Removes packages that were installed only for others, and that none needs now.
    Autoremove,
}

/// What an [`UpgradeStep`] would do.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UpgradePreview {
    /// The packages that get a new version, or are new.
    pub upgraded: Vec<String>,
    pub removed: Vec<String>,
    /// The packages that do not get their new version. Only apt names them.
    pub kept_back: Vec<String>,
    /// The packages whose new version the distribution releases gradually, and not yet to this host.
    pub phased: Vec<String>,
    /// The arguments of the tool.
    pub(super) arguments: Vec<String>,
}

impl UpgradePreview {
    pub fn is_empty(&self) -> bool {
        self.upgraded.is_empty() && self.removed.is_empty()
    }
}

/// The action of a transaction. The tools support only one at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PackageAction {
    /// Installs packages, or changes their version.
    Install,
    Remove,
}

impl PackageChange {
    pub fn new(name: &str, wanted: DesiredPackageState) -> Self {
        Self {
            name: name.to_owned(),
            wanted,
            origin: PackageOrigin::Sources,
            recommends: None,
            hold: None,
            answers: Vec::new(),
        }
    }

    /// Whether the graph decides the version, so that an upgrade has to leave it alone.
    pub(super) fn has_fixed_version(&self) -> bool {
        self.origin != PackageOrigin::Sources
            || self.hold == Some(true)
            || !matches!(self.wanted, DesiredPackageState::Installed | DesiredPackageState::Newest)
    }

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
    pub fn covers(&self, removed: &BTreeSet<String>) -> bool {
        self.limit.is_none_or(|limit| removed.len() <= limit as usize) || removed.is_subset(&self.accepted)
    }
}

/// The allowances of a transaction, by package.
pub(super) type RemovalAllowances = BTreeMap<String, Arc<RemovalAllowance>>;
