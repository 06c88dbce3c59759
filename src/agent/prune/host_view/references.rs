//! Searches the configuration files, links and crontabs of the host for paths. Never keeps any of their text.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use mgmt_host::Machine;
use mgmt_host::system::files::{paths_in, read_regular};
use mgmt_host::system::paths::{RealPaths, is_shared_directory, normalize_path, paths_in_text, remote_mounts};
use mgmt_resources::remnants::is_comment;

use crate::prune::decide::Reference;

const ROOTS: [&str; 2] = ["/etc", "/var/spool/cron"];
/// Policies list the paths that a program may use, whether it does or not.
const POLICIES: [&str; 2] = ["/etc/apparmor.d", "/etc/selinux"];
/// Everything here but the agent's settings is a site, or an old copy of one.
const OWN_DIRECTORY: &str = "/etc/mgmt";
const VERSION_CONTROL: [&str; 5] = [".git", ".hg", ".svn", ".bzr", "_darcs"];
const BACKUP_ENDINGS: [&str; 9] = ["backup", "bak", "old", "orig", "rpmnew", "rpmorig", "rpmsave", "save", "swp"];

const ENTRIES_MAX: usize = 50_000;
const BYTES_MAX: u64 = 64 << 20;
/// A larger file is data, not configuration.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The paths that a line of a file names, also one right after a flag, as in `EnvironmentFile=-/a` or `-f/a`.
pub(super) fn paths_in_line<'t>(line: &'t str, directory: Option<&'t Path>) -> impl Iterator<Item = PathBuf> + 't {
    let words = line.split(|sign: char| sign.is_whitespace() || "='\":".contains(sign));
    let flagged = words.filter(|word| word.starts_with(['-', '+', '!', '@']) || word.starts_with("#!"));
    let flagged = flagged.filter_map(|word| word.get(word.find('/')?..));
    paths_in_text(line, directory).chain(flagged.flat_map(|path| paths_in_text(path, None)))
}

fn is_backup(name: &str) -> bool {
    let is_ending = |part: &str| {
        BACKUP_ENDINGS.contains(&part.trim_end_matches(|sign: char| sign.is_ascii_digit() || "-_".contains(sign)))
            || part.starts_with("dpkg-")
            || part.starts_with("ucf-")
    };
    name.ends_with(['~', '-', '#']) || name.ends_with(",v") || name.to_lowercase().split('.').skip(1).any(is_ending)
}

/// Whether a link only switches its target on. Tools make and remove such links for as long as the target exists.
fn is_enablement_link(link: &Path, target: &Path) -> bool {
    let directory = link.parent().unwrap_or(link);
    let is_unit_directory = |path: &Path| path.ends_with("systemd/system") || path.ends_with("systemd/user");
    directory.extension().is_some_and(|ending| ["wants", "requires", "upholds"].iter().any(|it| ending == *it))
        || (is_unit_directory(directory) && target.parent().is_some_and(is_unit_directory))
        || target.parent().is_some_and(|scripts| scripts.ends_with("init.d"))
        || (directory.ends_with("ssl/certs") && target.starts_with("/usr/local/share/ca-certificates"))
}

/// The paths that are searched for. Their directories have no links.
pub(super) struct Targets<'p> {
    paths: &'p BTreeSet<&'p Path>,
    /// Their last parts. Only a word with one of these is looked up on disk.
    names: foldhash::HashSet<&'p OsStr>,
    /// Those that are more than one word.
    with_separators: Vec<&'p Path>,
    real: RealPaths,
}

/// Each path that was found, and whether it was named itself, and not only something below it.
type Found = BTreeMap<PathBuf, bool>;

impl<'p> Targets<'p> {
    pub(super) fn new(paths: &'p BTreeSet<&'p Path>) -> Self {
        let is_one_word = |path: &Path| paths_in_text(&path.to_string_lossy(), None).eq([path.to_owned()]);
        Self {
            paths,
            names: paths.iter().filter_map(|path| path.file_name()).collect(),
            with_separators: paths.iter().copied().filter(|path| !is_one_word(path)).collect(),
            real: RealPaths::default(),
        }
    }

    fn add(&mut self, word: &Path, found: &mut Found) {
        for above in word.ancestors().filter(|it| it.file_name().is_some_and(|name| self.names.contains(name))) {
            let real = self.real.of_entry(above);
            if self.paths.contains(&*real) {
                *found.entry(real).or_default() |= above == word;
            }
        }
    }

    pub(super) fn in_text(&mut self, text: &[u8]) -> Found {
        let mut found = Found::new();
        let text = if text.contains(&0) { "".into() } else { String::from_utf8_lossy(text) };
        let lines = text.trim_start_matches('\u{feff}').lines();
        for line in lines.filter(|line| line.contains('/') && !is_comment(line.as_bytes())) {
            let line = line.trim().split(" #").next().unwrap_or_default().split("\t#").next().unwrap_or_default();
            // What follows a variable is not an absolute path.
            let words = line.replace("}/", "$/").replace(['[', ']', '{', '}', '\\'], " ");
            paths_in_line(&words, None).for_each(|word| self.add(&word, &mut found));
            let spelled_out = self.with_separators.iter().filter(|path| line.contains(&*path.to_string_lossy()));
            found.extend(spelled_out.map(|path| (path.to_path_buf(), true)));
        }
        found
    }

    fn in_link(&mut self, link: &Path) -> Found {
        let mut found = Found::new();
        let Ok(target) = link.read_link() else { return found };
        let target = normalize_path(&link.with_file_name("").join(target));
        // A link to another link in /etc is reported by that one.
        let last = self.real.of_target(link);
        if !is_enablement_link(link, &target) && !is_enablement_link(link, &last) {
            [target, last].iter().for_each(|path| self.add(path, &mut found));
        }
        found
    }
}

/// For fuzzing: whether the text of a configuration file refers to this path.
pub fn refers_to(text: &[u8], path: &Path) -> bool {
    !Targets::new(&BTreeSet::from([path])).in_text(text).is_empty()
}

/// `None` if the host has more files than the search may read. What this user cannot read is skipped.
pub(super) fn search(machine: &Machine, paths: &BTreeSet<&Path>, sites: &[&Path]) -> Option<Vec<Reference>> {
    let sites = sites.iter().filter(|site| !is_shared_directory(site.as_os_str().as_encoded_bytes()));
    let skipped = Vec::from_iter(sites.map(PathBuf::from).chain(POLICIES.map(|path| machine.path(path))));
    let own_directory = machine.path(OWN_DIRECTORY);
    let is_skipped = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        is_backup(&name)
            || VERSION_CONTROL.contains(&&*name)
            || skipped.contains(path)
            || (path.parent() == Some(&own_directory) && !name.starts_with("agent."))
            || remote_mounts::is_remote(path)
    };
    let (mut targets, mut references) = (Targets::new(paths), Vec::new());
    let mut unvisited = Vec::from(ROOTS.map(|root| machine.path(root)));
    let (mut entries, mut bytes) = (0, 0);
    while let Some(directory) = unvisited.pop() {
        for path in paths_in(&directory).unwrap_or_default().into_iter().filter(|path| !is_skipped(path)) {
            let Ok(entry) = path.symlink_metadata() else { continue };
            let mut found = Found::new();
            if entry.is_dir() {
                unvisited.push(path.clone());
            } else if entry.is_symlink() {
                found = targets.in_link(&path);
            } else if entry.is_file()
                && let Ok(Some(text)) = read_regular(&path, FILE_BYTES_MAX)
            {
                bytes += entry.len();
                found = targets.in_text(&text);
            }
            entries += 1;
            if entries > ENTRIES_MAX || bytes > BYTES_MAX {
                return None;
            }
            let reference = |(target, is_exact)| Reference { file: path.clone(), target, is_exact };
            references.extend(found.into_iter().map(reference));
        }
    }
    Some(references)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_absolute_paths_outside_of_comments_count() {
        let paths = BTreeSet::from([Path::new("/nowhere/a b"), Path::new("/nowhere/run")]);
        let count = |text: &str| Targets::new(&paths).in_text(text.as_bytes()).len();
        for text in [
            "0 3 * * * root /nowhere/run>/dev/null",
            "\u{feff}include \"/nowhere/run\";\r\n",
            "ExecStartPre=-/nowhere/run",
            "X=${X:-/nowhere/run}",
            "scripts: [/nowhere//run]",
            "#include /nowhere/run",
            "#!/nowhere/run",
            "root /nowhere/run/below;",
            "path = '/nowhere/a b'",
        ] {
            assert_eq!(count(text), 1, "{text}");
        }
        for text in [
            "/nowhere/run.sh /nowhere/run2 /nowhere /old/nowhere/run nowhere/run ${ROOT}/nowhere/run",
            "  # /nowhere/run",
            "; /nowhere/run",
            "true # /nowhere/run",
            "\0/nowhere/run",
        ] {
            assert_eq!(count(text), 0, "{text}");
        }
    }

    #[test]
    fn backups_are_known_by_their_names() {
        for name in ["a~", "passwd-", "a.conf.bak", "a.bak.2026", "a.BAK-2026-01-01", "a.dpkg-old", "a.1.rpmsave"] {
            assert!(is_backup(name), "{name}");
        }
        for name in ["backup", "backup.conf", "old.conf", "a.bakery"] {
            assert!(!is_backup(name), "{name}");
        }
    }
}
