//! The check: compares the entry at a path with the desired state.
//!
//! A check writes nothing. It finds everything that would make the repair fail, so that a plan can be trusted. Checking
//! a file that is as desired costs two opens, one `fstat` and one read, and allocates nothing.

mod directory;

use std::fs::File;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mgmt_engine::resource::{CheckResult, Fault};
use mgmt_host::HostRef;
use mgmt_host::gates::rights;
use rustix::fs::{FileType, OFlags, Stat, fstat, readlinkat};
use rustix::io::Errno;
use rustix::process::geteuid;
use rustix::thread::CapabilitySet;
use tokio::time::Instant;

use crate::kinds::file::attributes::{self, OwnerIds, file_type};
use crate::kinds::file::compared::{ContentsMemory, is_worth_remembering};
use crate::kinds::file::contents::{ContentStream, DesiredContents, INLINE_BYTES_MAX};
use crate::kinds::file::desired::{DIRECTORY_MODE, DesiredType, FILE_MODE, FileSpec};
use crate::kinds::file::drift::{self, FileDifference, FileDrift, FileRepair};
use crate::kinds::file::entry_ref::EntryRef;
use crate::kinds::file::last_access::{LastAccess, record_access};
use crate::kinds::file::modes::FileMode;
use crate::kinds::file::parent_dir::{self, ParentDir};
use crate::kinds::file::protected::{self, PathRelation, ProtectedPaths};
use crate::kinds::file::remove::{self, contains_mount};
use crate::kinds::file::security::{SecuredEntry, WantedSecurity};
use crate::kinds::file::tree::watched::TreeCheck;

/// Why a check did not finish.
#[derive(Debug)]
pub(super) enum FileCheckError {
    /// The entry could not be examined, or a repair would fail.
    Fault(Fault),
    /// The check would take too long for a worker thread.
    TooSlow,
}

impl From<Fault> for FileCheckError {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

/// What a plan knows about a path before the check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PathForecast {
    /// The present entry will still be there.
    Present,
    /// An earlier repair will have created the parent directory, so it will be empty.
    NewParent,
    /// An earlier repair will have created a directory further up, so this many directories will be missing.
    NewAncestor(usize),
}

/// One check of a path.
pub(super) struct FileCheck<'a> {
    /// For the entry at the path. A directory that does not belong to its copied tree has no desired owner or mode.
    pub(super) desired: Arc<FileSpec>,
    pub(super) ids: OwnerIds,
    /// For the members of a directory.
    pub(super) declared: &'a FileSpec,
    pub(super) declared_ids: OwnerIds,
    pub(super) parent_dir: ParentDir,
    pub(super) host: &'a HostRef,
    pub(super) security: Option<Arc<WantedSecurity>>,
    pub(super) forecast: PathForecast,
    /// Whether the check runs on a thread that may block.
    pub(super) may_block: bool,
    /// Whether to log which members of a source cannot be copied.
    pub(super) warn: bool,
    /// Whether the warning about a directory that `keep_directories` keeps is in the log.
    pub(super) kept_directory_logged: &'a AtomicBool,
    pub(super) memory: CheckMemory<'a>,
}

/// What earlier checks have left for this one. A check that may not block gets only the epoch.
#[derive(Default)]
pub(super) struct CheckMemory<'a> {
    /// `None` if nothing is remembered.
    pub(super) epoch: Option<u64>,
    pub(super) plan_start: Option<Instant>,
    /// Whether the check updates the host's records of files.
    pub(super) keeps_records: bool,
    pub(super) tree: Option<TreeCheck<'a>>,
    pub(super) contents: Option<ContentsMemory<'a>>,
}

type FileCheckResult = Result<CheckResult<FileDrift>, FileCheckError>;

/// The present entry, with the open file or the reason why it could not be opened.
type PresentEntry = (Stat, Result<File, Errno>);

impl FileCheck<'_> {
    pub(super) fn run(self) -> FileCheckResult {
        match &self.declared.entry_type {
            DesiredType::Absent { is_directory } => self.check_absent(*is_directory),
            DesiredType::File(contents) => self.check_file(contents),
            DesiredType::Directory(_) => self.for_own_directory()?.check_directory(),
            DesiredType::Link(target) => self.check_link(target),
        }
    }

    fn path(&self) -> &Path {
        &self.desired.path
    }

    /// The entry at the path, through which it is examined and opened.
    fn entry_ref(&self) -> Result<EntryRef<'_>, Fault> {
        self.parent_dir.entry_or_fault(&self.desired)
    }

    fn drifted(&self, differences: Vec<FileDifference>, repair: FileRepair, present: Option<Stat>) -> FileCheckResult {
        self.check_unprotected()?;
        let missing_parents =
            if present.is_none() && self.creates_parents() { self.count_missing_parents()? } else { 0 };
        let drift = FileDrift::new((&self.desired, self.host), self.ids, differences, repair, present);
        let mut drift = FileDrift { security: self.security.clone(), missing_parents, ..drift };
        if present.is_none() {
            let last = LastAccess::of(&self.host.safety.file_records, self.path(), drift.wanted_type(), self.ids);
            drift.last_bits = last.bits;
            drift.ids = last.ids;
        }
        self.check_security_possible(&drift)?;
        Ok(CheckResult::Drifted(drift))
    }

    /// Fails if the entry could not get its ACLs or capabilities.
    fn check_security_possible(&self, drift: &FileDrift) -> Result<(), Fault> {
        let (Some(spec), Some(security)) = (&self.desired.options.security, &self.security) else { return Ok(()) };
        if spec.grants_capabilities() && !rights::has_capability(CapabilitySet::SETFCAP) {
            return Err(Fault::path("set the capabilities of", self.path(), "only root can do that"));
        }
        if matches!(drift.repair, FileRepair::Attributes | FileRepair::Members) {
            return Ok(());
        }
        if let Some(problem) = spec.type_problem(drift.wanted_type()) {
            return Err(Fault::path("manage", self.path(), problem.message));
        }
        // A directory that is yet to be created cannot be asked.
        let Ok(parent) = self.parent_dir.directory() else { return Ok(()) };
        security.check_supported(SecuredEntry { fd: parent.as_fd(), path: self.path(), file_type: FileType::Directory })
    }

    /// Adds what is wrong with the attributes. Returns `stat` with the bits that `mode` is compared with.
    fn compare_attributes(&self, mut stat: Stat, differences: &mut Vec<FileDifference>) -> Result<Stat, Fault> {
        let (accounts, mut changes) = (&self.host.accounts, Vec::new());
        if let Some(security) = &self.security {
            let fd = self.entry_ref()?.open_path(OFlags::empty())?;
            let entry = SecuredEntry { fd: fd.as_fd(), path: self.path(), file_type: file_type(&stat) };
            stat = security.plain_stat(entry, stat)?;
            changes = security.changes(entry, drift::wanted_bits(&self.desired, self.ids, &stat))?;
        }
        if self.memory.keeps_records {
            self.record_access(&stat);
        }
        drift::attribute_differences(&self.desired, self.ids, &stat, accounts, differences);
        for change in changes {
            let [actual, wanted] = change.describe(accounts);
            differences.push(FileDifference::Security { attribute: change.attribute, actual, wanted });
        }
        Ok(stat)
    }

    fn record_access(&self, stat: &Stat) {
        let is_directory = file_type(stat) == FileType::Directory;
        let is_usual_mode = |bits| {
            bits == if is_directory { DIRECTORY_MODE } else { FILE_MODE }
                || matches!(self.desired.mode_for(is_directory), Some(FileMode::Exact(_)))
                || bits == self.desired.new_mode(None)
        };
        let manages_acl = self.desired.options.security.as_ref().is_some_and(|spec| spec.manages_acl());
        record_access(&self.host.safety.file_records, (self.path(), stat), self.ids, manages_acl, is_usual_mode);
    }

    fn check_length(&self, length: u64) -> Result<(), FileCheckError> {
        if length > INLINE_BYTES_MAX && !self.may_block { Err(FileCheckError::TooSlow) } else { Ok(()) }
    }

    fn present_entry(&self) -> Result<Option<Stat>, Fault> {
        if self.forecast != PathForecast::Present {
            return Ok(None);
        }
        match self.parent_dir.entry(&self.desired).and_then(EntryRef::stat) {
            Ok(stat) => Ok(Some(stat)),
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
            Err(error) => Err(Fault::path("inspect", self.path(), error)),
        }
    }

    /// The present entry, opened if it is a readable regular file.
    fn open_present(&self) -> Result<Option<PresentEntry>, Fault> {
        if self.forecast != PathForecast::Present {
            return Ok(None);
        }
        match self.parent_dir.entry(&self.desired).and_then(|entry| entry.open(OFlags::empty())) {
            Ok(fd) => {
                let stat = fstat(&fd).map_err(|error| Fault::path("inspect", self.path(), error))?;
                Ok(Some((stat, Ok(fd.into()))))
            }
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
            // A link, a socket or an unreadable file: its type is known without opening it.
            Err(error) => Ok(self.present_entry()?.map(|stat| (stat, Err(error)))),
        }
    }

    fn check_file(&self, contents: &DesiredContents) -> FileCheckResult {
        let options = &self.desired.options;
        if options.keeps_type() {
            // An entry that stays is not opened: that could wake the writer of a pipe, or affect a device.
            let Some(stat) = self.present_entry()? else { return self.check_missing_file() };
            if !(options.replace && contents.is_managed() && file_type(&stat) == FileType::RegularFile) {
                return self.check_attributes(stat, Vec::new());
            }
        }
        let present = match contents {
            // The contents are not read, so the reason why the file is not open does not matter.
            DesiredContents::Unmanaged => self.present_entry()?.map(|stat| (stat, Err(Errno::BADF))),
            _ => self.open_present()?,
        };
        let Some((stat, file)) = present else { return self.check_missing_file() };
        let managed = *contents != DesiredContents::Unmanaged;
        match file_type(&stat) {
            FileType::RegularFile => {}
            _ if options.any_type => return self.check_attributes(stat, Vec::new()),
            FileType::Symlink if !managed => {
                let why = "it is a symbolic link, which is never followed; manage the link's target instead";
                return Err(Fault::path("manage", self.path(), why).into());
            }
            // No type is desired, so only the attributes are managed.
            _ if !managed && !self.desired.create => return self.check_attributes(stat, Vec::new()),
            // `force` is meant for the members then, and must not turn the tree into an empty file.
            FileType::Directory if self.desired.recurse && !(managed && self.desired.force) => {
                return Err(Fault::path("manage", self.path(), "it is a directory; end path with a slash").into());
            }
            _ => {
                return self.replace_wrong_type(&stat, FileType::RegularFile, |remove_first| FileRepair::Write {
                    remove_first,
                    length: 0,
                });
            }
        }
        let (mut differences, mut length) = (Vec::new(), 0);
        if let Some(stream) = contents.stream()? {
            let file = file.map_err(|error| Fault::path("read", self.path(), error))?;
            length = stream.length();
            if !self.has_contents(&file, &stat, &stream)? {
                stream.check_readable()?;
                differences.push(FileDifference::Contents);
            }
        }
        let needs_new_file = managed && attributes::has_other_links(self.desired.confined_to.is_some(), &stat);
        // Capabilities are for the contents that were compared. Another program could write between check and repair.
        let needs_new_file = needs_new_file
            || (managed && self.desired.options.security.as_ref().is_some_and(|spec| spec.grants_capabilities()));
        if differences.is_empty() && !needs_new_file {
            return self.check_attributes(stat, differences);
        }
        let stat = self.compare_attributes(stat, &mut differences)?;
        if differences.is_empty() {
            return Ok(CheckResult::Converged);
        }
        if options.in_place {
            attributes::check_changeable(self.entry_ref()?, &stat)?;
        } else {
            self.check_replaceable(&stat)?;
        }
        // The new version is a new file that belongs to mgmt. It gets the old owner where the owner is not managed.
        attributes::check_chown(self.path(), self.ids.or_present(&stat), None)?;
        self.drifted(differences, FileRepair::Write { remove_first: false, length }, Some(stat))
    }

    fn has_contents(&self, file: &File, stat: &Stat, stream: &ContentStream<'_>) -> Result<bool, FileCheckError> {
        let has_length =
            matches!(stream, ContentStream::Produced(_)) || u64::try_from(stat.st_size) == Ok(stream.length());
        if has_length && is_worth_remembering(stat) {
            match self.memory.contents {
                Some(memory) => return Ok(memory.equals(stream, &stream.source_paths(), file, self.path())?),
                // A first check seldom has a second one after it, and is not worth another thread.
                None if self.memory.epoch.is_some() && !self.warn => return Err(FileCheckError::TooSlow),
                None => {}
            }
        }
        if let ContentStream::Produced(producer) = stream {
            return producer.matches(file, self.path(), self.may_block)?.ok_or(FileCheckError::TooSlow);
        }
        self.check_length(stream.length())?;
        Ok(has_length && stream.equals(file, self.path())?)
    }

    fn check_missing_file(&self) -> FileCheckResult {
        if !self.desired.create {
            return Ok(CheckResult::Converged);
        }
        if self.forecast != PathForecast::Present || self.parent_dir.check_writable().is_err() {
            self.check_creatable()?;
        }
        let length = self.contents_length()?;
        attributes::check_chown(self.path(), self.ids, None)?;
        self.drifted(vec![FileDifference::Missing], FileRepair::Write { remove_first: false, length }, None)
    }

    /// Checks only the attributes of the present entry.
    fn check_attributes(&self, stat: Stat, mut differences: Vec<FileDifference>) -> FileCheckResult {
        let stat = self.compare_attributes(stat, &mut differences)?;
        if differences.is_empty() {
            return Ok(CheckResult::Converged);
        }
        attributes::check_repairable(self.entry_ref()?, self.ids, &stat)?;
        self.drifted(differences, FileRepair::Attributes, Some(stat))
    }

    fn check_link(&self, target: &Path) -> FileCheckResult {
        let Some(stat) = self.present_entry()? else {
            if !self.desired.create {
                return Ok(CheckResult::Converged);
            }
            self.check_creatable()?;
            attributes::check_chown(self.path(), self.ids, None)?;
            return self.drifted(vec![FileDifference::Missing], FileRepair::Link { remove_first: false }, None);
        };
        if !self.desired.options.replace {
            return self.check_attributes(stat, Vec::new());
        }
        if file_type(&stat) != FileType::Symlink {
            return self.replace_wrong_type(&stat, FileType::Symlink, |remove_first| FileRepair::Link { remove_first });
        }
        let entry = self.entry_ref()?;
        let text =
            readlinkat(entry.dir, entry.name, Vec::new()).map_err(|error| Fault::path("read", self.path(), error))?;
        let actual = PathBuf::from(<std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(text.to_bytes()));
        let difference = if actual != target {
            FileDifference::Target { actual, wanted: target.to_path_buf() }
        } else if self.ids.would_trust_link(&stat) {
            drift::owner_difference(&self.desired, &stat, &self.host.accounts)
        } else {
            return self.check_attributes(stat, Vec::new());
        };
        self.check_replaceable(&stat)?;
        attributes::check_chown(self.path(), self.ids, None)?;
        self.drifted(vec![difference], FileRepair::Link { remove_first: false }, Some(stat))
    }

    /// Fails if something is mounted in a subtree that would be removed.
    fn check_no_mounts(&self) -> Result<(), FileCheckError> {
        if !self.may_block {
            return Err(FileCheckError::TooSlow);
        }
        // Relative to the parent directory, because a confined lookup refuses absolute paths.
        let parent = self.parent_dir.directory();
        let parent = parent.map_err(|error| Fault::path("open", self.desired.parent(), error))?;
        match contains_mount(&parent, &self.desired.name(), 0) {
            Ok(false) => Ok(()),
            Ok(true) => Err(Fault::path("remove", self.path(), "it is or contains a mount point").into()),
            Err(error) => Err(Fault::path("scan", self.path(), error).into()),
        }
    }

    /// The present entry has another type. Links and files replace each other; anything else needs `force`.
    fn replace_wrong_type(&self, stat: &Stat, wanted: FileType, repair: fn(bool) -> FileRepair) -> FileCheckResult {
        let actual = describe_type(file_type(stat));
        let renameable =
            matches!(file_type(stat), FileType::RegularFile | FileType::Symlink) && wanted != FileType::Directory;
        let wanted = describe_type(wanted);
        if !renameable && matches!(self.desired.entry_type, DesiredType::File(DesiredContents::Produced(_))) {
            let why = format!("it is {actual}, but `path` must be a file. Change `path`, or remove the existing entry");
            return Err(Fault::path("manage", self.path(), why).into());
        }
        if !renameable && !self.desired.force {
            let hint = if file_type(stat) == FileType::Directory { ", or end path with a slash" } else { "" };
            let why = format!("it is {actual}, but should be {wanted}; set force to replace it{hint}");
            return Err(Fault::path("manage", self.path(), why).into());
        }
        if !renameable {
            self.check_removable()?;
        }
        if file_type(stat) == FileType::Directory {
            self.check_no_mounts()?;
        }
        self.check_replaceable(stat)?;
        attributes::check_chown(self.path(), self.ids, None)?;
        let repair = match repair(!renameable) {
            FileRepair::Write { remove_first, .. } => {
                FileRepair::Write { remove_first, length: self.contents_length()? }
            }
            other => other,
        };
        self.drifted(vec![FileDifference::Type { actual, wanted }], repair, Some(*stat))
    }

    /// The length of the desired contents. Fails if a source cannot be read.
    fn contents_length(&self) -> Result<u64, Fault> {
        let stream = match &self.desired.entry_type {
            DesiredType::File(contents) => contents.stream()?,
            _ => None,
        };
        match stream {
            None => Ok(0),
            Some(stream) => stream.check_readable().map(|()| stream.length()),
        }
    }

    /// Fails if the entry could not be renamed over or removed.
    fn check_replaceable(&self, present: &Stat) -> Result<(), Fault> {
        let entry = self.entry_ref()?;
        attributes::check_changeable(entry, present)?;
        if protected::is_mount_point(entry.dir, entry.name.as_os_str()).unwrap_or(false) {
            let is_written =
                matches!(self.desired.entry_type, DesiredType::File(_)) && file_type(present) == FileType::RegularFile;
            let remedy = if is_written { ". Set `unsafe_writes: true` to write it in place" } else { "" };
            return Err(Fault::path("replace", self.path(), format!("it is a mount point{remedy}")));
        }
        let parent = self.check_parent()?;
        let euid = geteuid().as_raw();
        let sticky = parent.is_some_and(|parent| parent.st_mode & 0o1000 != 0 && parent.st_uid != euid);
        match sticky && present.st_uid != euid && !rights::has_capability(CapabilitySet::FOWNER) {
            true => Err(Fault::path("replace", self.path(), "it belongs to another user, and its directory is sticky")),
            false => Ok(()),
        }
    }

    /// Fails if no entries can be created in the parent directory.
    fn check_parent(&self) -> Result<Option<Stat>, Fault> {
        let parent = self.desired.parent();
        match self.forecast {
            PathForecast::Present => {}
            PathForecast::NewParent => return Ok(None),
            PathForecast::NewAncestor(_) => return Err(self.missing_parent_fault()),
        }
        match self.parent_dir.stat() {
            Ok(stat) => {
                self.parent_dir.check_writable().map_err(|error| Fault::path("write into", parent, error))?;
                Ok(Some(stat))
            }
            Err(Errno::NOTDIR) => Err(parent_dir::not_a_directory_fault(&self.desired, parent)),
            Err(Errno::NOENT) => Err(self.missing_parent_fault()),
            Err(error) => Err(Fault::path("create", self.path(), error)),
        }
    }

    fn missing_parent_fault(&self) -> Fault {
        parent_dir::missing_parent_fault(&self.desired, self.desired.parent())
    }

    /// Fails if the entry must not be removed.
    fn check_removable(&self) -> Result<(), Fault> {
        ProtectedPaths::new(&self.host.protected_paths)
            .check_removable(self.entry_ref()?, &ParentDir::resolved_path(&self.desired))
    }

    /// Fails if another host has chosen the path and it affects files that mgmt needs. Such a path may not even be
    /// changed.
    fn check_unprotected(&self) -> Result<(), Fault> {
        if self.desired.confined_to.is_none() {
            return Ok(());
        }
        let protected_paths = ProtectedPaths::new(&self.host.protected_paths);
        match protected_paths.relation(&ParentDir::resolved_path(&self.desired)) {
            PathRelation::Unrelated => Ok(()),
            PathRelation::ContainsProtected(protected) | PathRelation::InProtected(protected) => {
                let why = format!(
                    "mgmt needs {}, so a resource exported by another host cannot change this path",
                    protected.display()
                );
                Err(Fault::path("change", self.path(), why))
            }
        }
    }

    fn creates_parents(&self) -> bool {
        self.desired.options.parents
            || (self.desired.recurse && matches!(self.desired.entry_type, DesiredType::Directory(_)))
    }

    /// Fails if a missing entry needs a parent directory in which it cannot be created.
    fn check_creatable(&self) -> Result<(), Fault> {
        if self.creates_parents() { Ok(()) } else { self.check_parent().map(drop) }
    }

    /// The number of missing parent directories that the repair would create.
    fn count_missing_parents(&self) -> Result<usize, Fault> {
        match self.forecast {
            PathForecast::Present => parent_dir::count_missing_parents(&self.desired),
            PathForecast::NewParent => Ok(0),
            PathForecast::NewAncestor(missing) => Ok(missing),
        }
    }
}

/// The check of a path that must not exist.
impl FileCheck<'_> {
    fn check_absent(&self, wants_directory: bool) -> FileCheckResult {
        let Some(stat) = self.present_entry()? else { return Ok(CheckResult::Converged) };
        let path = self.path();
        let is_directory = file_type(&stat) == FileType::Directory;
        if is_directory && self.desired.options.keep_directories {
            if !self.kept_directory_logged.swap(true, Ordering::Relaxed) {
                tracing::warn!("{} is not removed: it is a directory, and keep_directories is set", path.display());
            }
            return Ok(CheckResult::Converged);
        }
        if is_directory != wants_directory && !self.desired.force {
            let why = match is_directory {
                true => "it is a directory; end path with a slash, or set force",
                false => "it is not a directory, although path ends with a slash; remove the slash, or set force",
            };
            return Err(Fault::path("remove", path, why).into());
        }
        self.check_removable()?;
        if is_directory {
            self.check_removable_directory()?;
        }
        self.check_replaceable(&stat)?;
        self.drifted(vec![FileDifference::Unwanted], FileRepair::Remove, Some(stat))
    }

    fn check_removable_directory(&self) -> Result<(), FileCheckError> {
        let path = self.path();
        let fault = |error| Fault::path("read", path, error);
        let directory = self.entry_ref()?.open_directory().map_err(fault)?;
        if remove::entry_names(&directory).map_err(fault)?.is_empty() {
            return Ok(());
        }
        if !(self.desired.recurse && self.desired.force) {
            return Err(Fault::path("remove", path, "it is not empty; set recurse and force to remove it").into());
        }
        self.check_no_mounts()
    }
}

const fn describe_type(file_type: FileType) -> &'static str {
    match file_type {
        FileType::RegularFile => "a file",
        FileType::Directory => "a directory",
        FileType::Symlink => "a symbolic link",
        FileType::Fifo => "a pipe",
        FileType::Socket => "a socket",
        _ => "a device",
    }
}
