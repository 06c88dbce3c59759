//! The atomic writer: contents go to a temporary file next to the target. The temporary file gets its final owner,
//! mode, ACL and attributes, and is then renamed over the target.
//!
//! At any moment, either the old or the new version is there, complete and with its final owner and mode. A temporary
//! file that is not renamed is removed. This module must not know why a file is written.

pub(super) mod edit_basis;
pub(super) mod unnamed;

use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, FlockOperation, Mode, OFlags, RenameFlags, Stat, fchmod, fchown, flock, fstat, openat, renameat,
    renameat_with, symlinkat, unlinkat,
};
use rustix::io::Errno;

use mgmt_engine::resource::{Fault, StopSignal};
use mgmt_host::safety::change::Change;
use mgmt_host::system::files::FileStamp;
use mgmt_host::system::selinux;

use crate::kinds::file::attributes::{self, OwnerIds};
use crate::kinds::file::contents::ContentStream;
use crate::kinds::file::entry_ref::EntryRef;
use crate::kinds::file::security::{SecuredEntry, WantedSecurity};
use crate::kinds::file::stale_temp;
use edit_basis::EditBasis;

pub(super) struct NewFileVersion<'a> {
    pub(super) stream: Option<&'a ContentStream<'a>>,
    /// Final permission bits.
    pub(super) mode: u32,
    pub(super) ids: OwnerIds,
    pub(super) security: Option<&'a WantedSecurity>,
    /// The regular file that it replaces, whose ACL and extended attributes it keeps.
    pub(super) replaces: Option<&'a Stat>,
}

impl NewFileVersion<'_> {
    /// Gives an empty file the contents and attributes. Returns its length.
    pub(super) fn write(&self, file: &File, entry: EntryRef<'_>, stop: &StopSignal) -> Result<u64, Fault> {
        let length = self.stream.map_or(Ok(0), |stream| stream.write(file, entry.path, stop))?;
        // The owner comes first, because changing the owner clears the set-uid bit.
        if !self.ids.is_empty() {
            let stat = fstat(file).map_err(|e| Fault::path("inspect", entry.path, e))?;
            let differing_ids = self.ids.differing_from(&stat);
            if !differing_ids.is_empty() {
                fchown(file, differing_ids.uid(), differing_ids.gid())
                    .map_err(|e| Fault::path("set the owner of", entry.path, e))?;
            }
        }
        if self.replaces.is_some() {
            attributes::copy_extended_attributes(entry, file)?;
        }
        let set_mode =
            |bits| fchmod(file, Mode::from_raw_mode(bits)).map_err(|e| Fault::path("set the mode of", entry.path, e));
        let secured = SecuredEntry { fd: file.as_fd(), path: entry.path, file_type: FileType::RegularFile };
        self.security.map_or_else(|| set_mode(self.mode), |security| security.apply(secured, self.mode, set_mode))?;
        Ok(length)
    }
}

/// A file or symbolic link under a temporary name. Dropping it removes the file, unless it has been renamed.
#[derive(Debug)]
pub(super) struct TempFile<D: AsFd> {
    parent: D,
    pub(super) name: PathBuf,
    /// `None` for a symbolic link.
    pub(super) file: Option<File>,
    pub(super) length: u64,
    renamed: bool,
}

impl<'a> TempFile<BorrowedFd<'a>> {
    /// Writes a complete new version, ready to be renamed.
    pub(super) fn create_with_contents(
        entry: EntryRef<'a>,
        version: &NewFileVersion<'_>,
        stop: &StopSignal,
    ) -> Result<Self, Fault> {
        let mut temporary = Self::create(entry)?;
        let Some(file) = &temporary.file else { unreachable!("create opens a file") };
        temporary.length = version.write(file, entry, stop)?;
        Ok(temporary)
    }

    /// Creates an empty, private file, locked as long as this value lives. The lock shows that its writer is alive.
    fn create(entry: EntryRef<'a>) -> Result<Self, Fault> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        loop {
            let name = PathBuf::from(stale_temp::temp_name());
            let create = || openat(entry.dir, &name, flags, Mode::RUSR | Mode::WUSR);
            let file: File = match selinux::creating(entry.path, FileType::RegularFile, create)? {
                Ok(file) => file.into(),
                // Left behind by an earlier process with the same ID.
                Err(Errno::EXIST | Errno::INTR) => continue,
                Err(error) => return Err(Fault::path("create a temporary file beside", entry.path, error)),
            };
            let temporary = Self { parent: entry.dir, name, file: Some(file), length: 0, renamed: false };
            let lock_result = temporary.file.as_ref().map(|file| flock(file, FlockOperation::NonBlockingLockExclusive));
            match lock_result {
                // Another process took it for a leftover file right before it was locked.
                Some(Err(Errno::WOULDBLOCK)) => {}
                // That process may already have locked, removed and closed it.
                Some(Ok(())) if temporary.is_unlinked() => {}
                // Also reached on a file system without locks. Leftover files stay there, because they cannot be locked
                // either.
                _ => return Ok(temporary),
            }
        }
    }

    fn is_unlinked(&self) -> bool {
        self.file.as_ref().is_some_and(|file| fstat(file).is_ok_and(|stat| stat.st_nlink == 0))
    }

    /// Creates a symbolic link, ready to be renamed.
    pub(super) fn link(entry: EntryRef<'a>, target: &Path, ids: OwnerIds) -> Result<Self, Fault> {
        let name = loop {
            let name = PathBuf::from(stale_temp::temp_name());
            match selinux::creating(entry.path, FileType::Symlink, || symlinkat(target, entry.dir, &name))? {
                Ok(()) => break name,
                Err(Errno::EXIST) => {}
                Err(error) => return Err(Fault::path("create a symbolic link beside", entry.path, error)),
            }
        };
        let temporary = Self { parent: entry.dir, name, file: None, length: 0, renamed: false };
        if !ids.is_empty() {
            let fault = |error| Fault::path("set the owner of", entry.path, error);
            // The owner of the directory may have put another link in its place.
            let link = EntryRef { name: &temporary.name, ..entry }.open_path(OFlags::empty())?;
            let ids = ids.differing_from(&fstat(&link).map_err(fault)?);
            rustix::fs::chownat(&link, c"", ids.uid(), ids.gid(), AtFlags::EMPTY_PATH).map_err(fault)?;
        }
        Ok(temporary)
    }

    /// Lets it outlive the borrow of its directory. `parent` is the same directory.
    pub(super) fn with_parent<D: AsFd>(mut self, parent: D) -> TempFile<D> {
        let renamed = std::mem::replace(&mut self.renamed, true);
        TempFile { parent, name: std::mem::take(&mut self.name), file: self.file.take(), length: self.length, renamed }
    }
}

impl<D: AsFd> TempFile<D> {
    /// Its size and time.
    pub(super) fn version(&self) -> Option<FileStamp> {
        self.file.as_ref()?.metadata().ok().as_ref().map(FileStamp::from)
    }

    /// Renames it over the target. With `only_create`, a target that exists stays, and the result is false.
    pub(super) fn persist(
        &mut self,
        entry: EntryRef<'_>,
        only_create: bool,
        change: &Change<'_>,
    ) -> Result<bool, Fault> {
        match change.replacing(entry.dir, entry.name, entry.path, || self.rename(entry, only_create)) {
            Err(Errno::EXIST) if only_create => return Ok(false),
            result => result.map_err(|error| rename_fault(entry.path, error))?,
        }
        self.note_renamed(entry);
        Ok(true)
    }

    /// Renames it over the version from which it was made. If that has changed, it stays, and the result is false.
    pub(super) async fn persist_edit(
        &mut self,
        entry: EntryRef<'_>,
        mut basis: EditBasis,
        change: &Change<'_>,
    ) -> Result<bool, Fault> {
        let mut passed_on = Ok(());
        // Keeping the version for undo takes long enough for another program to write.
        let replace = || {
            basis.is_still_at(entry).ok_or(None::<Errno>)?;
            self.rename(entry, false).map_err(Some)?;
            passed_on = self.file.as_ref().map_or(Ok(()), |file| basis.pass_on_appended(file));
            Ok(())
        };
        match change.replacing(entry.dir, entry.name, entry.path, replace) {
            Err(None) => return Ok(false),
            Err(Some(error)) => return Err(rename_fault(entry.path, error)),
            Ok(()) => self.note_renamed(entry),
        }
        if let (Ok(()), Some(file)) = (&passed_on, &self.file) {
            passed_on = basis.follow_last_writer(file, entry.path).await;
        }
        passed_on
            .map(|()| true)
            .map_err(|error| Fault::path("preserve the data that another program appended to", entry.path, error))
    }

    fn note_renamed(&mut self, entry: EntryRef<'_>) {
        self.renamed = true;
        if let Some(file) = &self.file {
            // Programs that open the file from now on must not find it locked.
            if let Err(error) = flock(file, FlockOperation::Unlock) {
                tracing::debug!("cannot unlock {}: {error}", entry.path.display());
            }
        }
    }

    fn rename(&self, entry: EntryRef<'_>, only_create: bool) -> Result<(), Errno> {
        if only_create {
            match renameat_with(&self.parent, &self.name, entry.dir, entry.name, RenameFlags::NOREPLACE) {
                // Some file systems, such as NFS, lack the flag. There the test and the rename are two steps.
                Err(Errno::INVAL | Errno::NOSYS) if entry.stat().is_ok() => return Err(Errno::EXIST),
                Err(Errno::INVAL | Errno::NOSYS) => {}
                result => return result,
            }
        }
        renameat(&self.parent, &self.name, entry.dir, entry.name)
    }

    /// The open file; `None` for a symbolic link.
    pub(super) fn into_file(mut self) -> Option<File> {
        self.file.take()
    }
}

impl<D: AsFd> Drop for TempFile<D> {
    fn drop(&mut self) {
        if self.renamed {
            return;
        }
        if let Err(error) = unlinkat(&self.parent, &self.name, AtFlags::empty())
            && error != Errno::NOENT
        {
            tracing::warn!("cannot remove the temporary file {}: {error}", self.name.display());
        }
    }
}

/// The fault for a refused rename, with the remedy.
fn rename_fault(path: &Path, error: Errno) -> Fault {
    match error {
        Errno::ISDIR | Errno::NOTEMPTY | Errno::EXIST => {
            Fault::path("replace", path, "it is a directory; set force to replace it")
        }
        Errno::XDEV => {
            Fault::path("replace", path, "it is a mount point, or on another file system than its directory")
        }
        Errno::BUSY => Fault::path("replace", path, "it is a mount point, or in use by the kernel"),
        Errno::PERM => {
            Fault::path("replace", path, "not permitted: it, or its directory, is immutable or sticky (see lsattr)")
        }
        error => Fault::path("replace", path, error),
    }
}
