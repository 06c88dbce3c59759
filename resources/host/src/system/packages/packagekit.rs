//! The backend for PackageKit, a daemon that supports many package managers: for machines without apt-get or dnf, or if
//! the provider is given.
//!
//! PackageKit identifies packages by `NAME;VERSION;ARCHITECTURE;SOURCE`. The last part has its own format, and differs
//! between an installed package and an available one. On machines with dpkg, the state of packages is read from the
//! dpkg database instead: that is faster, and also shows held and damaged packages.

mod daemon;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use mgmt_engine::resource::Fault;
use parking_lot::Mutex;

use crate::machine::Machine;
use crate::system::bus::Bus;
use crate::system::packages::apt;
use crate::system::packages::change::{PackageAction, PackageChange, TransactionPreview};
use crate::system::packages::dpkg::{self, Dpkg};
use crate::system::packages::error::{TransactionError, join_lines};
use crate::system::packages::model::{
    AvailableVersions, CurrentPackageState, DesiredPackageState, VersionsByPackage, WatchedPath, same_version,
};
use crate::system::packages::notifier::PackageChangeNotifier;
use crate::system::packages::refresh_limit::ListRefreshLimit;
use crate::system::tools;

use daemon::{PackageKitCall, PackageKitDaemon, PackageKitRow};

/// How PackageKit marks installed and available packages.
const INSTALLED: u32 = 1;
const AVAILABLE: u32 = 2;
/// Database files to watch, for changes that PackageKit does not signal.
const DATABASES: [&str; 5] = [
    "/var/lib/dpkg/status",
    "/var/lib/rpm/rpmdb.sqlite",
    "/var/lib/rpm/Packages",
    "/usr/lib/sysimage/rpm/rpmdb.sqlite",
    "/usr/lib/sysimage/rpm/Packages.db",
];
/// pacman has a directory for each package. Its lock, which it creates and removes with each change, is watched instead.
const PACMAN_DIR: &str = "/var/lib/pacman";
const PACMAN_LOCK: &str = "/var/lib/pacman/db.lck";
const LISTS: [&str; 4] = ["/var/lib/apt/lists", "/var/cache/dnf", "/var/cache/libdnf5", "/var/lib/pacman/sync"];
/// The package sources. A change of one of them is reason to refresh the lists at once.
const SOURCES: [&str; 6] = [
    "/etc/apt/sources.list",
    "/etc/apt/sources.list.d",
    "/etc/yum.repos.d",
    "/etc/zypp/repos.d",
    "/etc/pacman.conf",
    "/etc/pacman.d",
];

/// The connection to PackageKit, and cached results.
#[derive(Debug)]
pub(super) struct PackageKitBackend {
    daemon: PackageKitDaemon,
    dpkg: Dpkg,
    notifier: Arc<PackageChangeNotifier>,
    /// Names that are looked up by the next query.
    requested_names: Mutex<BTreeSet<String>>,
    query_cache: tokio::sync::Mutex<PackageKitCache>,
    refresh_limit: ListRefreshLimit,
}

/// Results since the last notification, for names that were looked up.
#[derive(Debug, Default)]
struct PackageKitCache {
    /// The number of notifications when they were read.
    notifications: u64,
    packages: BTreeMap<String, Vec<PackageKitPackage>>,
    updates: Option<Vec<PackageKitPackage>>,
}

/// One version of a package from one source.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PackageKitPackage {
    installed: bool,
    id: String,
    name: String,
    version: String,
    architecture: String,
    source: String,
}

impl PackageKitPackage {
    fn of(row: PackageKitRow) -> Option<Self> {
        let mut parts = row.id.split(';').map(str::to_owned);
        let (name, version, architecture, source) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
        (row.info == INSTALLED || row.info == AVAILABLE).then_some(Self {
            installed: row.info == INSTALLED,
            id: row.id,
            name,
            version,
            architecture,
            source,
        })
    }

    /// Whether this package has the given name, which may include an architecture.
    fn matches_name(&self, requested: &str) -> bool {
        let (name, architecture) = dpkg::split_architecture(requested);
        self.name == name
            && architecture.is_none_or(|architecture| [architecture, "all"].contains(&&*self.architecture))
    }

    /// The source as an available package has it. For an installed package, PackageKit adds how it was selected.
    fn bare_source(&self) -> &str {
        let source = self.source.trim_start_matches('+');
        source.strip_prefix("manual:").or_else(|| source.strip_prefix("auto:")).unwrap_or(source)
    }
}

impl PackageKitBackend {
    pub(super) fn new(machine: &Machine, bus: Arc<Bus>, notifier: Arc<PackageChangeNotifier>) -> Self {
        Self {
            daemon: PackageKitDaemon::new(bus),
            dpkg: Dpkg::of(machine),
            notifier,
            requested_names: Mutex::default(),
            query_cache: tokio::sync::Mutex::default(),
            refresh_limit: ListRefreshLimit::new(&SOURCES),
        }
    }

    /// Notifies about changes that show in no file.
    pub(super) fn follow(&self) -> impl Future<Output = ()> + Send + 'static {
        self.daemon.follow(Arc::clone(&self.notifier))
    }

    pub(super) fn watched_paths(&self, newest: bool) -> Vec<WatchedPath> {
        if newest {
            return LISTS
                .iter()
                .filter(|path| Path::new(path).exists())
                .map(|path| WatchedPath::Tree(path.into()))
                .collect();
        }
        let databases = DATABASES.iter().filter(|path| Path::new(path).exists());
        let lock = Path::new(PACMAN_DIR).exists().then_some(&PACMAN_LOCK);
        databases.chain(lock).map(|path| WatchedPath::Path(path.into())).collect()
    }

    pub(super) fn files(&self, name: &str) -> Vec<Box<Path>> {
        self.dpkg.files(name)
    }

    pub(super) async fn current_states(&self, names: &[&str]) -> Result<BTreeMap<String, CurrentPackageState>, Fault> {
        if self.dpkg.exists() {
            let database = self.dpkg.read().await?;
            return Ok(names.iter().map(|name| ((*name).to_owned(), database.get(name))).collect());
        }
        let packages = self.look_up(names, false).await?;
        let state = |name: &str| {
            let version =
                packages.get(name)?.0.iter().find(|package| package.installed).map(|package| package.version.clone());
            Some(CurrentPackageState { version, ..CurrentPackageState::default() })
        };
        Ok(names.iter().map(|name| ((*name).to_owned(), state(name).unwrap_or_default())).collect())
    }

    pub(super) async fn available_versions(&self, names: &[&str]) -> Result<VersionsByPackage, Fault> {
        let packages = self.look_up(names, true).await?;
        Ok(packages
            .into_iter()
            .filter_map(|(name, (versions, update))| Some((name, available_versions(&versions, update.as_ref())?)))
            .collect())
    }

    pub(super) async fn refresh_lists(&self) -> Option<String> {
        if let Some(error) = self.refresh_limit.recent_result() {
            return error;
        }
        let sources = self.refresh_limit.sources_version();
        tracing::info!("refreshing the package lists with PackageKit");
        let error = self.daemon.transaction(PackageKitCall::Refresh).await.err().map(|error| error.message);
        self.notifier.notify();
        self.refresh_limit.record(sources, error)
    }

    /// All packages with these names, each with its available update. Simultaneous requests share one query.
    async fn look_up(
        &self,
        names: &[&str],
        with_updates: bool,
    ) -> Result<BTreeMap<String, (Vec<PackageKitPackage>, Option<PackageKitPackage>)>, Fault> {
        let requested_names = || self.requested_names.lock();
        requested_names().extend(names.iter().map(|name| (*name).to_owned()));
        let mut cache = self.query_cache.lock().await;
        let notifications = self.notifier.notifications();
        if cache.notifications != notifications {
            *cache = PackageKitCache { notifications, ..PackageKitCache::default() };
        }
        if names.iter().any(|name| !cache.packages.contains_key(*name)) {
            let mut missing = std::mem::take(&mut *requested_names());
            missing.extend(names.iter().map(|name| (*name).to_owned()));
            let plain_names: BTreeSet<_> =
                missing.iter().map(|name| dpkg::split_architecture(name).0.to_owned()).collect();
            let plain_names: Vec<_> = plain_names.into_iter().collect();
            let rows =
                self.daemon.transaction(PackageKitCall::Resolve(&plain_names)).await.map_err(daemon::into_fault)?;
            let packages: Vec<_> = rows.into_iter().filter_map(PackageKitPackage::of).collect();
            cache.packages.extend(missing.into_iter().map(|name| {
                let matching = packages.iter().filter(|package| package.matches_name(&name)).cloned().collect();
                (name, matching)
            }));
        }
        if with_updates && cache.updates.is_none() {
            let rows = self.daemon.transaction(PackageKitCall::Updates).await.map_err(daemon::into_fault)?;
            // In this list, the field holds the urgency of the update.
            let updates =
                rows.into_iter().filter_map(|row| PackageKitPackage::of(PackageKitRow { info: AVAILABLE, ..row }));
            cache.updates = Some(updates.collect());
        }
        let all_updates = cache.updates.as_deref().unwrap_or_default();
        let of = |name: &&str| {
            let packages = cache.packages.get(*name).cloned().unwrap_or_default();
            ((*name).to_owned(), (packages, all_updates.iter().find(|update| update.matches_name(name)).cloned()))
        };
        Ok(names.iter().map(of).collect())
    }

    /// What a transaction would do, by the distribution's own tool. PackageKit alone tells it only for some tools.
    pub(super) async fn preview(
        &self,
        action: PackageAction,
        members: &[PackageChange],
    ) -> Result<TransactionPreview, TransactionError> {
        if !self.dpkg.exists() || !tools::is_installed("apt-get") {
            return Ok(TransactionPreview::default());
        }
        apt::simulate(action, members).await
    }

    /// Runs one transaction each to remove, to update and to install packages, as needed.
    pub(super) async fn run_transaction(
        &self,
        action: PackageAction,
        members: &[PackageChange],
    ) -> Result<(), TransactionError> {
        let mut may_retry = true;
        loop {
            if self.dpkg.exists() && self.dpkg.is_interrupted() {
                self.dpkg.configure_pending().await;
            }
            let result = self.run_transaction_once(action, members).await;
            self.notifier.notify();
            match result {
                Err(error) if error.is_lost && std::mem::take(&mut may_retry) => {
                    tracing::warn!("{}; trying once more", error.message);
                }
                result => return result,
            }
        }
    }

    async fn run_transaction_once(
        &self,
        action: PackageAction,
        members: &[PackageChange],
    ) -> Result<(), TransactionError> {
        let general = |fault: Fault| TransactionError::general(fault.to_string());
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        let known_packages = self.look_up(&names, action == PackageAction::Install).await.map_err(general)?;
        let states = self.current_states(&names).await.map_err(general)?;
        if states.values().any(|state| state.broken.is_some()) && action == PackageAction::Install {
            // This finishes packages that only need to be configured. Errors of others show up in the next steps.
            self.dpkg.configure_pending().await;
        }
        let exact = self.exact_versions(members, &known_packages).await?;
        let (mut plan, mut by_package) = (PackageIdPlan::default(), BTreeMap::new());
        for member in members {
            let (packages, update) = &known_packages[&member.name];
            let exact = exact.iter().filter(|package| package.matches_name(&member.name)).collect::<Vec<_>>();
            if let Err(why) = plan.add(member, packages, update.as_ref(), &exact) {
                by_package.insert(member.name.clone(), why);
            }
        }
        let mut errors = TransactionError { by_package, ..TransactionError::default() };
        for (call, ids) in plan.calls() {
            if !ids.is_empty()
                && let Err(error) = self.daemon.transaction(call).await
            {
                errors.add(error);
            }
        }
        if errors.message.is_empty() && errors.by_package.is_empty() { Ok(()) } else { Err(errors) }
    }

    /// The packages in exactly the wanted versions, searched in the sources of their other versions.
    async fn exact_versions(
        &self,
        members: &[PackageChange],
        known_packages: &BTreeMap<String, (Vec<PackageKitPackage>, Option<PackageKitPackage>)>,
    ) -> Result<Vec<PackageKitPackage>, TransactionError> {
        let mut ids = BTreeSet::new();
        for member in members {
            let DesiredPackageState::Version(version) = &member.wanted else { continue };
            for package in &known_packages[&member.name].0 {
                let PackageKitPackage { name, architecture, .. } = package;
                ids.insert(format!("{name};{version};{architecture};{}", package.bare_source()));
            }
        }
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let ids: Vec<_> = ids.into_iter().collect();
        Ok(self
            .daemon
            .transaction(PackageKitCall::Resolve(&ids))
            .await?
            .into_iter()
            .filter_map(PackageKitPackage::of)
            .collect())
    }
}

/// Package ids by what is done with them.
#[derive(Debug, Default)]
struct PackageIdPlan {
    install: Vec<String>,
    update: Vec<String>,
    remove: Vec<String>,
}

impl PackageIdPlan {
    fn calls(&self) -> [(PackageKitCall<'_>, &[String]); 3] {
        [
            (PackageKitCall::Remove(&self.remove), &self.remove),
            (PackageKitCall::Update(&self.update), &self.update),
            (PackageKitCall::Install(&self.install), &self.install),
        ]
    }

    /// Adds the action for one member, or returns why there is none.
    fn add(
        &mut self,
        member: &PackageChange,
        packages: &[PackageKitPackage],
        update: Option<&PackageKitPackage>,
        exact: &[&PackageKitPackage],
    ) -> Result<(), String> {
        let installed = packages.iter().find(|package| package.installed);
        let available = packages.iter().rev().find(|package| !package.installed);
        match &member.wanted {
            DesiredPackageState::Uninstalled => {
                // PackageKit does not list a half-installed package as installed.
                let package = installed.or(available).ok_or("PackageKit knows no package with this name")?;
                self.remove.push(package.id.clone());
            }
            DesiredPackageState::Version(version) | DesiredPackageState::AnyRelease(version) => {
                let is_match =
                    |package: &&&PackageKitPackage| !package.installed && same_version(&package.version, version);
                let mut all = exact.iter().copied().chain(packages).collect::<Vec<_>>();
                all.dedup();
                let package = all.iter().find(is_match).ok_or_else(|| {
                    let shown = join_lines(packages.iter().map(|package| package.version.as_str()));
                    format!("PackageKit does not offer version {version}, only {shown}")
                })?;
                self.install.push(package.id.clone());
            }
            DesiredPackageState::Newest if installed.is_some() && update.is_some() => {
                self.update.extend(update.map(|update| update.id.clone()));
            }
            DesiredPackageState::Installed | DesiredPackageState::Newest => {
                let package = available.or(installed).ok_or("PackageKit knows no package with this name")?;
                self.install.push(package.id.clone());
            }
        }
        Ok(())
    }
}

/// The available versions among these packages; `None` if there are none.
fn available_versions(packages: &[PackageKitPackage], update: Option<&PackageKitPackage>) -> Option<AvailableVersions> {
    let installed = packages.iter().find(|package| package.installed);
    // PackageKit may also list versions older than the installed one. Only an update is certainly newer.
    let newest = update.or(installed).or_else(|| packages.last())?;
    let versions: BTreeSet<_> = packages.iter().map(|package| package.version.clone()).collect();
    Some(AvailableVersions {
        newest: Some(newest.version.clone()),
        versions: versions.into_iter().collect(),
        partial: true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::packages::change::PackageChange;
    use crate::system::packages::model::DesiredPackageState;
    use crate::system::packages::packagekit::daemon::describe_error;

    fn package(info: u32, id: &str) -> PackageKitPackage {
        PackageKitPackage::of(PackageKitRow { info, id: id.to_owned() }).unwrap()
    }

    fn planned(
        wanted: DesiredPackageState,
        packages: &[PackageKitPackage],
        update: Option<&PackageKitPackage>,
        exact: &[&PackageKitPackage],
    ) -> Result<String, String> {
        let mut plan = PackageIdPlan::default();
        plan.add(&PackageChange::new("a", wanted), packages, update, exact)?;
        Ok(format!("+{} ^{} -{}", plan.install.join(" "), plan.update.join(" "), plan.remove.join(" ")))
    }

    #[test]
    fn ids_are_parsed() {
        let installed = package(INSTALLED, "a;1.0;all;+manual:lab-lab-");
        assert!(
            installed.installed
                && installed.matches_name("a")
                && installed.matches_name("a:amd64")
                && !installed.matches_name("b")
        );
        assert_eq!(installed.bare_source(), "lab-lab-");
        assert!(!package(AVAILABLE, "a;1.0;amd64;x").matches_name("a:i386"));
        assert_eq!(PackageKitPackage::of(PackageKitRow { info: AVAILABLE, id: "a;1".to_owned() }), None);
        assert_eq!(
            PackageKitPackage::of(PackageKitRow { info: 18, id: "a;1;all;x".to_owned() }),
            None,
            "finished is no state"
        );
    }

    #[test]
    fn each_wanted_state_selects_a_package_id() {
        let (one, two) = (package(INSTALLED, "a;1;all;auto:x"), package(AVAILABLE, "a;2;all;x"));
        let zero = package(AVAILABLE, "a;0;all;x");
        assert_eq!(
            planned(DesiredPackageState::Installed, std::slice::from_ref(&two), None, &[]).unwrap(),
            "+a;2;all;x ^ -"
        );
        assert_eq!(
            planned(DesiredPackageState::Uninstalled, &[one.clone(), two.clone()], None, &[]).unwrap(),
            "+ ^ -a;1;all;auto:x"
        );
        let both = [one.clone(), two.clone()];
        assert_eq!(planned(DesiredPackageState::Newest, &both, Some(&two), &[]).unwrap(), "+ ^a;2;all;x -");
        assert_eq!(planned(DesiredPackageState::Version("0".into()), &both, None, &[&zero]).unwrap(), "+a;0;all;x ^ -");
        let error = planned(DesiredPackageState::Version("9".into()), &both, None, &[]).unwrap_err();
        assert_eq!(error, "PackageKit does not offer version 9, only 1; 2");
        assert!(planned(DesiredPackageState::Installed, &[], None, &[]).is_err());
    }

    #[test]
    fn only_an_update_is_newer() {
        let (one, older) = (package(INSTALLED, "a;1;all;x"), package(AVAILABLE, "a;0;all;x"));
        let newest = |packages: &[PackageKitPackage], update| {
            available_versions(packages, update).and_then(|available| available.newest)
        };
        assert_eq!(newest(&[one.clone(), older.clone()], None).as_deref(), Some("1"));
        let update = package(AVAILABLE, "a;2;all;x");
        assert_eq!(newest(&[one, older.clone()], Some(&update)).as_deref(), Some("2"));
        assert_eq!(newest(&[older], None).as_deref(), Some("0"));
        assert_eq!(newest(&[], None), None);
    }

    #[test]
    fn error_codes_are_described() {
        assert_eq!(describe_error(26, "").message, "another process is changing packages (PackageKit error 26)");
        assert_eq!(describe_error(58, "a\nb\n").message, "a; b");
        assert!(describe_error(58, "x: No space left on device").general);
        assert_eq!(describe_error(99, "").message, "PackageKit failed with error 99");
    }
}
