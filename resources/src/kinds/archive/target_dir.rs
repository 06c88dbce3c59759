//! The directory that an archive is unpacked to: reads the marker file in it, and swaps a new version into place.
//!
//! At every moment either the old or the new directory is complete at the path. The files of an interrupted run are
//! found and removed. A directory with files that did not come from an archive is replaced only if the caller says so.

use std::fs;
use std::io;
use std::ops::ControlFlow;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, CWD, FlockOperation, Mode, OFlags, RenameFlags, chownat, flock, open, openat, renameat_with,
};
use rustix::io::Errno;

use mgmt_engine::resource::{Fault, StopSignal};
use mgmt_host::safety::change::Change;
use mgmt_host::system::checksum::{Checksum, ChecksumHasher};
use mgmt_host::system::files::if_present;
use mgmt_host::system::selinux;

use crate::kinds::file;

/// The file in an unpacked directory that records which archive it came from.
pub(crate) const MARKER_FILE: &str = ".mgmt-archive";

/// The first line of a marker file.
const MARKER_HEADER: &str = "mgmt archive 1";
/// The limit for a marker file; a usual one has a quarter of it.
const MARKER_BYTES_MAX: usize = 4096;

/// The contents of a marker file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ArchiveMarker {
    /// The checksum of the archive that was unpacked.
    pub(super) checksum: Checksum,
    /// Size, times and inode of that archive: a change is detected without reading it.
    pub(super) stamp: String,
    /// The options that it was unpacked with.
    pub(super) options: String,
    /// A digest of the file name of that archive. Earlier releases neither write nor read it.
    pub(super) name: Option<String>,
}

/// What is at the path now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TargetState {
    Missing,
    Empty,
    /// A directory that was unpacked from an archive, with a marker file.
    Unpacked(ArchiveMarker),
    /// A directory with other files.
    ForeignFiles,
    /// Something that is not a directory.
    NotADirectory,
}

impl ArchiveMarker {
    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        if lines.next() != Some(MARKER_HEADER) {
            return None;
        }
        let mut next = |key: &str| Some(lines.next()?.strip_prefix(key)?.strip_prefix(' ')?.to_owned());
        let checksum = Checksum::parse(&next("sha256")?).ok()?;
        Some(Self { checksum, stamp: next("stamp")?, options: next("manner")?, name: next("name") })
    }
}

impl std::fmt::Display for ArchiveMarker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { checksum, stamp, options, name } = self;
        write!(f, "{MARKER_HEADER}\nsha256 {checksum}\nstamp {stamp}\nmanner {options}\n")?;
        name.iter().try_for_each(|name| writeln!(f, "name {name}"))
    }
}

/// Finds out what is at the path.
pub(super) fn target_state(path: &Path) -> Result<TargetState, Fault> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => {}
        Ok(_) => return Ok(TargetState::NotADirectory),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(TargetState::Missing),
        Err(error) => return Err(Fault::path("inspect", path, error)),
    }
    let marker_path = path.join(MARKER_FILE);
    match fs::symlink_metadata(&marker_path) {
        Ok(metadata) if metadata.is_file() && metadata.len() <= MARKER_BYTES_MAX as u64 => {
            let text = fs::read_to_string(&marker_path).map_err(|error| Fault::path("read", &marker_path, error))?;
            Ok(ArchiveMarker::parse(&text).map_or(TargetState::ForeignFiles, TargetState::Unpacked))
        }
        Ok(_) => Ok(TargetState::ForeignFiles),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let mut names = fs::read_dir(path).map_err(|error| Fault::path("read", path, error))?;
            Ok(if names.next().is_none() { TargetState::Empty } else { TargetState::ForeignFiles })
        }
        Err(error) => Err(Fault::path("inspect", &marker_path, error)),
    }
}

/// The files that were added or changed after the marker file, or all if there is none.
pub(super) fn foreign_files(top: &Path) -> io::Result<Vec<String>> {
    let (marker, mut names) = (if_present(top.join(MARKER_FILE).symlink_metadata())?, Vec::new());
    let changed = |file: &fs::Metadata| (file.ctime(), file.ctime_nsec());
    let written = |file: &fs::Metadata| (file.mtime(), file.mtime_nsec());
    _ = file::visit_files(top, 0, &mut |path, file| {
        // `chown -R` changes the marker too, and an archive may have times of the future.
        let is_later = |marker| {
            changed(file) > changed(marker) || (written(file) > written(marker) && written(file) <= changed(file))
        };
        if marker.as_ref().is_none_or(is_later) {
            names.push(path.strip_prefix(top).unwrap_or(path).display().to_string());
        }
        ControlFlow::Continue(())
    })?;
    Ok(names)
}

/// The staging directory for a path. It is beside the path and always has the same name, so that a later run finds it.
pub(super) fn staging_path(path: &Path) -> PathBuf {
    let mut hasher = ChecksumHasher::default();
    hasher.update(path.as_os_str().as_encoded_bytes());
    let checksum = hasher.finish().to_string();
    path.with_file_name(format!("{}{}", file::UNPACK_PREFIX, &checksum[..16]))
}

/// A staging directory. It is removed on drop; its lock shows other processes that it is in use.
#[derive(Debug)]
pub(super) struct StagingDir {
    path: PathBuf,
    directory: OwnedFd,
}

impl StagingDir {
    /// Creates an empty staging directory. Removes what an interrupted run left there.
    pub(super) fn open(path: PathBuf, stop: &StopSignal) -> Result<Self, Fault> {
        remove_leftovers(&path, stop)?;
        let result = fs::DirBuilder::new().mode(0o700).create(&path);
        result.map_err(|error| Fault::path("create", &path, error))?;
        let directory = open_locked(&path)?;
        Ok(Self { path, directory })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn directory(&self) -> Result<OwnedFd, Fault> {
        self.directory.try_clone().map_err(|error| Fault::path("open", &self.path, error))
    }

    /// Writes the marker file into it.
    pub(super) fn write_marker(&self, marker: &ArchiveMarker) -> Result<(), Fault> {
        let fault = |error: io::Error| Fault::path("write", &self.path.join(MARKER_FILE), error);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = openat(&self.directory, MARKER_FILE, flags, Mode::from_raw_mode(0o644))
            .map_err(|error| fault(error.into()))?;
        io::Write::write_all(&mut fs::File::from(file), marker.to_string().as_bytes()).map_err(fault)
    }

    /// Swaps the staging directory with the one at `path`. The old one is then here, and is removed on drop.
    pub(super) fn swap_into_place(&self, path: &Path, replaces: bool) -> Result<(), Fault> {
        selinux::label_tree(&self.path, path)?;
        // This only renews its change time, for `foreign_files`.
        chownat(&self.directory, MARKER_FILE, None, None, AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|error| Fault::path("write", &self.path.join(MARKER_FILE), error))?;
        let flags = if replaces { RenameFlags::EXCHANGE } else { RenameFlags::NOREPLACE };
        renameat_with(CWD, &self.path, CWD, path, flags).map_err(|error| match error {
            Errno::INVAL | Errno::NOSYS if replaces => Fault::path(
                "replace",
                path,
                "this file system cannot swap two directories atomically; remove the old directory",
            ),
            Errno::BUSY | Errno::XDEV => Fault::path("replace", path, format!("is it a mount point? ({error})")),
            error => Fault::path("replace", path, error),
        })
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        // This is the old directory after a swap, or else the unfinished new one.
        if let Err(fault) = remove(&self.path, &StopSignal::never()) {
            tracing::warn!("{fault}; the next run removes it");
        }
    }
}

/// Removes what an interrupted run left in the staging directory.
pub(super) fn remove_leftovers(path: &Path, stop: &StopSignal) -> Result<(), Fault> {
    match open_locked(path) {
        Ok(_lock) => remove(path, stop),
        Err(_) if !path.exists() => Ok(()),
        Err(fault) => Err(fault),
    }
}

/// Opens and locks the directory.
fn open_locked(path: &Path) -> Result<OwnedFd, Fault> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = open(path, flags, Mode::empty()).map_err(|error| Fault::path("open", path, error))?;
    match flock(&directory, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => Err(Fault::path("unpack in", path, "another process is unpacking there")),
        // On a file system without locks, another process cannot be detected.
        _ => Ok(directory),
    }
}

fn remove(path: &Path, stop: &StopSignal) -> Result<(), Fault> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let parent = open(parent, flags, Mode::empty()).map_err(|error| Fault::path("open", parent, error))?;
    file::remove_tree(parent, name, path, &Change::unrecorded(), stop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_is_read_back_and_refused_if_incomplete() {
        let marker = ArchiveMarker {
            checksum: Checksum::read(&b"x"[..]).unwrap(),
            stamp: "1 2 3 4.5 6.7".into(),
            options: "strip=1 owner= group=app".into(),
            name: Some("ab".into()),
        };
        let text = marker.to_string();
        assert_eq!(ArchiveMarker::parse(&text), Some(marker));
        for end in 0..text.len() - 1 {
            assert_ne!(ArchiveMarker::parse(&text[..end]), ArchiveMarker::parse(&text), "{end}");
        }
    }
}
