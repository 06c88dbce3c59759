//! Plain types about packages: what is wanted, what is installed, what differs.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use mgmt_engine::resource::Fault;

use crate::system::system_info::SystemInfo;
use crate::system::tools::is_installed;

/// The tool that installs and removes packages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Provider {
    /// `apt-get` and dpkg.
    Apt,
    /// `dnf` and rpm.
    Dnf,
    /// PackageKit, a daemon on the system bus.
    PackageKit,
}

/// The wanted state of a package.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum DesiredPackageState {
    /// Installed, in any version.
    Installed,
    /// Not installed.
    Uninstalled,
    /// Installed, in the newest version that the package lists have.
    Newest,
    /// Installed, in exactly this version.
    Version(String),
    /// Installed, in any release of this version. Only rpm has releases.
    AnyRelease(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CurrentPackageState {
    /// The installed version; `None` if the package is not installed.
    pub version: Option<String>,
    /// The state in the words of the database if the package is damaged, such as `half-configured`.
    pub broken: Option<String>,
    /// A systemd unit that belongs to the package and was deleted.
    pub missing_unit: Option<PathBuf>,
    /// An installed package that provides this name, if the name is that of a virtual package.
    pub provided_by: Option<String>,
    /// The administrator has put the package on hold.
    pub held: bool,
    /// It was removed, and has left its configuration files.
    pub has_leftovers: bool,
}

/// How a package differs from its wanted state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PackageDrift {
    /// It is not installed.
    Missing,
    /// It is installed in this version, and should not be.
    Installed(String),
    /// It is damaged: the state in the words of the database.
    Broken(String),
    /// This systemd unit, which belongs to it, was deleted.
    UnitMissing(PathBuf),
    /// The installed version, and the wanted one.
    VersionDiffers(String, String),
    /// The installed version, and the newest one that is available.
    Outdated(String, String),
    /// It may be outdated: a package source is newer than the lists.
    SourcesChanged,
}

impl fmt::Display for PackageDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("is not installed"),
            Self::Installed(version) => write!(f, "is installed: {version}"),
            Self::Broken(state) => write!(f, "is {state}"),
            Self::UnitMissing(unit) => write!(f, "lacks its unit {}", unit.display()),
            Self::VersionDiffers(installed, wanted) => write!(f, "is {installed}, wanted {wanted}"),
            Self::SourcesChanged => f.write_str("may be outdated: a package source is newer than the lists"),
            Self::Outdated(installed, newest) => write!(f, "is {installed}, the newest is {newest}"),
        }
    }
}

/// What a transaction did to a package.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PackageResult {
    /// The version before.
    pub before: Option<String>,
    /// The version after. For a virtual package, that is the name of its provider.
    pub after: Option<String>,
    /// How many other packages were in the same transaction.
    pub others: usize,
    /// Other packages that the transaction removed. Only one of its members has them.
    pub removed: Vec<String>,
}

/// How many removed packages are named.
const REMOVED_SHOWN: usize = 10;

/// Lists packages in a text: `a, b and 3 others`.
pub fn list_packages(names: &[String]) -> String {
    let shown = names.iter().take(REMOVED_SHOWN).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(REMOVED_SHOWN) {
        0 => shown,
        others => format!("{shown} and {others} others"),
    }
}

impl fmt::Display for PackageResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.before, &self.after) {
            (None, Some(after)) => write!(f, "installed {after}")?,
            (Some(before), None) => write!(f, "removed {before}")?,
            (Some(before), Some(after)) if before == after => write!(f, "repaired {after}")?,
            (Some(before), Some(after)) => write!(f, "changed from {before} to {after}")?,
            (None, None) => f.write_str("removed")?,
        }
        match self.others {
            0 => {}
            1 => f.write_str(", with one other package of the graph")?,
            others => write!(f, ", with {others} other packages of the graph")?,
        }
        if self.removed.is_empty() { Ok(()) } else { write!(f, "; this removed {}", list_packages(&self.removed)) }
    }
}

/// Why a change would fail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForecastError {
    /// The reason.
    pub fault: Fault,
    /// A new package source may prevent it.
    pub depends_on_sources: bool,
}

impl DesiredPackageState {
    /// How the package differs from this state. `newest` is the newest available version, if it is known.
    pub fn difference(&self, current: &CurrentPackageState, newest: Option<&str>) -> Option<PackageDrift> {
        let Some(version) = &current.version else {
            let is_missing = match self {
                Self::Uninstalled => false,
                Self::Installed | Self::Newest => current.provided_by.is_none(),
                Self::Version(_) | Self::AnyRelease(_) => true,
            };
            return is_missing.then_some(PackageDrift::Missing);
        };
        if *self == Self::Uninstalled {
            return Some(PackageDrift::Installed(version.clone()));
        }
        if let Some(state) = &current.broken {
            return Some(PackageDrift::Broken(state.clone()));
        }
        if let Some(unit) = &current.missing_unit {
            return Some(PackageDrift::UnitMissing(unit.clone()));
        }
        match self {
            Self::Newest => newest
                .filter(|newest| newest != version)
                .map(|newest| PackageDrift::Outdated(version.clone(), newest.to_owned())),
            Self::Version(wanted) if !same_version(version, wanted) => {
                Some(PackageDrift::VersionDiffers(version.clone(), wanted.clone()))
            }
            Self::AnyRelease(wanted) if !same_version(without_release(version), wanted) => {
                Some(PackageDrift::VersionDiffers(version.clone(), wanted.clone()))
            }
            _ => None,
        }
    }
}

/// Whether a version is the wanted one. An epoch of 0 may be left out, as in `1.2-3` for `0:1.2-3`; everything else has
/// to match.
pub(crate) fn same_version(version: &str, wanted: &str) -> bool {
    let rest = version.split_once(':').filter(|(epoch, _)| *epoch == "0").map(|(_, rest)| rest);
    version == wanted || rest == Some(wanted)
}

/// The version of an rpm package without its release.
fn without_release(version: &str) -> &str {
    version.rsplit_once('-').map_or(version, |(version, _)| version)
}

impl Provider {
    /// The provider with this name, or else that of the machine.
    pub fn chosen(name: Option<&str>, machine: &SystemInfo) -> Self {
        match name {
            Some("apt") => Self::Apt,
            Some("dnf") => Self::Dnf,
            Some("packagekit") => Self::PackageKit,
            _ => Self::of(machine),
        }
    }

    /// Fails unless it is apt or dnf, and this machine has it.
    pub fn require_native(self) -> Result<(), Fault> {
        match self {
            Self::Apt if is_installed("apt-get") => Ok(()),
            Self::Dnf if is_installed("dnf") => Ok(()),
            Self::Apt | Self::Dnf => Err(Fault::new(format!("this machine has no {self}: choose another provider"))),
            Self::PackageKit => Err(Fault::new("this needs apt or dnf, and this machine has neither")),
        }
    }

    /// The provider for this machine: the distribution's own tool, or PackageKit if that tool is not supported.
    pub fn of(machine: &SystemInfo) -> Self {
        match machine.package_manager {
            Some("apt") => Self::Apt,
            Some("dnf") => Self::Dnf,
            _ => Self::PackageKit,
        }
    }
}

impl fmt::Display for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Apt => "apt",
            Self::Dnf => "dnf",
            Self::PackageKit => "packagekit",
        })
    }
}

/// A path to watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WatchedPath {
    /// One directory entry.
    Path(PathBuf),
    /// Everything below a directory.
    Tree(PathBuf),
}

/// The available versions of a package.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct AvailableVersions {
    /// The version that would be installed now; `None` if no source has one.
    pub newest: Option<String>,
    /// All available versions that are known.
    pub versions: Vec<String>,
    /// There may be more versions: the tool lists them only when asked for a certain one.
    pub partial: bool,
}

/// Available versions by package name. A package that is not in the map is unknown to the package lists.
pub(crate) type VersionsByPackage = BTreeMap<String, AvailableVersions>;
