//! Reads the database of dpkg: installed packages with their version and state. Reads the file `status`, and the files
//! that an interrupted dpkg left in `pending_updates`, which take precedence. Must not know who changes packages, or
//! why.

pub(super) mod conffiles;
pub mod debconf;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::resource::Fault;

use crate::machine::Machine;
use crate::system::files::if_present;
use crate::system::files::writers::{OtherProcess, lock_holder};
use crate::system::packages::command;
use crate::system::packages::file_cache::{FileCache, FileSetVersion};
use crate::system::packages::model::CurrentPackageState;
use crate::system::tools::{Tool, format_status};

/// The limit for the status file: that of a full desktop has 10 MiB.
const STATUS_BYTES_MAX: u64 = 256 << 20;
/// The limit for files in `pending_updates`; dpkg never leaves more than a few hundred.
const UPDATES_MAX: usize = 10_000;
/// The limit for the list of a package's files.
const LIST_BYTES_MAX: u64 = 16 << 20;
const OUTPUT_BYTES_MAX: usize = 1 << 20;

/// The directory of the database.
const DPKG_DIR: &str = "/var/lib/dpkg";
/// Keep changed configuration files, and replace unchanged ones by their new version.
pub(super) const CONFFILE_OPTIONS: [&str; 2] = ["--force-confdef", "--force-confold"];
/// The environment for dpkg and apt: no questions, and messages in a known language.
pub(super) const ENVIRONMENT: [(&str, &str); 3] =
    [("LC_ALL", "C.UTF-8"), ("DEBIAN_FRONTEND", "noninteractive"), ("APT_LISTCHANGES_FRONTEND", "none")];

/// The database in one directory.
#[derive(Debug)]
pub(super) struct Dpkg {
    directory: PathBuf,
    cache: FileCache<DpkgDatabase>,
}

/// All packages in the database, in every architecture.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct DpkgDatabase {
    by_name: BTreeMap<Box<str>, Vec<DpkgEntry>>,
    /// The installed packages that provide each name.
    providers: BTreeMap<Box<str>, Vec<Box<str>>>,
}

#[derive(Debug, PartialEq, Eq)]
struct DpkgEntry {
    architecture: Box<str>,
    state: CurrentPackageState,
}

impl Dpkg {
    /// The database in this directory.
    pub(super) fn at(directory: impl Into<PathBuf>) -> Self {
        Self { directory: directory.into(), cache: FileCache::default() }
    }

    pub(super) fn of(machine: &Machine) -> Self {
        Self::at(machine.path(DPKG_DIR))
    }

    /// Whether this machine has a dpkg database.
    pub(super) fn exists(&self) -> bool {
        self.status_file().exists()
    }

    /// Continues a dpkg that was interrupted earlier.
    pub(super) async fn configure_pending(&self) {
        tracing::warn!("dpkg was interrupted earlier; continuing it with: dpkg --configure -a");
        let command =
            Tool::new("dpkg").output_bytes_max(OUTPUT_BYTES_MAX).args(CONFFILE_OPTIONS).args(["--configure", "-a"]);
        match command::run_to_end(command.envs(&ENVIRONMENT)).await {
            Ok(output) if output.status.success() => {}
            Ok(output) => {
                let status = format_status(output.status);
                tracing::warn!("dpkg --configure -a ended with {status}: {}", output.last_lines());
            }
            Err(fault) => tracing::warn!("dpkg --configure -a: {fault}"),
        }
    }

    /// The file that changes with every package.
    pub(super) fn status_file(&self) -> PathBuf {
        self.directory.join("status")
    }

    /// Differs after dpkg has begun to work on any package.
    pub(super) fn version(&self) -> FileSetVersion {
        FileSetVersion::of(&[self.status_file(), self.directory.join("updates")])
    }

    /// The current contents. Cancel safe.
    pub(super) async fn read(&self) -> Result<Arc<DpkgDatabase>, Fault> {
        let directory = self.directory.clone();
        let read = || async move {
            let parsed = tokio::task::spawn_blocking(move || DpkgDatabase::of(&directory)).await;
            parsed.map_err(|error| Fault::new(format!("reading the package database panicked: {error}")))?
        };
        self.cache.get(&[self.status_file(), self.directory.join("updates")], read).await
    }

    /// Whether dpkg was interrupted, and has to be continued.
    pub(super) fn is_interrupted(&self) -> bool {
        pending_updates(&self.directory).is_ok_and(|updates| !updates.is_empty())
    }

    /// The processes that hold the lock of front ends such as apt, and that of the database itself.
    pub(super) fn lock_holders(&self) -> [Option<OtherProcess>; 2] {
        ["lock-frontend", "lock"].map(|name| lock_holder(&self.directory.join(name)))
    }

    /// Whether packages of this architecture can be installed.
    pub(super) fn supports(&self, architecture: &str) -> bool {
        let added = read_text(&self.directory.join("arch"), LIST_BYTES_MAX).ok().flatten().unwrap_or_default();
        ["all", "any", native_architecture()].contains(&architecture) || added.lines().any(|line| line == architecture)
    }

    /// Whether the administrator has moved this file elsewhere with dpkg-divert.
    pub(super) fn is_diverted(&self, path: &Path) -> bool {
        let diversions =
            read_text(&self.directory.join("diversions"), LIST_BYTES_MAX).ok().flatten().unwrap_or_default();
        diversions.lines().any(|line| Path::new(line) == path)
    }

    /// The files and directories that belong to an installed package; empty if it is not installed.
    pub(super) fn files(&self, package: &str) -> Vec<Box<Path>> {
        let info = self.directory.join("info");
        let (name, architecture) = split_architecture(package);
        // The lists of packages that can be installed in several architectures have the architecture in their name.
        let list_path = |architecture: &str| info.join(format!("{name}:{architecture}.list"));
        let named = architecture.into_iter().map(list_path);
        let defaults = [info.join(format!("{name}.list")), list_path(native_architecture())];
        let Some(text) = named.chain(defaults).find_map(|path| read_text(&path, LIST_BYTES_MAX).ok().flatten()) else {
            return Vec::new();
        };
        text.lines().filter(|line| line.starts_with('/') && *line != "/.").map(|line| Path::new(line).into()).collect()
    }
}

/// Splits `libc6:i386` into name and architecture.
pub(super) fn split_architecture(package: &str) -> (&str, Option<&str>) {
    match package.split_once(':') {
        Some((name, architecture)) => (name, Some(architecture)),
        None => (package, None),
    }
}

/// The dpkg name of the architecture that this program was built for.
fn native_architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "x86" => "i386",
        "aarch64" => "arm64",
        "arm" => "armhf",
        "powerpc64" => "ppc64el",
        other => other,
    }
}

/// The text of a file; `None` if it does not exist.
fn read_text(path: &Path, bytes_max: u64) -> Result<Option<String>, Fault> {
    let fault = |error: io::Error| Fault::path("read", path, error);
    let Some(file) = if_present(fs::File::open(path)).map_err(fault)? else { return Ok(None) };
    let mut bytes = Vec::new();
    file.take(bytes_max + 1).read_to_end(&mut bytes).map_err(fault)?;
    if bytes.len() as u64 > bytes_max {
        return Err(Fault::path("read", path, format!("it has more than {bytes_max} bytes")));
    }
    Ok(Some(String::from_utf8_lossy_owned(bytes)))
}

/// The files with changes that dpkg has not merged into `status` yet, in order.
fn pending_updates(directory: &Path) -> Result<Vec<PathBuf>, Fault> {
    let directory = directory.join("updates");
    let entries = if_present(fs::read_dir(&directory)).map_err(|error| Fault::path("read", &directory, error))?;
    let Some(entries) = entries else { return Ok(Vec::new()) };
    // Files with other names than numbers are incomplete.
    let is_complete =
        |path: &PathBuf| path.file_name().is_some_and(|name| name.as_encoded_bytes().iter().all(u8::is_ascii_digit));
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).filter(is_complete).take(UPDATES_MAX).collect();
    paths.sort();
    Ok(paths)
}

impl DpkgDatabase {
    fn of(directory: &Path) -> Result<Self, Fault> {
        let mut database = Self::default();
        // Read before `status`: an update that dpkg merges in between is then found there.
        let updates = pending_updates(directory)?
            .iter()
            .map(|path| read_text(path, STATUS_BYTES_MAX))
            .collect::<Result<Vec<_>, _>>()?;
        database.add_entries(&read_text(&directory.join("status"), STATUS_BYTES_MAX)?.unwrap_or_default());
        updates.iter().flatten().for_each(|update| database.add_entries(update));
        Ok(database)
    }

    /// Adds the entries of a text. Later entries replace earlier ones, and invalid ones are skipped.
    fn add_entries(&mut self, text: &str) {
        let mut stanza = Stanza::default();
        for line in text.lines() {
            if line.is_empty() {
                self.add_stanza(std::mem::take(&mut stanza));
            } else if let Some((key, value)) = line.split_once(':').filter(|_| !line.starts_with([' ', '\t'])) {
                let value = value.trim();
                match key {
                    "Package" => stanza.package = value,
                    "Status" => stanza.status = value,
                    "Version" => stanza.version = value,
                    "Architecture" => stanza.architecture = value,
                    "Provides" => stanza.provides = value,
                    _ => {}
                }
            }
        }
        self.add_stanza(stanza);
    }

    fn add_stanza(&mut self, stanza: Stanza<'_>) {
        if stanza.package.is_empty() {
            return;
        }
        let is_installed = stanza.status.ends_with(" installed");
        for provided in stanza.provides.split(',').filter(|_| is_installed) {
            if let Some(name) = provided.split_whitespace().next() {
                let providers = self.providers.entry(name.into()).or_default();
                if !providers.iter().any(|provider| **provider == *stanza.package) {
                    providers.push(stanza.package.into());
                }
            }
        }
        let entry =
            DpkgEntry { architecture: stanza.architecture.into(), state: parse_status(stanza.status, stanza.version) };
        match self.by_name.get_mut(stanza.package) {
            None => drop(self.by_name.insert(stanza.package.into(), vec![entry])),
            Some(entries) => match entries.iter_mut().find(|known| known.architecture == entry.architecture) {
                Some(existing) => *existing = entry,
                None => entries.push(entry),
            },
        }
    }

    /// The state of a package, named with or without its architecture.
    pub(super) fn get(&self, package: &str) -> CurrentPackageState {
        let (name, architecture) = split_architecture(package);
        let entries = self.by_name.get(name).map(Vec::as_slice).unwrap_or_default();
        let wanted = architecture.unwrap_or_else(|| self.native());
        let exact = entries.iter().find(|entry| *entry.architecture == *wanted);
        // A package for all architectures matches each of them.
        let for_all_architectures = || entries.iter().find(|entry| &*entry.architecture == "all");
        exact.or_else(for_all_architectures).map(|entry| entry.state.clone()).unwrap_or_default()
    }

    /// The packages that are neither installed nor removed completely, each with its architecture.
    pub(super) fn unfinished(&self) -> Vec<String> {
        let entries = self.by_name.iter().flat_map(|(name, entries)| entries.iter().map(move |entry| (name, entry)));
        let unfinished = entries.filter(|(_, entry)| entry.state.broken.is_some());
        unfinished.map(|(name, entry)| format!("{name}:{}", entry.architecture)).collect()
    }

    /// An installed package that provides this name.
    pub(super) fn provider(&self, name: &str) -> Option<&str> {
        self.providers
            .get(name)?
            .iter()
            .map(|provider| &**provider)
            .find(|provider| self.get(provider).version.is_some())
    }

    /// The architecture of this machine: that of the package dpkg.
    pub(super) fn native(&self) -> &str {
        let dpkg = self.by_name.get("dpkg").and_then(|entries| entries.first());
        dpkg.map_or(native_architecture(), |entry| &*entry.architecture)
    }
}

#[derive(Default)]
struct Stanza<'t> {
    package: &'t str,
    status: &'t str,
    version: &'t str,
    architecture: &'t str,
    provides: &'t str,
}

/// Interprets a status, such as `install ok installed`, and a version.
fn parse_status(status: &str, version: &str) -> CurrentPackageState {
    let mut words = status.split(' ');
    let (selection, flag, state) = (words.next().unwrap_or(""), words.next().unwrap_or(""), words.next().unwrap_or(""));
    let held = selection == "hold";
    let broken = match state {
        "config-files" | "not-installed" | "" => {
            return CurrentPackageState {
                held,
                has_leftovers: state == "config-files",
                ..CurrentPackageState::default()
            };
        }
        // Pending triggers come from other packages, whose installation has not finished. This package is fine.
        "installed" | "triggers-awaited" | "triggers-pending" => (flag == "reinstreq").then(|| "half-installed".into()),
        other => Some(other.into()),
    };
    CurrentPackageState { version: Some(version.into()), broken, held, ..CurrentPackageState::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::packages::model::CurrentPackageState;

    const STATUS: &str = "\
Package: dpkg
Status: install ok installed
Architecture: amd64
Version: 1.21.22
Conffiles:
 /etc/x 89269e1298235f1b12b4c16e4065ad0d
Description: tools
 Package: not a package

Package: libc6
Status: install ok installed
Architecture: amd64
Multi-Arch: same
Version: 2.36-9

Package: libc6
Status: install ok half-configured
Architecture: i386
Version: 2.36-8

Package: tzdata
Status: hold ok installed
Architecture: all
Version: 2024a-0

Package: gone
Status: deinstall ok config-files
Architecture: all
Version: 1

Package: torn
Status: install reinstreq half-installed
Architecture: all
Version: 3
";

    fn describe(state: &CurrentPackageState) -> String {
        format!("{:?} {:?} {}", state.version.as_deref(), state.broken.as_deref(), state.held)
    }

    #[test]
    fn entries_are_found_by_name_and_architecture() {
        let mut database = DpkgDatabase::default();
        database.add_entries(STATUS);
        let get = |name: &str| describe(&database.get(name));
        assert_eq!(get("libc6"), r#"Some("2.36-9") None false"#);
        assert_eq!(get("libc6:i386"), r#"Some("2.36-8") Some("half-configured") false"#);
        assert_eq!(get("libc6:arm64"), "None None false");
        assert_eq!(get("tzdata"), r#"Some("2024a-0") None true"#);
        assert_eq!(get("tzdata:amd64"), r#"Some("2024a-0") None true"#);
        assert_eq!(get("gone"), "None None false");
        assert_eq!(get("torn"), r#"Some("3") Some("half-installed") false"#);
        assert_eq!(get("not a package"), "None None false");
        let mut broken = DpkgDatabase::default();
        broken.add_entries("Status: install ok installed\n\n:\n\u{0}\nPackage:\nVersion: 1\n\nPackage: a");
        assert_eq!(describe(&broken.get("a:")), "None None false");
    }

    #[tokio::test]
    async fn pending_updates_replace_entries() {
        let directory = tempfile::tempdir().unwrap();
        let dpkg = Dpkg::at(directory.path());
        assert_eq!(dpkg.read().await.unwrap().get("a"), CurrentPackageState::default());
        fs::create_dir(directory.path().join("updates")).unwrap();
        fs::write(dpkg.status_file(), STATUS).unwrap();
        assert!(!dpkg.is_interrupted());
        let update = |number: &str, state: &str| {
            let text = format!("Package: tzdata\nStatus: install ok {state}\nArchitecture: all\nVersion: 2\n");
            fs::write(directory.path().join("updates").join(number), text).unwrap();
        };
        update("0002", "unpacked");
        update("0001", "half-installed");
        update("tmp.i", "installed");
        assert!(dpkg.is_interrupted());
        assert_eq!(describe(&dpkg.read().await.unwrap().get("tzdata")), r#"Some("2") Some("unpacked") false"#);
    }

    #[test]
    fn installed_packages_provide_names() {
        let mut database = DpkgDatabase::default();
        let entry = |name: &str, state: &str| {
            format!(
                "Package: {name}\nStatus: install ok {state}\nArchitecture: all\nVersion: 1\nProvides: mail (= 1), x\n\n"
            )
        };
        database.add_entries(&entry("gone", "config-files"));
        assert_eq!(database.provider("mail"), None);
        database.add_entries(&entry("postal", "installed"));
        assert_eq!((database.provider("mail"), database.provider("x")), (Some("postal"), Some("postal")));
        database.add_entries(&entry("postal", "config-files"));
        assert_eq!(database.provider("mail"), None);
    }

    #[test]
    fn files_of_a_package_are_listed() {
        let directory = tempfile::tempdir().unwrap();
        let dpkg = Dpkg::at(directory.path());
        let info = directory.path().join("info");
        fs::create_dir(&info).unwrap();
        fs::write(info.join("a.list"), "/.\n/usr\n/usr/a\n").unwrap();
        fs::write(info.join("b:i386.list"), "/.\n/b\n").unwrap();
        let paths = |name: &str| dpkg.files(name).iter().map(|path| path.display().to_string()).collect::<Vec<_>>();
        assert_eq!(paths("a"), ["/usr", "/usr/a"]);
        assert_eq!(paths("b:i386"), ["/b"]);
        assert!(paths("c").is_empty());
    }
}
