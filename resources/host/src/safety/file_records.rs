//! Remembers what the files of the host do not tell themselves: the mode and owner of a file that has since been
//! deleted, whether mgmt wrote a file or created a directory, and whether a secret was already exposed.
//!
//! Only unusual paths have a record, so most sites have none. A record is a symbolic link in `files-1`, whose target is
//! the value: it is never partly written, and needs neither a sync nor a lock. A lost or damaged record errs on the safe
//! side, with one more backup or a failed repair, so errors are only logged.

use std::collections::HashMap;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{AtFlags, CWD, Stat, StatxFlags, statx};

use crate::system::checksum::short_digest;
use crate::system::files::{FileStamp, create_private_directories, ignore_missing, paths_in};

/// Its number is that of the format.
const FOLDER: &str = "files-1";

/// The owner, group and mode of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileAccess {
    pub user: u32,
    pub group: u32,
    /// With the bits of the file type.
    pub mode: u32,
}

impl From<&Stat> for FileAccess {
    fn from(stat: &Stat) -> Self {
        Self { user: stat.st_uid, group: stat.st_gid, mode: stat.st_mode }
    }
}

/// What a record says about its path.
#[derive(Debug, Clone, Copy)]
enum Fact<'a> {
    Access,
    Written,
    Created,
    /// With the resource whose secret it is.
    Exposed(&'a str),
}

impl Fact<'_> {
    fn name(self, path: &Path) -> String {
        let digest = short_digest(path.as_os_str().as_encoded_bytes());
        match self {
            Self::Access => format!("{digest}.access"),
            Self::Written => format!("{digest}.written"),
            Self::Created => format!("{digest}.created"),
            Self::Exposed(resource) => format!("{digest}-{}.exposed", short_digest(resource)),
        }
    }
}

/// The records of a host. The default keeps them in memory only.
#[derive(Debug, Default)]
pub struct FileRecords {
    directory: Option<PathBuf>,
    /// The values by name. They are read at the first use.
    known: OnceLock<Mutex<HashMap<String, String>>>,
}

impl FileRecords {
    pub fn in_directory(state_directory: &Path) -> Self {
        Self { directory: Some(state_directory.join(FOLDER)), known: OnceLock::new() }
    }

    /// The owner, group and mode that the path had when it was last seen, if they were unusual.
    pub fn last_access(&self, path: &Path) -> Option<FileAccess> {
        let value = self.get(Fact::Access, path)?;
        let [user, group, mode] = value.split(' ').collect::<Vec<_>>().try_into().ok()?;
        Some(FileAccess {
            user: user.parse().ok()?,
            group: group.parse().ok()?,
            mode: u32::from_str_radix(mode, 8).ok()?,
        })
    }

    pub fn set_last_access(&self, path: &Path, access: Option<FileAccess>) {
        self.set(Fact::Access, path, access.map(|FileAccess { user, group, mode }| format!("{user} {group} {mode:o}")));
    }

    /// Whether mgmt wrote this version of the file.
    pub fn is_written(&self, path: &Path, version: FileStamp) -> bool {
        self.get(Fact::Written, path) == Some(stamp_text(version))
    }

    /// Whether something has replaced the version that mgmt wrote, whose secret all users could not read.
    pub fn was_private_before(&self, path: &Path, resource: &str, present: FileStamp) -> bool {
        self.get(Fact::Written, path).is_some_and(|recorded| recorded != stamp_text(present))
            && self.get(Fact::Exposed(resource), path).is_none()
    }

    pub fn set_written(&self, path: &Path, version: Option<FileStamp>) {
        self.set(Fact::Written, path, version.map(stamp_text));
    }

    /// Whether mgmt created the directory that is at this path now.
    pub fn is_created(&self, path: &Path) -> bool {
        self.get(Fact::Created, path).is_some_and(|recorded| Some(recorded) == directory_identity(path))
    }

    pub fn set_created(&self, path: &Path) {
        self.set(Fact::Created, path, directory_identity(path));
    }

    /// Whether all users could read this resource's secret in an earlier version of the file than `present`.
    pub fn was_exposed_before(&self, path: &Path, resource: &str, present: FileStamp) -> bool {
        self.get(Fact::Exposed(resource), path).is_some_and(|recorded| recorded != stamp_text(present))
    }

    /// Records the version in which all users can read this resource's secret, or that they cannot.
    pub fn set_exposed(&self, path: &Path, resource: &str, version: Option<FileStamp>) {
        self.set(Fact::Exposed(resource), path, version.map(stamp_text));
    }

    /// For a path that mgmt has removed.
    pub fn forget(&self, path: &Path) {
        [Fact::Access, Fact::Written, Fact::Created].into_iter().for_each(|fact| self.set(fact, path, None));
    }

    fn known(&self) -> MutexGuard<'_, HashMap<String, String>> {
        self.known.get_or_init(|| Mutex::new(self.directory.as_deref().map(read_records).unwrap_or_default())).lock()
    }

    fn get(&self, fact: Fact<'_>, path: &Path) -> Option<String> {
        let known = self.known();
        if known.is_empty() { None } else { known.get(&fact.name(path)).cloned() }
    }

    fn set(&self, fact: Fact<'_>, path: &Path, value: Option<String>) {
        let mut known = self.known();
        if known.is_empty() && value.is_none() {
            return;
        }
        let name = fact.name(path);
        if known.get(&name) == value.as_ref() {
            return;
        }
        if let Some(directory) = &self.directory
            && let Err(error) = write_record(directory, &name, value.as_deref())
        {
            tracing::warn!("cannot update the record of {path:?} in {}: {error}", directory.display());
        }
        match value {
            Some(value) => known.insert(name, value),
            None => known.remove(&name),
        };
    }
}

fn stamp_text(FileStamp { size, modified: (seconds, nanos) }: FileStamp) -> String {
    format!("{size} {seconds} {nanos}")
}

/// A new directory often gets the inode of a deleted one, so the time of its creation counts too.
fn directory_identity(path: &Path) -> Option<String> {
    let stat = statx(CWD, path, AtFlags::empty(), StatxFlags::INO | StatxFlags::BTIME).ok()?;
    Some(format!("{} {} {}", stat.stx_ino, stat.stx_btime.tv_sec, stat.stx_btime.tv_nsec))
}

fn read_records(directory: &Path) -> HashMap<String, String> {
    // A plan without root cannot read the state directory.
    let links = paths_in(directory).inspect_err(|error| tracing::debug!("cannot read {directory:?}: {error}"));
    let read = |link: PathBuf| Some((link.file_name()?.to_str()?.into(), link.read_link().ok()?.to_str()?.into()));
    links.into_iter().flatten().filter_map(read).collect()
}

fn write_record(directory: &Path, name: &str, value: Option<&str>) -> io::Result<()> {
    let link = directory.join(name);
    let Some(value) = value else { return ignore_missing(std::fs::remove_file(link)) };
    match symlink(value, &link) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            create_private_directories(directory).and_then(|()| symlink(value, &link))
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            let new = link.with_added_extension("new");
            ignore_missing(std::fs::remove_file(&new))?;
            symlink(value, &new).and_then(|()| std::fs::rename(&new, &link))
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_process_reads_the_records() {
        let state = tempfile::tempdir().unwrap();
        let reopened = || FileRecords::in_directory(state.path());
        let path = Path::new("/etc/app.conf");
        let stamp = FileStamp { size: 7, modified: (1_800_000_000, 5) };
        let records = reopened();
        for mode in [0o100_600, 0o100_640] {
            let access = Some(FileAccess { user: 0, group: 33, mode });
            records.set_last_access(path, access);
            assert_eq!(reopened().last_access(path), access);
        }
        records.set_written(path, Some(stamp));
        assert!(reopened().is_written(path, stamp) && !reopened().is_written(path, FileStamp { size: 8, ..stamp }));
        let stored = paths_in(&state.path().join("files-1")).unwrap();
        let values = Vec::from_iter(stored.iter().map(|link| link.read_link().unwrap()));
        assert_eq!(values, ["0 33 100640", "7 1800000000 5"].map(PathBuf::from));
        records.forget(path);
        assert_eq!(paths_in(&state.path().join("files-1")).unwrap(), Vec::<PathBuf>::new());
    }

    #[test]
    fn a_directory_that_took_the_place_of_a_created_one_is_not_created() {
        let scratch = tempfile::tempdir().unwrap();
        let records = FileRecords::default();
        let [path, other] = ["a", "b"].map(|name| scratch.path().join(name));
        [&path, &other].into_iter().for_each(|directory| std::fs::create_dir(directory).unwrap());
        records.set_created(&path);
        assert!(records.is_created(&path) && !records.is_created(&other));
        std::fs::rename(&other, &path).unwrap();
        assert!(!records.is_created(&path));
    }
}
