//! Decides the owner, group and mode of the members of a tree.

use std::ffi::OsStr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use mgmt_engine::resource::Fault;
use mgmt_host::system::files::FileStamp;
use mgmt_host::system::files::privacy::OTHERS_READ;
use mgmt_host::system::watches::touched::Touch;
use rustix::fs::{FileType, Stat};

use super::sharing::Copier;
use super::{TreeAction, TreeComparison};
use crate::kinds::file::attributes::{
    OwnerIds, check_repairable, copied_bits, executable_as, file_type, kept_bits, permission_bits,
};
use crate::kinds::file::desired::access::OTHERS_ENTER;
use crate::kinds::file::desired::{DIRECTORY_MODE, FILE_MODE};
use crate::kinds::file::entry_ref::EntryRef;
use crate::kinds::file::exposure::Exposed;
use crate::kinds::file::last_access::{LastAccess, record_access};
use crate::kinds::file::modes::{FileMode, STICKY};

const WORLD_WRITABLE: u32 = 0o002;

impl TreeComparison<'_> {
    /// Gives a member the desired owner, group and mode. A copy also becomes executable with its source. Returns the
    /// permission bits that it will have.
    pub(super) fn check_attributes(
        &mut self,
        relative: &Path,
        name: &OsStr,
        target_dir: &OwnedFd,
        (stat, source): (&Stat, Option<&Stat>),
    ) -> Result<u32, Fault> {
        let is_decided_by_other = self.desired.has_attributes() && !self.scope.attributes;
        if is_decided_by_other || self.others.own(relative) || self.others.live_in(relative) {
            return Ok(permission_bits(stat));
        }
        source.inspect(|source| self.record_access(relative, stat, source));
        let wanted_bits = self.wanted_bits(stat, source);
        let has_bits = file_type(stat) == FileType::Symlink || permission_bits(stat) == wanted_bits;
        let has_attributes = has_bits && self.ids.differing_from(stat).is_empty();
        let is_open = source.is_some_and(|source| self.is_open_copy(relative, stat, source));
        let bits = if is_open { copied_bits(wanted_bits) } else { wanted_bits };
        if is_open || !has_attributes {
            self.check_repairable(relative, name, target_dir, stat, self.ids)?;
            self.add_step(relative, TreeAction::SetAttributes(bits), self.ids).only_closes_copy = has_attributes;
        }
        Ok(bits)
    }

    /// For a directory that the tree did not create, or shares: only `directory_mode` applies. Returns the permission
    /// bits that it will have.
    pub(super) fn check_directory_mode(
        &mut self,
        relative: &Path,
        name: &OsStr,
        target_dir: &OwnedFd,
        (stat, source): (&Stat, &Stat),
        copier: Copier,
    ) -> Result<u32, Fault> {
        let present = permission_bits(stat);
        if self.others.own(relative) || self.others.live_in(relative) {
            return Ok(present);
        }
        if self.keeps_records {
            let path = self.root.join(relative);
            let is_usual_mode = |bits| bits == self.bits_of_new_copy(relative, source, None);
            record_access(&self.safety.file_records, (&path, stat), self.ids, false, is_usual_mode);
        }
        let bits = match &self.options.directory_mode {
            Some(mode) if self.scope.attributes && copier == Copier::This => mode.bits(present, true),
            _ => present,
        };
        if bits != present {
            self.check_repairable(relative, name, target_dir, stat, OwnerIds::default())?;
            self.add_step(relative, TreeAction::SetAttributes(bits), OwnerIds::default());
        }
        Ok(bits)
    }

    fn check_repairable(
        &self,
        relative: &Path,
        name: &OsStr,
        target_dir: &OwnedFd,
        stat: &Stat,
        ids: OwnerIds,
    ) -> Result<(), Fault> {
        let path = self.root.join(relative);
        let confined = self.desired.confined_to.is_some();
        check_repairable(EntryRef { dir: target_dir.as_fd(), name: Path::new(name), path: &path, confined }, ids, stat)
    }

    pub(super) fn record_access(&self, relative: &Path, stat: &Stat, source: &Stat) {
        if self.keeps_records {
            let is_usual_mode = |bits| bits == self.bits_of_new_copy(relative, source, None);
            record_access(&self.safety.file_records, (&self.root.join(relative), stat), self.ids, false, is_usual_mode);
        }
    }

    /// The permission bits and the owners of a new file or directory.
    pub(super) fn access_to_new_copy(&self, relative: &Path, source: &Stat) -> (u32, OwnerIds) {
        let last = LastAccess::of(&self.safety.file_records, &self.root.join(relative), file_type(source), self.ids);
        (self.bits_of_new_copy(relative, source, last.bits), last.ids)
    }

    fn bits_of_new_copy(&self, relative: &Path, source: &Stat, last: Option<u32>) -> u32 {
        let member_type = file_type(source);
        let is_directory = member_type == FileType::Directory;
        let source_bits = permission_bits(source) & if is_directory { 0o7777 } else { 0o777 };
        let bits = match (last, self.options.mode_for(self.desired.mode.as_ref(), is_directory)) {
            _ if !self.options.source_modes => last.unwrap_or(if is_directory { DIRECTORY_MODE } else { FILE_MODE }),
            (Some(last), _) => executable_as(last, source_bits),
            // An octal mode limits the write access itself.
            (None, Some(FileMode::Exact(_))) if self.scope.attributes => source_bits,
            // Such a directory is shared on purpose, like /tmp.
            _ if source_bits & STICKY != 0 => source_bits,
            _ => copied_bits(source_bits),
        };
        let bits = if self.would_expose(relative, source) { self.desired.private_bits(bits) } else { bits };
        self.new_bits(bits, member_type)
    }

    /// Whether this member of the source is more private than the graph, or lies in such a directory.
    pub(super) fn is_private(&self, relative: &Path, source: &Stat) -> bool {
        let is_directory = file_type(source) == FileType::Directory;
        let is_open = source.st_mode & if is_directory { OTHERS_ENTER } else { OTHERS_READ } != 0;
        let is_closed = |top: &Path| match &self.desired.site_access {
            Some(site) => site.is_private_mode(&top.join(relative), source.st_mode, is_directory),
            None => true,
        };
        self.scope.is_private || (!is_open && self.source.is_some_and(is_closed))
    }

    /// Whether only the mode of its copy keeps all users from reading this member of the source.
    fn would_expose(&self, relative: &Path, source: &Stat) -> bool {
        self.scope.is_public && !self.desired.has_declared_readers() && self.is_private(relative, source)
    }

    /// Fails if a present file that all users can read would get private contents for the first time.
    pub(super) fn check_exposure(
        &mut self,
        relative: &Path,
        (present, source): (&Stat, &Stat),
        is_equal: bool,
    ) -> Result<(), Fault> {
        if !self.would_expose(relative, source) {
            return Ok(());
        }
        let records = &self.safety.file_records;
        let path = self.root.join(relative);
        let version = FileStamp::from(present);
        let is_exposed = self.wanted_bits(present, Some(source)) & OTHERS_READ != 0;
        if is_exposed && !is_equal && !records.was_exposed_before(&path, "", version) {
            return Err(Exposed::PrivateSource.fault(&path));
        }
        if self.keeps_records && is_equal {
            records.set_exposed(&path, "", is_exposed.then_some(version));
        }
        if is_exposed {
            self.still_due.add(relative, Touch::Attributes);
            self.found.exposed.push(path);
        }
        Ok(())
    }

    /// Whether a member has the permissions of its world-writable source, although no resource declares its mode.
    pub(super) fn is_open_copy(&self, relative: &Path, present: &Stat, source: &Stat) -> bool {
        let bits = permission_bits(present) & (STICKY | 0o777);
        let member_type = file_type(present);
        bits & (STICKY | WORLD_WRITABLE) == WORLD_WRITABLE
            && bits == permission_bits(source) & (STICKY | 0o777)
            && member_type != FileType::Symlink
            && self.options.follows_source_mode()
            && self.desired.mode_for(member_type == FileType::Directory).is_none()
            && !relative.ancestors().any(|path| self.others.decide_attributes_in(path))
    }

    /// The desired permission bits of a present member.
    pub(super) fn wanted_bits(&self, stat: &Stat, source: Option<&Stat>) -> u32 {
        let kept = kept_bits(self.ids, stat);
        match source.filter(|_| file_type(stat) == FileType::RegularFile && self.options.follows_source_mode()) {
            Some(source) => self.new_bits(executable_as(kept, permission_bits(source)), file_type(stat)),
            None => self.new_bits(kept, file_type(stat)),
        }
    }

    /// These permission bits, changed by the desired mode. With `directory_mode`, both modes apply as written.
    fn new_bits(&self, bits: u32, member_type: FileType) -> u32 {
        match (&self.options.directory_mode, &self.desired.mode, member_type) {
            _ if !self.scope.attributes => bits,
            (None, Some(mode), _) => mode.member_bits(bits, member_type == FileType::Directory),
            (Some(mode), _, FileType::Directory) => mode.bits(bits, true),
            (Some(_), Some(mode), FileType::RegularFile) => mode.bits(bits, false),
            _ => bits,
        }
    }
}
