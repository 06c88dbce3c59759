//! Protects what must never be removed: the root directory, mount points, other file systems, and the paths that mgmt
//! itself needs. This module must not know why something is to be removed.

use std::ffi::OsStr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, StatxAttributes, StatxFlags, statx};
use rustix::io::Errno;

use mgmt_engine::resource::Fault;

use crate::kinds::file::entry_ref::EntryRef;

/// The protected paths, both as written and with symbolic links resolved.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ProtectedPaths(Vec<PathBuf>);

/// The relation of a path to the protected paths.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PathRelation<'a> {
    /// Neither contains the other.
    Unrelated,
    ContainsProtected(&'a Path),
    /// The path is this protected path, or is below it.
    InProtected(&'a Path),
}

impl ProtectedPaths {
    pub(super) fn new(protected: &[PathBuf]) -> Self {
        let mut paths = protected.to_vec();
        paths.extend(protected.iter().filter_map(|path| path.canonicalize().ok()));
        Self(paths)
    }

    /// The relation of `path` to the protected paths. `path` must have no symbolic link before its last part.
    pub(super) fn relation(&self, path: &Path) -> PathRelation<'_> {
        let mut relation = PathRelation::Unrelated;
        for protected in &self.0 {
            if path.starts_with(protected) {
                return PathRelation::InProtected(protected);
            }
            if protected.starts_with(path) {
                relation = PathRelation::ContainsProtected(protected);
            }
        }
        relation
    }

    /// Fails for a path that must not be removed. `resolved` is the path with symbolic links before its last part
    /// resolved.
    pub(super) fn check_removable(&self, entry: EntryRef<'_>, resolved: &Path) -> Result<(), Fault> {
        let path = entry.path;
        if resolved.parent().is_none() {
            return Err(Fault::path("remove", path, "it is the root directory"));
        }
        for spelling in [path, resolved] {
            match self.relation(spelling) {
                PathRelation::Unrelated => {}
                PathRelation::ContainsProtected(protected) | PathRelation::InProtected(protected) => {
                    let why = format!("it would affect {}, which mgmt needs", protected.display());
                    return Err(Fault::path("remove", path, why));
                }
            }
        }
        match is_mount_point(entry.dir, entry.name.as_os_str()) {
            Ok(false) | Err(Errno::NOENT) => Ok(()),
            Ok(true) => Err(Fault::path("remove", path, "it is a mount point")),
            Err(error) => Err(Fault::path("inspect", path, error)),
        }
    }
}

/// The path with symbolic links before its last part resolved.
pub(super) fn resolve_parent(path: &Path) -> PathBuf {
    match (path.parent().and_then(|parent| parent.canonicalize().ok()), path.file_name()) {
        (Some(parent), Some(name)) => parent.join(name),
        _ => path.to_path_buf(),
    }
}

/// Whether this entry is a mount point.
pub(super) fn is_mount_point(parent: impl AsFd, name: &OsStr) -> Result<bool, Errno> {
    let stat = statx(parent, name, AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT, StatxFlags::TYPE)?;
    Ok(stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}
