//! Who gets access to a new entry, and which of its contents are private. Nobody gains access unless `mode` says so.

use std::path::Path;

use mgmt_host::system::files::privacy::{OTHERS_READ, SiteAccess};

use super::{DIRECTORY_MODE, DesiredType, FILE_MODE, FileSpec};
use crate::kinds::file::attributes::{copied_bits, executable_as};
use crate::kinds::file::contents::DesiredContents;
use crate::kinds::file::modes::FileMode;
use crate::privacy::DeclaredMode;

/// The permission that lets all users enter a directory.
pub(in crate::kinds::file) const OTHERS_ENTER: u32 = 0o001;

impl FileSpec {
    /// The permission bits of a newly created entry. `last` has those of the entry that was at the path before.
    pub(in crate::kinds::file) fn new_mode(&self, last: Option<u32>) -> u32 {
        let is_directory = matches!(self.entry_type, DesiredType::Directory(_));
        let mode = self.mode_for(is_directory);
        if let Some(FileMode::Exact(bits)) = mode {
            return *bits;
        }
        let default = match &self.entry_type {
            DesiredType::Directory(_) => last.unwrap_or(DIRECTORY_MODE),
            DesiredType::File(contents) if self.options.source_modes => {
                match (contents, contents.source_bits(), last) {
                    (DesiredContents::CopyOf(_), Some(source), Some(last)) => executable_as(last, source),
                    (DesiredContents::CopyOf(_), Some(source), None) => copied_bits(source),
                    (_, source, _) => last.unwrap_or(source.unwrap_or(FILE_MODE) & FILE_MODE),
                }
            }
            _ => last.unwrap_or(FILE_MODE),
        };
        let has_secrets = self.privacy.secrets.is_some() || self.privacy.has_other_secrets;
        let is_private = has_secrets || (self.options.source_modes && self.has_private_source());
        let default = if is_private { self.private_bits(default) } else { default };
        mode.map_or(default, |mode| mode.bits(default, is_directory))
    }

    /// Closes permission bits that admit all users. The group keeps its access if it is declared.
    pub(in crate::kinds::file) fn private_bits(&self, bits: u32) -> u32 {
        if bits & (OTHERS_READ | OTHERS_ENTER) == 0 {
            bits
        } else if self.group.is_some() {
            bits & !0o007
        } else {
            bits & !0o077
        }
    }

    /// Whether a file or directory that it copies is more private than the graph.
    pub(in crate::kinds::file) fn has_private_source(&self) -> bool {
        match &self.entry_type {
            DesiredType::File(contents) => contents.source_files().iter().any(|source| self.is_private_source(source)),
            other => other.sources().any(|source| self.is_private_source(source)),
        }
    }

    /// The same for one of its sources, or a member of it.
    pub(in crate::kinds::file) fn is_private_source(&self, source: &Path) -> bool {
        match &self.site_access {
            Some(site) => site.is_private(source),
            None => SiteAccess::public(source.parent().unwrap_or(source)).is_private(source),
        }
    }

    /// Whether the site says if all users may read the file, or the files of the tree.
    pub(in crate::kinds::file) fn has_declared_readers(&self) -> bool {
        self.privacy.is_mode_declared
            || !self.options.source_modes
            || self.mode.as_ref().is_some_and(FileMode::decides_readers)
    }

    /// Whether its mode keeps other users out of its file or directory.
    pub(in crate::kinds::file) fn is_closed(&self) -> bool {
        match &self.entry_type {
            // A copied tree gives its `mode` only to a directory that it creates.
            DesiredType::Directory(_) if !self.owns_all_entries() && self.options.directory_mode.is_none() => {
                !self.path.exists() && self.new_mode(None) & OTHERS_ENTER == 0
            }
            DesiredType::Directory(_) => self.mode_for(true).is_some() && self.new_mode(None) & OTHERS_ENTER == 0,
            DesiredType::File(_) => self.mode.is_some() && self.new_mode(None) & OTHERS_READ == 0,
            DesiredType::Absent { .. } | DesiredType::Link(_) => false,
        }
    }

    pub(super) fn declared_mode(&self) -> DeclaredMode {
        let decides_readers = self.mode.as_ref().is_some_and(FileMode::decides_readers);
        // An octal mode alone is meant for the directories.
        let is_for_files = self.options.directory_mode.is_some() || matches!(self.mode, Some(FileMode::Symbolic(_)));
        match &self.entry_type {
            DesiredType::File(_) if decides_readers => DeclaredMode::OwnPath,
            DesiredType::Directory(_) if self.mode_for(true).is_some() && self.is_closed() => DeclaredMode::Members,
            DesiredType::Directory(_)
                if self.is_tree() && self.owns_all_entries() && decides_readers && is_for_files =>
            {
                DeclaredMode::Members
            }
            _ => DeclaredMode::None,
        }
    }
}
