//! The backend for Debian and its derivatives: `apt-get`, `apt-cache` and dpkg.
//!
//! The tools ask no questions, and keep changed configuration files. They wait while another process holds the lock of
//! dpkg. They are never interrupted, not even when mgmt or its service ends.

mod marks;
pub mod needrestart;
mod output;
mod prefetch;
pub(super) mod sources;
mod units;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use mgmt_engine::resource::Fault;

use self::sources::LISTS_DIR;
use crate::machine::Machine;
use crate::system::packages::apt::units::PackageUnits;
use crate::system::packages::change::{
    Conflicts, PackageAction, PackageChange, PackageOrigin, StatesByPackage, TransactionPreview, UpgradePreview,
    UpgradeStep, common_recommends,
};
use crate::system::packages::command::{self, run_to_end};
use crate::system::packages::dpkg::{CONFFILE_OPTIONS, Dpkg, ENVIRONMENT, split_architecture};
use crate::system::packages::error::TransactionError;
use crate::system::packages::model::{
    CurrentPackageState, DesiredPackageState, VersionsByPackage, WatchedPath, list_packages,
};
use crate::system::packages::refresh_limit::ListRefreshLimit;
use crate::system::packages::version_cache::{InstalledState, VersionCache};
use crate::system::tools::{self, Tool, format_status};

use output::RepairableProblem;
use prefetch::Prefetcher;

/// How long apt-get waits for the lock of dpkg: longer than another process needs to upgrade the whole system.
const LOCK_TIMEOUT_SECONDS: u32 = 1_800;
/// apt-get cannot wait for the lock of the package lists. It is tried again at this interval, for at most this time.
const LISTS_LOCK_RETRY_DELAY: Duration = Duration::from_secs(1);
const LISTS_LOCK_TIMEOUT: Duration = Duration::from_secs(300);
/// The time limit for apt-cache, which takes a second on a slow machine with many sources.
const QUERY_TIMEOUT: Duration = Duration::from_secs(120);
/// The limit for the output of a tool: it prints some hundred bytes a package.
const OUTPUT_BYTES_MAX: usize = 4 << 20;
/// A package tool that holds a lock is waited for: the delay between two tries, and the limit for all of them.
const LOCK_RETRY_DELAY: Duration = Duration::from_secs(1);
const LOCK_TIMEOUT: Duration = Duration::from_secs(LOCK_TIMEOUT_SECONDS as u64);
/// How many different problems are repaired in one transaction. Each kind of problem is repaired only once.
const REPAIRS_MAX: u32 = 4;

/// The files and directories that determine the available versions, besides the lists and dpkg's database.
const VERSION_SETTINGS: [&str; 7] = [
    "/etc/apt/sources.list",
    "/etc/apt/sources.list.d",
    "/etc/apt/preferences",
    "/etc/apt/preferences.d",
    "/etc/apt/apt.conf",
    "/etc/apt/apt.conf.d",
    "/var/lib/dpkg/arch",
];

/// The tools, and cached results.
#[derive(Debug)]
pub(super) struct AptBackend {
    pub(super) dpkg: Dpkg,
    pub(super) marks: marks::AutomaticMarks,
    units: PackageUnits,
    version_cache: VersionCache,
    prefetcher: Prefetcher,
    pub(super) refresh_limit: ListRefreshLimit,
}

impl AptBackend {
    pub(super) fn new(machine: &Machine) -> Self {
        Self {
            dpkg: Dpkg::of(machine),
            marks: marks::AutomaticMarks::of(machine),
            units: PackageUnits::default(),
            version_cache: VersionCache::default(),
            prefetcher: Prefetcher::default(),
            refresh_limit: ListRefreshLimit::new(&sources::SOURCE_PATHS),
        }
    }

    pub(super) fn watched_paths(&self, newest: bool) -> Vec<WatchedPath> {
        // Changes of the administrator's source files are noticed at the next check, whatever its reason.
        if newest {
            return vec![WatchedPath::Tree(LISTS_DIR.into())];
        }
        let units =
            units::UNIT_DIRS.into_iter().filter(|directory| !Path::new(directory).starts_with("/lib") || !is_merged());
        units
            .map(|directory| WatchedPath::Tree(directory.into()))
            .chain([WatchedPath::Path(self.dpkg.status_file())])
            .collect()
    }

    pub(super) async fn current_states(&self, names: &[&str]) -> Result<BTreeMap<String, CurrentPackageState>, Fault> {
        if !tools::is_installed("apt-get") {
            return Err(Fault::new("this machine has no apt-get, so provider apt cannot be used"));
        }
        let database = self.dpkg.read().await?;
        let current = |name: &&str| {
            let mut state = database.get(name);
            state.missing_unit = self.missing_unit(name, &state);
            ((*name).to_owned(), state)
        };
        let mut states: BTreeMap<String, CurrentPackageState> = names.iter().map(current).collect();
        let is_provided = |name: &&str| states[*name].version.is_none() && database.provider(name).is_some();
        let provided: Vec<&str> = names.iter().copied().filter(is_provided).collect();
        if !provided.is_empty() {
            // A real package with this name has to be installed itself.
            let available = self.available_versions(&provided).await?;
            for name in provided {
                if available.get(name).is_none_or(|versions| versions.newest.is_none())
                    && let Some(state) = states.get_mut(name)
                {
                    state.provided_by = database.provider(name).map(str::to_owned);
                }
            }
        }
        Ok(states)
    }

    /// A systemd unit of the package that was deleted.
    fn missing_unit(&self, name: &str, state: &CurrentPackageState) -> Option<PathBuf> {
        let version = state.version.as_ref().filter(|_| state.broken.is_none())?;
        self.units.missing(name, version, || self.dpkg.files(name), |unit| self.dpkg.is_diverted(unit))
    }

    /// Looks up available versions with `apt-cache`.
    pub(super) async fn available_versions(&self, names: &[&str]) -> Result<VersionsByPackage, Fault> {
        let lists: Vec<_> = sources::with_members(&VERSION_SETTINGS).chain([LISTS_DIR.into()]).collect();
        let version = self.dpkg.version();
        let database = self.dpkg.read().await?;
        let installed = InstalledState { version, contains: &|name| database.get(name).version.is_some() };
        let versions = self.version_cache.get(names, &lists, installed, async |missing| {
            let mut found = output::parse_policy(&query_cache("policy", &missing).await?);
            // apt leaves out the architecture of this machine, and that of packages for all architectures.
            let is_shortened = |name: &String| {
                split_architecture(name).1.is_some_and(|architecture| self.dpkg.supports(architecture))
                    && !found.contains_key(name)
            };
            let shortened: Vec<_> = missing.into_iter().filter(is_shortened).collect();
            if !shortened.is_empty() {
                let plain = output::parse_policy(&query_cache("policy", &shortened).await?);
                let versions = |name: &String| Some((name.clone(), plain.get(split_architecture(name).0)?.clone()));
                found.extend(shortened.iter().filter_map(versions));
            }
            Ok(found)
        });
        versions.await
    }

    /// Lets the next query of versions include this package.
    pub(super) fn announce(&self, name: &str) {
        self.version_cache.announce(name);
    }

    /// The packages that provide each of these names, for messages. An unknown name has none.
    pub(super) async fn providers(&self, names: &[&str]) -> BTreeMap<String, Vec<String>> {
        let known = self.available_versions(names).await.unwrap_or_default();
        if known.is_empty() {
            return BTreeMap::new();
        }
        let text = format!("\n{}", query_cache("showpkg", known.keys()).await.unwrap_or_default());
        let parts: BTreeMap<_, _> = text.split("\nPackage: ").filter_map(|part| part.split_once('\n')).collect();
        let providers = |name: &&str| {
            let part = parts.get(name).or_else(|| parts.get(split_architecture(name).0))?;
            Some(((*name).to_owned(), output::parse_providers(part)))
        };
        names.iter().filter_map(providers).collect()
    }

    /// Why a name with an architecture is unknown.
    pub(super) fn hint_for_unknown(&self, name: &str) -> Option<String> {
        let (_, architecture) = split_architecture(name);
        let architecture = architecture.filter(|architecture| !self.dpkg.supports(architecture))?;
        Some(format!("this machine has no architecture {architecture} (dpkg --add-architecture {architecture})"))
    }

    /// Runs `apt-get update`, unless that was done recently.
    pub(super) async fn refresh_lists(&self) -> Option<String> {
        if let Some(error) = self.refresh_limit.recent_result() {
            return error;
        }
        let sources = self.refresh_limit.sources_version();
        tracing::info!("refreshing the package lists: apt-get update");
        let deadline = Instant::now() + LISTS_LOCK_TIMEOUT;
        let error = loop {
            let output = match run_to_end(Self::command("apt-get", &["-q", "update"])).await {
                Err(fault) => break Some(fault.to_string()),
                Ok(output) => output,
            };
            if output::lists_locked(&output) && Instant::now() < deadline {
                sleep(LISTS_LOCK_RETRY_DELAY).await;
                continue;
            }
            break output::update_errors(&output);
        };
        self.refresh_limit.record(sources, error)
    }

    /// Runs one transaction. Members whose hold the graph decides are released for it; a failure restores their hold.
    pub(super) async fn run_transaction(
        &self,
        action: PackageAction,
        members: &[PackageChange],
        conflicts: Conflicts,
    ) -> Result<(), TransactionError> {
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        let mut arguments = transaction_arguments(action, members);
        let batches = match action {
            PackageAction::Install => {
                self.prefetcher.prepare_installation(&names, &arguments, &self.dpkg.status_file()).await
            }
            PackageAction::Remove => Vec::new(),
        };
        if conflicts == Conflicts::NotPreviewed {
            arguments.insert(0, "--no-remove".to_owned());
        }
        // The other members are missing or have another version, so this reinstalls only packages that lost a unit.
        if action == PackageAction::Install
            && let Ok(states) = self.current_states(&names).await
            && states.values().any(|state| state.missing_unit.is_some())
        {
            arguments.insert(0, "--reinstall".to_owned());
        }
        let general = |fault: Fault| TransactionError::general(fault.to_string());
        let database = self.dpkg.read().await.map_err(general)?;
        let is_released = |member: &&PackageChange| member.hold.is_some() && database.get(&member.name).held;
        let released: Vec<_> = members.iter().filter(is_released).map(|member| member.name.as_str()).collect();
        Self::mark("unhold", &released).await.map_err(general)?;
        let mut result = self.run_apt_get(&arguments).await;
        if let Err(error) = &mut result
            && let Err(fault) = Self::mark("hold", &released).await
        {
            error.add(general(fault));
        }
        if result.is_ok() && !batches.is_empty() {
            let database = self.dpkg.read().await.map_err(general)?;
            batches.iter().for_each(|batch| batch.remove_surplus(&database));
        }
        result
    }

    /// Waits while this package is being downloaded ahead. Cancel safe.
    pub(super) async fn wait_for_download(&self, name: &str) {
        self.prefetcher.wait_for_download(name).await;
    }

    /// Adds a package to the next call of [`download_requested`](Self::download_requested).
    pub(super) fn request_download(&self, member: PackageChange) {
        self.prefetcher.request(member);
    }

    /// Downloads what the requested packages need, once a transaction has started. The result holds the files.
    pub(super) async fn download_requested(&self) -> Box<dyn Send> {
        let mut members = self.prefetcher.take_requests();
        let Ok(database) = self.dpkg.read().await else { return Box::new(()) };
        members.retain(|member| {
            let current = database.get(&member.name);
            let may_be_outdated = member.wanted == DesiredPackageState::Newest;
            !current.held && (may_be_outdated || member.wanted.difference(&current, None).is_some())
        });
        if members.is_empty() {
            return Box::new(());
        }
        let Some(installation) = self.prefetcher.installation().await else { return Box::new(()) };
        let mut batches = Vec::new();
        // These are the transactions that the queue will form.
        members.sort_by_key(|member| member.recommends);
        for group in members.chunk_by(|a, b| a.recommends == b.recommends) {
            if sources::are_newer_than_lists() {
                break;
            }
            let names: Vec<_> = group.iter().map(|member| member.name.clone()).collect();
            let arguments = transaction_arguments(PackageAction::Install, group);
            match self.prefetcher.download(names.clone(), &arguments, &installation).await {
                Ok(batch) => batches.push(batch),
                Err(fault) => tracing::debug!("cannot download {} ahead: {fault}", list_packages(&names)),
            }
        }
        Box::new(batches)
    }

    /// After one package has failed, apt leaves the others unpacked, with their services stopped. They are finished here.
    pub(super) async fn run_upgrade(&self, preview: &UpgradePreview) -> Result<(), TransactionError> {
        let result = self.run_apt_get(&preview.arguments).await;
        if result.as_ref().is_err_and(|error| !error.by_package.is_empty()) {
            self.dpkg.configure_pending().await;
        }
        result
    }

    /// Runs `apt-mark`.
    pub(super) async fn mark(mark: &str, names: &[&str]) -> Result<(), Fault> {
        if names.is_empty() {
            return Ok(());
        }
        let command = Self::command("apt-mark", &[mark, "--"]).args(names);
        command::when_unlocked("apt-mark", || run_to_end(command.clone())).await
    }

    /// Runs `apt-get`. Repairs problems that mgmt can solve, each kind once, and tries again.
    pub(super) async fn run_apt_get(&self, arguments: &[String]) -> Result<(), TransactionError> {
        if let [Some(holder), _] = self.dpkg.lock_holders() {
            tracing::warn!("waiting for {holder}, which holds the lock on the package database");
        }
        let mut repaired = Vec::new();
        let deadline = Instant::now() + LOCK_TIMEOUT;
        let mut lock_reported = false;
        loop {
            let output = run_to_end(Self::command("apt-get", &[]).args(common_options()).args(arguments))
                .await
                .map_err(|fault| TransactionError::general(fault.to_string()))?;
            if output.status.success() {
                return Ok(());
            }
            let (problem, error) = output::explain_failure(&output, &format_status(output.status));
            if problem == Some(RepairableProblem::Locked) && Instant::now() < deadline {
                if !std::mem::replace(&mut lock_reported, true) {
                    tracing::warn!("waiting for another package tool: {}", error.message);
                }
                sleep(LOCK_RETRY_DELAY).await;
                continue;
            }
            let Some(problem) =
                problem.filter(|problem| !repaired.contains(problem) && repaired.len() < REPAIRS_MAX as usize)
            else {
                return Err(error);
            };
            repaired.push(problem);
            tracing::warn!("apt-get: {}", error.message);
            match problem {
                RepairableProblem::Killed if !self.dpkg.is_interrupted() => {}
                RepairableProblem::Interrupted | RepairableProblem::Killed => self.dpkg.configure_pending().await,
                RepairableProblem::StaleLists if !self.refresh_limit.allow_refresh() => return Err(error),
                RepairableProblem::StaleLists => drop(self.refresh_lists().await),
                RepairableProblem::Locked => return Err(error),
            }
        }
    }

    fn command(name: &'static str, arguments: &[&str]) -> Tool {
        Tool::new(name).output_bytes_max(OUTPUT_BYTES_MAX).args(arguments).envs(&ENVIRONMENT)
    }
}

/// What a transaction would do. Needs no root, and waits for no lock.
pub(super) async fn simulate(
    action: PackageAction,
    members: &[PackageChange],
) -> Result<TransactionPreview, TransactionError> {
    let mut arguments = transaction_arguments(action, members);
    if members.iter().any(|member| member.hold.is_some()) {
        arguments.insert(0, "--allow-change-held-packages".to_owned());
    }
    Ok(output::parse_simulation(&run_simulation(&arguments).await?))
}

/// What a step would do that leaves packages as they are: each in its version, or not installed.
pub(super) async fn simulate_upgrade(
    step: UpgradeStep,
    kept: &StatesByPackage,
) -> Result<UpgradePreview, TransactionError> {
    let words: &[&str] = match step {
        UpgradeStep::Safe => &["--with-new-pkgs", "upgrade", "--"],
        UpgradeStep::Full => &["dist-upgrade", "--"],
        UpgradeStep::Autoremove => &["--autoremove", "install", "--"],
    };
    let mut arguments: Vec<_> = words.iter().map(|word| (*word).to_owned()).collect();
    arguments.extend(kept.iter().map(|(name, state)| match &state.version {
        Some(version) => format!("{name}={version}"),
        None => format!("{name}-"),
    }));
    if step != UpgradeStep::Autoremove {
        // With a pin above 1000, apt takes an older version for the newest.
        arguments.insert(0, "--allow-downgrades".to_owned());
    }
    let text = run_simulation(&arguments).await?;
    // Unlike `Inst`, these lines also name the packages that an earlier upgrade has left unfinished.
    let upgraded = text.lines().filter_map(|line| line.strip_prefix("Conf ")?.split(' ').next()).map(str::to_owned);
    let (mut kept_back, mut phased) = (output::parse_kept_back(&text), output::parse_phased(&text));
    if !kept_back.is_empty() {
        // Older versions of apt list phased updates among them.
        let without_phasing = [&["-oAPT::Get::Always-Include-Phased-Updates=true".to_owned()], &arguments[..]].concat();
        let blocked = output::parse_kept_back(&run_simulation(&without_phasing).await?);
        phased.extend(kept_back.extract_if(.., |name| !blocked.contains(name)));
    }
    Ok(UpgradePreview {
        upgraded: upgraded.collect(),
        removed: output::parse_simulation(&text).removed,
        kept_back,
        phased,
        arguments,
    })
}

async fn run_simulation(arguments: &[String]) -> Result<String, TransactionError> {
    let tool = Tool::new("apt-get").args(["--simulate"]).args(common_options()).args(arguments);
    let tool = tool.envs(&ENVIRONMENT);
    let output = tool.within(QUERY_TIMEOUT).whole_output().run().await;
    let output = output.map_err(|fault| TransactionError::general(fault.to_string()))?;
    if !output.status.success() {
        return Err(output::explain_failure(&output, &format_status(output.status)).1);
    }
    Ok(output.stdout)
}

/// The options of `apt-get` for every transaction.
fn common_options() -> Vec<String> {
    let mut arguments: Vec<String> = ["-y", "-q", "-o", "Dpkg::Use-Pty=0", "-o"].map(str::to_owned).into();
    arguments.push(format!("DPkg::Lock::Timeout={LOCK_TIMEOUT_SECONDS}"));
    for option in CONFFILE_OPTIONS {
        arguments.extend(["-o".to_owned(), format!("Dpkg::Options::={option}")]);
    }
    arguments
}

/// The further arguments for these members.
fn transaction_arguments(action: PackageAction, members: &[PackageChange]) -> Vec<String> {
    let mut arguments =
        Vec::from_iter(common_recommends(members).map(|is_on| format!("-oAPT::Install-Recommends={is_on}")));
    // With a pin above 1000, apt takes an older version for the newest.
    if members
        .iter()
        .any(|member| matches!(member.wanted, DesiredPackageState::Version(_) | DesiredPackageState::Newest))
    {
        arguments.push("--allow-downgrades".to_owned());
    }
    let argument = |member: &PackageChange| match (&member.origin, &member.wanted) {
        (PackageOrigin::File(path), _) => path.clone(),
        (_, DesiredPackageState::Version(version)) => format!("{}={version}", member.name),
        _ => member.name.clone(),
    };
    arguments.extend([action.to_string(), "--".to_owned()]);
    arguments.extend(members.iter().map(argument));
    arguments
}

/// Runs a query of `apt-cache`, and returns its output.
async fn query_cache<N: AsRef<str>>(query: &str, names: impl IntoIterator<Item = N>) -> Result<String, Fault> {
    let names = names.into_iter().map(|name| name.as_ref().to_owned());
    let tool = Tool::new("apt-cache").args([query, "--"]).args(names).env("LC_ALL", "C.UTF-8");
    Ok(tool.within(QUERY_TIMEOUT).whole_output().run_successfully().await?.stdout)
}

/// Whether this machine has package lists.
pub(super) fn has_lists() -> bool {
    let is_list = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().contains("Packages");
    fs::read_dir(LISTS_DIR).is_ok_and(|entries| entries.flatten().any(|entry| is_list(&entry)))
}

/// Whether `/lib` is a link to `/usr/lib`, so that one watch covers both.
fn is_merged() -> bool {
    Path::new("/lib").is_symlink()
}
