//! Creates a missing file. The file is written without a name, and linked into its directory when it is complete.
//!
//! That is as atomic as a rename. It changes the directory once instead of three times, and a crash leaves nothing behind.

use std::fs::File;
use std::os::fd::AsRawFd as _;

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, linkat, openat};

use mgmt_engine::resource::{Fault, StopSignal};
use mgmt_host::system::selinux;

use crate::kinds::file::entry_ref::EntryRef;
use crate::kinds::file::write::NewFileVersion;

/// Writes the file, and returns it with its length. `None` if it has to be done with a temporary name, because the file
/// system cannot do it this way. That way also reports what is wrong with the directory.
pub(in crate::kinds::file) fn write_file(
    entry: EntryRef<'_>,
    version: &NewFileVersion<'_>,
    stop: &StopSignal,
) -> Result<Option<(File, u64)>, Fault> {
    // Without this permission, only root could announce the file.
    if !Mode::from_raw_mode(version.mode).contains(Mode::WUSR) {
        return Ok(None);
    }
    let flags = OFlags::WRONLY | OFlags::TMPFILE | OFlags::CLOEXEC;
    let create = || openat(entry.dir, c".", flags, Mode::RUSR | Mode::WUSR).map(File::from);
    let Ok(file) = selinux::creating(entry.path, FileType::RegularFile, create)? else {
        return Ok(None);
    };
    let length = version.write(&file, entry, stop)?;
    Ok(Some((file, length)))
}

/// Gives the file its name. Returns false if that has to be done with a temporary name, as when an entry has appeared.
pub(in crate::kinds::file) fn link_file(file: &File, entry: EntryRef<'_>) -> bool {
    // Before Linux 6.10, only root may link a descriptor.
    let linked = linkat(file, c"", entry.dir, entry.name, AtFlags::EMPTY_PATH).or_else(|_| {
        linkat(CWD, format!("/proc/self/fd/{}", file.as_raw_fd()), entry.dir, entry.name, AtFlags::SYMLINK_FOLLOW)
    });
    linked.inspect(|()| announce(entry)).is_ok()
}

/// Opens the file for writing and closes it. Many programs that watch a directory wait for a closed or renamed file, and
/// would miss a link.
fn announce(entry: EntryRef<'_>) {
    let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    if let Err(error) = openat(entry.dir, entry.name, flags, Mode::empty()) {
        tracing::debug!("cannot open the new file {}: {error}", entry.path.display());
    }
}
