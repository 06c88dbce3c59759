//! Carries out the steps that the comparison of two trees has found, each relative to an open directory.
//!
//! No symbolic link below the managed directory is followed, and its file system is never left. Each file is replaced
//! atomically. Copies are synced in batches before they get their names. This module must not know how the steps were
//! found.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, fstat, fsync, openat, syncfs};
use rustix::io::Errno;
use tokio::sync::SemaphorePermit;

use mgmt_engine::resource::{ApplyContext, Cause, Fault, Urgency};
use mgmt_host::HostServices;
use mgmt_host::safety::change::Change;
use mgmt_host::system::files::fsync::SINGLE_SYNCS_MAX;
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

/// The copies of one batch take at most this much space beside the files that they replace.
const BATCH_BYTES_MAX: u64 = 64 << 20;

/// The place of a step.
struct Member<'a> {
    step: &'a TreeStep,
    directory: Rc<OwnedFd>,
    path: PathBuf,
    confined: bool,
}

impl Member<'_> {
    fn entry(&self) -> EntryRef<'_> {
        let name = Path::new(self.step.path.file_name().expect("a step names an entry"));
        EntryRef { dir: self.directory.as_fd(), name, path: &self.path, confined: self.confined }
    }
}

/// A complete copy or link under a temporary name.
struct NewMember<'a> {
    member: Member<'a>,
    temporary: TempFile<Rc<OwnedFd>>,
    permit: Option<SemaphorePermit<'a>>,
}

/// One repair of the members of a directory.
struct TreeRepair<'a> {
    host: &'a HostServices,
    drift: &'a FileDrift,
    change: &'a Change<'a>,
    context: &'a ApplyContext,
    root: OwnedFd,
    resolved: PathBuf,
    protected: ProtectedPaths,
    /// The directory of the last step. The steps of one directory follow each other.
    current: Option<(&'a Path, Rc<OwnedFd>)>,
    /// The copies that wait for a sync.
    batch: Vec<NewMember<'a>>,
    batch_bytes: u64,
    done: usize,
    lacks_copy: bool,
}

/// Carries out all steps. Returns how many were still needed.
pub(super) fn apply_steps(
    host: &HostServices,
    drift: &FileDrift,
    entry: EntryRef<'_>,
    change: &Change<'_>,
    context: &ApplyContext,
) -> Result<usize, Fault> {
    let mut repair = TreeRepair {
        host,
        drift,
        change,
        context,
        root: entry.open_directory().map_err(|error| Fault::path("open", entry.path, error))?,
        resolved: ParentDir::resolved_path(&drift.desired),
        protected: ProtectedPaths::new(&host.protected_paths),
        current: None,
        batch: Vec::new(),
        batch_bytes: 0,
        done: 0,
        lacks_copy: false,
    };
    let is_removal = |step: &&TreeStep| matches!(step.action, TreeAction::Remove);
    let copied = drift.steps.iter().filter(|step| !is_removal(step)).try_for_each(|step| repair.run(step));
    // The copies that are complete are not wasted.
    let placed = repair.finish_batch();
    copied.and(placed)?;
    // The limit on removals has assumed that all copies are made. The next check counts again.
    if !repair.lacks_copy {
        drift.steps.iter().filter(is_removal).try_for_each(|step| repair.run(step))?;
    }
    Ok(repair.done)
}

/// Whether the member has gone since the check, alone or with its directory, as an upload does that gets its final name.
fn is_obsolete(drift: &FileDrift, step: &TreeStep) -> bool {
    let is_gone = |error: io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
    let lacks_member = |top: &Path| top.join(&step.path).symlink_metadata().is_err_and(is_gone) && top.is_dir();
    lacks_member(&drift.desired.path) && drift.desired.entry_type.sources().all(lacks_member)
}

impl<'a> TreeRepair<'a> {
    fn run(&mut self, step: &'a TreeStep) -> Result<(), Fault> {
        let root = &self.drift.desired.path;
        if self.context.stop.urgency() != Urgency::None {
            let why = "cancelled; the remaining entries are repaired after the next start";
            return Err(Fault::path("repair", root, why));
        }
        let removes = step.remove_first || matches!(step.action, TreeAction::Remove);
        if removes && self.protected.relation(&self.resolved.join(&step.path)) != PathRelation::Unrelated {
            return Err(Fault::path("remove", &root.join(&step.path), "mgmt needs it"));
        }
        let result = self.member(step).and_then(|member| self.apply(member));
        self.unless_obsolete(step, result)?;
        let is_full = self.batch.last().is_some_and(|copy| copy.permit.is_none()) || self.batch_bytes > BATCH_BYTES_MAX;
        if is_full { self.finish_batch() } else { Ok(()) }
    }

    fn unless_obsolete(&mut self, step: &TreeStep, result: Result<(), Fault>) -> Result<(), Fault> {
        if result.is_err() && is_obsolete(self.drift, step) {
            self.lacks_copy |= matches!(step.action, TreeAction::Copy { .. });
            return Ok(());
        }
        result
    }

    fn member(&mut self, step: &'a TreeStep) -> Result<Member<'a>, Fault> {
        let desired = &*self.drift.desired;
        let parent = step.path.parent().unwrap_or(Path::new(""));
        let directory = match &self.current {
            Some((current, directory)) if *current == parent => Rc::clone(directory),
            _ => {
                let relative = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
                let path = desired.path.join(parent);
                let directory = open_subdirectory(&self.root, relative).map_err(|it| Fault::path("open", &path, it))?;
                // Cleaning reads the whole directory. A tree that only gets owners and modes has no temporary files.
                if !desired.slow && (desired.purge || desired.copies_tree()) {
                    stale_temp::clean_directory(&path, || Ok(&directory));
                }
                Rc::clone(&self.current.insert((parent, Rc::new(directory))).1)
            }
        };
        Ok(Member { step, directory, path: desired.path.join(&step.path), confined: desired.confined_to.is_some() })
    }

    fn apply(&mut self, member: Member<'a>) -> Result<(), Fault> {
        let desired = &*self.drift.desired;
        let entry = member.entry();
        let ids = member.step.ids;
        match &member.step.action {
            TreeAction::Remove if desired.options.keep_directories => {
                match unlink(entry, AtFlags::empty(), self.change) {
                    Ok(()) | Err(Errno::NOENT | Errno::ISDIR) => {}
                    Err(error) => return Err(Fault::path("remove", entry.path, error)),
                }
            }
            TreeAction::Remove => self.remove(entry)?,
            TreeAction::SetAttributes(mode) => {
                let repair = || attributes::repair(entry, ids, None, |_| *mode).map(drop);
                ComparedContents::keep_across(self.drift.compared.as_deref(), entry, repair)?;
            }
            TreeAction::Directory(mode) => self.create_directory(&member, *mode)?,
            TreeAction::Link(target) => {
                let temporary = TempFile::link(entry, target, ids)?.with_parent(Rc::clone(&member.directory));
                return self.put_in_place(NewMember { member, temporary, permit: None });
            }
            TreeAction::Copy { mode, replaces } => {
                let source = open_source(self.drift, &member.step.path)?;
                let stream = ContentStream::Open(&source);
                let replaces = replaces.as_ref();
                let version = NewFileVersion { stream: Some(&stream), mode: *mode, ids, security: None, replaces };
                let temporary = TempFile::create_with_contents(entry, &version, &self.context.stop)?;
                let temporary = temporary.with_parent(Rc::clone(&member.directory));
                if !desired.durable || (replaces.is_some() && self.context.cause == Cause::Drift) {
                    return self.put_in_place(NewMember { member, temporary, permit: None });
                }
                self.batch_bytes += temporary.length;
                self.batch.push(NewMember { member, temporary, permit: self.host.fsync.try_open_file_permit() });
                return Ok(());
            }
        }
        self.done += 1;
        Ok(())
    }

    fn remove(&self, entry: EntryRef<'_>) -> Result<(), Fault> {
        remove(entry.dir, entry.name.as_os_str(), entry.path, self.change, &self.context.stop)
    }

    fn create_directory(&self, member: &Member<'_>, mode: u32) -> Result<(), Fault> {
        let entry = member.entry();
        if member.step.remove_first {
            self.remove(entry)?;
        }
        match entry.create_directory(Mode::RWXU)? {
            Ok(()) => self.change.note_created(entry.path),
            // Another tree or another program was faster.
            Err(Errno::EXIST) if !self.drift.desired.owns_all_entries() => return Ok(()),
            Err(Errno::EXIST) => {}
            Err(error) => return Err(Fault::path("create", entry.path, error)),
        }
        attributes::repair_directory(entry, member.step.ids, None, mode)
    }

    /// Syncs the waiting copies, and gives them their names.
    fn finish_batch(&mut self) -> Result<(), Fault> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let mut files = batch.iter().filter_map(|copy| copy.temporary.file.as_ref());
        let synced = if batch.len() > SINGLE_SYNCS_MAX { syncfs(&self.root) } else { files.try_for_each(fsync) };
        synced.map_err(|error| Fault::path("sync", &self.drift.desired.path, error))?;
        for copy in batch {
            let step = copy.member.step;
            let result = self.put_in_place(copy);
            self.unless_obsolete(step, result)?;
        }
        Ok(())
    }

    fn put_in_place(&mut self, NewMember { member, mut temporary, .. }: NewMember<'_>) -> Result<(), Fault> {
        if member.step.remove_first {
            self.remove(member.entry())?;
        }
        let version = temporary.version();
        if temporary.persist(member.entry(), !self.drift.desired.options.replace, self.change)?
            && let Some(version) = version
        {
            self.change.note_written(&member.path, version);
        }
        self.done += 1;
        Ok(())
    }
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
