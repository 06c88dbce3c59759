//! The packages of this machine: checks what is installed and available, and changes many packages at once.
//!
//! All `pkg` resources of the process share this module. Changes that are requested at the same time go into one
//! transaction of the package tool. One transaction runs at a time, and it is never interrupted. Afterwards the package
//! database tells for each package whether it succeeded, so a failed one does not affect the others. Must not know
//! about graphs.

mod apt;
mod backend;
pub mod change;
mod command;
mod dnf;
pub mod dpkg;
mod error;
mod file_cache;
mod forecast;
pub mod maintenance;
pub mod model;
pub mod notifier;
mod packagekit;
mod queue;
mod refresh_limit;
mod transaction;
mod version_cache;
pub mod wanted;
mod watchers;
mod work;

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mgmt_engine::reason::Deferral;
use mgmt_engine::resource::{Fault, PlannedEffects, Prefetch, Signal};

use crate::machine::Machine;
use crate::system::bus::Bus;
use crate::system::packages::model::{DesiredPackageState, ForecastError, PackageDrift, PackageResult, Provider};
use crate::system::packages::watchers::ActiveProvider;
use crate::system::paths::is_within;
use crate::system::watches::FileWatches;

pub use apt::needrestart;
pub use dpkg::conffiles::Conffiles;

use backend::PackageBackend;
use change::{PackageChange, PackageOrigin};
use forecast::PackageForecasts;
use maintenance::PackageMaintenance;
use queue::TransactionQueue;
use wanted::{WantedPackage, WantedPackages};
use watchers::{PackageWatchers, VersionInterest};

/// The directories with the files that describe package sources.
pub const SOURCE_DIRECTORIES: [&str; 4] = ["/etc/apt", "/etc/yum.repos.d", "/etc/dnf", "/usr/share/keyrings"];

/// Whether a path is in one of the [`SOURCE_DIRECTORIES`].
pub fn is_package_configuration(path: &Path) -> bool {
    SOURCE_DIRECTORIES.iter().any(|directory| is_within(path, Path::new(directory)))
}

/// A directory for files that a package tool has to read. It is removed when dropped. /tmp may be too small.
pub fn scratch_directory(mode: u32) -> Result<tempfile::TempDir, Fault> {
    let fault = |error| Fault::path("create a directory in", Path::new("/var/tmp"), error);
    let mut builder = tempfile::Builder::new();
    let directory =
        builder.prefix("mgmt-pkg-").permissions(Permissions::from_mode(mode)).tempdir_in("/var/tmp").map_err(fault)?;
    // The umask may have cleared bits.
    std::fs::set_permissions(directory.path(), Permissions::from_mode(mode)).map_err(fault)?;
    Ok(directory)
}

/// The package database and the tool that changes it.
#[derive(Debug)]
pub struct Packages {
    /// The bus that PackageKit listens on.
    pub bus: Arc<Bus>,
    machine: Machine,
    providers: [OnceLock<ActiveProvider>; 3],
    queue: Arc<TransactionQueue>,
    wanted: Arc<WantedPackages>,
    forecasts: [tokio::sync::Mutex<PackageForecasts>; 3],
    work: work::PackageWork,
    /// Shared with each resource that has found the lists too old.
    due_refresh: Arc<()>,
}

impl Packages {
    /// Creates the module without connecting to or reading anything.
    #[must_use]
    pub fn new(machine: &Machine, bus: Arc<Bus>) -> Self {
        Self {
            bus,
            machine: machine.clone(),
            providers: Default::default(),
            queue: Arc::default(),
            wanted: Arc::default(),
            forecasts: Default::default(),
            due_refresh: Arc::default(),
            work: work::PackageWork::new(machine),
        }
    }

    fn active_provider(&self, provider: Provider) -> &ActiveProvider {
        self.providers[provider as usize].get_or_init(|| {
            let notifier = Arc::default();
            let backend = Arc::new(PackageBackend::of(provider, &self.machine, &self.bus, &notifier));
            let running_transaction = self.queue.follow_running();
            let wanted = Arc::clone(&self.wanted);
            let watchers =
                Arc::new(PackageWatchers::new(provider, Arc::clone(&backend), running_transaction, notifier));
            ActiveProvider { backend, watchers, wanted }
        })
    }

    /// Registers that a resource wants this state of a package, until the returned value is dropped. Transactions do not
    /// remove packages that are wanted.
    pub fn register(&self, provider: Provider, change: &PackageChange) -> WantedPackage {
        if let PackageBackend::Apt(apt) = &*self.active_provider(provider).backend {
            apt.announce(&change.name);
        }
        self.wanted.register(provider, change)
    }

    /// For a plan: the other packages that the change of this one would remove. All registered packages are examined
    /// together, and each result is used until one is asked for that is missing. Cancel safe.
    ///
    /// # Errors
    /// The change would fail.
    pub async fn forecast(&self, provider: Provider, member: &PackageChange) -> Result<Vec<String>, ForecastError> {
        let backend = &self.active_provider(provider).backend;
        let mut forecasts = self.forecasts[provider as usize].lock().await;
        if forecasts.of(member).is_none() {
            // The running graph may want another state of the package than the planned one.
            let mut changes = self.wanted.of_provider(provider);
            changes.retain(|other| other.name != member.name && other.origin == PackageOrigin::Sources);
            changes.push(member.clone());
            *forecasts = forecast::examine(backend, changes, &self.wanted).await;
        }
        forecasts.of(member).unwrap_or(Ok(Vec::new()))
    }

    /// Awaits the reading of a package file. A transaction with other files waits for it.
    pub async fn read_file<T>(&self, reading: impl Future<Output = T>) -> T {
        let _underway = self.queue.files.add();
        reading.await
    }

    /// For a package from a file: the names of the other such packages.
    pub fn other_files(&self, provider: Provider, member: &PackageChange) -> Vec<String> {
        self.wanted.other_files(provider, member).into_iter().map(|other| other.name).collect()
    }

    /// How a package differs from its wanted state; `None` if it does not. Cancel safe.
    ///
    /// # Errors
    /// The database cannot be read, or there is none.
    pub async fn difference(
        &self,
        provider: Provider,
        name: &str,
        wanted: &DesiredPackageState,
    ) -> Result<Option<PackageDrift>, Fault> {
        let backend = &self.active_provider(provider).backend;
        loop {
            let transaction = self.queue.running_transaction();
            let drift = backend.difference(name, wanted).await?;
            if drift.is_none() || transaction.is_none() {
                return Ok(drift);
            }
            // Our own transaction may have removed it for a moment. The result counts after its end.
            self.queue.wait_for_end(transaction).await;
        }
    }

    /// Brings a package into its wanted state, in one transaction with other requests of the same time, unless `alone`.
    /// Returns `None` if nothing had to change. If the future is dropped, a transaction that is running continues; one
    /// that has not started leaves this package out.
    ///
    /// # Errors
    /// The change of this package failed. The results of the other packages do not matter.
    pub async fn change(
        &self,
        provider: Provider,
        member: PackageChange,
        alone: bool,
        allowance: Arc<change::RemovalAllowance>,
    ) -> Result<Option<PackageResult>, Fault> {
        let active_provider = self.active_provider(provider);
        // A transaction cannot be cancelled, so it must not be the one that waits.
        if let PackageBackend::Apt(apt) = &*active_provider.backend {
            apt.wait_for_download(&member.name).await;
        }
        self.queue.request(active_provider, provider, member, alone, allowance).await
    }

    /// Requests the download of a package that a later transaction will install. Only apt supports that.
    pub fn prefetch(&self, provider: Provider, member: &PackageChange) -> Option<Prefetch> {
        let backend = Arc::clone(&self.active_provider(provider).backend);
        let PackageBackend::Apt(apt) = &*backend else { return None };
        if member.origin != PackageOrigin::Sources {
            return None;
        }
        apt.request_download(member.clone());
        Some(Box::pin(async move {
            match &*backend {
                PackageBackend::Apt(apt) => apt.download_requested().await,
                _ => Box::new(()),
            }
        }))
    }

    /// Raises the signal when this package may have changed, or when another version may be available. The watch is
    /// armed on return, and ends when the returned value is dropped. Has to be called inside the tokio runtime.
    ///
    /// # Errors
    /// The package database or the lists cannot be watched.
    pub fn watch(
        &self,
        watches: &FileWatches,
        provider: Provider,
        name: &str,
        wanted: &DesiredPackageState,
        signal: &Signal,
    ) -> Result<Box<dyn Send>, Fault> {
        let interest = match wanted {
            DesiredPackageState::Uninstalled => VersionInterest::None,
            DesiredPackageState::Installed => VersionInterest::IfMissing,
            DesiredPackageState::Newest | DesiredPackageState::Version(_) | DesiredPackageState::AnyRelease(_) => {
                VersionInterest::Newest
            }
        };
        let ActiveProvider { backend, watchers, .. } = self.active_provider(provider);
        // The newest version may be in a source that the lists do not have yet.
        let sources = backend.source_paths().iter().filter(|_| *wanted == DesiredPackageState::Newest);
        let sources =
            sources.map(|path| watches.watch_parts(Path::new(path), signal)).collect::<Result<Vec<_>, _>>()?;
        Ok(Box::new((watchers.watch(watches, name, interest, signal)?, sources)))
    }

    /// The work of a provider besides installing and removing named packages.
    pub fn maintenance(&self, provider: Provider) -> PackageMaintenance<'_> {
        PackageMaintenance::new(provider, self.active_provider(provider), &self.queue.tool)
    }

    /// Announces to plans that the lists are about to be refreshed, until the returned value is dropped.
    pub fn announce_refresh(&self) -> Arc<()> {
        Arc::clone(&self.due_refresh)
    }

    /// Whether other resources of a plan would first refresh the lists, or write a source, key or pin.
    pub fn expects_other_versions(&self, planned: &PlannedEffects) -> bool {
        Arc::strong_count(&self.due_refresh) > 1
            || SOURCE_DIRECTORIES.iter().any(|path| planned.effect_below(Path::new(path)).is_some())
    }

    /// Whether any program holds a lock of dpkg or rpm. Costs a few system calls.
    pub(crate) fn is_locked(&self, age_max: Duration) -> bool {
        self.work.is_locked(age_max)
    }

    /// The wait for a program that is changing packages. With `paths`, only if it touches one of them. Cancel safe.
    pub(crate) async fn work(&self, paths: Option<&[std::path::PathBuf]>) -> Option<Deferral> {
        self.work.on(paths).await
    }

    /// The package of each of these paths that belongs to one. The paths have resolved parents. Blocks.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn owners_of(
        &self,
        paths: &[&Path],
    ) -> std::io::Result<std::collections::BTreeMap<std::path::PathBuf, String>> {
        if paths.is_empty() { Ok([].into()) } else { backend::ownership::owners_of(&self.machine, paths) }
    }

    /// False only if dpkg's lists show that a package is not installed.
    pub fn may_be_installed(&self, name: &str) -> bool {
        // A removed package keeps the list of its settings, and of the directories that are not empty.
        let is_payload = |path: &Path| !path.starts_with("/etc") && !path.is_dir();
        let lists = self.machine.path(backend::ownership::DPKG_LISTS);
        // It loses its checksums. They tell for a package that has nothing but settings.
        !lists.is_dir()
            || lists.join(format!("{name}.md5sums")).exists()
            || self.files(Provider::Apt, name).iter().any(|it| is_payload(it))
    }

    /// The files that belong to an installed package, if the database has a list that is cheap to read.
    pub fn files(&self, provider: Provider, name: &str) -> Vec<Box<Path>> {
        self.active_provider(provider).backend.files(name)
    }
}

#[cfg(test)]
mod tests {

    use crate::system::packages::model::{CurrentPackageState, DesiredPackageState, PackageResult};

    fn installed(version: &str) -> CurrentPackageState {
        CurrentPackageState { version: Some(version.to_owned()), ..CurrentPackageState::default() }
    }

    #[test]
    fn a_drift_is_described() {
        let describe = |wanted: DesiredPackageState, current: &CurrentPackageState, newest: Option<&str>| {
            wanted.difference(current, newest).map_or_else(|| "nothing".to_owned(), |drift| drift.to_string())
        };
        let (missing, outdated) = (CurrentPackageState::default(), installed("1.0"));
        let damaged = CurrentPackageState { broken: Some("half-configured".to_owned()), ..installed("1.0") };
        assert_eq!(describe(DesiredPackageState::Installed, &missing, None), "is not installed");
        assert_eq!(describe(DesiredPackageState::Installed, &outdated, Some("2.0")), "nothing");
        assert_eq!(describe(DesiredPackageState::Installed, &damaged, None), "is half-configured");
        let without_unit =
            CurrentPackageState { missing_unit: Some("/lib/systemd/system/x.service".into()), ..installed("1.0") };
        let unit_message = "lacks its unit /lib/systemd/system/x.service";
        assert_eq!(describe(DesiredPackageState::Version("1.0".into()), &without_unit, None), unit_message);
        assert_eq!(describe(DesiredPackageState::Uninstalled, &without_unit, None), "is installed: 1.0");
        assert_eq!(describe(DesiredPackageState::Uninstalled, &missing, None), "nothing");
        assert_eq!(describe(DesiredPackageState::Uninstalled, &damaged, None), "is installed: 1.0");
        assert_eq!(describe(DesiredPackageState::Newest, &outdated, Some("2.0")), "is 1.0, the newest is 2.0");
        assert_eq!(describe(DesiredPackageState::Newest, &outdated, Some("1.0")), "nothing");
        assert_eq!(
            describe(DesiredPackageState::Newest, &outdated, None),
            "nothing",
            "without a source, no version is newer"
        );
        assert_eq!(describe(DesiredPackageState::Newest, &missing, None), "is not installed");
        assert_eq!(describe(DesiredPackageState::Version("0.9".into()), &outdated, None), "is 1.0, wanted 0.9");
        assert_eq!(describe(DesiredPackageState::Version("1.0".into()), &outdated, None), "nothing");
        assert_eq!(describe(DesiredPackageState::Version("1.0-2".into()), &installed("0:1.0-2"), None), "nothing");
        let any_release =
            |version: &str| describe(DesiredPackageState::AnyRelease("1.0".into()), &installed(version), None);
        assert_eq!((any_release("1.0-2").as_str(), any_release("1.1-2").as_str()), ("nothing", "is 1.1-2, wanted 1.0"));
        let provided = CurrentPackageState { provided_by: Some("other".to_owned()), ..CurrentPackageState::default() };
        assert_eq!(describe(DesiredPackageState::Installed, &provided, None), "nothing");
        assert_eq!(describe(DesiredPackageState::Version("1".into()), &provided, None), "is not installed");
        assert_eq!(
            describe(DesiredPackageState::Version("1.0-2".into()), &installed("1:1.0-2"), None),
            "is 1:1.0-2, wanted 1.0-2"
        );
    }

    #[test]
    fn a_summary_names_both_versions_and_counts_other_packages() {
        let summary = |before: Option<&str>, after: Option<&str>, others| {
            PackageResult {
                before: before.map(str::to_owned),
                after: after.map(str::to_owned),
                others,
                removed: Vec::new(),
            }
            .to_string()
        };
        assert_eq!(summary(None, Some("1"), 0), "installed 1");
        assert_eq!(summary(Some("1"), None, 1), "removed 1, with one other package of the graph");
        assert_eq!(summary(Some("1"), Some("2"), 49), "changed from 1 to 2, with 49 other packages of the graph");
        assert_eq!(summary(Some("1"), Some("1"), 0), "repaired 1");
    }
}
