//! Finds out whether a directory contains entries that `ignore` or `depth` keep from being removed. Writes nothing.

use std::ffi::OsStr;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{AtFlags, FileType, statat};
use rustix::io::Errno;

use crate::kinds::file::attributes::file_type;
use crate::kinds::file::desired::options::FileOptions;
use crate::kinds::file::remove::{DEPTH_MAX, entry_names, open_subdirectory};

/// Whether the entry `name`, which is at this level below the managed directory, contains an ignored name or anything
/// beyond `depth`.
pub(super) fn contains_spared(
    options: &FileOptions,
    parent: &OwnedFd,
    name: &OsStr,
    level: usize,
) -> Result<bool, Errno> {
    if !options.ignore.has_globs() && options.depth.is_none() {
        return Ok(false);
    }
    match statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(stat) if file_type(&stat) == FileType::Directory => {}
        Ok(_) | Err(Errno::NOENT) => return Ok(false),
        Err(error) => return Err(error),
    }
    if level > DEPTH_MAX {
        return Err(Errno::NAMETOOLONG);
    }
    let directory = match open_subdirectory(parent, Path::new(name)) {
        // Another file system is never removed either.
        Err(Errno::XDEV) => return Ok(true),
        other => other?,
    };
    for member in entry_names(&directory)? {
        if !options.enters_level(level)
            || options.ignore.matches_name(&member)
            || contains_spared(options, &directory, &member, level + 1)?
        {
            return Ok(true);
        }
    }
    Ok(false)
}
