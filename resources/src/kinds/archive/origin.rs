//! Tells the files that came from an archive from foreign ones, which someone added or edited afterwards.
//!
//! The manifest decides. A directory that mgmt 0.3.0 or earlier unpacked has none, and timestamps have to serve instead.

use std::io;
use std::ops::RangeInclusive;
use std::os::fd::BorrowedFd;
use std::path::Path;

use rustix::fs::FileType;

use super::manifest::{KnownChecksums, Manifest, is_manifest};
use super::marker::{ArchiveMarker, MARKER_FILE};
use super::walk::{EntryStatus, FileTime, TreeEntry};

/// How long `chown -R` or a rollback may still work on a tree after it has passed the marker.
const BULK_CHANGE_SECONDS_MAX: i64 = 60;

/// Where a file or symbolic link came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileOrigin {
    Archive,
    /// Its timestamps fit a member of the archive, but something has touched it since, such as `chown`.
    Unverified,
    Foreign,
}

/// What is known about the origins of the files in one directory tree.
#[derive(Debug)]
pub(super) enum FileOrigins {
    /// The directory did not come from an archive.
    AllForeign,
    Listed(Manifest),
    ByTimestamps(ExtractionTimes),
}

/// Whether this entry is the marker or a manifest.
pub(super) fn is_record(entry: TreeEntry<'_>) -> bool {
    entry.status.file_type() == FileType::RegularFile
        && (entry.path == Path::new(MARKER_FILE) || is_manifest(entry.path))
}

impl FileOrigins {
    pub(super) fn read(top: BorrowedFd<'_>) -> io::Result<Self> {
        let Some(marker) = ArchiveMarker::read(top)? else { return Ok(Self::AllForeign) };
        if let Some(manifest) = Manifest::read(top, &marker)? {
            return Ok(Self::Listed(manifest));
        }
        let top_status = EntryStatus::of(top, Path::new(""))?;
        Ok(Self::ByTimestamps(ExtractionTimes::new(top_status.created, &EntryStatus::of(top, Path::new(MARKER_FILE))?)))
    }

    /// The origin of an entry that [has contents](EntryStatus::has_contents).
    pub(super) fn of(&self, entry: TreeEntry<'_>, known: &mut KnownChecksums) -> io::Result<FileOrigin> {
        Ok(match self {
            Self::Listed(manifest) if manifest.lists(entry, known)? => FileOrigin::Archive,
            Self::Listed(_) | Self::AllForeign => FileOrigin::Foreign,
            Self::ByTimestamps(times) => times.origin(&FileTimes::from(&entry.status)),
        })
    }
}

/// When a directory without a manifest was unpacked. The top directory was created first, and the marker last.
#[derive(Debug)]
pub(super) struct ExtractionTimes {
    /// When the members were created. `None` if the file system has no creation times, or the tree is a copy.
    creation: Option<RangeInclusive<FileTime>>,
    ended: FileTime,
    /// When the attributes of the marker last changed.
    marker_changed: FileTime,
}

#[derive(Debug, Clone, Copy)]
struct FileTimes {
    is_symlink: bool,
    created: Option<FileTime>,
    modified: FileTime,
    changed: FileTime,
}

impl From<&EntryStatus> for FileTimes {
    fn from(status: &EntryStatus) -> Self {
        let is_symlink = status.file_type() == FileType::Symlink;
        Self { is_symlink, created: status.created, modified: status.modified, changed: status.changed }
    }
}

impl ExtractionTimes {
    fn new(top_created: Option<FileTime>, marker: &EntryStatus) -> Self {
        // A copy of the marker has the modification time of the original, which precedes the copy's creation.
        let marker_created = marker.created.filter(|created| *created <= marker.modified);
        let creation = top_created.zip(marker_created).map(|(first, last)| first..=last);
        Self { creation, ended: marker.modified, marker_changed: marker.changed }
    }

    fn origin(&self, file: &FileTimes) -> FileOrigin {
        // Members got whole seconds from the archive, which may lie in the future. A write gets the present time.
        let is_written = file.modified.1 != 0 || (self.ended < file.modified && file.modified <= file.changed);
        match self.creation.as_ref().zip(file.created) {
            Some((creation, created)) if !creation.contains(&created) => FileOrigin::Foreign,
            // A member without a time in the archive has the time of its extraction.
            Some((creation, _)) if is_written && !creation.contains(&file.modified) => FileOrigin::Foreign,
            Some(_) if file.changed <= self.ended => FileOrigin::Archive,
            Some(_) => FileOrigin::Unverified,
            None if file.changed.0 > self.marker_changed.0 + BULK_CHANGE_SECONDS_MAX => FileOrigin::Foreign,
            // A rollback gives symbolic links new timestamps.
            None if is_written && !file.is_symlink => FileOrigin::Foreign,
            None => FileOrigin::Unverified,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::FileOrigin::{Archive, Foreign, Unverified};
    use super::*;

    fn file(created: i64, modified: FileTime, changed: i64) -> FileTimes {
        FileTimes { is_symlink: false, created: Some((created, 5)), modified, changed: (changed, 5) }
    }

    #[test]
    fn creation_times_expose_files_that_were_moved_in_or_precede_a_chown() {
        let times = ExtractionTimes { creation: Some((100, 0)..=(110, 0)), ended: (110, 0), marker_changed: (900, 0) };
        for (case, file, origin) in [
            ("untouched", file(105, (7, 0), 105), Archive),
            ("without a time in the archive", file(105, (105, 5), 105), Archive),
            ("with a time in the future", file(105, (5000, 0), 105), Archive),
            ("after chown", file(105, (7, 0), 901), Unverified),
            ("edited before chown", file(105, (200, 5), 899), Foreign),
            ("overwritten by cp -p", file(105, (50, 5), 899), Foreign),
            ("in a directory that was moved in", file(50, (7, 0), 50), Foreign),
            ("extracted by hand before chown", file(200, (7, 0), 899), Foreign),
        ] {
            assert_eq!(times.origin(&file), origin, "{case}");
        }
    }

    #[test]
    fn no_file_of_a_copied_tree_is_certain_to_be_a_member() {
        let times = ExtractionTimes { creation: None, ended: (110, 0), marker_changed: (900, 0) };
        for (case, file, origin) in [
            ("a member", file(901, (7, 0), 901), Unverified),
            ("a link", FileTimes { is_symlink: true, ..file(901, (901, 5), 901) }, Unverified),
            ("added before the copy", file(899, (200, 0), 899), Foreign),
            ("moved in before the copy", file(899, (50, 5), 899), Foreign),
            ("extracted by hand later", file(2000, (7, 0), 2000), Foreign),
        ] {
            assert_eq!(times.origin(&file), origin, "{case}");
        }
    }
}
