//! The ACLs and the SELinux label that an entry had before a repair in place. Each path has a file beside the list, with
//! one line in hexadecimal for each attribute.
//!
//! Capabilities need none: a file that has some is copied, and restoring the owner clears new ones.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::safety::undo::copy::extended_attributes;
use crate::system::checksum::short_digest;
use crate::system::files::security::SecurityAttribute;
use crate::system::files::{if_present, sync_directory};
use crate::system::hex::{hex, unhex};
use crate::system::paths::resolver::ResolvedEntry;

const ATTRIBUTES: [SecurityAttribute; 3] =
    [SecurityAttribute::Acl, SecurityAttribute::DefaultAcl, SecurityAttribute::Label];

fn record_of(directory: &Path, path: &Path) -> PathBuf {
    directory.join(format!("security-{}", short_digest(path.as_os_str().as_bytes())))
}

/// Only the first state of a path counts.
pub(super) fn record(directory: &Path, path: &Path) -> io::Result<()> {
    let record = record_of(directory, path);
    if record.try_exists()? {
        return Ok(());
    }
    let entry = ResolvedEntry::of(path)?;
    let present = extended_attributes(&entry.pinned_path())?;
    let lines =
        ATTRIBUTES.map(|it| present.get(it.name().as_bytes()).map(|value| hex(value)).unwrap_or_default() + "\n");
    let draft = record.with_extension("new");
    let mut file = File::create(&draft)?;
    file.write_all(lines.concat().as_bytes())?;
    file.sync_all()?;
    std::fs::rename(draft, record)?;
    sync_directory(directory)
}

/// Does nothing for a path without a record.
pub(super) fn restore(directory: &Path, path: &Path, entry: BorrowedFd<'_>) -> io::Result<()> {
    let record = record_of(directory, path);
    let text = if_present(std::fs::read_to_string(&record))?.unwrap_or_default();
    for (attribute, line) in ATTRIBUTES.into_iter().zip(text.lines()) {
        let earlier = unhex(line).ok_or_else(|| io::Error::other(format!("{} is damaged", record.display())))?;
        match attribute.read(entry) {
            Err(Errno::NOTSUP) if earlier.is_empty() => {}
            Ok(present) if present == earlier => {}
            _ => attribute.write(entry, &earlier)?,
        }
    }
    Ok(())
}
