//! Lists the members of a directory that a comparison looks at, without reading the directory if only some were touched.

use std::ffi::{OsStr, OsString};
use std::os::fd::OwnedFd;

use rustix::fs::{AtFlags, fstatfs, ioctl_getflags, statat};
use rustix::io::Errno;

use crate::kinds::file::remove::entry_names;

/// FAT, exFAT, the two drivers of NTFS, and HFS+, by the numbers of `statfs(2)`.
const CASELESS_FILE_SYSTEMS: [u32; 5] = [0x4d44, 0x2011_bab0, 0x5346_544e, 0x7366_746e, 0x482b];
/// `FS_CASEFOLD_FL`, which `chattr +F` sets.
const CASELESS_FLAG: u32 = 0x4000_0000;

/// Those of the touched names that the directory has, or else all of its names. Sorted.
pub(super) fn present_names(directory: &OwnedFd, touched: Option<&[&OsStr]>) -> Result<Vec<OsString>, Errno> {
    let Some(touched) = touched else { return entry_names(directory) };
    // The comparison of the member reports any other error.
    let exists = |name: &&OsStr| !matches!(statat(directory, *name, AtFlags::SYMLINK_NOFOLLOW), Err(Errno::NOENT));
    Ok(touched.iter().copied().filter(exists).map(OsStr::to_owned).collect())
}

/// Whether an event may spell a name otherwise than the directory does.
pub(super) fn ignores_case(directory: &OwnedFd) -> bool {
    // The field's width and sign differ between architectures; magic numbers have 32 bits.
    fstatfs(directory).is_ok_and(|status| CASELESS_FILE_SYSTEMS.contains(&(status.f_type as u32)))
        || ioctl_getflags(directory).is_ok_and(|flags| flags.bits() & CASELESS_FLAG != 0)
}
