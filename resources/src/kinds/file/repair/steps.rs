//! Carries out the steps that the comparison of two trees has found, each relative to an open directory.
//!
//! No symbolic link below the managed directory is followed, and its file system is never left. Each file is replaced
//! atomically. This module must not know how the steps were found.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat, fdatasync, fstat, openat};
use rustix::io::Errno;

use mgmt_engine::resource::{Fault, StopSignal, Urgency};
use mgmt_host::safety::change::Change;
use mgmt_host::system::paths::resolver;

use crate::kinds::file::TreeError;
use crate::kinds::file::attributes::{self, file_type};
use crate::kinds::file::compared::ComparedContents;
use crate::kinds::file::contents::ContentStream;
use crate::kinds::file::desired::DesiredType;
use crate::kinds::file::drift::FileDrift;
use crate::kinds::file::entry_ref::EntryRef;
use crate::kinds::file::parent_dir::ParentDir;
use crate::kinds::file::protected::{PathRelation, ProtectedPaths};
use crate::kinds::file::remove::{open_subdirectory, remove, unlink};
use crate::kinds::file::stale_temp;
use crate::kinds::file::tree::{TreeAction, TreeStep};
use crate::kinds::file::write::{NewFileVersion, TempFile};

/// The directory in which the present step works. All steps of one directory follow each other.
struct StepDirectory {
    path: PathBuf,
    directory: OwnedFd,
}

/// Carries out all steps. With `keep_good`, a new version is synced before it replaces a version that may be good.
/// Returns how many were still needed.
pub(super) fn apply_steps(
    drift: &FileDrift,
    entry: EntryRef<'_>,
    protected: &ProtectedPaths,
    keep_good: bool,
    change: &Change<'_>,
    stop: &StopSignal,
) -> Result<usize, Fault> {
    let root = &drift.desired.path;
    let root_fd = entry.open_directory().map_err(|error| Fault::path("open", root, error))?;
    let resolved = ParentDir::resolved_path(&drift.desired);
    // Cleaning reads the whole directory. A tree that only gets owners and modes has no temporary files.
    let cleans = !drift.desired.slow && (drift.desired.purge || drift.desired.entry_type.sources().next().is_some());
    let mut current: Option<StepDirectory> = None;
    let (mut done, mut lacks_copy) = (0, false);
    for step in &drift.steps {
        if stop.urgency() != Urgency::None {
            return Err(Fault::path(
                "repair",
                root,
                "cancelled; the remaining entries are repaired after the next start",
            ));
        }
        // The limit on removals has assumed that all copies are made. The next check counts again.
        if lacks_copy && matches!(step.action, TreeAction::Remove) {
            continue;
        }
        let path = root.join(&step.path);
        let parent = step.path.parent().unwrap_or(Path::new(""));
        if current.as_ref().is_none_or(|current| current.path != parent) {
            let relative = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
            let directory = match open_subdirectory(&root_fd, relative) {
                Err(_) if is_obsolete(drift, step) => continue,
                opened => opened.map_err(|error| Fault::path("open", &root.join(parent), error))?,
            };
            if cleans {
                stale_temp::clean_directory(&root.join(parent), || Ok(&directory));
            }
            current = Some(StepDirectory { path: parent.to_path_buf(), directory });
        }
        let Some(StepDirectory { directory, .. }) = &current else { unreachable!("opened above") };
        let removes = step.remove_first || matches!(step.action, TreeAction::Remove);
        if removes && protected.relation(&resolved.join(&step.path)) != PathRelation::Unrelated {
            return Err(Fault::path("remove", &path, "mgmt needs it"));
        }
        match apply_step(drift, step, directory, &path, keep_good, change, stop) {
            Ok(()) => done += 1,
            Err(_) if is_obsolete(drift, step) => lacks_copy |= matches!(step.action, TreeAction::Copy { .. }),
            Err(fault) => return Err(fault),
        }
    }
    Ok(done)
}

/// Whether the member has gone since the check, alone or with its directory, as an upload does that gets its final name.
fn is_obsolete(drift: &FileDrift, step: &TreeStep) -> bool {
    let is_gone = |error: io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
    let lacks_member = |top: &Path| top.join(&step.path).symlink_metadata().is_err_and(is_gone) && top.is_dir();
    lacks_member(&drift.desired.path) && drift.desired.entry_type.sources().all(lacks_member)
}

fn apply_step(
    drift: &FileDrift,
    step: &TreeStep,
    directory: &OwnedFd,
    path: &Path,
    keep_good: bool,
    change: &Change<'_>,
    stop: &StopSignal,
) -> Result<(), Fault> {
    let Some(name) = step.path.file_name() else { unreachable!("a step names an entry") };
    let entry =
        EntryRef { dir: directory.as_fd(), name: Path::new(name), path, confined: drift.desired.confined_to.is_some() };
    let remove_old = || if step.remove_first { remove(directory, name, path, change, stop) } else { Ok(()) };
    let options = &drift.desired.options;
    let put_in_place = |mut temporary: TempFile<'_>| {
        remove_old()?;
        temporary.persist(entry, !options.replace, change).map(drop)
    };
    match &step.action {
        TreeAction::Remove if options.keep_directories => match unlink(entry, AtFlags::empty(), change) {
            Ok(()) | Err(Errno::NOENT | Errno::ISDIR) => Ok(()),
            Err(error) => Err(Fault::path("remove", path, error)),
        },
        TreeAction::Remove => remove(directory, name, path, change, stop),
        TreeAction::SetAttributes(mode) => {
            let repair = || attributes::repair(entry, drift.ids, None, |_| *mode).map(drop);
            ComparedContents::keep_across(drift.compared.as_deref(), entry, repair)
        }
        TreeAction::Directory(mode) => {
            remove_old()?;
            match entry.create_directory(Mode::RWXU)? {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(Fault::path("create", path, error)),
            }
            attributes::repair_directory(entry, drift.ids, None, *mode)
        }
        TreeAction::Link(target) => put_in_place(TempFile::link(entry, target, drift.ids)?),
        TreeAction::Copy { mode, replaces } => {
            let source = open_source(drift, &step.path)?;
            let stream = ContentStream::Open(&source);
            let ids = replaces.as_ref().map_or(drift.ids, |stat: &Stat| drift.ids.or_present(stat));
            let version =
                NewFileVersion { stream: Some(&stream), mode: *mode, ids, security: None, replaces: replaces.as_ref() };
            put_in_place(write_copy(entry, &version, keep_good, stop)?)
        }
    }
}

/// Writes a copy under a temporary name.
fn write_copy<'a>(
    entry: EntryRef<'a>,
    version: &NewFileVersion<'_>,
    keep_good: bool,
    stop: &StopSignal,
) -> Result<TempFile<'a>, Fault> {
    let temporary = TempFile::create_with_contents(entry, version, stop)?;
    let has_good_version = keep_good && version.replaces.is_some_and(|stat| stat.st_size > 0);
    if let (true, Some(file)) = (has_good_version, &temporary.file) {
        fdatasync(file).map_err(|error| Fault::path("sync", entry.path, error))?;
    }
    Ok(temporary)
}

/// Opens a member of the source tree, without following symbolic links.
fn open_source(drift: &FileDrift, relative: &Path) -> Result<File, Fault> {
    let DesiredType::Directory(Some(source)) = &drift.desired.entry_type else { unreachable!("a copy has a source") };
    let fault = |error| Fault::path("read source", &source.join(relative), TreeError(error));
    let root = resolver::open(source, OFlags::DIRECTORY).map_err(|error| Fault::path("open", source, error))?;
    let parent = relative.parent().unwrap_or(Path::new(""));
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let resolve_flags = rustix::fs::ResolveFlags::NO_SYMLINKS | rustix::fs::ResolveFlags::BENEATH;
    let directory = match parent.as_os_str().is_empty() {
        true => root,
        false => {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            rustix::fs::openat2(&root, parent, flags, Mode::empty(), resolve_flags).map_err(fault)?
        }
    };
    let name: &Path = relative.file_name().map_or(relative, Path::new);
    let file: File = openat(&directory, name, flags, Mode::empty()).map_err(fault)?.into();
    match fstat(&file).map_err(fault)? {
        stat if file_type(&stat) == FileType::RegularFile => Ok(file),
        _ => Err(Fault::path("read source", &source.join(relative), "it is not a regular file")),
    }
}
