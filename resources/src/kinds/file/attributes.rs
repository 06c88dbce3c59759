//! Owner, group, mode, ACL and extended attributes of a file: compares them with the desired ones, and repairs them in
//! place.
//!
//! Symbolic links are never followed. This module must not know about contents.

use std::fs::File;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{
    Access, AtFlags, FileType, Gid, Mode, OFlags, Stat, Uid, accessat, chmod, chownat, fchmod, fgetxattr, flistxattr,
    fremovexattr, fsetxattr, fstat, lgetxattr, llistxattr, openat,
};
use rustix::io::Errno;
use rustix::process::geteuid;
use rustix::thread::CapabilitySet;

use mgmt_engine::resource::Fault;
use mgmt_host::gates::rights::{has_capability, require_chown};
use mgmt_host::system::paths::resolver::is_trusted;

use crate::kinds::file::entry_ref::EntryRef;
use crate::kinds::file::security::{SecuredEntry, WantedSecurity};

/// The extended attribute that contains a file's access control list.
pub(super) const ACL: &[u8] = b"system.posix_acl_access";

/// The desired owner and group, as numbers. `None` is not managed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct OwnerIds {
    pub(super) user: Option<u32>,
    pub(super) group: Option<u32>,
}

impl OwnerIds {
    /// Whether neither owner nor group is managed.
    pub(super) const fn is_empty(self) -> bool {
        self.user.is_none() && self.group.is_none()
    }

    pub(super) fn uid(self) -> Option<Uid> {
        self.user.map(Uid::from_raw)
    }

    pub(super) fn gid(self) -> Option<Gid> {
        self.group.map(Gid::from_raw)
    }

    /// These numbers, completed with those of `stat` where nothing is desired.
    pub(super) fn or_present(self, stat: &Stat) -> Self {
        Self { user: self.user.or(Some(stat.st_uid)), group: self.group.or(Some(stat.st_gid)) }
    }

    /// Only the numbers that differ from those in `stat`, and that may be set in place.
    pub(super) fn differing_from(self, stat: &Stat) -> Self {
        Self {
            user: self.user.filter(|uid| *uid != stat.st_uid && !self.would_trust_link(stat)),
            group: self.group.filter(|gid| *gid != stat.st_gid),
        }
    }

    /// Whether `stat` is another user's symbolic link that the desired owner would make trusted. That user has chosen
    /// its target, and may be able to rename it to a managed path. So such a link is replaced, or keeps its owner.
    pub(super) fn would_trust_link(self, stat: &Stat) -> bool {
        file_type(stat) == FileType::Symlink && self.user.is_some_and(is_trusted) && !is_trusted(stat.st_uid)
    }
}

pub(super) const fn permission_bits(stat: &Stat) -> u32 {
    stat.st_mode & 0o7777
}

pub(super) fn file_type(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}

/// The present permission bits that a file keeps if no mode is given. Set-id bits are dropped when the owner changes,
/// as by `chown`: the graph does not ask for a program that runs as the new owner. Those of mgmt's own user outlast a change of
/// the group alone.
pub(super) fn kept_bits(ids: OwnerIds, stat: &Stat) -> u32 {
    let drops_set_id = file_type(stat) == FileType::RegularFile
        && permission_bits(stat) & 0o6000 != 0
        && !ids.differing_from(stat).is_empty()
        && (stat.st_uid != geteuid().as_raw() || ids.differing_from(stat).user.is_some());
    if drops_set_id { permission_bits(stat) & !0o6000 } else { permission_bits(stat) }
}

/// The permission bits that a new copy takes from its source: it is as private, but only its owner can write to it.
pub(super) const fn copied_bits(source_bits: u32) -> u32 {
    source_bits & !0o022
}

/// The permission bits of a copy that follows its source in being executable. A copy that is executable already stays
/// so.
pub(super) const fn executable_as(bits: u32, source_bits: u32) -> u32 {
    if bits & 0o111 == 0 { bits | ((bits & 0o444) >> 2 & source_bits) } else { bits }
}

/// Whether this process may give these owners to an existing file, or to a new one, which belongs to this process at
/// first.
pub(super) fn check_chown(path: &Path, ids: OwnerIds, stat: Option<&Stat>) -> Result<(), Fault> {
    let ids = stat.map_or(ids, |stat| ids.differing_from(stat));
    require_chown(path, ids.user, ids.group, stat.map(|stat| stat.st_uid))
}

/// Whether the attributes of an existing file could be repaired in place.
pub(super) fn check_repairable(entry: EntryRef<'_>, ids: OwnerIds, stat: &Stat) -> Result<(), Fault> {
    check_chown(entry.path, ids, Some(stat))?;
    if stat.st_uid != geteuid().as_raw() && !has_capability(CapabilitySet::FOWNER) {
        return Err(Fault::path("change the mode of", entry.path, "only its owner or root can do that"));
    }
    check_single_link(entry.confined, entry.path, stat)?;
    check_changeable(entry, stat)
}

/// Fails if the file is immutable or on a read-only file system.
pub(super) fn check_changeable(entry: EntryRef<'_>, stat: &Stat) -> Result<(), Fault> {
    if file_type(stat) == FileType::Symlink {
        // `accessat` would answer for the target of the link.
        return Ok(());
    }
    match accessat(entry.dir, entry.name, Access::WRITE_OK, AtFlags::EACCESS) {
        Err(Errno::PERM) => Err(Fault::path("change", entry.path, "it is immutable (see lsattr)")),
        Err(Errno::ROFS) => Err(Fault::path("change", entry.path, Errno::ROFS)),
        // Other errors concern writing into the file, which does not happen.
        _ => Ok(()),
    }
}

/// Whether a file at a confined path has other hard links, which may be anywhere. Such a file is not changed in place.
pub(super) fn has_other_links(confined: bool, stat: &Stat) -> bool {
    confined && file_type(stat) != FileType::Directory && stat.st_nlink > 1
}

/// Fails for a file at a confined path that has other hard links.
pub(super) fn check_single_link(confined: bool, path: &Path, stat: &Stat) -> Result<(), Fault> {
    match has_other_links(confined, stat) {
        true => {
            let why = "it has other hard links, which may be outside of the directory; remove it, or give it content";
            Err(Fault::path("change the owner or mode of", path, why))
        }
        false => Ok(()),
    }
}

/// Sets owner and mode of an existing directory. Anything else at this path is left alone.
pub(super) fn repair_directory(
    entry: EntryRef<'_>,
    ids: OwnerIds,
    security: Option<&WantedSecurity>,
    mode: u32,
) -> Result<(), Fault> {
    set_attributes(entry, ids, security, |_| mode, OFlags::DIRECTORY).map(drop)
}

/// Sets owner and mode of an existing file in place. Returns the file if it could be opened for reading, so that the
/// caller can sync it.
pub(super) fn repair(
    entry: EntryRef<'_>,
    ids: OwnerIds,
    security: Option<&WantedSecurity>,
    desired_bits: impl Fn(&Stat) -> u32,
) -> Result<Option<File>, Fault> {
    set_attributes(entry, ids, security, desired_bits, OFlags::empty())
}

fn set_attributes(
    entry: EntryRef<'_>,
    ids: OwnerIds,
    security: Option<&WantedSecurity>,
    desired_bits: impl Fn(&Stat) -> u32,
    extra_flags: OFlags,
) -> Result<Option<File>, Fault> {
    let path_fd = entry.open_path(extra_flags)?;
    let stat = fstat(&path_fd).map_err(|error| Fault::path("inspect", entry.path, error))?;
    check_single_link(entry.confined, entry.path, &stat)?;
    let readable_file = match file_type(&stat) {
        FileType::RegularFile | FileType::Directory => {
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let is_same_file = |file: &OwnedFd| {
                fstat(file).is_ok_and(|other| (other.st_dev, other.st_ino) == (stat.st_dev, stat.st_ino))
            };
            openat(entry.dir, entry.name, flags, Mode::empty()).ok().filter(is_same_file)
        }
        _ => None,
    };
    // A file that cannot be opened for reading is changed through the O_PATH descriptor.
    let (fd, readable) = readable_file.map_or((path_fd, false), |file| (file, true));
    let secured = SecuredEntry { fd: fd.as_fd(), path: entry.path, file_type: file_type(&stat) };
    let wanted_bits = desired_bits(&security.map_or(Ok(stat), |security| security.plain_stat(secured, stat))?);
    let differing_ids = ids.differing_from(&stat);
    if !differing_ids.is_empty() {
        if !security.is_some_and(WantedSecurity::manages_capabilities) {
            secured.warn_of_lost_capabilities();
        }
        chownat(&fd, c"", differing_ids.uid(), differing_ids.gid(), AtFlags::EMPTY_PATH)
            .map_err(|error| Fault::path("set the owner of", entry.path, error))?;
    }
    let set_mode = |bits| {
        let result = match Mode::from_raw_mode(bits) {
            _ if file_type(&stat) == FileType::Symlink => Ok(()),
            mode if readable => fchmod(&fd, mode),
            mode => chmod(format!("/proc/self/fd/{}", fd.as_raw_fd()), mode),
        };
        result.map_err(|error| Fault::path("set the mode of", entry.path, error))
    };
    // Changing the owner clears the set-uid bit. The mode is therefore set afterwards, and always after such a change.
    if let Some(security) = security {
        security.apply(secured, wanted_bits, set_mode)?;
    } else if permission_bits(&stat) != wanted_bits || !differing_ids.is_empty() {
        set_mode(wanted_bits)?;
    }
    Ok(readable.then(|| fd.into()))
}

/// Copies the ACL, SELinux label and user attributes of the present file to its next version.
pub(super) fn copy_extended_attributes(entry: EntryRef<'_>, new_file: &File) -> Result<(), Fault> {
    let fault = |error: Errno| Fault::path("preserve the extended attributes of", entry.path, error);
    let is_tolerated =
        |error: &Errno| matches!(*error, Errno::NOTSUP | Errno::PERM | Errno::NODATA | Errno::NOENT | Errno::ACCESS);
    let source = AttributeSource::of(entry);
    let mut names = vec![0; 1024];
    let count = loop {
        match source.list(&mut names) {
            Ok(count) => break count,
            // 64 KiB is the kernel's limit.
            Err(Errno::RANGE) if names.len() < 64 << 10 => names.resize(64 << 10, 0),
            Err(error) if is_tolerated(&error) => return Ok(()),
            Err(error) => return Err(fault(error)),
        }
    };
    if !names[..count].split(|byte| *byte == 0).any(|name| name == ACL) {
        // The new file may have inherited an ACL from its directory.
        match fremovexattr(new_file, ACL) {
            Err(error) if !is_tolerated(&error) => return Err(fault(error)),
            _ => {}
        }
    }
    if count == 0 {
        return Ok(());
    }
    let mut value = vec![0; 64 << 10];
    for name in names[..count].split(|byte| *byte == 0).filter(|name| is_copied_attribute(name)) {
        let result = source
            .read(name, &mut value)
            .and_then(|length| fsetxattr(new_file, name, &value[..length], rustix::fs::XattrFlags::empty()));
        match result {
            Ok(()) => {}
            Err(error) if is_tolerated(&error) => {
                tracing::debug!("{} loses an extended attribute: {error}", entry.path.display());
            }
            Err(error) => return Err(fault(error)),
        }
    }
    Ok(())
}

fn is_copied_attribute(name: &[u8]) -> bool {
    name.starts_with(b"user.") || name == b"security.selinux" || name == ACL
}

/// Where extended attributes are read. No call takes a directory and a name.
enum AttributeSource {
    Open(OwnedFd),
    /// For a file that cannot be opened: a path through its open directory.
    InProc(PathBuf),
}

impl AttributeSource {
    fn of(entry: EntryRef<'_>) -> Self {
        let in_proc = |_| Path::new("/proc/self/fd").join(entry.dir.as_raw_fd().to_string()).join(entry.name);
        entry.open(OFlags::NOCTTY).map_err(in_proc).map_or_else(Self::InProc, Self::Open)
    }

    fn list(&self, names: &mut [u8]) -> Result<usize, Errno> {
        match self {
            Self::Open(file) => flistxattr(file, names),
            Self::InProc(path) => llistxattr(path, names),
        }
    }

    fn read(&self, name: &[u8], value: &mut [u8]) -> Result<usize, Errno> {
        match self {
            Self::Open(file) => fgetxattr(file, name, value),
            Self::InProc(path) => lgetxattr(path, name, value),
        }
    }
}
