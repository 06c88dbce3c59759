//! Reads the members of a tar of any dialect. Long names and extended headers are handled here, with limits: the
//! library trusts the lengths that they claim.

use std::cell::Cell;
use std::io::{self, Cursor, Read};
use std::rc::Rc;

use tar::{Archive, Entry, EntryType, Header};

use mgmt_engine::resource::Fault;

use crate::kinds::archive::format::read::{MemberVisitor, read_fault};
use crate::kinds::archive::member::{MemberType, PATH_BYTES_MAX, RawMember, member_fault};

/// The limit for the extended headers of one member: two paths, times, and attributes that are ignored.
const EXTENDED_BYTES_MAX: u64 = 1 << 20;
/// The size of a tar header.
const BLOCK_BYTES: usize = 512;
/// The position of the checksum in a tar header.
const CHECKSUM_RANGE: std::ops::Range<usize> = 148..156;
/// The position of the type in a tar header.
const TYPE_OFFSET: usize = 156;
/// Types of GNU tar that the library does not name: the label of a volume, and a directory with the list of its members.
const VOLUME_LABEL: u8 = b'V';
const LISTED_DIRECTORY: u8 = b'D';
/// The extended header of Solaris.
const SOLARIS_HEADER: u8 = b'X';

/// What special headers say about the member that follows them.
#[derive(Debug, Default)]
struct PendingHeaders {
    name: Option<Vec<u8>>,
    target: Option<Vec<u8>>,
    modified: Option<i64>,
    size: Option<u64>,
    sparse: bool,
}

pub(super) fn read_tar_members(mut stream: impl Read, visit: MemberVisitor<'_>) -> Result<(), Fault> {
    let mut head = Vec::new();
    stream.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut head).map_err(|error| read_fault(&error))?;
    // The label is the first block. It has no size, which the library would report as an error.
    if head.get(TYPE_OFFSET) == Some(&VOLUME_LABEL) {
        head.clear();
    }
    let stream = Cursor::new(head).chain(stream);
    let ended = Rc::new(Cell::new(false));
    let mut archive = Archive::new(EndDetector { stream, ended: Rc::clone(&ended) });
    let mut pending = PendingHeaders::default();
    for entry in archive.entries().map_err(|error| read_fault(&error))?.raw(true) {
        let mut entry = entry.map_err(|error| if ended.get() { truncated() } else { read_fault(&error) })?;
        if !pending.read_header(&mut entry)? {
            let raw = std::mem::take(&mut pending).into_raw_member(&entry)?;
            visit(&raw, &mut entry)?;
        }
    }
    if ended.get() {
        return Err(truncated());
    }
    // A compressed stream has a checksum at its end, which is verified only if all of it is read.
    let mut rest = archive.into_inner();
    io::copy(&mut rest, &mut io::sink()).map(drop).map_err(|error| read_fault(&error))
}

fn truncated() -> Fault {
    Fault::new("the archive is truncated: its end marker is missing")
}

/// Whether these are the first bytes of a tar without a magic number, as in very old archives: its checksum is right.
pub(super) fn is_old(head: &[u8]) -> bool {
    let Some(block) = head.get(..BLOCK_BYTES) else { return false };
    let spaces = 8 * u32::from(b' ');
    let sum = |bytes: &[u8]| bytes.iter().map(|byte| u32::from(*byte)).sum::<u32>();
    let sum = sum(&block[..CHECKSUM_RANGE.start]) + spaces + sum(&block[CHECKSUM_RANGE.end..]);
    let mut header = Header::new_old();
    header.as_mut_bytes().copy_from_slice(block);
    sum > spaces && header.cksum().is_ok_and(|stored| stored == sum)
}

/// Remembers whether the end of the stream was reached.
struct EndDetector<R> {
    stream: R,
    ended: Rc<Cell<bool>>,
}

impl<R: Read> Read for EndDetector<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.stream.read(buffer)?;
        self.ended.set(count == 0 && !buffer.is_empty());
        Ok(count)
    }
}

impl PendingHeaders {
    /// Reads a header that describes the next member; returns `false` if the entry is a member itself.
    fn read_header<R: Read>(&mut self, entry: &mut Entry<'_, R>) -> Result<bool, Fault> {
        let name_bytes_max = (PATH_BYTES_MAX + 1) as u64;
        match entry.header().entry_type() {
            EntryType::GNULongName => self.name = Some(strip_trailing_nul(read_header_text(entry, name_bytes_max)?)),
            EntryType::GNULongLink => self.target = Some(strip_trailing_nul(read_header_text(entry, name_bytes_max)?)),
            EntryType::XHeader => self.parse_pax_records(&read_header_text(entry, EXTENDED_BYTES_MAX)?)?,
            // A global header applies to all members that follow. Nothing in it is needed.
            EntryType::XGlobalHeader => drop(read_header_text(entry, EXTENDED_BYTES_MAX)?),
            entry_type if entry_type.as_byte() == SOLARIS_HEADER => {
                self.parse_pax_records(&read_header_text(entry, EXTENDED_BYTES_MAX)?)?
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Parses records of the form `LENGTH KEY=VALUE`.
    fn parse_pax_records(&mut self, mut records: &[u8]) -> Result<(), Fault> {
        let broken = || Fault::new("an extended header of the archive is broken");
        while !records.is_empty() {
            let space = records.iter().position(|byte| *byte == b' ').ok_or_else(broken)?;
            let length: Option<usize> = std::str::from_utf8(&records[..space]).ok().and_then(|text| text.parse().ok());
            let (record, rest) = length.and_then(|length| records.split_at_checked(length)).ok_or_else(broken)?;
            records = rest;
            let record = record.get(space + 1..).and_then(|record| record.strip_suffix(b"\n")).ok_or_else(broken)?;
            let equals = record.iter().position(|byte| *byte == b'=').ok_or_else(broken)?;
            let (key, value) = (&record[..equals], &record[equals + 1..]);
            let text = || std::str::from_utf8(value).ok();
            match key {
                b"path" => self.name = Some(value.to_vec()),
                b"linkpath" => self.target = Some(value.to_vec()),
                b"size" => self.size = Some(text().and_then(|text| text.parse().ok()).ok_or_else(broken)?),
                b"mtime" => self.modified = text().and_then(|text| text.split('.').next()?.parse().ok()),
                _ if key.starts_with(b"GNU.sparse.") => self.sparse = true,
                _ => {}
            }
        }
        Ok(())
    }

    fn into_raw_member<R: Read>(self, entry: &Entry<'_, R>) -> Result<RawMember, Fault> {
        let header = entry.header();
        let name = self.name.unwrap_or_else(|| header.path_bytes().into_owned());
        let fault = |why: &dyn std::fmt::Display| member_fault(&name, why);
        let size = header.entry_size().map_err(|error| fault(&error))?;
        // Programs that trust different headers would see different archives.
        if self.size.is_some_and(|other_size| other_size != size) {
            return Err(fault(&"its two headers disagree about its size, or it is 8 GiB or larger"));
        }
        let target = self.target.or_else(|| header.link_name_bytes().map(std::borrow::Cow::into_owned));
        let member_type = match header.entry_type() {
            _ if self.sparse => MemberType::Unsupported("a sparse file, which is not supported"),
            // Very old archives mark directories only by a slash at the end of the name.
            EntryType::Regular if name.ends_with(b"/") => MemberType::Directory,
            EntryType::Regular | EntryType::Continuous => MemberType::File,
            EntryType::Directory => MemberType::Directory,
            entry_type if entry_type.as_byte() == LISTED_DIRECTORY => MemberType::Directory,
            EntryType::Symlink => MemberType::Symlink,
            EntryType::Link => MemberType::Hardlink,
            EntryType::Char | EntryType::Block => MemberType::Unsupported("a device"),
            EntryType::Fifo => MemberType::Unsupported("a pipe"),
            EntryType::GNUSparse => MemberType::Unsupported("a sparse file, which is not supported"),
            _ => MemberType::Unsupported("of an unknown type"),
        };
        let mode = header.mode().map_err(|error| fault(&error))?;
        let modified = self.modified.or_else(|| i64::try_from(header.mtime().ok()?).ok());
        Ok(RawMember { name, member_type, target: target.unwrap_or_default(), mode, modified })
    }
}

/// Reads the whole text of a header, within a limit.
fn read_header_text<R: Read>(entry: &mut Entry<'_, R>, bytes_max: u64) -> Result<Vec<u8>, Fault> {
    if entry.size() > bytes_max {
        return Err(Fault::new(format!(
            "a header of the archive has {} bytes; the limit is {bytes_max}",
            entry.size()
        )));
    }
    let mut text = Vec::new();
    entry.read_to_end(&mut text).map_err(|error| read_fault(&error))?;
    Ok(text)
}

fn strip_trailing_nul(mut text: Vec<u8>) -> Vec<u8> {
    if text.last() == Some(&0) {
        text.pop();
    }
    text
}
