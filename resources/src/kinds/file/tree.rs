//! Compares the members of a managed directory with a source tree, and finds members that a purge has to remove.
//!
//! The comparison writes nothing, follows no symbolic link below the two roots, and leaves other file systems below the
//! managed directory alone. This module must not know about the managed directory itself; the check handles it.

mod names;
pub(super) mod removals;
pub(super) mod watched;

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::fs::File;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Fault;
use mgmt_host::system::paths::resolver;
use mgmt_host::system::watches::touched::{Touch, TouchedPaths};
use rustix::fs::{Access, AtFlags, FileType, Mode, OFlags, Stat, accessat, openat, readlinkat, statat};
use rustix::io::Errno;

use crate::kinds::file::TreeError;
use crate::kinds::file::attributes::{
    OwnerIds, check_chown, check_repairable, copied_bits, executable_as, file_type, kept_bits, permission_bits,
};
use crate::kinds::file::compared::{ContentsMemory, is_worth_remembering};
use crate::kinds::file::contents::ContentStream;
use crate::kinds::file::desired::options::FileOptions;
use crate::kinds::file::desired::{DIRECTORY_MODE, FILE_MODE};
use crate::kinds::file::entry_ref::EntryRef;
use crate::kinds::file::modes::{FileMode, STICKY};
use crate::kinds::file::other_resources::MembersOfOthers;
use crate::kinds::file::protected::{PathRelation, ProtectedPaths, is_mount_point};
use crate::kinds::file::remove::{DEPTH_MAX, contains_mount, open_subdirectory, unsorted_names};
use crate::kinds::file::stale_temp::{is_in_use, is_temporary};
use crate::kinds::file::tree::names::{ignores_case, present_names};
use crate::kinds::file::tree::watched::DueMembers;

const WORLD_WRITABLE: u32 = 0o002;

/// One change below the managed directory. Steps are sorted so that they can be carried out in order.
#[derive(Debug)]
pub(super) struct TreeStep {
    /// The path relative to the managed directory.
    pub(super) path: PathBuf,
    pub(super) action: TreeAction,
    /// Whether the present entry has to be removed first.
    pub(super) remove_first: bool,
    /// Whether it only removes the write access that a copy got from a world-writable source.
    pub(super) only_closes_copy: bool,
}

/// What a step does.
#[derive(Debug)]
pub(super) enum TreeAction {
    /// Create a directory with these permission bits.
    Directory(u32),
    /// Copy a file from the source, with these permission bits. `replaces` is the present file.
    Copy { mode: u32, replaces: Option<Stat> },
    /// Create a symbolic link with this target.
    Link(PathBuf),
    /// Set the owner, the group and these permission bits of the present entry.
    SetAttributes(u32),
    /// Remove an entry that no resource manages.
    Remove,
}

impl TreeStep {
    /// Whether the member may be one that the source does not have.
    pub(super) const fn may_be_foreign(&self) -> bool {
        matches!(self.action, TreeAction::Remove | TreeAction::SetAttributes(_))
    }
}

impl fmt::Display for TreeStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match &self.action {
            _ if self.remove_first => "has a different file type",
            TreeAction::Directory(_) | TreeAction::Copy { replaces: None, .. } => "missing",
            TreeAction::Copy { .. } | TreeAction::Link(_) => "differs",
            TreeAction::SetAttributes(_) if self.only_closes_copy => "is world-writable, like its source",
            TreeAction::SetAttributes(_) => "has a different owner, group or mode",
            TreeAction::Remove => "will be deleted",
        };
        write!(f, "{} {state}", self.path.display())
    }
}

/// What the comparison decides in a directory, besides the members of the source.
#[derive(Debug, Clone, Copy)]
pub(super) struct TreeScope {
    /// Whether other members are removed.
    pub(super) purge: bool,
    /// Whether owner, group or mode are desired.
    pub(super) attributes: bool,
}

/// The inputs of a comparison, and the steps that it has found.
pub(super) struct TreeComparison<'a> {
    /// The managed directory.
    pub(super) root: &'a Path,
    /// The managed directory with symbolic links resolved, for comparison with protected paths.
    pub(super) resolved: &'a Path,
    /// Whether the directory is confined, and so are its members.
    pub(super) confined: bool,
    pub(super) source: Option<&'a Path>,
    pub(super) ids: OwnerIds,
    pub(super) mode: Option<&'a FileMode>,
    pub(super) options: &'a FileOptions,
    pub(super) force: bool,
    pub(super) scope: TreeScope,
    pub(super) others: &'a MembersOfOthers,
    pub(super) protected: &'a ProtectedPaths,
    /// Whether to log which members of the source cannot be copied.
    pub(super) warn: bool,
    /// The members to compare. All others are known to be right.
    pub(super) touched: &'a TouchedPaths,
    pub(super) contents: Option<ContentsMemory<'a>>,
    pub(super) steps: Vec<TreeStep>,
    pub(super) still_due: DueMembers,
}

impl TreeComparison<'_> {
    /// Finds the steps. `target_dir` is the managed directory, if it exists.
    pub(super) fn compare(&mut self, target_dir: Option<&OwnedFd>) -> Result<(), Fault> {
        let source = match self.source {
            None => None,
            Some(path) => {
                let result = resolver::open(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NONBLOCK);
                Some(result.map_err(|error| Fault::path("read source", path, error))?)
            }
        };
        self.walk(Path::new(""), source.as_ref(), target_dir, 0)
    }

    fn walk(
        &mut self,
        relative: &Path,
        source: Option<&OwnedFd>,
        target_dir: Option<&OwnedFd>,
        depth: usize,
    ) -> Result<(), Fault> {
        if !self.options.enters_level(depth) {
            return Ok(());
        }
        if depth > DEPTH_MAX {
            return Err(Fault::path(
                "compare",
                &self.root.join(relative),
                format!("deeper than {DEPTH_MAX} directories"),
            ));
        }
        let steps_before = self.steps.len();
        let touched = self.touched.names_in(relative);
        let touched =
            touched.filter(|_| target_dir.is_some() && !source.into_iter().chain(target_dir).any(ignores_case));
        let mut wanted: Vec<OsString> = Vec::new();
        if let Some(source) = source {
            wanted = present_names(source, touched.as_deref()).map_err(|error| self.source_fault(relative, error))?;
            wanted.retain(|name| !is_temporary(name) && !self.is_skipped(relative, name));
            for name in &wanted {
                unless_gone(self.compare_member(&relative.join(name), name, source, target_dir, depth), source, name)?;
            }
        }
        if let (true, Some(target_dir)) = (self.scope.purge || self.scope.attributes, target_dir) {
            let present = present_names(target_dir, touched.as_deref());
            for name in present.map_err(|error| Fault::path("read", &self.root.join(relative), error))? {
                if wanted.binary_search(&name).is_ok() || self.is_skipped(relative, &name) {
                    continue;
                }
                if is_in_use(&name) {
                    // No event tells that the program has ended.
                    self.still_due.add(&relative.join(&name), Touch::Whole);
                } else {
                    let result = self.check_other_member(&relative.join(&name), &name, target_dir, depth);
                    unless_gone(result, target_dir, &name)?;
                }
            }
        } else if let Some((names, target_dir)) = touched.zip(target_dir) {
            // An entry that is left alone may be another name of a copy.
            for name in names {
                if let (false, Ok(stat)) =
                    (self.is_skipped(relative, name), statat(target_dir, name, AtFlags::SYMLINK_NOFOLLOW))
                {
                    self.still_due.add_if_linked(&relative.join(name), &stat);
                }
            }
        }
        match target_dir {
            Some(target_dir) if self.steps[steps_before..].iter().any(|step| step.path.parent() == Some(relative)) => {
                accessat(target_dir, c".", Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS)
                    .map_err(|error| Fault::path("write into", &self.root.join(relative), error))
            }
            _ => Ok(()),
        }
    }

    /// Whether a member of `directory` is left alone, with everything below it.
    fn is_skipped(&self, directory: &Path, name: &OsStr) -> bool {
        self.options.ignore.contains(directory, name)
            || (self.options.skip_managed && self.others.own(&directory.join(name)))
    }

    /// Compares the members of a directory below the managed one.
    fn walk_below(
        &mut self,
        relative: &Path,
        source: Option<&OwnedFd>,
        target_dir: Option<&OwnedFd>,
        depth: usize,
    ) -> Result<(), Fault> {
        let scope = self.scope;
        self.scope = TreeScope {
            purge: scope.purge && !self.others.need_all_of(relative),
            attributes: scope.attributes && !self.others.decide_attributes_in(relative),
        };
        let result = self.walk(relative, source, target_dir, depth + 1);
        self.scope = scope;
        result
    }

    /// Compares one member of the source with the present entry.
    fn compare_member(
        &mut self,
        relative: &Path,
        name: &OsStr,
        source: &OwnedFd,
        target_dir: Option<&OwnedFd>,
        depth: usize,
    ) -> Result<(), Fault> {
        let wanted =
            statat(source, name, AtFlags::SYMLINK_NOFOLLOW).map_err(|error| self.source_fault(relative, error))?;
        let path = self.root.join(relative);
        let present = match target_dir.map(|directory| statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)) {
            None | Some(Err(Errno::NOENT)) => None,
            Some(Ok(stat)) => Some(stat),
            Some(Err(error)) => return Err(Fault::path("inspect", &path, error)),
        };
        present.iter().chain([&wanted]).for_each(|stat| self.still_due.add_if_linked(relative, stat));
        if let (false, Some(present), Some(target_dir)) = (self.options.replace, &present, target_dir)
            && (file_type(&wanted), file_type(present)) != (FileType::Directory, FileType::Directory)
        {
            // The member stays as it is, so it is treated like one that the source does not have and no purge removes.
            let purge = std::mem::replace(&mut self.scope.purge, false);
            let result = self.check_other_member(relative, name, target_dir, depth);
            self.scope.purge = purge;
            return result;
        }
        let steps_before = self.steps.len();
        match file_type(&wanted) {
            // An existing directory whose members another resource copies is left to that resource.
            FileType::Directory if present.is_some() && self.others.fill(relative) => return Ok(()),
            FileType::Directory => {
                return self.compare_directory(relative, name, source, target_dir, (&wanted, present.as_ref()), depth);
            }
            // The type of a path that another resource manages is up to that resource.
            _ if self.others.own(relative) => return Ok(()),
            FileType::RegularFile => {
                self.compare_file(relative, name, source, target_dir, (&wanted, present.as_ref()))?
            }
            FileType::Symlink => self.compare_link(relative, name, source, target_dir, present.as_ref())?,
            other => {
                if self.warn {
                    let path = self.source.map(|source| source.join(relative)).unwrap_or_default();
                    tracing::warn!(
                        "not copied: {} is neither a file, a directory nor a symbolic link ({other:?})",
                        path.display()
                    );
                }
                return Ok(());
            }
        }
        match target_dir {
            Some(target_dir) if self.steps.len() == steps_before => {
                self.check_attributes(relative, name, target_dir, (present.as_ref(), Some(&wanted)))
            }
            _ => Ok(()),
        }
    }

    fn compare_directory(
        &mut self,
        relative: &Path,
        name: &OsStr,
        source: &OwnedFd,
        target_dir: Option<&OwnedFd>,
        (wanted, present): (&Stat, Option<&Stat>),
        depth: usize,
    ) -> Result<(), Fault> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let source_dir =
            openat(source, name, flags, Mode::empty()).map_err(|error| self.source_fault(relative, error))?;
        let is_directory = present.is_some_and(|stat| file_type(stat) == FileType::Directory);
        if !is_directory {
            let remove_first = self.must_remove_first(relative, name, target_dir, present, true)?;
            self.add_step(relative, TreeAction::Directory(self.bits_of_new_copy(wanted)), remove_first);
            return self.walk_below(relative, Some(&source_dir), None, depth);
        }
        let Some(target_dir) = target_dir else { unreachable!("something was found in it") };
        match open_subdirectory(target_dir, Path::new(name)) {
            Ok(directory) => {
                self.check_attributes(relative, name, target_dir, (present, Some(wanted)))?;
                self.walk_below(relative, Some(&source_dir), Some(&directory), depth)
            }
            Err(TreeError(Errno::XDEV)) => {
                Err(Fault::path("copy into", &self.root.join(relative), "it is on another file system"))
            }
            Err(error) => Err(Fault::path("open", &self.root.join(relative), error)),
        }
    }

    fn compare_file(
        &mut self,
        relative: &Path,
        name: &OsStr,
        source: &OwnedFd,
        target_dir: Option<&OwnedFd>,
        (wanted, present): (&Stat, Option<&Stat>),
    ) -> Result<(), Fault> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        // Opened even if the copy is missing, to report an unreadable source before the repair.
        let source_file: File =
            openat(source, name, flags, Mode::empty()).map_err(|error| self.source_fault(relative, error))?.into();
        if let (Some(stat), Some(directory)) = (present, target_dir)
            && file_type(stat) == FileType::RegularFile
        {
            let path = self.root.join(relative);
            let present_file =
                openat(directory, name, flags, Mode::empty()).map_err(|error| Fault::path("read", &path, error))?;
            if self.has_contents(relative, &path, (&source_file, wanted), (&present_file.into(), stat))? {
                return Ok(());
            }
            check_chown(&path, self.ids.or_present(stat), None)?;
            let mode = self.wanted_bits(stat, Some(wanted));
            let mode = if self.is_open_copy(relative, stat, wanted) { copied_bits(mode) } else { mode };
            self.add_step(relative, TreeAction::Copy { mode, replaces: Some(*stat) }, false);
            return Ok(());
        }
        let remove_first = self.must_remove_first(relative, name, target_dir, present, false)?;
        let mode = self.bits_of_new_copy(wanted);
        self.add_step(relative, TreeAction::Copy { mode, replaces: None }, remove_first);
        Ok(())
    }

    fn has_contents(
        &self,
        relative: &Path,
        path: &Path,
        (source_file, wanted): (&File, &Stat),
        (file, present): (&File, &Stat),
    ) -> Result<bool, Fault> {
        let may_be_checked_again = || {
            self.touched.names_in(relative.parent().unwrap_or(relative)).is_some()
                || permission_bits(present) != self.wanted_bits(present, Some(wanted))
                || !self.ids.differing_from(present).is_empty()
        };
        let stream = ContentStream::Open(source_file);
        match self.contents.zip(self.source) {
            _ if present.st_size != wanted.st_size => Ok(false),
            Some((memory, source)) if is_worth_remembering(present) && may_be_checked_again() => {
                memory.equals(&stream, &[&source.join(relative)], file, path)
            }
            _ => stream.equals(file, path),
        }
    }

    fn compare_link(
        &mut self,
        relative: &Path,
        name: &OsStr,
        source: &OwnedFd,
        target_dir: Option<&OwnedFd>,
        present: Option<&Stat>,
    ) -> Result<(), Fault> {
        let target = link_target(source, name).map_err(|error| self.source_fault(relative, error))?;
        if let (Some(stat), Some(directory)) = (present, target_dir)
            && file_type(stat) == FileType::Symlink
            && link_target(directory, name).map_err(|error| Fault::path("read", &self.root.join(relative), error))?
                == target
        {
            return Ok(());
        }
        let remove_first = self.must_remove_first(relative, name, target_dir, present, false)?;
        self.add_step(relative, TreeAction::Link(target), remove_first);
        Ok(())
    }

    /// Whether the present entry has to be removed first. Fails if it must not be removed. A file or link that replaces
    /// a file or link is renamed over it, which removes nothing.
    fn must_remove_first(
        &self,
        relative: &Path,
        name: &OsStr,
        target_dir: Option<&OwnedFd>,
        present: Option<&Stat>,
        for_directory: bool,
    ) -> Result<bool, Fault> {
        let (Some(present), Some(target_dir)) = (present, target_dir) else { return Ok(false) };
        let path = self.root.join(relative);
        let replaceable = matches!(file_type(present), FileType::RegularFile | FileType::Symlink);
        if replaceable && !for_directory {
            return Ok(false);
        }
        if !self.force {
            return Err(Fault::path(
                "replace",
                &path,
                "an entry of a different type exists there; set force to replace it",
            ));
        }
        let entry = EntryRef { dir: target_dir.as_fd(), name: Path::new(name), path: &path, confined: self.confined };
        self.protected.check_removable(entry, &self.resolved.join(relative))?;
        if self.others.need(relative)
            || contains_mount(target_dir, name, 0).map_err(|error| Fault::path("scan", &path, error))?
        {
            return Err(Fault::path("replace", &path, "it contains a mount point or another resource's path"));
        }
        if self.contains_spared(relative, name, target_dir)? {
            return Err(Fault::path("replace", &path, "it contains entries that are excluded by `ignore` or `depth`"));
        }
        Ok(true)
    }

    /// Whether removing a member would remove something that `ignore` or `depth` leaves alone.
    fn contains_spared(&self, relative: &Path, name: &OsStr, target_dir: &OwnedFd) -> Result<bool, Fault> {
        if self.options.ignore.has_path_below(relative) {
            return Ok(true);
        }
        contains_spared(self.options, target_dir, name, relative.iter().count())
            .map_err(|error| Fault::path("scan", &self.root.join(relative), error))
    }

    /// Handles a member that the source does not have.
    fn check_other_member(
        &mut self,
        relative: &Path,
        name: &OsStr,
        target_dir: &OwnedFd,
        depth: usize,
    ) -> Result<(), Fault> {
        let path = self.root.join(relative);
        let fault = |error| Fault::path("inspect", &path, TreeError(error));
        let contains_protected = match self.protected.relation(&self.resolved.join(relative)) {
            PathRelation::InProtected(_) => return Ok(()),
            PathRelation::ContainsProtected(_) => true,
            PathRelation::Unrelated => false,
        };
        let stat = match statat(target_dir, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => return Ok(()),
            other => other.map_err(fault)?,
        };
        self.still_due.add_if_linked(relative, &stat);
        if is_mount_point(target_dir, name).map_err(fault)? {
            return Ok(());
        }
        let is_directory = file_type(&stat) == FileType::Directory;
        if self.scope.purge && !(is_directory && self.options.keep_directories) {
            if self.others.copy_from_above(relative) {
                // That source is not watched here.
                self.still_due.add(relative, Touch::Attributes);
            }
            let must_stay = contains_protected || self.others.need(relative) || self.others.need_for_unit(relative);
            if !must_stay
                && !self.contains_spared(relative, name, target_dir)?
                && !contains_mount(target_dir, name, 0).map_err(|TreeError(error)| fault(error))?
            {
                self.add_step(relative, TreeAction::Remove, false);
                return Ok(());
            }
        }
        self.check_attributes(relative, name, target_dir, (Some(&stat), None))?;
        if !is_directory || !self.options.enters_level(depth + 1) {
            return Ok(());
        }
        // A kept directory may have members that have to go.
        match open_subdirectory(target_dir, Path::new(name)) {
            Ok(directory) => self.walk_below(relative, None, Some(&directory), depth),
            Err(TreeError(Errno::XDEV)) => Ok(()),
            Err(TreeError(error)) => Err(fault(error)),
        }
    }

    /// Gives a member the desired owner, group and mode. A copy also becomes executable with its source.
    fn check_attributes(
        &mut self,
        relative: &Path,
        name: &OsStr,
        target_dir: &OwnedFd,
        (present, source): (Option<&Stat>, Option<&Stat>),
    ) -> Result<(), Fault> {
        let Some(stat) = present.filter(|_| !self.others.own(relative) && !self.others.live_in(relative)) else {
            return Ok(());
        };
        if !self.scope.attributes
            && (self.mode.is_some() || self.options.directory_mode.is_some() || !self.ids.is_empty())
        {
            // Another resource decides them here.
            return Ok(());
        }
        let (path, wanted_bits) = (self.root.join(relative), self.wanted_bits(stat, source));
        let has_bits = file_type(stat) == FileType::Symlink || permission_bits(stat) == wanted_bits;
        let has_attributes = has_bits && self.ids.differing_from(stat).is_empty();
        let is_open = source.is_some_and(|source| self.is_open_copy(relative, stat, source));
        if has_attributes && !is_open {
            return Ok(());
        }
        let entry = EntryRef { dir: target_dir.as_fd(), name: Path::new(name), path: &path, confined: self.confined };
        check_repairable(entry, self.ids, stat)?;
        let bits = if is_open { copied_bits(wanted_bits) } else { wanted_bits };
        self.add_step(relative, TreeAction::SetAttributes(bits), false).only_closes_copy = has_attributes;
        Ok(())
    }

    /// The permission bits of a new file or directory.
    fn bits_of_new_copy(&self, source: &Stat) -> u32 {
        let member_type = file_type(source);
        let (default, source_bits) = match member_type {
            FileType::Directory => (DIRECTORY_MODE, permission_bits(source)),
            _ => (FILE_MODE, permission_bits(source) & 0o777),
        };
        let bits = match self.options.mode_for(self.mode, member_type == FileType::Directory) {
            _ if !self.options.source_modes => default,
            // An octal mode limits the write access itself.
            Some(FileMode::Exact(_)) if self.scope.attributes => source_bits,
            // Such a directory is shared on purpose, like /tmp.
            _ if source_bits & STICKY != 0 => source_bits,
            _ => copied_bits(source_bits),
        };
        self.new_bits(bits, member_type)
    }

    /// Whether a member has the permissions of its world-writable source, although no resource declares its mode.
    fn is_open_copy(&self, relative: &Path, present: &Stat, source: &Stat) -> bool {
        let (bits, member_type) = (permission_bits(present) & (STICKY | 0o777), file_type(present));
        bits & (STICKY | WORLD_WRITABLE) == WORLD_WRITABLE
            && bits == permission_bits(source) & (STICKY | 0o777)
            && member_type != FileType::Symlink
            && self.options.follows_source_mode()
            && self.options.mode_for(self.mode, member_type == FileType::Directory).is_none()
            && !relative.ancestors().any(|path| self.others.decide_attributes_in(path))
    }

    /// The desired permission bits of a present member.
    fn wanted_bits(&self, stat: &Stat, source: Option<&Stat>) -> u32 {
        let kept = kept_bits(self.ids, stat);
        match source.filter(|_| file_type(stat) == FileType::RegularFile && self.options.follows_source_mode()) {
            Some(source) => self.new_bits(executable_as(kept, permission_bits(source)), file_type(stat)),
            None => self.new_bits(kept, file_type(stat)),
        }
    }

    /// These permission bits, changed by the desired mode. With `directory_mode`, both modes apply as written.
    fn new_bits(&self, bits: u32, member_type: FileType) -> u32 {
        match (&self.options.directory_mode, self.mode, member_type) {
            _ if !self.scope.attributes => bits,
            (None, Some(mode), _) => mode.member_bits(bits, member_type == FileType::Directory),
            (Some(mode), _, FileType::Directory) => mode.bits(bits, true),
            (Some(_), Some(mode), FileType::RegularFile) => mode.bits(bits, false),
            _ => bits,
        }
    }

    fn add_step(&mut self, relative: &Path, action: TreeAction, remove_first: bool) -> &mut TreeStep {
        let touch = if matches!(action, TreeAction::SetAttributes(_)) { Touch::Attributes } else { Touch::Whole };
        self.still_due.add(relative, touch);
        self.steps.push(TreeStep { path: relative.to_path_buf(), action, remove_first, only_closes_copy: false });
        self.steps.last_mut().expect("a step was just added")
    }

    fn source_fault(&self, relative: &Path, error: Errno) -> Fault {
        Fault::path("read source", &self.source.unwrap_or(self.root).join(relative), error)
    }
}

/// It is no failure if a member has gone during its comparison, as an upload does that gets its final name.
fn unless_gone(result: Result<(), Fault>, directory: &OwnedFd, name: &OsStr) -> Result<(), Fault> {
    match result {
        Err(_) if matches!(statat(directory, name, AtFlags::SYMLINK_NOFOLLOW), Err(Errno::NOENT)) => Ok(()),
        result => result,
    }
}

fn link_target(directory: &OwnedFd, name: &OsStr) -> Result<PathBuf, Errno> {
    let text = readlinkat(directory, name, Vec::new())?;
    Ok(PathBuf::from(<OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(text.to_bytes())))
}

/// Whether the entry `name`, which is at this level below the managed directory, contains an ignored name or anything
/// beyond `depth`.
fn contains_spared(options: &FileOptions, parent: &OwnedFd, name: &OsStr, level: usize) -> Result<bool, TreeError> {
    if !options.ignore.has_globs() && options.depth.is_none() {
        return Ok(false);
    }
    match statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(stat) if file_type(&stat) == FileType::Directory => {}
        Ok(_) | Err(Errno::NOENT) => return Ok(false),
        Err(error) => return Err(error.into()),
    }
    if level > DEPTH_MAX {
        return Err(Errno::NAMETOOLONG.into());
    }
    let directory = match open_subdirectory(parent, Path::new(name)) {
        // Another file system is never removed either.
        Err(TreeError(Errno::XDEV)) => return Ok(true),
        other => other?,
    };
    for member in unsorted_names(&directory)? {
        let member = member?;
        if !options.enters_level(level)
            || options.ignore.matches_name(&member)
            || contains_spared(options, &directory, &member, level + 1)?
        {
            return Ok(true);
        }
    }
    Ok(false)
}
