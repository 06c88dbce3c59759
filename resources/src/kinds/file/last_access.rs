//! Remembers the mode and owner of a managed file or directory, so that it gets them again when it is recreated.

use std::path::Path;

use mgmt_host::gates::rights::require_chown;
use mgmt_host::safety::file_records::{FileAccess, FileRecords};
use rustix::fs::{FileType, Stat, lgetxattr};
use rustix::process::{getegid, geteuid};

use crate::kinds::file::attributes::{ACL, OwnerIds, file_type, permission_bits};
use crate::kinds::file::desired::access::OTHERS_ENTER;

/// What an entry that has been deleted passes on to the next one at its path.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LastAccess {
    pub(super) bits: Option<u32>,
    /// The declared owner and group, or else the last ones.
    pub(super) ids: OwnerIds,
}

impl LastAccess {
    pub(super) fn of(records: &FileRecords, path: &Path, entry_type: FileType, declared: OwnerIds) -> Self {
        let last = records.last_access(path).filter(|last| FileType::from_raw_mode(last.mode) == entry_type);
        let Some(last) = last else { return Self { bits: None, ids: declared } };
        let ids = OwnerIds { user: declared.user.or(Some(last.user)), group: declared.group.or(Some(last.group)) };
        // Only the graph may ask for a program that runs as another user.
        let mask = if entry_type == FileType::Directory { 0o7777 } else { 0o777 };
        match require_chown(path, ids.user, ids.group, None) {
            Ok(()) => Self { bits: Some(last.mode & mask), ids },
            // The entry gets another group, which must not gain the access of the last one.
            Err(_) => Self { bits: Some(last.mode & mask & !0o070), ids: declared },
        }
    }
}

/// Records the access to a present entry, unless a new one would get the same anyway. `is_usual_mode` tells that of its
/// permission bits. With `manages_acl`, the group bits of `stat` are those of the owning group, and not an ACL's mask.
pub(super) fn record_access(
    records: &FileRecords,
    (path, stat): (&Path, &Stat),
    declared: OwnerIds,
    manages_acl: bool,
    is_usual_mode: impl FnOnce(u32) -> bool,
) {
    let is_usual = !matches!(file_type(stat), FileType::RegularFile | FileType::Directory)
        || ((declared.user.is_some() || stat.st_uid == geteuid().as_raw())
            && (declared.group.is_some() || stat.st_gid == getegid().as_raw())
            && is_usual_mode(permission_bits(stat)));
    let access = (!is_usual).then(|| {
        let has_mask = !manages_acl && stat.st_mode & 0o070 != 0 && lgetxattr(path, ACL, &mut [0; 0]).is_ok();
        FileAccess { mode: if has_mask { stat.st_mode & !0o070 } else { stat.st_mode }, ..stat.into() }
    });
    records.set_last_access(path, access);
}

/// For a kind that creates a whole directory: records its mode and owner while it keeps other users out.
pub(crate) fn record_if_closed(records: &FileRecords, directory: &Path) {
    if let Ok(stat) = rustix::fs::stat(directory) {
        let any_owner = OwnerIds { user: Some(stat.st_uid), group: Some(stat.st_gid) };
        record_access(records, (directory, &stat), any_owner, false, |bits| bits & OTHERS_ENTER != 0);
    }
}

/// What [`record_if_closed`] has recorded, with only the permission bits of the mode.
pub(crate) fn closed_access(records: &FileRecords, directory: &Path) -> Option<FileAccess> {
    let last = records.last_access(directory)?;
    let is_closed = FileType::from_raw_mode(last.mode) == FileType::Directory && last.mode & OTHERS_ENTER == 0;
    is_closed.then_some(FileAccess { mode: last.mode & 0o7777, ..last })
}
