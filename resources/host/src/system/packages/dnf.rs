//! The backend for Fedora and its derivatives: `dnf` and rpm.
//!
//! dnf asks no questions, waits for other package tools, and is never interrupted. Versions are written as in rpm: `1.2-3`, or
//! `1:1.2-3` with an epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};

use mgmt_engine::resource::Fault;

use crate::system::files::paths_in;
use crate::system::packages::change::{
    Conflicts, PackageAction, PackageChange, PackageOrigin, StatesByPackage, TransactionPreview, UpgradePreview,
    UpgradeStep,
};
use crate::system::packages::command::run_to_end;
use crate::system::packages::dpkg::split_architecture;
use crate::system::packages::error::{self, TransactionError, join_lines};
use crate::system::packages::file_cache::{FileCache, FileSetVersion};
use crate::system::packages::model::{
    AvailableVersions, CurrentPackageState, DesiredPackageState, VersionsByPackage, WatchedPath,
};
use crate::system::packages::refresh_limit::ListRefreshLimit;
use crate::system::packages::version_cache::{InstalledState, VersionCache};
use crate::system::tools::{self, Tool, ToolOutput, format_status};

/// The directories of the package lists: those of dnf 4 and dnf 5.
const LISTS_DIRS: [&str; 2] = ["/var/cache/dnf", "/var/cache/libdnf5"];
/// The package sources. A change of one of them is reason to refresh the lists at once.
const SOURCES: [&str; 3] = ["/etc/yum.repos.d", "/etc/dnf/dnf.conf", "/etc/pki/rpm-gpg"];
/// The settings that choose among the packages of the lists: module streams and variables.
const SELECTIONS: [&str; 2] = ["/etc/dnf/modules.d", "/etc/dnf/vars"];
/// The files of the rpm database in its different formats. A machine has one of them.
const DATABASES: [&str; 5] = ["rpmdb.sqlite", "rpmdb.sqlite-wal", "Packages.db", "Packages", "Index.db"];
/// The time limit for a query. With slow mirrors, refreshing the lists takes minutes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(600);
const OUTPUT_BYTES_MAX: usize = 8 << 20;
/// The output formats: name, version and architecture, the same for both tools. rpm adds what the package provides.
const RPM_LINE: &str = "%{NAME}\\t%{EPOCHNUM}:%{VERSION}-%{RELEASE}\\t%{ARCH}\\t[%{PROVIDENAME} ]\\n";
/// dnf 4 ends each line itself, dnf 5 does not. Empty lines are skipped.
const DNF_LINE: &str = "%{name}\t%{epoch}:%{version}-%{release}\t%{arch}\n";

/// dnf 5 before 5.4 fails with this message while another transaction runs. It is tried again, for at most this time.
const LOCKED_MESSAGE: &str = "Failed to obtain rpm transaction lock";
const LOCK_RETRY_DELAY: Duration = Duration::from_secs(2);
const LOCK_TIMEOUT: Duration = Duration::from_secs(1_800);
/// The starts of lines on standard error that tell of progress or give advice, and name no reason.
const CHATTER: [&str; 13] = [
    "(try to add",
    "Unable to detect release version",
    "Last metadata expiration",
    "Updating and loading repositories",
    "Repositories loaded",
    "Failed to resolve the transaction",
    "You can try to add",
    "--",
    "Total size of inbound",
    "After this operation",
    "Running transaction",
    "Operation aborted",
    "[",
];
/// How many steps from a removed package to its dependents are followed.
const DEPENDENCY_DEPTH_MAX: usize = 20;

/// Errors that concern no single package: a part of the message, and a short description.
const GENERAL_ERRORS: [(&str, &str); 7] = [
    ("No space left on device", "the disk is full"),
    ("more space needed", "the disk is full"),
    ("Could not resolve host", "no network"),
    ("Couldn't connect to server", "no network"),
    ("superuser privileges", "needs root"),
    ("Read-only file system", "the file system is read-only"),
    ("rpmdb", "the package database is damaged"),
];

/// The starts of the names of rpm's architectures.
const ARCHITECTURES: [&str; 13] =
    ["x86_64", "i386", "i486", "i586", "i686", "aarch64", "arm", "ppc", "s390", "riscv", "loongarch", "mips", "noarch"];
/// Lets dnf remove the packages that are in the way. Only a successful preview may decide on that.
const ALLOW_ERASING: &str = "--allowerasing";

/// The tools, and cached results.
#[derive(Debug)]
pub(super) struct DnfBackend {
    database_dir: OnceCell<PathBuf>,
    installed: FileCache<InstalledPackages>,
    version_cache: VersionCache,
    pub(super) refresh_limit: ListRefreshLimit,
}

#[derive(Debug)]
struct InstalledPackages {
    versions: RpmVersions,
    /// A package that provides each name.
    providers: BTreeMap<String, String>,
}

/// Versions and architectures of packages by name.
type RpmVersions = BTreeMap<String, Vec<(String, String)>>;

impl Default for DnfBackend {
    fn default() -> Self {
        Self {
            database_dir: OnceCell::new(),
            installed: FileCache::default(),
            version_cache: VersionCache::default(),
            refresh_limit: ListRefreshLimit::new(&SOURCES),
        }
    }
}

impl DnfBackend {
    /// The directory of the rpm database, which differs between distributions.
    async fn directory(&self) -> Result<&Path, Fault> {
        let query = || async {
            if !tools::is_installed("dnf") {
                return Err(Fault::new("this machine has no dnf, so provider dnf cannot be used"));
            }
            let output = Tool::new("rpm").args(["--eval", "%{_dbpath}"]).run_successfully().await?;
            Ok(PathBuf::from(output.stdout.trim()))
        };
        self.database_dir.get_or_try_init(query).await.map(PathBuf::as_path)
    }

    /// The paths to watch. This function must not run a program, so it uses all usual directories.
    pub(super) fn watched_paths(&self, newest: bool) -> Vec<WatchedPath> {
        if newest {
            let existing = LISTS_DIRS.iter().filter(|path| Path::new(path).exists());
            return existing.map(|path| WatchedPath::Tree(path.into())).collect();
        }
        // The real directory may be unknown when the first resource starts to watch.
        let old_default = Path::new("/root").join(".rpmdb");
        let defaults = ["/var/lib/rpm", "/usr/lib/sysimage/rpm"].map(PathBuf::from).into_iter().chain([old_default]);
        let known = self.database_dir.get().cloned().into_iter();
        let directories: BTreeSet<_> = known.chain(defaults).collect();
        directories.iter().flat_map(|directory| DATABASES.map(|name| WatchedPath::Path(directory.join(name)))).collect()
    }

    /// All that checks need to know. Each run of rpm causes events in its database, which lead to the next check. So a
    /// check must not run it while the database is unchanged.
    async fn installed(&self) -> Result<std::sync::Arc<InstalledPackages>, Fault> {
        let directory = self.directory().await?;
        let paths = DATABASES.map(|name| directory.join(name));
        let read = || async {
            let tool = Tool::new("rpm").args(["-qa", "--qf", RPM_LINE]).env("LC_ALL", "C.UTF-8");
            let text = tool.within(QUERY_TIMEOUT).whole_output().run_successfully().await?.stdout;
            Ok(InstalledPackages { versions: parse_packages(&text), providers: parse_provides(&text) })
        };
        self.installed.get(&paths, read).await
    }

    pub(super) async fn current_states(&self, names: &[&str]) -> Result<BTreeMap<String, CurrentPackageState>, Fault> {
        let installed = self.installed().await?;
        let mut states = BTreeMap::new();
        for name in names {
            let version = version_of(&installed.versions, name);
            let provider = installed.providers.get(split_architecture(name).0);
            let mut provided_by = provider.filter(|_| version.is_none() && !is_module_stream(name)).cloned();
            // A real package with the name has to be installed itself.
            if provided_by.is_some() && !self.available_versions(&[name]).await?.is_empty() {
                provided_by = None;
            }
            states.insert((*name).to_owned(), CurrentPackageState { version, provided_by, ..Default::default() });
        }
        Ok(states)
    }

    /// Looks up available versions with two runs of `dnf repoquery`: for all versions, and for updates.
    pub(super) async fn available_versions(&self, names: &[&str]) -> Result<VersionsByPackage, Fault> {
        let directory = self.directory().await?;
        let version = FileSetVersion::of(&DATABASES.map(|name| directory.join(name)));
        let database = self.installed().await?;
        let installed = InstalledState { version, contains: &|name| version_of(&database.versions, name).is_some() };
        let mut lists = list_files();
        lists.extend(SELECTIONS.iter().flat_map(|directory| paths_in(Path::new(directory)).unwrap_or_default()));
        self.version_cache.get(names, &lists, installed, |requested| self.query_versions(requested)).await
    }

    async fn query_versions(&self, names: BTreeSet<String>) -> Result<VersionsByPackage, Fault> {
        let plain_names: BTreeSet<_> = names.iter().map(|name| split_architecture(name).0).collect();
        let mut arguments = vec!["--latest-limit=1", "--qf", DNF_LINE];
        arguments.extend(plain_names);
        let available = repoquery(&arguments).await?;
        arguments.insert(0, "--upgrades");
        let updates = repoquery(&arguments).await?;
        let (available, updates, installed) =
            (parse_packages(&available.stdout), parse_packages(&updates.stdout), self.installed().await?);
        let newest = |name: String| {
            let newest = [&updates, &installed.versions, &available]
                .into_iter()
                .find_map(|packages| version_of(packages, &name))?;
            let versions = vec![newest.clone()];
            Some((name, AvailableVersions { versions, newest: Some(newest), partial: true }))
        };
        Ok(names.iter().cloned().filter_map(newest).collect())
    }

    pub(super) async fn refresh_lists(&self) -> Option<String> {
        if let Some(error) = self.refresh_limit.recent_result() {
            return error;
        }
        let sources = self.refresh_limit.sources_version();
        tracing::info!("refreshing the package lists: dnf makecache");
        let error = match run_to_end(Self::command(&["--refresh", "makecache"])).await {
            Err(fault) => Some(fault.to_string()),
            Ok(output) => refresh_errors(&output),
        };
        self.refresh_limit.record(sources, error)
    }

    /// The packages that provide a name that no package has.
    pub(super) async fn providers(&self, name: &str) -> Vec<String> {
        let output = repoquery(&["--qf", DNF_LINE, "--whatprovides", name]).await;
        output.map(|output| parse_packages(&output.stdout).into_keys().collect()).unwrap_or_default()
    }

    /// The packages that a transaction would remove: those that new ones exclude or make obsolete, or all that need
    /// removed ones.
    pub(super) async fn preview(
        &self,
        action: PackageAction,
        members: &[PackageChange],
    ) -> Result<TransactionPreview, TransactionError> {
        if action == PackageAction::Install {
            return self.preview_installation(members, Conflicts::Remove).await;
        }
        let mut removed = Vec::new();
        let mut names: BTreeSet<String> = members.iter().map(spec).collect();
        for _ in 0..DEPENDENCY_DEPTH_MAX {
            let tool =
                Tool::new("rpm").args(["-e", "--test"]).args(&names).env("LC_ALL", "C.UTF-8").within(QUERY_TIMEOUT);
            let output = tool.run().await.map_err(|fault| TransactionError::general(fault.to_string()))?;
            let dependents: Vec<_> = parse_dependents(&output.stderr).filter(|name| !names.contains(name)).collect();
            if dependents.is_empty() {
                break;
            }
            names.extend(dependents.iter().cloned());
            removed.extend(dependents);
        }
        removed.sort();
        removed.dedup();
        Ok(TransactionPreview { removed, ..TransactionPreview::default() })
    }

    async fn preview_installation(
        &self,
        members: &[PackageChange],
        conflicts: Conflicts,
    ) -> Result<TransactionPreview, TransactionError> {
        let mut removed = BTreeSet::new();
        let mut installed = Vec::new();
        for (subcommand, members) in self.subcommands(PackageAction::Install, members).await? {
            let specs: BTreeMap<_, _> = members.iter().map(|member| (spec(member), member.name.as_str())).collect();
            let preview = simulate(arguments(subcommand, &members, conflicts), &specs).await?;
            removed.extend(preview.removed);
            installed.extend(preview.upgraded);
        }
        Ok(TransactionPreview { removed: removed.into_iter().collect(), installed, unprovided: Vec::new() })
    }

    /// The runs of dnf for one transaction. Installed packages need `upgrade` to get newer, the others `install`.
    async fn subcommands<'m>(
        &self,
        action: PackageAction,
        members: &'m [PackageChange],
    ) -> Result<Vec<(&'static str, Vec<&'m PackageChange>)>, TransactionError> {
        let installed = self.installed().await.map_err(|fault| TransactionError::general(fault.to_string()))?;
        let is_update = |member: &&PackageChange| {
            member.wanted == DesiredPackageState::Newest && version_of(&installed.versions, &member.name).is_some()
        };
        let (updates, others): (Vec<_>, Vec<_>) = members.iter().partition(is_update);
        let subcommand = if action == PackageAction::Remove { "remove" } else { "install" };
        Ok([("upgrade", updates), (subcommand, others)]
            .into_iter()
            .filter(|(_, members)| !members.is_empty())
            .collect())
    }

    pub(super) async fn run_transaction(
        &self,
        action: PackageAction,
        members: &[PackageChange],
        conflicts: Conflicts,
    ) -> Result<(), TransactionError> {
        let mut errors = TransactionError::default();
        for (subcommand, members) in self.subcommands(action, members).await? {
            if let Err(error) = Self::run(subcommand, &members, conflicts).await {
                errors.add(error);
            }
        }
        if errors == TransactionError::default() { Ok(()) } else { Err(errors) }
    }

    async fn run(subcommand: &str, members: &[&PackageChange], conflicts: Conflicts) -> Result<(), TransactionError> {
        let specs: BTreeMap<String, &str> = members.iter().map(|member| (spec(member), member.name.as_str())).collect();
        // No `--` before the names: dnf 5 refuses it, and no name of a package starts with a dash.
        let command = Self::command(&[]).args(arguments(subcommand, members, conflicts)).args(specs.keys());
        Self::run_command(command, &specs).await
    }

    pub(super) async fn run_upgrade(preview: &UpgradePreview) -> Result<(), TransactionError> {
        Self::run_command(Self::command(&[]).args(&preview.arguments), &BTreeMap::new()).await
    }

    async fn run_command(command: Tool, specs: &BTreeMap<String, &str>) -> Result<(), TransactionError> {
        let (mut may_retry, deadline) = (true, Instant::now() + LOCK_TIMEOUT);
        loop {
            let output =
                run_to_end(command.clone()).await.map_err(|fault| TransactionError::general(fault.to_string()))?;
            if output.status.success() {
                return Ok(());
            }
            if output.stderr.contains(LOCKED_MESSAGE) && Instant::now() < deadline {
                sleep(LOCK_RETRY_DELAY).await;
                continue;
            }
            let status = format_status(output.status);
            if output.status.code().is_none() && std::mem::take(&mut may_retry) {
                tracing::warn!("dnf was killed ({status}); trying once more");
                continue;
            }
            return Err(explain_failure(&output, &status, specs));
        }
    }

    fn command(arguments: &[&str]) -> Tool {
        Tool::new("dnf")
            .output_bytes_max(OUTPUT_BYTES_MAX)
            .envs(&[("LC_ALL", "C.UTF-8")])
            .args(["-y", "--setopt=color=never"])
            .args(arguments)
    }
}

/// The subcommand and its options, which are the same for a preview and for the run.
fn arguments(subcommand: &str, members: &[&PackageChange], conflicts: Conflicts) -> Vec<String> {
    // The option keeps the dependencies of removed packages.
    let mut arguments = vec![subcommand.to_owned(), "--setopt=clean_requirements_on_remove=False".to_owned()];
    arguments.extend((subcommand == "install" && conflicts == Conflicts::Remove).then(|| ALLOW_ERASING.to_owned()));
    let recommends = members.first().and_then(|member| member.recommends);
    arguments.extend(recommends.map(|is_on| format!("--setopt=install_weak_deps={is_on}")));
    arguments
}

/// Whether a name such as `nodejs:20` has a stream in the place of an architecture.
fn is_module_stream(name: &str) -> bool {
    split_architecture(name).1.is_some_and(|suffix| !ARCHITECTURES.iter().any(|start| suffix.starts_with(start)))
}

/// Why no source can have a package of this name, if the reason is known.
pub(super) fn hint_for_unknown(name: &str) -> Option<String> {
    is_module_stream(name).then(|| {
        format!(
            "a colon precedes an architecture, and `pkg` does not manage module streams. Run `dnf -y module enable \
             {name}` in an `exec`, and declare the package after it"
        )
    })
}

/// What a step would do that leaves these packages as they are.
pub(super) async fn simulate_upgrade(
    step: UpgradeStep,
    kept: &StatesByPackage,
) -> Result<UpgradePreview, TransactionError> {
    let words: &[&str] = match step {
        UpgradeStep::Safe => &["upgrade"],
        UpgradeStep::Full => &["upgrade", ALLOW_ERASING],
        UpgradeStep::Autoremove => &["autoremove"],
    };
    let excluded = kept.keys().map(|name| format!("--exclude={}", split_architecture(name).0));
    simulate(excluded.chain(words.iter().map(|word| (*word).to_owned())).collect(), &BTreeMap::new()).await
}

async fn simulate(arguments: Vec<String>, specs: &BTreeMap<String, &str>) -> Result<UpgradePreview, TransactionError> {
    let tool = Tool::new("dnf").args(["--assumeno", "--setopt=color=never"]).args(&arguments).args(specs.keys());
    // dnf 5 cuts names that do not fit into its table.
    let tool = tool.env("LC_ALL", "C.UTF-8").env("FORCE_COLUMNS", "1000").with_proxies();
    let output = tool.within(QUERY_TIMEOUT).whole_output().run().await;
    let output = output.map_err(|fault| TransactionError::general(fault.to_string()))?;
    if !output.status.success() && !output.stdout.contains("Transaction Summary") {
        return Err(explain_failure(&output, &format_status(output.status), specs));
    }
    Ok(UpgradePreview { arguments, ..parse_table(&output.stdout) })
}

/// Runs `dnf repoquery`.
async fn repoquery(arguments: &[&str]) -> Result<ToolOutput, Fault> {
    let tool = Tool::new("dnf").args(["-q", "repoquery"]).args(arguments).env("LC_ALL", "C.UTF-8");
    tool.with_proxies().within(QUERY_TIMEOUT).whole_output().run_successfully().await
}

/// The files that determine the available versions. dnf 5 has a directory for each source, with the lists below.
pub(super) fn list_files() -> Vec<PathBuf> {
    let entries = |path: &Path| -> Vec<PathBuf> {
        std::fs::read_dir(path).map(|entries| entries.flatten().map(|entry| entry.path()).collect()).unwrap_or_default()
    };
    let mut lists: Vec<PathBuf> = LISTS_DIRS.iter().flat_map(|path| entries(Path::new(path))).collect();
    let of_sources: Vec<_> = lists.iter().flat_map(|source| entries(&source.join("solv"))).collect();
    lists.extend(of_sources);
    lists.retain(|path| path.extension().is_some_and(|extension| extension == "solv"));
    lists.extend(entries(Path::new("/etc/yum.repos.d")));
    lists.extend(["/etc/yum.repos.d", "/etc/dnf/dnf.conf"].map(PathBuf::from));
    lists.sort();
    lists
}

/// The package as dnf expects it: `NAME-VERSION.ARCHITECTURE`.
fn spec(member: &PackageChange) -> String {
    if let PackageOrigin::File(path) = &member.origin {
        return path.clone();
    }
    let (name, architecture) = split_architecture(&member.name);
    let version = match &member.wanted {
        DesiredPackageState::Version(version) | DesiredPackageState::AnyRelease(version) => format!("-{version}"),
        _ => String::new(),
    };
    format!("{name}{version}{}", architecture.map(|architecture| format!(".{architecture}")).unwrap_or_default())
}

/// Parses lines with name, version and architecture.
fn parse_packages(text: &str) -> RpmVersions {
    let mut packages = RpmVersions::new();
    for line in text.lines() {
        let mut parts = line.split('\t');
        let (Some(name), Some(version), Some(architecture)) = (parts.next(), parts.next(), parts.next()) else {
            continue;
        };
        let version = version.strip_prefix("0:").unwrap_or(version).to_owned();
        packages.entry(name.to_owned()).or_default().push((version, architecture.to_owned()));
    }
    packages
}

/// A package for each name in the fourth column. Names such as `libc.so.6()(64bit)` are no names of packages.
fn parse_provides(text: &str) -> BTreeMap<String, String> {
    let columns = text.lines().filter_map(|line| line.split('\t').next().zip(line.split('\t').nth(3)));
    let pairs = columns.flat_map(|(package, names)| names.split_whitespace().map(move |name| (name, package)));
    pairs
        .filter(|(name, package)| name != package && !name.contains('('))
        .map(|(name, package)| (name.into(), package.into()))
        .collect()
}

/// Reads the table of a transaction. A package that is replaced by one of another name counts as removed.
fn parse_table(table: &str) -> UpgradePreview {
    let (mut removed, mut added, mut heading) = (BTreeSet::new(), BTreeSet::new(), "");
    for line in table.lines().take_while(|line| !line.starts_with("Transaction Summary")) {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            _ if !line.starts_with(' ') => heading = line,
            _ if !["Removing", "Installing", "Upgrading", "Downgrading", "Reinstalling"]
                .iter()
                .any(|start| heading.starts_with(start)) => {}
            // dnf 4 joins name and architecture, and has only the version besides.
            ["replacing", name, _] => drop(removed.insert(name.rsplit_once('.').map_or(name, |(name, _)| name))),
            ["replacing", name, ..] => drop(removed.insert(name)),
            // dnf 4 continues the row of a long name in the next line.
            [name, ..] if !line.starts_with("  ") => {
                if heading.starts_with("Removing") { &mut removed } else { &mut added }.insert(name);
            }
            _ => {}
        }
    }
    let removed = removed.difference(&added).map(|name| (*name).to_owned()).collect();
    UpgradePreview { removed, upgraded: added.into_iter().map(str::to_owned).collect(), ..UpgradePreview::default() }
}

/// The version of a package in the architecture of this machine, or in the one that its name asks for. If several
/// versions are installed, as with kernels, the last one counts.
fn version_of(packages: &RpmVersions, requested: &str) -> Option<String> {
    let (name, architecture) = split_architecture(requested);
    let versions = packages.get(name).filter(|_| !is_module_stream(requested))?;
    let wanted = architecture.unwrap_or(std::env::consts::ARCH);
    let matching = versions.iter().rev().find(|(_, architecture)| architecture == wanted || architecture == "noarch");
    matching.or_else(|| versions.last().filter(|_| architecture.is_none())).map(|(version, _)| version.clone())
}

/// The errors of a refresh; `None` if there are none. dnf succeeds even if one of the sources fails.
fn refresh_errors(output: &ToolOutput) -> Option<String> {
    error::refresh_errors(
        output,
        output.stderr.lines().filter(|line| line.starts_with("Error: ")).map(strip_error_prefix),
    )
}

fn strip_error_prefix(line: &str) -> &str {
    line.trim_start_matches("Error: ").trim().trim_start_matches("- ")
}

/// Why dnf failed.
fn explain_failure(output: &ToolOutput, status: &str, specs: &BTreeMap<String, &str>) -> TransactionError {
    let lines = || output.stderr.lines().chain(output.stdout.lines());
    let mut by_package = BTreeMap::new();
    for line in lines().map(str::trim) {
        let package = if let Some(spec) = line.strip_prefix("No match for argument: ") {
            specs.get(spec.trim()).copied()
        } else {
            let markers = ["needed by ", "package ", "scriptlet in rpm package "].into_iter();
            let markers = markers.filter(|_| line.contains("nothing provides") || line.contains("scriptlet"));
            let named = markers.filter_map(|marker| line.rsplit_once(marker)?.1.split([' ', ',']).next());
            named.filter_map(|named| specs.values().find(|name| names_package(named, name)).copied()).next()
        };
        if let Some(package) = package {
            by_package.entry(package.to_owned()).or_insert_with(|| join_lines([strip_error_prefix(line)]));
        }
    }
    let hint = GENERAL_ERRORS.iter().find(|(part, _)| lines().any(|line| line.contains(part)));
    let is_progress = |line: &str| line.contains("% |") || CHATTER.iter().any(|start| line.trim().starts_with(start));
    let messages = output.stderr.lines().filter(|line| !is_progress(line));
    let messages = join_lines(messages.map(strip_error_prefix));
    let message = match hint {
        Some((_, hint)) => format!("{hint}: {messages}"),
        None if messages.is_empty() => format!("dnf ended with {status}"),
        None => messages,
    };
    let general = hint.is_some() || output.status.code().is_none();
    TransactionError { general, message, by_package, ..TransactionError::default() }
}

/// The names of installed packages that need one that is to be removed, from the messages of rpm.
fn parse_dependents(text: &str) -> impl Iterator<Item = String> + '_ {
    let packages = text.lines().filter_map(|line| line.rsplit_once(" is needed by (installed) "));
    packages.filter_map(|(_, package)| Some(package.trim().rsplitn(3, '-').nth(2)?.to_owned()))
}

/// Whether a text such as `NAME-VERSION-RELEASE.ARCHITECTURE` names this package.
fn names_package(named: &str, package: &str) -> bool {
    let name = named.rsplitn(3, '-').nth(2).unwrap_or(named);
    name == split_architecture(package).0
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::ExitStatus;

    use super::*;
    use crate::system::packages::change::PackageChange;
    use crate::system::packages::model::DesiredPackageState;

    #[test]
    fn a_table_names_what_is_replaced_by_another_package() {
        let dnf4 = "Installing:\n new  noarch 1-1 lab 6 k\n     replacing  old.1.noarch 1-1\nRemoving dependent packages:\n \
                    a-long-name\n      noarch 1-1 @lab 0\n\nTransaction Summary\n";
        assert_eq!(parse_table(dnf4).removed, ["a-long-name", "old.1"]);
        let dnf5 = "Upgrading:\n same noarch 0:2-1 lab 0 B\n   replacing same noarch 0:1-1 lab 0 B\nInstalling:\n \
                    new noarch 0:1-1 lab 0 B\n   replacing old noarch 0:1-1 lab 0 B\n\nTransaction Summary:\n Replacing: 2\n";
        assert_eq!(parse_table(dnf5).removed, ["old"]);
    }

    #[test]
    fn versions_are_found_by_name_and_architecture() {
        let text =
            "a\t0:1.0-1\tnoarch\nglibc\t0:2.39-1\ti686\nglibc\t0:2.38-1\tx86_64\nvim\t2:9.1-1\taarch64\nbroken\n";
        let packages = parse_packages(text);
        assert_eq!(version_of(&packages, "a").as_deref(), Some("1.0-1"));
        assert_eq!(version_of(&packages, "a:i686").as_deref(), Some("1.0-1"));
        assert_eq!(version_of(&packages, "glibc:i686").as_deref(), Some("2.39-1"));
        assert_eq!(version_of(&packages, "glibc:aarch64"), None);
        assert_eq!(version_of(&packages, "vim").as_deref(), Some("2:9.1-1"), "the only architecture there is");
        assert_eq!(version_of(&packages, "none"), None);
        assert_eq!(version_of(&packages, "a:20"), None, "a module stream is no architecture");
    }

    #[test]
    fn packages_are_named_as_dnf_expects() {
        let spec = |name: &str, wanted| spec(&PackageChange::new(name, wanted));
        assert_eq!(spec("a", DesiredPackageState::Newest), "a");
        assert_eq!(spec("a:i686", DesiredPackageState::Version("1.0-1".into())), "a-1.0-1.i686");
        assert_eq!(spec("a", DesiredPackageState::AnyRelease("1.0".into())), "a-1.0");
    }

    #[test]
    fn answers_of_both_generations_of_dnf_are_read() {
        let line = DNF_LINE.replace("%{name}", "a").replace("%{epoch}", "0").replace("%{version}-%{release}", "1.0-1");
        let line = line.replace("%{arch}", "noarch");
        for text in [line.repeat(2), format!("{line}\n{line}\n")] {
            let packages = parse_packages(&text);
            assert_eq!(
                packages["a"],
                [("1.0-1".to_owned(), "noarch".to_owned()), ("1.0-1".to_owned(), "noarch".to_owned())]
            );
        }
    }

    #[test]
    fn packages_that_need_a_removed_one_are_found() {
        let text = "error: Failed dependencies:\n\ta is needed by (installed) my-tool-1.0-1.noarch\n\
                    \tliba.so.1()(64bit) is needed by (installed) b-2:3-4.x86_64\n";
        assert_eq!(parse_dependents(text).collect::<Vec<_>>(), ["my-tool", "b"]);
    }

    #[test]
    fn errors_are_assigned_to_packages() {
        let specs: BTreeMap<String, &str> = [("torn".to_owned(), "torn"), ("nosuch-9".to_owned(), "nosuch")].into();
        let explain = |stderr: &str| {
            let output =
                ToolOutput { status: ExitStatus::from_raw(1 << 8), stdout: String::new(), stderr: stderr.to_owned() };
            explain_failure(&output, "exit status 1", &specs)
        };
        let text = "Unable to detect release version (use '--releasever' to specify release version)\nError: \n Problem: \
                    conflicting requests\n  - nothing provides nowhere needed by torn-1.0-1.noarch\n(try to add \
                    '--skip-broken' to skip uninstallable packages)\n";
        assert_eq!(explain(text).message_for("torn"), "nothing provides nowhere needed by torn-1.0-1.noarch");
        assert!(!explain(text).general);
        let text = "No match for argument: nosuch-9\nError: Unable to find a match: nosuch-9\n";
        assert_eq!(explain(text).message_for("nosuch"), "No match for argument: nosuch-9");
        assert_eq!(explain(text).message, "No match for argument: nosuch-9; Unable to find a match: nosuch-9");
        assert!(explain("Error: No space left on device\n").general);
    }
}
