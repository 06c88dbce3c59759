//! Searches the configuration files, links and crontabs of the host for references to paths.
//!
//! The search reads through links. It is bounded, opens only regular files, and never touches a network file system. If
//! it misses anything that could hold a reference, it reports a gap instead of a result.

use std::collections::{BTreeSet, VecDeque};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mgmt_host::HostServices;
use mgmt_host::system::paths::{RealPaths, is_shared_directory, remote_mounts};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::references::{Found, HEAD_BYTES, Targets, is_binary};
use crate::prune::decide::{GapCause, Reference, SearchGap};

const ROOTS: [&str; 6] = [
    "/etc",
    "/var/spool/cron",
    "/usr/local/etc",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];
/// Policies list the paths that a program may use, whether it does or not.
const POLICIES: [&str; 2] = ["/etc/apparmor.d", "/etc/selinux"];
/// Links such as /etc/mtab and /etc/httpd/logs lead here. None of it is configuration.
const NO_CONFIGURATION: [&str; 3] = ["/proc", "/sys", "/var/log"];
/// Its links to directories select software, such as a whole Java installation.
const ALTERNATIVES: &str = "/etc/alternatives";
/// Everything here but the agent's settings is a site, or an old copy of one.
const OWN_DIRECTORY: &str = "/etc/mgmt";
const VERSION_CONTROL: [&str; 5] = [".git", ".hg", ".svn", ".bzr", "_darcs"];
const BACKUP_SUFFIXES: [&str; 9] = ["backup", "bak", "old", "orig", "rpmnew", "rpmorig", "rpmsave", "save", "swp"];

/// What a search may still read.
#[derive(Debug, Clone, Copy)]
struct Budget {
    entries: usize,
    text_bytes: u64,
}

const BUDGET: Budget = Budget { entries: 50_000, text_bytes: 64 << 20 };

fn is_backup(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let suffix = path.extension().unwrap_or_default().to_string_lossy().to_lowercase();
    let undated = suffix.trim_end_matches(|evidence: char| evidence.is_ascii_digit() || "-_".contains(evidence));
    let has_mark = name.ends_with(['~', '-', '#'])
        || name.ends_with(",v")
        || BACKUP_SUFFIXES.contains(&undated)
        || suffix.starts_with("dpkg-")
        || suffix.starts_with("ucf-");
    // nginx loads every file in this directory, whatever its name.
    has_mark && !path.parent().is_some_and(|directory| directory.ends_with("sites-enabled"))
}

/// Whether a link dangles or loops, or an entry was removed during the search.
fn leads_nowhere(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NAMETOOLONG))
}

/// An unprivileged user can never read files such as /etc/shadow. They must not stop that user's pruning.
fn belongs_to_another_user(path: &Path, error: &io::Error) -> bool {
    let user = rustix::process::geteuid();
    let owner = path.ancestors().find_map(|it| it.symlink_metadata().ok()).map(|entry| entry.uid());
    error.kind() == ErrorKind::PermissionDenied && !user.is_root() && owner != Some(user.as_raw())
}

struct Search<'s> {
    host: &'s HostServices,
    targets: Targets<'s>,
    /// Entries that are not read, unless a link leads to them or into them.
    skipped: Vec<PathBuf>,
    /// Trees that are not read at all.
    excluded: Vec<PathBuf>,
    budget: Budget,
    /// Real paths, so that each file is read once and every loop ends.
    visited: foldhash::HashSet<PathBuf>,
    /// The roots and links whose targets have yet to be read.
    starts: VecDeque<PathBuf>,
    references: Vec<Reference>,
}

/// Returns the references to `paths` from outside of `sites`.
pub(super) fn search(
    host: &HostServices,
    paths: &BTreeSet<&Path>,
    sites: &[&Path],
) -> Result<Vec<Reference>, SearchGap> {
    Search::new(host, paths, sites, BUDGET).run()
}

impl<'s> Search<'s> {
    fn new(host: &'s HostServices, paths: &'s BTreeSet<&'s Path>, sites: &[&Path], budget: Budget) -> Self {
        let mut real = RealPaths::default();
        let sites = sites.iter().filter(|site| !is_shared_directory(site.as_os_str().as_encoded_bytes()));
        // The state directory has the ledger, which lists every path.
        let own = sites.map(PathBuf::from).chain(host.protected_paths.iter().cloned());
        let skipped = own.chain(POLICIES.map(|path| host.machine.path(path)));
        let excluded = NO_CONFIGURATION.iter().flat_map(|path| [PathBuf::from(path), host.machine.path(path)]);
        Self {
            host,
            targets: Targets::new(paths),
            skipped: skipped.flat_map(|path| [real.of_target(&path), path]).collect(),
            excluded: excluded.collect(),
            budget,
            visited: foldhash::HashSet::default(),
            starts: ROOTS.map(|root| host.machine.path(root)).into(),
            references: Vec::new(),
        }
    }

    fn run(mut self) -> Result<Vec<Reference>, SearchGap> {
        while let Some(start) = self.starts.pop_front() {
            let mut unvisited = vec![RealPaths::default().of_target(&start)];
            while let Some(path) = unvisited.pop() {
                if self.excluded.iter().any(|tree| path.starts_with(tree)) || !self.visited.insert(path.clone()) {
                    continue;
                }
                match self.visit(&path) {
                    Ok(members) => unvisited.extend(members),
                    Err(cause @ GapCause::TooLarge) => return Err(SearchGap { path: start, cause }),
                    Err(cause) => return Err(SearchGap { path, cause }),
                }
            }
        }
        Ok(self.references)
    }

    /// Returns the members of a directory that have to be read.
    fn visit(&mut self, path: &Path) -> Result<Vec<PathBuf>, GapCause> {
        if remote_mounts::is_remote(path) {
            return Err(GapCause::Remote);
        }
        match path.symlink_metadata().and_then(|entry| self.read_entry(path, &entry)) {
            Ok(members) => Ok(members),
            Err(error) if error.kind() == ErrorKind::QuotaExceeded => Err(GapCause::TooLarge),
            Err(error) if leads_nowhere(&error) && self.host.safety.mounts.hides(path) => Err(GapCause::Unmounted),
            Err(error) if leads_nowhere(&error) || belongs_to_another_user(path, &error) => Ok(Vec::new()),
            Err(_) => Err(GapCause::Unreadable),
        }
    }

    /// Fails with [`ErrorKind::QuotaExceeded`] if the budget is used up.
    fn read_entry(&mut self, path: &Path, entry: &Metadata) -> io::Result<Vec<PathBuf>> {
        if entry.is_dir() {
            return self.members(path);
        }
        let found = if entry.is_symlink() {
            self.follow(path)
        } else if entry.is_file() {
            let text = self.read_text(path)?;
            self.targets.in_text(&text)
        } else {
            Found::new()
        };
        let reference = |(target, is_exact)| Reference { file: path.to_owned(), target, is_exact };
        self.references.extend(found.into_iter().map(reference));
        Ok(Vec::new())
    }

    fn members(&mut self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let mut members = Vec::new();
        for member in fs::read_dir(directory)? {
            self.budget.entries = self.budget.entries.checked_sub(1).ok_or(ErrorKind::QuotaExceeded)?;
            members.push(member?.path());
        }
        members.retain(|member| !self.is_skipped(member));
        // The caller takes the last one first.
        members.sort_unstable_by(|one, other| other.cmp(one));
        Ok(members)
    }

    fn is_skipped(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        is_backup(path)
            || VERSION_CONTROL.contains(&&*name)
            || self.skipped.iter().any(|skipped| skipped == path)
            || (path.parent() == Some(&self.host.machine.path(OWN_DIRECTORY)) && !name.starts_with("agent."))
    }

    fn follow(&mut self, link: &Path) -> Found {
        let last = RealPaths::default().of_target(link);
        let selects_software = link.parent() == Some(&self.host.machine.path(ALTERNATIVES))
            && (remote_mounts::is_remote(&last) || !last.is_file());
        if !selects_software {
            self.starts.push_back(link.to_owned());
        }
        self.targets.in_link(link, &last)
    }

    /// A binary file has no text.
    fn read_text(&mut self, path: &Path) -> io::Result<Vec<u8>> {
        // The entry may have become a pipe or a link since it was examined.
        let flags = OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::NOCTTY | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
        let (entry, mut text) = (file.metadata()?, Vec::new());
        if !entry.is_file() {
            return Ok(text);
        }
        (&file).take(HEAD_BYTES as u64).read_to_end(&mut text)?;
        if is_binary(&text) {
            return Ok(Vec::new());
        }
        self.budget.text_bytes = self.budget.text_bytes.checked_sub(entry.len()).ok_or(ErrorKind::QuotaExceeded)?;
        file.take(entry.len()).read_to_end(&mut text)?;
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use mgmt_host::Machine;

    use super::*;

    struct TestMachine {
        _directory: tempfile::TempDir,
        root: PathBuf,
        host: HostServices,
    }

    impl TestMachine {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let root = directory.path().canonicalize().unwrap();
            let host = HostServices { machine: Machine::below(&root), ..HostServices::for_tests() };
            Self { _directory: directory, root, host }
        }

        fn place(&self, path: &str) -> PathBuf {
            let path = self.root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            path
        }

        fn write(&self, path: &str, text: &str) {
            fs::write(self.place(path), text.replace("ROOT", self.root.to_str().unwrap())).unwrap();
        }

        fn link(&self, path: &str, target: &str) {
            symlink(self.root.join(target), self.place(path)).unwrap();
        }

        /// The files that refer to `srv/used`.
        fn users(&self, budget: Budget) -> Result<Vec<String>, SearchGap> {
            let used = self.root.join("srv/used");
            let paths = BTreeSet::from([&*used]);
            let relative = |it: Reference| it.file.strip_prefix(&self.root).unwrap().display().to_string();
            let references = Search::new(&self.host, &paths, &[], budget).run()?;
            Ok(BTreeSet::from_iter(references.into_iter().map(relative)).into_iter().collect())
        }
    }

    #[test]
    fn the_search_reads_through_links() {
        let machine = TestMachine::new();
        for file in ["opt/unit", "opt/conf/deep/a", "opt/live.bak", "opt/unlinked", "opt/jdk/a", "var/log/web/a"] {
            machine.write(file, "include ROOT/srv/used\n");
        }
        machine.link("etc/unit", "opt/hop");
        machine.link("opt/hop", "opt/unit");
        machine.link("etc/conf", "opt/conf");
        machine.link("etc/live", "opt/live.bak");
        machine.link("etc/alternatives/jdk", "opt/jdk");
        machine.link("etc/logs", "var/log/web");
        assert_eq!(machine.users(BUDGET).unwrap(), ["opt/conf/deep/a", "opt/live.bak", "opt/unit"]);
    }

    #[test]
    fn each_link_on_the_way_to_a_file_is_used() {
        let machine = TestMachine::new();
        machine.link("srv/used", "srv/last");
        machine.link("opt/alias", "srv/used");
        machine.link("etc/link", "opt/alias");
        machine.write("etc/job", "ROOT/opt/alias");
        machine.write("etc/other", "ROOT/srv/last");
        assert_eq!(machine.users(BUDGET).unwrap(), ["etc/job", "etc/link"]);
    }

    #[test]
    fn links_that_lead_to_no_text_do_not_stop_the_search() {
        let machine = TestMachine::new();
        rustix::fs::mkfifoat(rustix::fs::CWD, machine.place("opt/pipe"), Mode::RWXU).unwrap();
        File::create(machine.place("opt/image")).unwrap().set_len(2 * BUDGET.text_bytes).unwrap();
        let targets = ["opt/pipe", "opt/image", "opt/image/a", "missing", "etc", "/dev/zero", "/proc/kmsg", "/sys"];
        for (number, target) in targets.iter().enumerate() {
            machine.link(&format!("etc/{number}"), target);
        }
        machine.link("etc/loop", "opt/loop");
        machine.link("opt/loop", "etc/loop");
        machine.write("etc/large", &format!("{}ROOT/srv/used", "x\n".repeat(600_000)));
        assert_eq!(machine.users(BUDGET).unwrap(), ["etc/large"]);
    }

    #[test]
    fn a_limit_that_is_reached_is_a_gap() {
        let machine = TestMachine::new();
        (0..10).for_each(|number| machine.write(&format!("opt/tree/{number}"), "0123456789"));
        machine.link("etc/tree", "opt/tree");
        let gap = |path, cause| Err(SearchGap { path: machine.root.join(path), cause });
        assert_eq!(machine.users(Budget { entries: 11, text_bytes: 100 }), Ok(Vec::new()));
        assert_eq!(machine.users(Budget { entries: 10, ..BUDGET }), gap("etc/tree", GapCause::TooLarge));
        assert_eq!(machine.users(Budget { text_bytes: 99, ..BUDGET }), gap("etc/tree", GapCause::TooLarge));
    }

    #[test]
    fn only_the_last_suffix_marks_a_backup() {
        for name in ["a~", "passwd-", "a.conf.bak", "a.BAK-2026-01-01", "a.dpkg-old", "a.1.rpmsave"] {
            assert!(is_backup(Path::new(name)), "{name}");
        }
        for name in ["backup", ".old", "a.bakery", "db.backup.service", "www.old.example.org", "sites-enabled/a.bak"] {
            assert!(!is_backup(Path::new(name)), "{name}");
        }
    }
}
