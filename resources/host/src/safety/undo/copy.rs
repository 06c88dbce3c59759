//! Copies an entry of any type, without members, with its owner, mode, times and extended attributes. The ACL
//! and the SELinux label are such attributes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, SeekFrom, Uid, XattrFlags};
use rustix::io::Errno;

use crate::system::files::security::SecurityAttribute;
use crate::system::paths::resolver::is_trusted;

/// The kernel's limit for the list of attributes, and for each value.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// A name in an open directory.
type NamedEntry<'a> = (BorrowedFd<'a>, &'a Path);

/// Creates `to`, and returns it open if it is a file or directory. Follows no link at either name.
pub(in crate::safety) fn copy_entry(from: NamedEntry<'_>, to: NamedEntry<'_>) -> io::Result<Option<File>> {
    let stat = fs::statat(from.0, from.1, AtFlags::SYMLINK_NOFOLLOW)?;
    if FileType::from_raw_mode(stat.st_mode) == FileType::Symlink {
        fs::symlinkat(fs::readlinkat(from.0, from.1, Vec::new())?, to.0, to.1)?;
        let (user, group) = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
        fs::chownat(to.0, to.1, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
        return Ok(None);
    } else if is_node(stat.st_mode) {
        return copy_node(from, to, &stat).map(|()| None);
    }
    copy_open_entry(&open(from, OFlags::RDONLY)?, to).map(Some)
}

fn open((directory, name): NamedEntry<'_>, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(fs::openat(directory, name, flags, Mode::RUSR | Mode::WUSR)?.into())
}

/// Like [`copy_entry`], for a file or directory that is open for reading.
pub(super) fn copy_open_entry(original: &File, to: NamedEntry<'_>) -> io::Result<File> {
    let metadata = original.metadata()?;
    if metadata.is_dir() {
        fs::mkdirat(to.0, to.1, Mode::RWXU)?;
        let copy = open(to, OFlags::DIRECTORY)?;
        return copy_attributes(original, &metadata, &copy).map(|()| copy);
    }
    let mut copy = open(to, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
    let contents = match metadata.blocks() * 512 < metadata.len() {
        true => copy_with_holes(original, &mut copy, metadata.len()),
        false => io::copy(&mut &*original, &mut copy).map(drop),
    };
    let result = contents.and_then(|()| copy_attributes(original, &metadata, &copy));
    if result.is_err() {
        fs::unlinkat(to.0, to.1, AtFlags::empty())?;
    }
    result.map(|()| copy)
}

/// Copies a saved symbolic link to `name` in `directory`.
///
/// A new link belongs to this process until it gets its owner. A user who can write to the directory could rename it in
/// that moment, and keep a trusted link with a target of that user's choice. There, it is made in a private directory.
pub(super) fn copy_link_back(stored: &Path, directory: BorrowedFd<'_>, name: &Path) -> io::Result<()> {
    let is_private = |stat: fs::Stat| is_trusted(stat.st_uid) && stat.st_mode & 0o022 == 0;
    if is_private(fs::fstat(directory)?) {
        return copy_entry((fs::CWD, stored), (directory, name)).map(drop);
    }
    let staging = name.with_extension("link");
    fs::mkdirat(directory, &staging, Mode::RWXU)?;
    let copy = || {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let private = fs::openat(directory, &staging, flags, Mode::empty())?;
        if !is_private(fs::fstat(&private)?) {
            return Err(io::Error::other("another program has replaced a temporary directory"));
        }
        copy_entry((fs::CWD, stored), (private.as_fd(), name))?;
        Ok(fs::renameat(&private, name, directory, name)?)
    };
    let result = copy();
    let removal = fs::unlinkat(directory, &staging, AtFlags::REMOVEDIR);
    result.and(removal.map_err(io::Error::from))
}

/// Whether this is the mode of a pipe, a socket or a device.
pub(in crate::safety) fn is_node(mode: u32) -> bool {
    !matches!(FileType::from_raw_mode(mode), FileType::RegularFile | FileType::Directory | FileType::Symlink)
}

/// Opens neither for reading, which would wake the writer of a pipe, or affect a device.
fn copy_node(from: NamedEntry<'_>, to: NamedEntry<'_>, stat: &fs::Stat) -> io::Result<()> {
    fs::mknodat(to.0, to.1, FileType::from_raw_mode(stat.st_mode), Mode::empty(), stat.st_rdev)?;
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let original = fs::openat(from.0, from.1, flags, Mode::empty())?;
    let copy = fs::openat(to.0, to.1, flags, Mode::empty())?;
    if fs::fstat(&copy)?.st_mode != stat.st_mode & !0o7777 {
        return Err(io::Error::other("another program has replaced the copy"));
    }
    let set_attributes = || -> io::Result<()> {
        fs::chownat(
            &copy,
            "",
            Some(Uid::from_raw(stat.st_uid)),
            Some(Gid::from_raw(stat.st_gid)),
            AtFlags::EMPTY_PATH,
        )?;
        for attribute in [SecurityAttribute::Acl, SecurityAttribute::Label] {
            let value = if_supported(attribute.read(original.as_fd()))?;
            if !value.is_empty() || attribute == SecurityAttribute::Acl {
                if_supported(attribute.write(copy.as_fd(), &value))?;
            }
        }
        Ok(fs::chmod(format!("/proc/self/fd/{}", copy.as_raw_fd()), Mode::from_raw_mode(stat.st_mode))?)
    };
    let result = set_attributes();
    if result.is_err() {
        fs::unlinkat(to.0, to.1, AtFlags::empty())?;
    }
    result
}

fn copy_with_holes(original: &File, copy: &mut File, length: u64) -> io::Result<()> {
    let mut offset = 0;
    while offset < length {
        let start = match fs::seek(original, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => break,
            result => result?,
        };
        offset = fs::seek(original, SeekFrom::Hole(start))?.min(length);
        [original, copy].into_iter().try_for_each(|file| fs::seek(file, SeekFrom::Start(start)).map(drop))?;
        io::copy(&mut original.take(offset.saturating_sub(start)), copy)?;
    }
    copy.set_len(length)
}

/// The extended attributes of an entry, by name. Follows no link at its name.
pub(in crate::safety) fn extended_attributes(path: &Path) -> io::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let mut buffer = vec![0_u8; ATTRIBUTE_BYTES_MAX];
    let length = if_supported(fs::llistxattr(path, &mut buffer[..]))?;
    let names = buffer[..length].to_vec();
    let read = |name: &[u8]| {
        let length = if_supported(fs::lgetxattr(path, name, &mut buffer[..]))?;
        Ok((name.to_vec(), buffer[..length].to_vec()))
    };
    names.split(|byte| *byte == 0).filter(|name| !name.is_empty()).map(read).collect()
}

fn copy_attributes(original: &File, metadata: &std::fs::Metadata, copy: &File) -> io::Result<()> {
    // The owner comes first, because changing it clears the set-uid bit and capabilities.
    std::os::unix::fs::fchown(copy, Some(metadata.uid()), Some(metadata.gid()))?;
    // The copy may have inherited an ACL from its directory.
    if_supported(fs::fremovexattr(copy, "system.posix_acl_access"))?;
    if metadata.is_dir() {
        if_supported(fs::fremovexattr(copy, "system.posix_acl_default"))?;
    }
    let mut buffer = vec![0_u8; ATTRIBUTE_BYTES_MAX];
    let length = if_supported(fs::flistxattr(original, &mut buffer[..]))?;
    let names = buffer[..length].to_vec();
    for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let length = fs::fgetxattr(original, name, &mut buffer[..])?;
        if_supported(fs::fsetxattr(copy, name, &buffer[..length], XattrFlags::empty()))?;
    }
    copy.set_permissions(metadata.permissions())?;
    copy.set_times(std::fs::FileTimes::new().set_accessed(metadata.accessed()?).set_modified(metadata.modified()?))
}

fn if_supported<T: Default>(result: Result<T, Errno>) -> io::Result<T> {
    match result {
        Err(Errno::NOTSUP | Errno::NODATA) => Ok(T::default()),
        result => Ok(result?),
    }
}
