//! The backends of the package module. Each one only reads the state of packages, and runs one transaction at a time.
//! All decisions that they have in common are made elsewhere.

pub(super) mod ownership;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use mgmt_engine::resource::{BoxedFuture, Fault};

use crate::machine::Machine;
use crate::system::bus::Bus;
use crate::system::packages::apt::needrestart;
use crate::system::packages::apt::{self, AptBackend};
use crate::system::packages::change::{Conflicts, PackageAction, PackageChange, TransactionPreview};
use crate::system::packages::dnf::{self, DnfBackend};
use crate::system::packages::dpkg::debconf;
use crate::system::packages::error::TransactionError;
use crate::system::packages::model::{
    CurrentPackageState, DesiredPackageState, PackageDrift, Provider, VersionsByPackage, WatchedPath,
};
use crate::system::packages::notifier::PackageChangeNotifier;
use crate::system::packages::packagekit::PackageKitBackend;
use crate::system::packages::wanted::WantedPackages;
use crate::system::paths::remote_mounts::is_remote;

/// Where packages put their files. A sync of all file systems would also wait for data disks and dead servers.
const INSTALL_DIRECTORIES: [&str; 5] = ["/etc", "/usr", "/var", "/opt", "/boot"];

/// dpkg syncs its database, but neither configuration files nor what scripts write. A power cut in the next half minute
/// would leave those empty in a package that counts as installed, and no check would find that.
fn sync_installed_files() -> Result<(), String> {
    let directories = INSTALL_DIRECTORIES.map(|directory| Machine::of_process().path(directory));
    for directory in directories.iter().filter(|directory| !is_remote(directory)) {
        match File::open(directory).and_then(|file| Ok(rustix::fs::syncfs(file)?)) {
            // Through PackageKit, a user may install what only root can read.
            Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
                return Err(format!("cannot sync {}: {error}: check the disk", directory.display()));
            }
            _ => {}
        }
    }
    Ok(())
}

/// A package tool or daemon.
#[derive(Debug)]
pub(super) enum PackageBackend {
    Apt(AptBackend),
    Dnf(DnfBackend),
    PackageKit(PackageKitBackend),
    #[cfg(test)]
    Scripted(crate::system::packages::transaction::tests::Scripted),
}

impl PackageBackend {
    /// Awaits a run of the tool, and makes its changes durable. Also returns whether it is known to have reached no
    /// package, as after a failed download.
    pub(super) async fn observe(
        &self,
        run: impl Future<Output = Result<(), TransactionError>>,
    ) -> (Result<(), TransactionError>, bool) {
        let version = || if let Self::Apt(apt) = self { Some(apt.dpkg.version()) } else { None };
        needrestart::renew_exception().await;
        let before = version();
        let (result, is_untouched) = (run.await, before.is_some() && before == version());
        // The transaction may have installed needrestart.
        needrestart::renew_exception().await;
        let synced = match self {
            #[cfg(test)]
            Self::Scripted(_) => Ok(()),
            _ if is_untouched => Ok(()),
            _ => tokio::task::spawn_blocking(sync_installed_files).await.expect("a sync does not panic"),
        };
        (result.and(synced.map_err(TransactionError::general)), is_untouched)
    }

    pub(super) fn of(
        provider: Provider,
        machine: &Machine,
        bus: &Arc<Bus>,
        notifier: &Arc<PackageChangeNotifier>,
    ) -> Self {
        match provider {
            Provider::Apt => Self::Apt(AptBackend::new(machine)),
            Provider::Dnf => Self::Dnf(DnfBackend::default()),
            Provider::PackageKit => {
                Self::PackageKit(PackageKitBackend::new(machine, Arc::clone(bus), Arc::clone(notifier)))
            }
        }
    }

    /// The current state of these packages. Cancel safe.
    pub(super) async fn current_states(&self, names: &[&str]) -> Result<BTreeMap<String, CurrentPackageState>, Fault> {
        match self {
            Self::Apt(apt) => apt.current_states(names).await,
            Self::Dnf(dnf) => dnf.current_states(names).await,
            Self::PackageKit(daemon) => daemon.current_states(names).await,
            #[cfg(test)]
            Self::Scripted(scripted) => Ok(scripted.current_states(names)),
        }
    }

    /// The available versions of these packages in the package lists of this machine. Cancel safe.
    pub(super) async fn available_versions(&self, names: &[&str]) -> Result<VersionsByPackage, Fault> {
        match self {
            Self::Apt(apt) => apt.available_versions(names).await,
            Self::Dnf(dnf) => dnf.available_versions(names).await,
            Self::PackageKit(daemon) => daemon.available_versions(names).await,
            #[cfg(test)]
            Self::Scripted(scripted) => Ok(scripted.available_versions(names)),
        }
    }

    /// Refreshes the package lists, unless that was done recently. Returns the error, if there is one.
    pub(super) async fn refresh_lists(&self) -> Option<String> {
        match self {
            Self::Apt(apt) => apt.refresh_lists().await,
            Self::Dnf(dnf) => dnf.refresh_lists().await,
            Self::PackageKit(daemon) => daemon.refresh_lists().await,
            #[cfg(test)]
            Self::Scripted(scripted) => scripted.refresh_lists(),
        }
    }

    /// Stores the debconf answers of the members, and of the missing packages that may come with them.
    pub(super) async fn store_answers(
        &self,
        action: PackageAction,
        members: &[PackageChange],
        wanted: &WantedPackages,
    ) -> Result<(), Fault> {
        if action == PackageAction::Remove || !matches!(self, Self::Apt(_)) {
            return Ok(());
        }
        let mut others = wanted.of_provider(Provider::Apt);
        others.retain(|other| !other.answers.is_empty() && members.iter().all(|member| member.name != other.name));
        for other in others {
            if self.current_states(&[&other.name]).await?.values().all(|state| state.version.is_none()) {
                debconf::store(&other.name, &other.answers).await?;
            }
        }
        for member in members {
            if !member.answers.is_empty() {
                debconf::store(&member.name, &member.answers).await?;
            }
        }
        Ok(())
    }

    /// Runs one transaction to its end.
    pub(super) async fn run_transaction(
        &self,
        action: PackageAction,
        members: &[PackageChange],
        conflicts: Conflicts,
    ) -> Result<(), TransactionError> {
        match self {
            Self::Apt(apt) => apt.run_transaction(action, members, conflicts).await,
            Self::Dnf(dnf) => dnf.run_transaction(action, members, conflicts).await,
            Self::PackageKit(daemon) => daemon.run_transaction(action, members).await,
            #[cfg(test)]
            Self::Scripted(scripted) => scripted.run_transaction(action, members),
        }
    }

    /// What a transaction would do. An error is reason to run it all the same: the tool may repair the problem.
    pub(super) async fn preview(
        &self,
        action: PackageAction,
        members: &[PackageChange],
    ) -> Result<TransactionPreview, TransactionError> {
        match self {
            Self::Apt(_) => apt::simulate(action, members).await,
            Self::Dnf(dnf) => dnf.preview(action, members).await,
            Self::PackageKit(daemon) => daemon.preview(action, members).await,
            #[cfg(test)]
            Self::Scripted(scripted) => Ok(scripted.preview(action, members)),
        }
    }

    /// The packages, installed or not, that provide each of these names if it is that of a virtual package.
    pub(super) async fn providers(&self, names: &[&str]) -> BTreeMap<String, Vec<String>> {
        let mut found = BTreeMap::new();
        for name in names {
            let providers = match self {
                Self::Apt(apt) => return apt.providers(names).await,
                Self::Dnf(dnf) => dnf.providers(name).await,
                Self::PackageKit(_) => Vec::new(),
                #[cfg(test)]
                Self::Scripted(scripted) => scripted.providers(name),
            };
            found.insert((*name).to_owned(), providers);
        }
        found
    }

    /// Whether the tool supports [`Conflicts::NotPreviewed`]. dnf always removes the packages that become obsolete.
    pub(super) const fn can_refuse_removals(&self) -> bool {
        matches!(self, Self::Apt(_))
    }

    /// Whether the name of a virtual package is enough to install its only provider.
    pub(super) const fn installs_sole_providers(&self) -> bool {
        matches!(self, Self::Dnf(_))
    }

    /// Why no source can have a package of this name, if the reason is known.
    pub(super) fn hint_for_unknown(&self, name: &str) -> Option<String> {
        match self {
            Self::Apt(apt) => apt.hint_for_unknown(name),
            Self::Dnf(_) => dnf::hint_for_unknown(name),
            _ => None,
        }
    }

    /// Whether the package lists were never read, or not since a source has changed.
    pub(super) fn lacks_lists(&self) -> bool {
        match self {
            Self::Apt(_) => !apt::has_lists() || self.has_changed_sources(),
            _ => false,
        }
    }

    /// The files and directories whose changes the tool does not notice by itself. dnf reads a new source at once.
    pub(super) fn source_paths(&self) -> &'static [&'static str] {
        match self {
            Self::Apt(_) => &apt::sources::SOURCE_PATHS,
            _ => &[],
        }
    }

    /// Whether a package source has changed since the lists were refreshed.
    pub(super) fn has_changed_sources(&self) -> bool {
        matches!(self, Self::Apt(_)) && apt::sources::are_newer_than_lists()
    }

    /// The address of a new package source of which this machine has no list.
    pub(super) fn unread_source(&self) -> Option<String> {
        matches!(self, Self::Apt(_)).then(apt::sources::new_source_without_lists).flatten()
    }

    /// The command that releases a package from hold.
    pub(super) fn unhold_command(&self, name: &str) -> String {
        match self {
            Self::Apt(_) | Self::PackageKit(_) => format!("apt-mark unhold {name}"),
            Self::Dnf(_) => format!("dnf versionlock delete {name}"),
            #[cfg(test)]
            Self::Scripted(_) => format!("unhold {name}"),
        }
    }

    /// How a package differs from its wanted state. Cancel safe.
    pub(super) async fn difference(
        &self,
        name: &str,
        wanted: &DesiredPackageState,
    ) -> Result<Option<PackageDrift>, Fault> {
        let current = self.current_states(&[name]).await?.remove(name).unwrap_or_default();
        if *wanted != DesiredPackageState::Newest || current.version.is_none() {
            return Ok(wanted.difference(&current, None));
        }
        let available = self.available_versions(&[name]).await?.remove(name).unwrap_or_default();
        let is_unknown = || rustix::process::geteuid().is_root() && self.has_changed_sources();
        let difference = wanted.difference(&current, available.newest.as_deref());
        Ok(difference.or_else(|| is_unknown().then_some(PackageDrift::SourcesChanged)))
    }

    /// Notifies about changes that show in no file. Runs for as long as it is polled.
    pub(super) fn follow_signals(&self) -> BoxedFuture<()> {
        match self {
            Self::PackageKit(daemon) => Box::pin(daemon.follow()),
            _ => Box::pin(std::future::ready(())),
        }
    }

    /// The files that change with installed packages, or with the package lists if `newest`.
    pub(super) fn watched_paths(&self, newest: bool) -> Vec<WatchedPath> {
        match self {
            Self::Apt(apt) => apt.watched_paths(newest),
            Self::Dnf(dnf) => dnf.watched_paths(newest),
            Self::PackageKit(daemon) => daemon.watched_paths(newest),
            #[cfg(test)]
            Self::Scripted(_) => Vec::new(),
        }
    }

    /// The file that only changes of installed packages write. rpm has none: its queries write to the database too.
    pub(super) fn status_file(&self) -> Option<std::path::PathBuf> {
        if let Self::Apt(apt) = self { Some(apt.dpkg.status_file()) } else { None }
    }

    pub(super) fn files(&self, name: &str) -> Vec<Box<Path>> {
        match self {
            Self::Apt(apt) => apt.dpkg.files(name),
            // The rpm database has no list that can be read without running rpm.
            Self::Dnf(_) => Vec::new(),
            Self::PackageKit(daemon) => daemon.files(name),
            #[cfg(test)]
            Self::Scripted(_) => Vec::new(),
        }
    }
}
