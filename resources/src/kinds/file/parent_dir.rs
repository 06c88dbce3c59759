//! Opens the parent directory of a path, and creates missing directories.

use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{
    Access, AtFlags, FileType, Mode, OFlags, ResolveFlags, Stat, accessat, fstat, openat, openat2, statat,
};
use rustix::io::Errno;

use mgmt_engine::resource::Fault;
use mgmt_host::system::paths::resolver::{self, ResolveError};
use mgmt_host::system::paths::split_path;

use crate::kinds::file::attributes::file_type;
use crate::kinds::file::desired::FileSpec;
use crate::kinds::file::entry_ref::EntryRef;
use crate::kinds::file::protected;

/// The parent directory of a path, as one check or repair sees it.
#[derive(Debug)]
pub(super) enum ParentDir {
    /// The directory may still be unreadable.
    Open(OwnedFd),
    /// The path is a symbolic link to a directory, and the resource manages that `target`.
    WithLink { parent: OwnedFd, target: OwnedFd },
    /// It cannot be opened, for this reason.
    Unreachable(Errno),
}

impl ParentDir {
    /// The parent directory of a path whose directories an earlier repair of the plan has yet to create.
    pub(super) const PLANNED: Self = Self::Unreachable(Errno::NOENT);

    /// Fails for a link that must not be followed. A missing directory is no error yet.
    pub(super) fn open(desired: &FileSpec) -> Result<Self, Fault> {
        Self::try_open(desired).map_err(|error| unreachable_fault(desired, error))
    }

    pub(super) fn try_open(desired: &FileSpec) -> Result<Self, ResolveError> {
        match open_ancestor(desired, split_path(&desired.path).0) {
            Ok(parent) if desired.follows_directory_link => Self::follow_link(parent, &desired.path),
            Ok(parent) => Ok(Self::Open(parent)),
            Err(ResolveError::Os(error @ (Errno::NOENT | Errno::NOTDIR))) => Ok(Self::Unreachable(error)),
            // The check reports it with the operation that it prevents.
            Err(ResolveError::Os(error)) if desired.confined_to.is_none() => Ok(Self::Unreachable(error)),
            Err(error) => Err(error),
        }
    }

    /// A link that does not lead to a directory is an entry of the wrong type, whoever owns it.
    fn follow_link(parent: OwnedFd, path: &Path) -> Result<Self, ResolveError> {
        let entry = statat(&parent, split_path(path).1, AtFlags::SYMLINK_NOFOLLOW);
        if !entry.is_ok_and(|stat| file_type(&stat) == FileType::Symlink) {
            return Ok(Self::Open(parent));
        }
        match resolver::open_directory(path) {
            Ok(target) => Ok(Self::WithLink { parent, target }),
            Err(ResolveError::Untrusted(link)) if link.target_type == Some(FileType::Directory) => Err(link.into()),
            Err(_) => Ok(Self::Open(parent)),
        }
    }

    fn handle(&self) -> Result<&OwnedFd, Errno> {
        match self {
            Self::Open(parent) | Self::WithLink { parent, .. } => Ok(parent),
            Self::Unreachable(error) => Err(*error),
        }
    }

    /// The path as an entry of its parent directory, if that exists.
    pub(super) fn entry<'a>(&'a self, desired: &'a FileSpec) -> Result<EntryRef<'a>, Errno> {
        let path = &desired.path;
        let (dir, name) = match self {
            Self::WithLink { target, .. } => (target, Path::new(".")),
            _ => (self.handle()?, Path::new(split_path(path).1)),
        };
        Ok(EntryRef { dir: dir.as_fd(), name, path, confined: desired.confined_to.is_some() })
    }

    /// The same, but a missing parent directory is a fault.
    pub(super) fn entry_or_fault<'a>(&'a self, desired: &'a FileSpec) -> Result<EntryRef<'a>, Fault> {
        self.entry(desired).map_err(|error| match error {
            Errno::NOENT => missing_parent_fault(desired, desired.parent()),
            Errno::NOTDIR => not_a_directory_fault(desired, desired.parent()),
            error => unreachable_fault(desired, error.into()),
        })
    }

    /// Opens the parent directory, for reading or syncing.
    pub(super) fn directory(&self) -> Result<OwnedFd, Errno> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        openat(self.handle()?, c".", flags, Mode::empty())
    }

    /// The metadata of the parent directory.
    pub(super) fn stat(&self) -> Result<Stat, Errno> {
        fstat(self.handle()?)
    }

    /// Fails if no entries can be created in the parent directory.
    pub(super) fn check_writable(&self) -> Result<(), Errno> {
        check_writable(self.handle()?)
    }

    /// The path with symbolic links before its last part resolved, and those to a managed directory, for comparison with
    /// protected paths. Below the directory that confines a path, there are no links.
    pub(super) fn resolved_path(desired: &FileSpec) -> PathBuf {
        let path = &desired.path;
        let Some(confining_dir) = desired.confined_to.as_deref() else {
            return directory_behind_link(desired).unwrap_or_else(|| protected::resolve_parent(path));
        };
        match resolver::real_path(confining_dir) {
            Ok(directory) => directory.join(relative_path(confining_dir, path)),
            Err(_) => path.clone(),
        }
    }
}

/// The entry that gets the attributes: a managed directory may be behind a link.
pub(super) fn attributes_path(desired: &FileSpec) -> PathBuf {
    directory_behind_link(desired).unwrap_or_else(|| desired.path.clone())
}

/// The real path of the managed directory, if a symbolic link at its path leads to it.
fn directory_behind_link(desired: &FileSpec) -> Option<PathBuf> {
    let has_link =
        desired.follows_directory_link && matches!(ParentDir::try_open(desired), Ok(ParentDir::WithLink { .. }));
    if has_link { resolver::real_path(&desired.path).ok() } else { None }
}

/// Opens a directory above the path. The way to a confining directory is this host's choice, and may have links.
fn open_ancestor(desired: &FileSpec, ancestor: &Path) -> Result<OwnedFd, ResolveError> {
    let Some(confining_dir) = desired.confined_to.as_deref() else { return resolver::open_directory(ancestor) };
    let (root, relative) = (resolver::open_directory(confining_dir)?, relative_path(confining_dir, ancestor));
    if relative.as_os_str().is_empty() { Ok(root) } else { Ok(open_below(&root, relative)?) }
}

/// Opens a directory below an open directory, without following symbolic links.
fn open_below(root: &OwnedFd, relative: &Path) -> Result<OwnedFd, Errno> {
    let resolve_flags = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_MAGICLINKS;
    openat2(root, relative, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty(), resolve_flags)
}

/// The part of `path` below the directory that confines it.
fn relative_path<'a>(confining_dir: &Path, path: &'a Path) -> &'a Path {
    // A path outside of `confining_dir` is never built. If it were, the absolute path would not be found beneath
    // either.
    path.strip_prefix(confining_dir).unwrap_or(path)
}

/// The number of missing directories above a path. Fails if they could not be created.
pub(super) fn count_missing_parents(desired: &FileSpec) -> Result<usize, Fault> {
    for (missing, ancestor) in desired.path.ancestors().skip(1).enumerate() {
        match open_ancestor(desired, ancestor) {
            Ok(directory) => {
                let result = check_writable(&directory);
                return result.map(|()| missing).map_err(|error| Fault::path("write into", ancestor, error));
            }
            Err(ResolveError::Os(Errno::NOENT)) if desired.confined_to.as_deref() == Some(ancestor) => {
                return Err(missing_parent_fault(desired, ancestor));
            }
            Err(ResolveError::Os(Errno::NOENT)) if ancestor.is_symlink() => {
                let why = format!("{} is a dangling symbolic link", ancestor.display());
                return Err(Fault::path("create", &desired.path, why));
            }
            Err(ResolveError::Os(Errno::NOENT)) => {}
            Err(ResolveError::Os(Errno::NOTDIR)) => return Err(not_a_directory_fault(desired, ancestor)),
            Err(error) => return Err(unreachable_fault(desired, error)),
        }
    }
    Ok(0)
}

/// Creates the missing directories above a path with `create`, and opens the parent directory.
pub(super) fn create_parents(
    desired: &FileSpec,
    missing: usize,
    create: impl Fn(EntryRef<'_>) -> Result<(), Fault>,
) -> Result<ParentDir, Fault> {
    let missing_dirs: Vec<&Path> = desired.path.ancestors().skip(1).take(missing).collect();
    for path in missing_dirs.into_iter().rev() {
        let (above, name) = split_path(path);
        let directory = open_ancestor(desired, above).map_err(|error| unreachable_fault(desired, error))?;
        create(EntryRef {
            dir: directory.as_fd(),
            name: Path::new(name),
            path,
            confined: desired.confined_to.is_some(),
        })?;
    }
    ParentDir::open(desired)
}

fn check_writable(directory: &OwnedFd) -> Result<(), Errno> {
    accessat(directory, c".", Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS)
}

pub(super) fn missing_parent_fault(desired: &FileSpec, directory: &Path) -> Fault {
    Fault::missing_directory(&desired.path, directory)
}

/// The fault for a path above which something is not a directory.
pub(super) fn not_a_directory_fault(desired: &FileSpec, ancestor: &Path) -> Fault {
    Fault::path("create", &desired.path, format!("{} is not a directory", ancestor.display()))
}

/// The fault for a path that cannot be reached, with the remedy.
fn unreachable_fault(desired: &FileSpec, error: ResolveError) -> Fault {
    let (error, confining_dir) = match (error, desired.confined_to.as_deref()) {
        (ResolveError::Untrusted(link), _) => return link.fault(&desired.path),
        (ResolveError::Os(error), None) => return Fault::path("reach", &desired.path, error),
        (ResolveError::Os(error), Some(confining_dir)) => (error, confining_dir),
    };
    let why = match error {
        Errno::LOOP => {
            // Looked up by name, only for the message. The link may be gone by now.
            let ancestors = desired.path.ancestors().skip(1).take_while(|ancestor| *ancestor != confining_dir);
            let link = ancestors.filter(|ancestor| ancestor.is_symlink()).last();
            let link = link.map_or("a parent directory".to_owned(), |link| link.display().to_string());
            format!(
                "{link} is a symbolic link, which could lead out of {}; put a directory in its place",
                confining_dir.display()
            )
        }
        Errno::XDEV => format!("it leads out of {}", confining_dir.display()),
        error => super::TreeError(error).to_string(),
    };
    Fault::path("reach", &desired.path, why)
}
