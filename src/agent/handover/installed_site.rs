//! The record of a site that `apply --agent` installed. Only a directory that matches its record may be deleted.
//!
//! The record is outside the site, and describes the directory and each entry's contents. A missing, damaged or
//! outdated record therefore matches nothing, and the directory is kept. All functions block.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use mgmt_host::system::files::paths_in;
use mgmt_host::system::files::state::{Damage, StateFile};
use serde::{Deserialize, Serialize};

use crate::content_hash::ContentHash;

/// Tells a directory from a copy of it. A rename changes neither field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct DirectoryId {
    inode: u64,
    /// Inode numbers are reused. `None` if the file system has no creation times.
    created: Option<SystemTime>,
}

impl DirectoryId {
    fn of(directory: &Path) -> io::Result<Self> {
        let metadata = directory.symlink_metadata()?;
        Ok(Self { inode: metadata.ino(), created: metadata.created().ok() })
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

/// Everything below `top`, by relative path. Follows no symlink.
fn entries_below(top: &Path) -> io::Result<Vec<(PathBuf, EntryContents)>> {
    let mut entries = Vec::new();
    let mut unread = paths_in(top)?;
    while let Some(path) = unread.pop() {
        let contents = EntryContents::of(&path)?;
        if contents == EntryContents::Directory {
            unread.extend(paths_in(&path)?);
        }
        entries.push((path.strip_prefix(top).expect("the walk stays below the top").to_owned(), contents));
    }
    Ok(entries)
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
        let entries = entries_below(copy)?.into_iter().map(|(path, contents)| (path_hash(&path), contents)).collect();
        Ok(Self { directory: DirectoryId::of(copy)?, entries })
    }

    /// Whether this is the recorded directory, whatever it contains now.
    pub(crate) fn is_at(&self, directory: &Path) -> bool {
        DirectoryId::of(directory).is_ok_and(|id| id == self.directory)
    }

    /// Whether this is the recorded directory, and nothing in it was added or edited except for the `managed` paths.
    pub(crate) fn matches(&self, directory: &Path, managed: &[PathBuf]) -> io::Result<bool> {
        let is_known = |(path, contents): &(PathBuf, EntryContents)| {
            self.entries.get(&path_hash(path)) == Some(contents) || managed.contains(path)
        };
        Ok(self.is_at(directory) && entries_below(directory)?.iter().all(is_known))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn only_the_recorded_directory_without_foreign_contents_matches() {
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
            ("cp -a site copy; rm -r site; mv copy site", false),
            ("mv site other; ln -s other site", false),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let shell = |line| {
                assert!(Command::new("sh").args(["-ec", line]).current_dir(&directory).status().unwrap().success());
            };
            shell("mkdir -p site/files; echo a | tee site/files/a >site/graph.yaml; ln -s files/a site/link");
            let site = directory.path().join("site");
            let record = InstalledSite::of(&site).unwrap();
            shell(change);
            assert_eq!(record.matches(&site, &["files/generated".into()]).unwrap(), is_match, "{change}");
        }
    }
}
