//! The manifest of an unpacked directory: a file beside the marker that lists what came from the archive.
//!
//! After a header, each line has the checksum of a member's path, its size, and the checksum of its contents. Owners,
//! modes and times play no part, so the manifest stays valid after `chown -R`, a rollback or a restore from a backup.
//!
//! The file's name depends on the archive and the options. `mgmt undo` mixes the files of two versions, and each version
//! then still has its manifest.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::{FileType, Mode, OFlags, openat, readlinkat};
use rustix::io::Errno;

use mgmt_engine::resource::{StopSignal, Urgency};
use mgmt_host::system::checksum::{Checksum, ChecksumHasher, short_digest};

use super::marker::ArchiveMarker;
use super::member::MEMBERS_MAX;
use super::walk::{EntryStatus, TreeEntry, walk};
use crate::kinds::file::entry_names;

const NAME_PREFIX: &str = ".mgmt-archive-";
const HEADER: &str = "mgmt archive manifest 1";
/// Two checksums, a size, and their separators.
const LINE_BYTES_MAX: u64 = 151;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ListedMember {
    path: Checksum,
    size: u64,
    contents: Checksum,
}

impl ListedMember {
    fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = str::from_utf8(line).ok()?.split(' ');
        let path = Checksum::parse(fields.next()?).ok()?;
        let size = fields.next()?.parse().ok()?;
        Some(Self { path, size, contents: Checksum::parse(fields.next()?).ok()? })
    }
}

/// The checksums of the files that were read, so that one repair reads each unchanged file only once.
#[derive(Debug, Default)]
pub(super) struct KnownChecksums(HashMap<EntryStatus, Checksum>);

/// The members of all manifests in a directory, sorted.
#[derive(Debug)]
pub(super) struct Manifest(Vec<ListedMember>);

fn file_name(marker: &ArchiveMarker) -> String {
    format!("{NAME_PREFIX}{}", short_digest(format!("{} {}", marker.checksum, marker.options)))
}

/// Whether this path, relative to the top of the tree, is that of a manifest.
pub(super) fn is_manifest(path: &Path) -> bool {
    let digest = path.as_os_str().as_bytes().strip_prefix(NAME_PREFIX.as_bytes());
    digest.is_some_and(|digest| digest.len() == 32 && digest.iter().all(u8::is_ascii_hexdigit))
}

fn checksum_of(parts: &[&[u8]]) -> Checksum {
    let mut hasher = ChecksumHasher::default();
    for part in parts {
        hasher.update(part);
    }
    hasher.finish()
}

/// Opens a regular file. `None` if it is something else, is gone, or may not be read.
fn open_regular(directory: BorrowedFd<'_>, name: &Path) -> io::Result<Option<File>> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = match openat(directory, name, flags, Mode::empty()) {
        Err(Errno::NOENT | Errno::LOOP | Errno::ACCESS | Errno::NXIO) => return Ok(None),
        result => File::from(result?),
    };
    Ok(file.metadata()?.is_file().then_some(file))
}

/// The checksum of a file's contents or of a link's target. `None` if they cannot be read.
fn contents_checksum(entry: TreeEntry<'_>) -> io::Result<Option<Checksum>> {
    if entry.status.file_type() == FileType::Symlink {
        return match readlinkat(entry.parent, entry.name, Vec::new()) {
            Err(Errno::NOENT | Errno::INVAL) => Ok(None),
            target => Ok(Some(checksum_of(&[b"symlink\0", target?.as_bytes()]))),
        };
    }
    // One more byte shows that the file has grown, and a file that keeps growing is not read for ever.
    open_regular(entry.parent, entry.name)?.map(|file| Checksum::read(file.take(entry.status.size + 1))).transpose()
}

impl Manifest {
    /// Lists the files of a new tree, which has no marker yet.
    pub(super) fn write(top: BorrowedFd<'_>, marker: &ArchiveMarker, mode: Mode, stop: &StopSignal) -> io::Result<()> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file = BufWriter::new(File::from(openat(top, file_name(marker), flags, mode)?));
        writeln!(file, "{HEADER}")?;
        walk(top, &mut |entry| {
            if stop.urgency() != Urgency::None {
                return Err(io::Error::other("stopped"));
            }
            if entry.status.has_contents()
                && !is_manifest(entry.path)
                && let Some(contents) = contents_checksum(entry)?
            {
                let path = checksum_of(&[entry.path.as_os_str().as_bytes()]);
                writeln!(file, "{path} {} {contents}", entry.status.size)?;
            }
            Ok(())
        })?;
        file.flush()
    }

    /// `None` if the version in the marker has no manifest, because mgmt 0.3.0 or earlier unpacked it.
    pub(super) fn read(top: BorrowedFd<'_>, marker: &ArchiveMarker) -> io::Result<Option<Self>> {
        let (own_name, mut has_own, mut members) = (file_name(marker), false, Vec::new());
        // The owner of the directory can write manifests, so their total size is limited.
        let mut bytes_left = MEMBERS_MAX * LINE_BYTES_MAX;
        for name in entry_names(top)?.iter().map(Path::new).filter(|name| is_manifest(name)) {
            let Some(file) = open_regular(top, name)? else { continue };
            let mut reader = BufReader::new(file).take(bytes_left);
            if next_line(&mut reader)?.is_some_and(|line| line == HEADER.as_bytes()) {
                has_own |= name == Path::new(&own_name);
                // The files in a damaged rest count as foreign, which loses nothing.
                while let Some(member) = next_line(&mut reader)?.and_then(|line| ListedMember::parse(&line)) {
                    members.push(member);
                }
            }
            bytes_left = reader.limit();
        }
        members.sort_unstable();
        Ok(has_own.then_some(Self(members)))
    }

    /// Whether an archive had this file with these contents.
    pub(super) fn lists(&self, entry: TreeEntry<'_>, known: &mut KnownChecksums) -> io::Result<bool> {
        let wanted = (checksum_of(&[entry.path.as_os_str().as_bytes()]), entry.status.size);
        let start = self.0.partition_point(|member| (member.path, member.size) < wanted);
        let end = self.0.partition_point(|member| (member.path, member.size) <= wanted);
        if start == end {
            return Ok(false);
        }
        let contents = match known.0.get(&entry.status) {
            Some(contents) => Some(*contents),
            None => contents_checksum(entry)?,
        };
        known.0.extend(contents.map(|contents| (entry.status, contents)));
        Ok(self.0[start..end].iter().any(|member| Some(member.contents) == contents))
    }
}

/// The next line without its end. `None` if it is incomplete or too long.
fn next_line(reader: &mut impl io::BufRead) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    reader.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    Ok((line.pop() == Some(b'\n')).then_some(line))
}
