//! Opens the parent directory of a path, and creates missing directories.

use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{
    Access, AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, Stat, accessat, fstat, open, openat, openat2, stat,
};
use rustix::io::Errno;

use mgmt_engine::resource::Fault;

use crate::kinds::file::attributes::file_type;
use crate::kinds::file::desired::FileSpec;
use crate::kinds::file::entry_ref::EntryRef;
use crate::kinds::file::protected;

/// How the parent directory of a path is reached.
#[derive(Debug)]
pub(super) enum ParentDir {
    /// By name.
    ByName,
    /// Through this open directory; for confined paths. The directory may still be unreadable.
    Open(OwnedFd),
    /// Not at all, for this reason; for confined paths.
    Missing(Errno),
}

impl ParentDir {
    /// Opens the parent directory of a confined path. A missing directory is no error yet.
    pub(super) fn open(desired: &FileSpec) -> Result<Self, Fault> {
        Self::try_open(desired).map_err(|error| unreachable_fault(desired, error))
    }

    /// The same, but returns the kernel's error code.
    pub(super) fn try_open(desired: &FileSpec) -> Result<Self, Errno> {
        let Some(confining_dir) = desired.confined_to.as_deref() else { return Ok(Self::ByName) };
        let open = || {
            let (root, relative) = (open_confining_dir(confining_dir)?, relative_path(confining_dir, desired.parent()));
            if relative.as_os_str().is_empty() { Ok(root) } else { open_below(&root, relative) }
        };
        match open() {
            Ok(directory) => Ok(Self::Open(directory)),
            Err(error @ (Errno::NOENT | Errno::NOTDIR)) => Ok(Self::Missing(error)),
            Err(error) => Err(error),
        }
    }

    /// The parent directory of a path whose directories an earlier repair of the plan has yet to create.
    pub(super) fn planned(desired: &FileSpec) -> Self {
        desired.confined_to.as_ref().map_or(Self::ByName, |_| Self::Missing(Errno::NOENT))
    }

    /// The path as an entry of its parent directory, if that exists.
    pub(super) fn entry<'a>(&'a self, desired: &'a FileSpec) -> Result<EntryRef<'a>, Errno> {
        let path = &desired.path;
        match (self, path.file_name()) {
            (Self::ByName, _) => match &desired.behind_link {
                Some(behind_link) if path.is_symlink() && path.is_dir() => {
                    Ok(EntryRef { name: behind_link, ..EntryRef::absolute(path) })
                }
                _ => Ok(EntryRef::absolute(path)),
            },
            (Self::Open(directory), Some(name)) => {
                Ok(EntryRef { dir: directory.as_fd(), name: Path::new(name), path, confined: true })
            }
            (Self::Open(_), None) => Err(Errno::NOENT),
            (Self::Missing(error), _) => Err(*error),
        }
    }

    /// The same, but a missing parent directory is a fault.
    pub(super) fn entry_or_fault<'a>(&'a self, desired: &'a FileSpec) -> Result<EntryRef<'a>, Fault> {
        self.entry(desired).map_err(|error| match error {
            Errno::NOENT => missing_parent_fault(desired, desired.parent()),
            _ => not_a_directory_fault(desired, desired.parent()),
        })
    }

    /// Opens the parent directory, for reading or syncing.
    pub(super) fn directory(&self, desired: &FileSpec) -> Result<OwnedFd, Errno> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        match self {
            Self::ByName => open(desired.parent(), flags, Mode::empty()),
            Self::Open(directory) => openat(directory, c".", flags, Mode::empty()),
            Self::Missing(error) => Err(*error),
        }
    }

    /// The metadata of the parent directory.
    pub(super) fn stat(&self, desired: &FileSpec) -> Result<Stat, Errno> {
        match self {
            Self::ByName => stat(desired.parent()),
            Self::Open(directory) => fstat(directory),
            Self::Missing(error) => Err(*error),
        }
    }

    /// Whether the parent is a directory in which entries can be created. That takes one system call.
    pub(super) fn is_writable_directory(&self, desired: &FileSpec) -> bool {
        match self {
            // With a slash at the end, only a directory is found.
            Self::ByName => check_writable(CWD, &desired.parent().join("")).is_ok(),
            Self::Open(_) | Self::Missing(_) => self.check_writable(desired).is_ok(),
        }
    }

    /// Fails if no entries can be created in the parent directory.
    pub(super) fn check_writable(&self, desired: &FileSpec) -> Result<(), Fault> {
        match self {
            Self::ByName => check_writable(CWD, desired.parent()),
            Self::Open(directory) => check_writable(directory, Path::new(".")),
            Self::Missing(error) => Err(*error),
        }
        .map_err(|error| Fault::path("write into", desired.parent(), error))
    }

    /// The path with symbolic links before its last part resolved, and those to a managed directory, for comparison with protected paths. Below the
    /// directory that confines a path, there are no links.
    pub(super) fn resolved_path(desired: &FileSpec) -> PathBuf {
        let path = &desired.path;
        let Some(confining_dir) = desired.confined_to.as_deref() else {
            let directory = desired.behind_link.as_ref().and_then(|_| directory_behind_link(path));
            return directory.unwrap_or_else(|| protected::resolve_parent(path));
        };
        match confining_dir.canonicalize() {
            Ok(directory) => directory.join(relative_path(confining_dir, path)),
            Err(_) => path.clone(),
        }
    }
}

/// The entry that gets the attributes: a managed directory may be behind a link.
pub(super) fn attributes_path(desired: &FileSpec) -> PathBuf {
    let directory = desired.behind_link.as_ref().and_then(|_| directory_behind_link(&desired.path));
    directory.unwrap_or_else(|| desired.path.clone())
}

/// The real path of the directory that a symbolic link at `path` leads to. `None` if there is another entry, or none.
fn directory_behind_link(path: &Path) -> Option<PathBuf> {
    let leads_to_directory = path.is_symlink() && path.is_dir();
    if leads_to_directory { path.canonicalize().ok() } else { None }
}

/// Opens the directory that confines a path. This directory and the way to it belong to this host, including any
/// symbolic links.
fn open_confining_dir(confining_dir: &Path) -> Result<OwnedFd, Errno> {
    open(confining_dir, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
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
    let Some(confining_dir) = desired.confined_to.as_deref() else { return count_missing_by_name(desired) };
    let root = open_confining_dir(confining_dir).map_err(|error| match error {
        Errno::NOENT => missing_parent_fault(desired, confining_dir),
        error => Fault::path("open", confining_dir, error),
    })?;
    let ancestors = desired.path.ancestors().skip(1).take_while(|ancestor| ancestor.starts_with(confining_dir));
    for (missing, ancestor) in ancestors.enumerate() {
        let relative = if ancestor == confining_dir { Path::new(".") } else { relative_path(confining_dir, ancestor) };
        match open_below(&root, relative) {
            Ok(directory) => {
                let result = check_writable(directory, Path::new("."));
                return result.map(|()| missing).map_err(|error| Fault::path("write into", ancestor, error));
            }
            Err(Errno::NOENT) => {}
            Err(Errno::NOTDIR) => return Err(not_a_directory_fault(desired, ancestor)),
            Err(error) => return Err(unreachable_fault(desired, error)),
        }
    }
    Ok(0)
}

fn count_missing_by_name(desired: &FileSpec) -> Result<usize, Fault> {
    for (missing, ancestor) in desired.path.ancestors().skip(1).enumerate() {
        match stat(ancestor) {
            Ok(stat) if file_type(&stat) == FileType::Directory => {
                let result = check_writable(CWD, ancestor);
                return result.map(|()| missing).map_err(|error| Fault::path("write into", ancestor, error));
            }
            Ok(_) => return Err(not_a_directory_fault(desired, ancestor)),
            Err(Errno::NOENT) if EntryRef::absolute(ancestor).stat().is_ok() => {
                let why = format!("{} is a dangling symbolic link", ancestor.display());
                return Err(Fault::path("create", &desired.path, why));
            }
            Err(Errno::NOENT) => {}
            Err(error) => return Err(Fault::path("create", &desired.path, error)),
        }
    }
    Ok(0)
}

/// Creates the missing directories above a path with `create`, and returns how the parent directory is reached.
pub(super) fn create_parents(
    desired: &FileSpec,
    missing: usize,
    create: impl Fn(EntryRef<'_>) -> Result<(), Fault>,
) -> Result<ParentDir, Fault> {
    let missing_dirs: Vec<&Path> = desired.path.ancestors().skip(1).take(missing).collect();
    let Some(confining_dir) = desired.confined_to.as_deref() else {
        for directory in missing_dirs.into_iter().rev() {
            create(EntryRef::absolute(directory))?;
        }
        return Ok(ParentDir::ByName);
    };
    let mut directory = open_confining_dir(confining_dir).map_err(|error| Fault::path("open", confining_dir, error))?;
    let mut path = confining_dir.to_path_buf();
    for name in relative_path(confining_dir, desired.parent()) {
        path.push(name);
        let name = Path::new(name);
        if missing_dirs.contains(&path.as_path()) {
            create(EntryRef { dir: directory.as_fd(), name, path: &path, confined: true })?;
        }
        directory = open_below(&directory, name).map_err(|error| unreachable_fault(desired, error))?;
    }
    Ok(ParentDir::Open(directory))
}

fn check_writable(parent: impl AsFd, directory: &Path) -> Result<(), Errno> {
    accessat(parent, directory, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS)
}

/// The fault for a missing parent directory.
pub(super) fn missing_parent_fault(desired: &FileSpec, directory: &Path) -> Fault {
    Fault::missing_directory(&desired.path, directory)
}

/// The fault for a path above which something is not a directory.
pub(super) fn not_a_directory_fault(desired: &FileSpec, ancestor: &Path) -> Fault {
    Fault::path("create", &desired.path, format!("{} is not a directory", ancestor.display()))
}

/// The fault for a confined path that cannot be reached, with the remedy.
fn unreachable_fault(desired: &FileSpec, error: Errno) -> Fault {
    let Some(confining_dir) = desired.confined_to.as_deref() else { return Fault::path("reach", &desired.path, error) };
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
