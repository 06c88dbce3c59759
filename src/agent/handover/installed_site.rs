//! The record of a site that `apply --agent` installed. Only a directory that matches its record may be deleted.
//!
//! The record is outside the site, and describes each entry's contents, so it also fits a site from a backup. A
//! missing, damaged or outdated record matches nothing, and the directory is kept. All functions block.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use mgmt_host::system::files::paths_in;
use mgmt_host::system::files::state::{Damage, StateFile};
use serde::{Deserialize, Serialize};

use crate::content_hash::ContentHash;

const OVERLAYFS_MAGIC: rustix::fs::FsWord = 0x794c_7630;

/// Tells which of two exchanged directories is which, during one apply. A rename changes neither field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DirectoryId {
    inode: u64,
    /// Inode numbers are reused. `None` if the file system has no creation times.
    created: Option<SystemTime>,
}

impl DirectoryId {
    pub(crate) fn of(directory: &Path) -> io::Result<Self> {
        let metadata = directory.symlink_metadata()?;
        Ok(Self { inode: metadata.ino(), created: metadata.created().ok() })
    }

    pub(crate) fn is_at(self, path: &Path) -> bool {
        // overlayfs may number a directory differently after each mount.
        let is_on_overlay = || rustix::fs::statfs(path).is_ok_and(|disk| disk.f_type == OVERLAYFS_MAGIC);
        Self::of(path).is_ok_and(|found| {
            found == self || (found.created.is_some() && found.created == self.created && is_on_overlay())
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum EntryContents {
    Directory,
    File(ContentHash),
    Symlink(ContentHash),
    /// A device, pipe or socket.
    Special,
}

impl EntryContents {
    fn of(path: &Path) -> io::Result<Self> {
        let file_type = path.symlink_metadata()?.file_type();
        Ok(if file_type.is_dir() {
            Self::Directory
        } else if file_type.is_file() {
            Self::File(ContentHash::of_reader(File::open(path)?)?)
        } else if file_type.is_symlink() {
            Self::Symlink(path_hash(&path.read_link()?))
        } else {
            Self::Special
        })
    }
}

fn path_hash(path: &Path) -> ContentHash {
    ContentHash::of(path.as_os_str().as_encoded_bytes())
}

/// Whether a path exists, and was created or changed after a moment, in milliseconds since 1970.
pub(crate) fn has_changed_since(path: &Path, moment_ms: u64) -> bool {
    let changed_ms = |entry: std::fs::Metadata| (entry.ctime() * 1000 + entry.ctime_nsec() / 1_000_000).unsigned_abs();
    path.symlink_metadata().is_ok_and(|entry| changed_ms(entry) > moment_ms)
}

/// The chosen entries below `top`, by relative path. Follows no symlink.
fn entries_below(top: &Path, is_chosen: impl Fn(&Path) -> bool) -> io::Result<Vec<(PathBuf, EntryContents)>> {
    let mut entries = Vec::new();
    let mut unread = paths_in(top)?;
    while let Some(path) = unread.pop() {
        if path.symlink_metadata()?.is_dir() {
            unread.extend(paths_in(&path)?);
        }
        if is_chosen(&path) {
            let relative = path.strip_prefix(top).expect("the walk stays below the top");
            entries.push((relative.to_owned(), EntryContents::of(&path)?));
        }
    }
    Ok(entries)
}

/// `None` if the site cannot be read.
pub(crate) fn site_hash(site: &Path) -> Option<ContentHash> {
    InstalledSite::of(site).ok().map(|record| record.hash())
}

/// Whether two files or trees have the same contents. False if one of them cannot be read.
pub fn have_same_contents(one: &Path, other: &Path) -> bool {
    let read = |top: &Path| -> io::Result<_> {
        let contents = EntryContents::of(top)?;
        let members = if contents == EntryContents::Directory { entries_below(top, |_| true)? } else { Vec::new() };
        Ok((contents, BTreeMap::from_iter(members)))
    };
    read(one).ok().zip(read(other).ok()).is_some_and(|(one, other)| one == other)
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InstalledSite {
    directory: DirectoryId,
    /// By the hash of the relative path, which need not be UTF-8.
    entries: BTreeMap<ContentHash, EntryContents>,
}

impl InstalledSite {
    /// Lists the latest copy and its predecessor, so that the file is correct whether or not the switch happened.
    pub(crate) fn file(state_directory: &Path) -> StateFile<Vec<Self>> {
        let consequence = "The next `mgmt apply --agent` keeps the previous site";
        StateFile::new(state_directory.join("installed-site"), 1, Damage::Discard(consequence))
    }

    pub(crate) fn of(copy: &Path) -> io::Result<Self> {
        let entries = entries_below(copy, |_| true)?.into_iter().map(|(path, contents)| (path_hash(&path), contents));
        Ok(Self { directory: DirectoryId::of(copy)?, entries: entries.collect() })
    }

    pub(crate) fn load(state_directory: &Path) -> Vec<Self> {
        Self::file(state_directory).load_or_warn().unwrap_or_default()
    }

    pub(crate) const fn directory(&self) -> DirectoryId {
        self.directory
    }

    /// Equal for two copies of the same files.
    pub(crate) fn hash(&self) -> ContentHash {
        ContentHash::of(serde_json::to_vec(&self.entries).expect("the keys are strings"))
    }

    /// Whether nothing in `found` was added or edited, except for the `managed` paths.
    pub(crate) fn covers(&self, found: &Self, managed: &[PathBuf]) -> bool {
        let managed: BTreeSet<_> = managed.iter().map(|path| path_hash(path)).collect();
        found.entries.iter().all(|(path, contents)| self.entries.get(path) == Some(contents) || managed.contains(path))
    }

    /// The relative paths that were added or edited, except for the `managed` ones. Entries that have not changed since
    /// `trusted_until_ms` are not read.
    pub(crate) fn edits(
        &self,
        directory: &Path,
        managed: &[PathBuf],
        trusted_until_ms: u64,
    ) -> io::Result<Vec<PathBuf>> {
        let is_known = |(path, contents): &(PathBuf, EntryContents)| {
            self.entries.get(&path_hash(path)) == Some(contents) || managed.contains(path)
        };
        let is_copy = !self.directory.is_at(directory);
        let entries = entries_below(directory, |path| is_copy || has_changed_since(path, trusted_until_ms))?;
        let mut edits: Vec<_> = entries.into_iter().filter(|entry| !is_known(entry)).map(|(path, _)| path).collect();
        edits.sort();
        Ok(edits)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn only_a_directory_without_foreign_contents_matches() {
        for (change, is_match) in [
            ("chmod 755 site; touch site/graph.yaml", true),
            ("mv site other; mv other site", true),
            ("rm site/files/a", true),
            ("echo x >site/files/generated", true),
            ("echo x >site/files/later", false),
            ("mkdir site/.git", false),
            ("mkfifo site/pipe", false),
            ("echo b >site/files/a; touch -r site/graph.yaml site/files/a", false),
            ("mv site/files/a site/files/b", false),
            ("ln -sf graph.yaml site/link", false),
            ("cp -a site copy; rm -r site; mv copy site", true),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let shell = |line| {
                assert!(Command::new("sh").args(["-ec", line]).current_dir(&directory).status().unwrap().success());
            };
            shell("mkdir -p site/files; echo a | tee site/files/a >site/graph.yaml; ln -s files/a site/link");
            let site = directory.path().join("site");
            let record = InstalledSite::of(&site).unwrap();
            shell(change);
            assert_eq!(
                record.covers(&InstalledSite::of(&site).unwrap(), &["files/generated".into()]),
                is_match,
                "{change}"
            );
        }
    }
}
