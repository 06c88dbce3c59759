//! The marker: the file that shows that a directory was unpacked, and from which archive.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::BorrowedFd;
use std::path::Path;

use rustix::fs::{FileType, Mode, OFlags, openat};

use mgmt_host::system::checksum::Checksum;
use mgmt_host::system::files::if_present;

use super::walk::EntryStatus;

/// The file in an unpacked directory that records which archive it came from.
pub(super) const MARKER_FILE: &str = ".mgmt-archive";

/// The first line of a marker file.
const MARKER_HEADER: &str = "mgmt archive 1";
/// The limit for a marker file; a usual one has a quarter of it.
const MARKER_BYTES_MAX: u64 = 4096;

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

impl ArchiveMarker {
    /// The marker of a directory. `None` if it has no valid one.
    pub(super) fn read(top: BorrowedFd<'_>) -> io::Result<Option<Self>> {
        let status = if_present(EntryStatus::of(top, Path::new(MARKER_FILE)).map_err(Into::into))?;
        if !status.is_some_and(|file| file.file_type() == FileType::RegularFile && file.size <= MARKER_BYTES_MAX) {
            return Ok(None);
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let mut text = String::new();
        File::from(openat(top, MARKER_FILE, flags, Mode::empty())?).take(MARKER_BYTES_MAX).read_to_string(&mut text)?;
        Ok(Self::parse(&text))
    }

    /// Writes the marker into a new tree.
    pub(super) fn write(&self, top: BorrowedFd<'_>) -> io::Result<()> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        File::from(openat(top, MARKER_FILE, flags, Mode::from_raw_mode(0o644))?).write_all(self.to_string().as_bytes())
    }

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
