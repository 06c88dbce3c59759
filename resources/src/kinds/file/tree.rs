//! Compares the members of a managed directory with a source tree, and finds members that a purge has to remove.
//!
//! The comparison writes nothing, follows no symbolic link below the two roots, and leaves other file systems below the
//! managed directory alone. This module must not know about the managed directory itself; the check handles it.

mod access;
mod names;
pub(super) mod removals;
mod sharing;
pub(super) mod watched;

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::fs::File;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Fault;
use mgmt_host::safety::Safeguards;
use mgmt_host::system::files::is_world_readable;
use mgmt_host::system::paths::resolver;
use mgmt_host::system::watches::touched::{Touch, TouchedPaths};
use rustix::fs::{Access, AtFlags, FileType, Mode, OFlags, Stat, accessat, openat, readlinkat, statat};
use rustix::io::Errno;

use crate::kinds::file::TreeError;
use crate::kinds::file::attributes::{OwnerIds, check_chown, copied_bits, file_type, permission_bits};
use crate::kinds::file::compared::{ContentsMemory, is_worth_remembering};
use crate::kinds::file::contents::ContentStream;
use crate::kinds::file::desired::FileSpec;
use crate::kinds::file::desired::access::OTHERS_ENTER;
use crate::kinds::file::desired::options::FileOptions;
use crate::kinds::file::entry_ref::EntryRef;
use crate::kinds::file::other_resources::MembersOfOthers;
use crate::kinds::file::protected::{PathRelation, ProtectedPaths, is_mount_point};
use crate::kinds::file::remove::{DEPTH_MAX, contains_mount, open_subdirectory, unsorted_names};
use crate::kinds::file::stale_temp::{is_in_use, is_temporary};
use crate::kinds::file::tree::names::{ignores_case, present_names};
use crate::kinds::file::tree::sharing::Copier;
use crate::kinds::file::tree::watched::DueMembers;

/// One change below the managed directory. Steps are sorted so that they can be carried out in order.
#[derive(Debug)]
pub(super) struct TreeStep {
    /// The path relative to the managed directory.
    pub(super) path: PathBuf,
    pub(super) action: TreeAction,
    /// The owner and group that it sets.
    pub(super) ids: OwnerIds,
    /// Whether there is an entry at the path.
    pub(super) is_occupied: bool,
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

/// What the comparison knows about the directory that it is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TreeScope {
    /// Whether the members that no source has are removed.
    purge: bool,
    /// Whether the members of the source get the desired owner, group and mode.
    attributes: bool,
    /// Whether the other members get them too.
    other_attributes: bool,
    /// Whether the source's directory is private, or lies in a private one.
    is_private: bool,
    /// Whether all users will be able to enter the directory.
    is_public: bool,
}

impl TreeScope {
    /// For the managed directory. `is_open`: whether its own mode will let all users enter it.
    pub(super) fn of_top(desired: &FileSpec, is_open: bool, purge: bool) -> Self {
        Self {
            purge,
            attributes: desired.has_attributes(),
            other_attributes: desired.has_attributes() && desired.owns_all_entries(),
            is_private: desired.has_private_source(),
            is_public: is_open && desired.copies_tree() && is_world_readable(desired.parent()),
        }
    }
}

/// What a comparison has found.
#[derive(Debug, Default)]
pub(super) struct TreeDifferences {
    pub(super) steps: Vec<TreeStep>,
    /// The copies of private sources that all users can already read.
    pub(super) exposed: Vec<PathBuf>,
}

/// The inputs of a comparison, and what it has found.
pub(super) struct TreeComparison<'a> {
    pub(super) desired: &'a FileSpec,
    /// The managed directory.
    pub(super) root: &'a Path,
    /// The managed directory with symbolic links resolved, for comparison with protected paths.
    pub(super) resolved: &'a Path,
    pub(super) source: Option<&'a Path>,
    pub(super) ids: OwnerIds,
    pub(super) options: &'a FileOptions,
    pub(super) scope: TreeScope,
    pub(super) safety: &'a Safeguards,
    /// Whether it updates the host's records of files.
    pub(super) keeps_records: bool,
    pub(super) others: &'a MembersOfOthers,
    pub(super) protected: &'a ProtectedPaths,
    /// Whether to log which members of the source cannot be copied.
    pub(super) warn: bool,
    /// The members to compare. All others are known to be right.
    pub(super) touched: &'a TouchedPaths,
    pub(super) contents: Option<ContentsMemory<'a>>,
    pub(super) found: TreeDifferences,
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
        let steps_before = self.found.steps.len();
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
        if let (true, Some(target_dir)) = (self.scope.purge || self.scope.other_attributes, target_dir) {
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
            Some(target_dir)
                if self.found.steps[steps_before..].iter().any(|step| step.path.parent() == Some(relative)) =>
            {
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

    /// Compares the members of a directory below the managed one. `bits` are the permissions that it will have.
    fn walk_below(
        &mut self,
        (relative, bits): (&Path, u32),
        source: Option<(&OwnedFd, &Stat)>,
        target_dir: Option<&OwnedFd>,
        depth: usize,
    ) -> Result<(), Fault> {
        let scope = self.scope;
        let has_other_attributes = self.others.decide_attributes_in(relative);
        let belongs_to_other = has_other_attributes
            || self.others.copy_with_attributes_into(relative)
            || ((self.source.is_some() || self.desired.purge) && self.others.own(relative));
        self.scope = TreeScope {
            purge: scope.purge && !self.others.need_all_of(relative),
            attributes: scope.attributes && !has_other_attributes,
            other_attributes: scope.other_attributes && !belongs_to_other,
            is_private: source.is_some_and(|(_, stat)| self.is_private(relative, stat)),
            is_public: scope.is_public && bits & OTHERS_ENTER != 0,
        };
        let result = self.walk(relative, source.map(|(directory, _)| directory), target_dir, depth + 1);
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
        let copier = self.copier_of(relative, &wanted)?;
        if copier == Copier::Other {
            return Ok(());
        }
        if let (false, Some(present), Some(target_dir)) = (self.options.replace, &present, target_dir)
            && (file_type(&wanted), file_type(present)) != (FileType::Directory, FileType::Directory)
        {
            // The member keeps its type and contents.
            if self.scope.other_attributes {
                let purge = std::mem::replace(&mut self.scope.purge, false);
                let result = self.check_other_member(relative, name, target_dir, depth);
                self.scope.purge = purge;
                return result;
            } else if file_type(present) != FileType::Directory {
                self.check_attributes(relative, name, target_dir, (present, Some(&wanted)))?;
            }
            return Ok(());
        }
        let steps_before = self.found.steps.len();
        match file_type(&wanted) {
            FileType::Directory if present.is_some() && self.others.exclude_copies_in(relative) => return Ok(()),
            FileType::Directory => {
                let entries = (&wanted, present.as_ref());
                return self.compare_directory((relative, name), (source, target_dir), entries, copier, depth);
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
        match target_dir.zip(present.as_ref()) {
            Some((target_dir, present)) if self.found.steps.len() == steps_before => {
                self.check_attributes(relative, name, target_dir, (present, Some(&wanted))).map(drop)
            }
            _ => Ok(()),
        }
    }

    fn compare_directory(
        &mut self,
        (relative, name): (&Path, &OsStr),
        (source, target_dir): (&OwnedFd, Option<&OwnedFd>),
        (wanted, present): (&Stat, Option<&Stat>),
        copier: Copier,
        depth: usize,
    ) -> Result<(), Fault> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let source_dir =
            openat(source, name, flags, Mode::empty()).map_err(|error| self.source_fault(relative, error))?;
        let source = Some((&source_dir, wanted));
        let Some((present, target_dir)) = present.filter(|stat| file_type(stat) == FileType::Directory).zip(target_dir)
        else {
            let remove_first = self.must_remove_first(relative, name, target_dir, present, true)?;
            let (bits, ids) = self.access_to_new_copy(relative, wanted);
            let step = self.add_step(relative, TreeAction::Directory(bits), ids);
            step.remove_first = remove_first;
            step.is_occupied = present.is_some();
            return self.walk_below((relative, bits), source, None, depth);
        };
        match open_subdirectory(target_dir, Path::new(name)) {
            Ok(directory) => {
                let is_created = || self.safety.file_records.is_created(&self.root.join(relative));
                let bits = if copier == Copier::This && (self.scope.other_attributes || is_created()) {
                    self.check_attributes(relative, name, target_dir, (present, Some(wanted)))?
                } else {
                    self.check_directory_mode(relative, name, target_dir, (present, wanted), copier)?
                };
                self.walk_below((relative, bits), source, Some(&directory), depth)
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
            let is_equal = self.has_contents(relative, &path, (&source_file, wanted), (&present_file.into(), stat))?;
            self.check_exposure(relative, (stat, wanted), is_equal)?;
            if is_equal {
                return Ok(());
            }
            let ids = self.ids.or_present(stat);
            check_chown(&path, ids, None)?;
            let mode = self.wanted_bits(stat, Some(wanted));
            let mode = if self.is_open_copy(relative, stat, wanted) { copied_bits(mode) } else { mode };
            self.record_access(relative, stat, wanted);
            self.add_step(relative, TreeAction::Copy { mode, replaces: Some(*stat) }, ids);
            return Ok(());
        }
        let remove_first = self.must_remove_first(relative, name, target_dir, present, false)?;
        let (mode, ids) = self.access_to_new_copy(relative, wanted);
        let step = self.add_step(relative, TreeAction::Copy { mode, replaces: None }, ids);
        step.remove_first = remove_first;
        step.is_occupied = present.is_some();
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
        let step = self.add_step(relative, TreeAction::Link(target), self.ids);
        step.remove_first = remove_first;
        step.is_occupied = present.is_some();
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
        if !self.desired.force {
            return Err(Fault::path(
                "replace",
                &path,
                "an entry of a different type exists there; set force to replace it",
            ));
        }
        let entry = EntryRef {
            dir: target_dir.as_fd(),
            name: Path::new(name),
            path: &path,
            confined: self.desired.confined_to.is_some(),
        };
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
        let copies = self.others.copies_of(relative);
        if !copies.is_empty() {
            // Those sources are not watched here.
            self.still_due.add(relative, Touch::Attributes);
        }
        if self.scope.purge && !(is_directory && self.options.keep_directories) {
            let must_stay = contains_protected || self.others.need(relative) || self.others.need_for_unit(relative);
            if !must_stay
                && !self.contains_spared(relative, name, target_dir)?
                && !contains_mount(target_dir, name, 0).map_err(|TreeError(error)| fault(error))?
            {
                self.add_step(relative, TreeAction::Remove, OwnerIds::default());
                return Ok(());
            }
        }
        // A tree further up leaves the attributes in this directory to this resource.
        let has_other_attributes =
            self.source.is_some() && copies.iter().any(|copy| copy.tree.has_attributes() && copy.depth.is_ge());
        if self.scope.other_attributes && !has_other_attributes {
            self.check_attributes(relative, name, target_dir, (&stat, None))?;
        }
        if !is_directory || !self.options.enters_level(depth + 1) {
            return Ok(());
        }
        // A kept directory may have members that have to go.
        match open_subdirectory(target_dir, Path::new(name)) {
            Ok(directory) => self.walk_below((relative, permission_bits(&stat)), None, Some(&directory), depth),
            Err(TreeError(Errno::XDEV)) => Ok(()),
            Err(TreeError(error)) => Err(fault(error)),
        }
    }

    fn add_step(&mut self, relative: &Path, action: TreeAction, ids: OwnerIds) -> &mut TreeStep {
        let touch = if matches!(action, TreeAction::SetAttributes(_)) { Touch::Attributes } else { Touch::Whole };
        self.still_due.add(relative, touch);
        self.found.steps.push_mut(TreeStep {
            path: relative.to_path_buf(),
            action,
            ids,
            is_occupied: true,
            remove_first: false,
            only_closes_copy: false,
        })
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
