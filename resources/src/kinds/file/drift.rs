//! The difference between a path and its desired state, as text and as the repair that removes it.
//!
//! This module must not know how a repair is carried out.

mod member_diffs;

use std::fmt;
use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::fs::{FileType, OFlags, Stat};
use rustix::thread::CapabilitySet;

use mgmt_engine::resource::{
    ContentChange, Drift, DriftParts, PackageOverlap, PlannedEffect, Removals, RepairTarget, WrittenFile,
};
use mgmt_host::HostRef;
use mgmt_host::gates::rights;
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::files::is_world_readable;
use mgmt_host::system::files::privacy::OTHERS_READ;
use mgmt_host::system::files::security::SecurityAttribute;

use crate::kinds::file::FileResource;
use crate::kinds::file::attributes::{OwnerIds, executable_as, file_type, kept_bits, permission_bits};
use crate::kinds::file::compared::ComparedContents;
use crate::kinds::file::contents::{DesiredContents, INLINE_BYTES_MAX};
use crate::kinds::file::desired::{DesiredType, FileSpec};
use crate::kinds::file::parent_dir::ParentDir;
use crate::kinds::file::security::WantedSecurity;
use crate::kinds::file::tree::{TreeAction, TreeStep};

/// The desired permission bits of an existing file, once it has the desired owners.
pub(super) fn wanted_bits(desired: &FileSpec, ids: OwnerIds, stat: &Stat) -> u32 {
    wanted_from(kept_bits(ids, stat), desired, stat)
}

/// The desired permission bits of a file that gets new contents. At a confined path, the contents come from another
/// host and must not run as the owner of the old file, so set-id bits are dropped.
pub(super) fn rewritten_bits(desired: &FileSpec, ids: OwnerIds, stat: &Stat) -> u32 {
    let mask = if desired.confined_to.is_some() { !0o6000 } else { !0 };
    wanted_from(kept_bits(ids, stat) & mask, desired, stat)
}

fn wanted_from(present_bits: u32, desired: &FileSpec, stat: &Stat) -> u32 {
    let is_directory = file_type(stat) == FileType::Directory;
    match (desired.mode_for(is_directory), &desired.entry_type) {
        _ if file_type(stat) == FileType::Symlink => present_bits,
        (Some(mode), _) => mode.bits(present_bits, is_directory),
        _ if file_type(stat) != FileType::RegularFile || !desired.options.follows_source_mode() => present_bits,
        // The source is only checked if it matters.
        (None, DesiredType::File(contents @ DesiredContents::CopyOf(_))) if present_bits & 0o111 == 0 => {
            contents.source_bits().map_or(present_bits, |source_bits| executable_as(present_bits, source_bits))
        }
        _ => present_bits,
    }
}

/// Adds what is wrong with the attributes of an existing file. Allocates nothing if all of them are right.
pub(super) fn attribute_differences(
    desired: &FileSpec,
    ids: OwnerIds,
    stat: &Stat,
    accounts: &Accounts,
    differences: &mut Vec<FileDifference>,
) {
    let (actual, wanted) = (permission_bits(stat), wanted_bits(desired, ids, stat));
    if actual != wanted {
        differences.push(FileDifference::Mode { actual, wanted });
    }
    let differing_ids = ids.differing_from(stat);
    if differing_ids.user.is_some() {
        differences.push(owner_difference(desired, stat, accounts));
    }
    if differing_ids.group.is_some() {
        let actual = accounts.group_name(stat.st_gid).unwrap_or_else(|| stat.st_gid.to_string());
        differences.push(FileDifference::Group { actual, wanted: desired.group.clone().unwrap_or_default() });
    }
}

pub(super) fn owner_difference(desired: &FileSpec, stat: &Stat, accounts: &Accounts) -> FileDifference {
    let actual = accounts.user_name(stat.st_uid).unwrap_or_else(|| stat.st_uid.to_string());
    FileDifference::Owner { actual, wanted: desired.owner.clone().unwrap_or_default() }
}

/// How many members of a directory the text names.
const MEMBERS_SHOWN_MAX: usize = 3;

/// The differences at a path, and the repair.
#[derive(Debug)]
pub(crate) struct FileDrift {
    pub(super) desired: Arc<FileSpec>,
    pub(super) host: HostRef,
    pub(super) ids: OwnerIds,
    /// For a missing entry: the permission bits of the last one at the path.
    pub(super) last_bits: Option<u32>,
    /// Whether a file that all users can read has replaced a private one, so that the repair closes it again.
    pub(super) closes_file: bool,
    pub(super) security: Option<Arc<WantedSecurity>>,
    /// How many directories above the path the repair creates.
    pub(super) missing_parents: usize,
    pub(super) differences: Vec<FileDifference>,
    pub(super) repair: FileRepair,
    /// The present entry; `None` if there is none.
    pub(super) present: Option<Stat>,
    /// What has to be done below a directory.
    pub(super) steps: Vec<TreeStep>,
    /// The members that all users can read, although their sources are private.
    pub(super) exposed_members: Vec<PathBuf>,
    pub(super) compared: Option<Arc<ComparedContents>>,
    /// In a plan: an addition to the text, if the repair cannot be undone.
    pub(super) remark: String,
    pub(super) removals: Option<Box<Removals>>,
    /// Whether the source of a purge had files, and now has none.
    pub(super) has_empty_source: bool,
    pub(super) undo_refusal: Option<&'static str>,
    /// Whether the file's source is the one with which it was last OK.
    pub(super) has_same_source: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum FileDifference {
    Missing,
    Unwanted,
    Contents,
    Unsynced,
    Type { actual: &'static str, wanted: &'static str },
    Target { actual: PathBuf, wanted: PathBuf },
    Mode { actual: u32, wanted: u32 },
    Owner { actual: String, wanted: String },
    Group { actual: String, wanted: String },
    Security { attribute: SecurityAttribute, actual: String, wanted: String },
}

/// The kind of repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileRepair {
    /// Write a new version of about this length. With `remove_first`, remove the present entry first.
    Write { remove_first: bool, length: u64 },
    /// Create a symbolic link.
    Link { remove_first: bool },
    /// Create a directory.
    Directory { remove_first: bool },
    /// Set the owner and mode of the present entry.
    Attributes,
    /// Repair only the members of the directory.
    Members,
    /// Remove the present entry.
    Remove,
    /// Sync what an earlier repair has written.
    Sync,
}

impl fmt::Display for FileDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => write!(f, "missing"),
            Self::Unwanted => write!(f, "exists, wanted absent"),
            Self::Contents => write!(f, "content differs"),
            Self::Unsynced => write!(f, "may not be synced to disk"),
            Self::Type { actual, wanted } => write!(f, "is {actual}, wanted {wanted}"),
            Self::Target { actual, wanted } => write!(f, "points to {}, wanted {}", actual.display(), wanted.display()),
            Self::Mode { actual, wanted } => write!(f, "mode is {actual:04o}, wanted {wanted:04o}"),
            Self::Owner { actual, wanted } => write!(f, "owner is {actual}, wanted {wanted}"),
            Self::Group { actual, wanted } => write!(f, "group is {actual}, wanted {wanted}"),
            Self::Security { attribute, actual, wanted } => {
                let verb = if *attribute == SecurityAttribute::Capabilities { "are" } else { "is" };
                write!(f, "{attribute} {verb} {actual}, wanted {wanted}")
            }
        }
    }
}

impl fmt::Display for FileDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for difference in &self.differences {
            write!(f, "{separator}{difference}")?;
            separator = ", ";
        }
        // If a directory is missing, all its members are missing too, and are not listed.
        if self.differences.contains(&FileDifference::Missing) {
            return f.write_str(&self.remark);
        }
        for step in self.steps.iter().take(MEMBERS_SHOWN_MAX) {
            write!(f, "{separator}{step}")?;
            separator = ", ";
        }
        let hidden = self.steps.get(MEMBERS_SHOWN_MAX..).unwrap_or_default();
        match (hidden.len(), hidden.iter().filter(|step| matches!(step.action, TreeAction::Remove)).count()) {
            (0, _) => f.write_str(&self.remark),
            (more, 0) => write!(f, " and {more} more{}", self.remark),
            (more, deleted) => write!(f, " and {more} more, of which {deleted} will be deleted{}", self.remark),
        }
    }
}

impl FileDrift {
    /// The path is as desired, but an earlier repair may not survive a power loss.
    pub(super) fn sync_pending(file: &FileResource) -> Self {
        Self::new(
            (&file.desired, &file.host),
            OwnerIds::default(),
            vec![FileDifference::Unsynced],
            FileRepair::Sync,
            None,
        )
    }

    pub(super) fn new(
        (desired, host): (&Arc<FileSpec>, &HostRef),
        ids: OwnerIds,
        differences: Vec<FileDifference>,
        repair: FileRepair,
        present: Option<Stat>,
    ) -> Self {
        Self {
            desired: Arc::clone(desired),
            host: host.clone(),
            ids,
            last_bits: None,
            closes_file: false,
            security: None,
            missing_parents: 0,
            differences,
            repair,
            present,
            steps: Vec::new(),
            exposed_members: Vec::new(),
            compared: None,
            remark: String::new(),
            removals: None,
            has_empty_source: false,
            undo_refusal: None,
            has_same_source: false,
        }
    }

    /// A write through another hard link causes no event, so the drift of such a file may be much older than it seems.
    pub(super) fn fixed_target(&self) -> RepairTarget {
        if self.replaced_file().is_some_and(|file| file.st_nlink > 1) {
            RepairTarget::Fixed
        } else {
            RepairTarget::FixedFile
        }
    }

    /// Whether the repair writes into the present file, instead of replacing it.
    pub(super) fn writes_in_place(&self) -> bool {
        self.desired.options.in_place
            && matches!(self.repair, FileRepair::Write { .. })
            && self.replaced_file().is_some()
    }

    /// The permission bits after the repair.
    pub(super) fn final_bits(&self) -> u32 {
        match &self.present {
            Some(stat) if file_type(stat) == self.wanted_type() => match self.repair {
                FileRepair::Write { .. } if self.closes_file => {
                    self.desired.private_bits(rewritten_bits(&self.desired, self.ids, stat))
                }
                FileRepair::Write { .. } => rewritten_bits(&self.desired, self.ids, stat),
                _ => wanted_bits(&self.desired, self.ids, stat),
            },
            _ => self.desired.new_mode(self.last_bits),
        }
    }

    /// The paths that the repair changes.
    pub(super) fn paths(&self) -> impl Iterator<Item = PathBuf> {
        let (path, is_changed) = (&self.desired.path, !self.differences.is_empty());
        is_changed.then(|| path.clone()).into_iter().chain(self.steps.iter().map(|step| path.join(&step.path)))
    }

    /// Whether the repair must not replace an entry that has appeared since the check.
    pub(super) fn only_creates(&self) -> bool {
        self.present.is_none() && self.desired.options.keeps_type()
    }

    /// Whether the repair removes a directory at the path, with its members.
    pub(super) fn removes_directory(&self) -> bool {
        let is_removed = matches!(
            self.repair,
            FileRepair::Remove | FileRepair::Write { remove_first: true, .. } | FileRepair::Link { remove_first: true }
        );
        is_removed && self.present.as_ref().is_some_and(|stat| file_type(stat) == FileType::Directory)
    }

    /// The regular file that a new version replaces.
    pub(super) fn replaced_file(&self) -> Option<&Stat> {
        self.present.as_ref().filter(|stat| file_type(stat) == FileType::RegularFile)
    }

    /// Whether a plan cannot predict which paths below this one can be reached after the repair. That is so if a file
    /// replaces a directory or nothing, if a link may lead anywhere, or if a directory becomes
    /// inaccessible to mgmt.
    fn changes_access_below(&self) -> bool {
        match self.repair {
            FileRepair::Link { .. } => true,
            FileRepair::Write { .. } => self.replaced_file().is_none(),
            FileRepair::Directory { .. } | FileRepair::Attributes => self.becomes_inaccessible(),
            FileRepair::Members | FileRepair::Remove | FileRepair::Sync => false,
        }
    }

    /// Whether the repair makes a directory at least partly inaccessible to mgmt.
    pub(super) fn becomes_inaccessible(&self) -> bool {
        self.wanted_type() == FileType::Directory
            && self.final_bits() & 0o700 != 0o700
            && !rights::has_capability(CapabilitySet::DAC_OVERRIDE)
    }

    pub(super) fn wanted_type(&self) -> FileType {
        if let Some(stat) = self.present.as_ref().filter(|_| self.desired.options.keeps_type()) {
            return file_type(stat);
        }
        match self.desired.entry_type {
            DesiredType::Directory(_) => FileType::Directory,
            DesiredType::Link(_) => FileType::Symlink,
            _ => FileType::RegularFile,
        }
    }

    /// Describes a new entry with these permission bits. Its default group depends on its directory, and is left out.
    pub(super) fn describe_new(&self, bits: u32, ids: OwnerIds) -> String {
        let accounts = &self.host.accounts;
        let owner = match (&self.desired.owner, ids.user, rustix::process::geteuid().as_raw()) {
            (Some(owner), ..) => owner.clone(),
            (None, Some(uid), _) => accounts.user_name(uid).unwrap_or_else(|| uid.to_string()),
            (None, None, 0) => "root".to_owned(),
            (None, None, uid) => uid.to_string(),
        };
        let last_group = || ids.group.map(|gid| accounts.group_name(gid).unwrap_or_else(|| gid.to_string()));
        let group = self.desired.group.clone().or_else(last_group).map(|group| format!(", group {group}"));
        format!("mode {bits:04o}, owner {owner}{}", group.unwrap_or_default())
    }

    /// For a resource that consists of several files.
    pub(crate) fn as_written_file(&self) -> Option<WrittenFile> {
        Some(WrittenFile {
            path: self.desired.path.clone(),
            change: Some(self.content_change()?),
            created_as: self.created_as(),
            is_in_private_directory: false,
        })
    }

    /// The present contents, unless they are too large to be shown.
    fn present_contents(&self) -> Option<Vec<u8>> {
        let size = u64::try_from(self.replaced_file()?.st_size).ok()?;
        if size > INLINE_BYTES_MAX {
            return None;
        }
        let parent_dir = ParentDir::open(&self.desired).ok()?;
        let file: File = parent_dir.entry_or_fault(&self.desired).ok()?.open(OFlags::empty()).ok()?.into();
        let mut bytes = Vec::new();
        file.take(INLINE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
        Some(bytes)
    }
}

impl Drift for FileDrift {
    fn is_object_missing(&self) -> bool {
        self.differences.contains(&FileDifference::Missing)
    }

    fn target(&self) -> RepairTarget {
        match (self.repair, &self.desired.entry_type) {
            (_, DesiredType::File(DesiredContents::Inline(_))) | (FileRepair::Link { .. }, _) => self.fixed_target(),
            (FileRepair::Attributes, _) if self.steps.is_empty() => self.fixed_target(),
            _ if self.has_same_source => self.fixed_target(),
            _ => RepairTarget::Moving,
        }
    }

    fn parts(&self) -> DriftParts {
        // If the directory itself differs, its members often do because of that.
        if self.differences.is_empty() {
            DriftParts::of(self.steps.iter().map(|step| &step.path))
        } else {
            DriftParts::default()
        }
    }

    fn changed_paths(&self) -> Option<Vec<PathBuf>> {
        Some(self.paths().collect())
    }

    fn removals(&self) -> Option<&Removals> {
        self.removals.as_deref()
    }

    fn undo_refusal(&self) -> Option<&'static str> {
        self.undo_refusal
    }

    fn package_overlap(&self) -> PackageOverlap {
        let is_optional = !self.desired.create || self.steps.iter().any(TreeStep::may_be_foreign);
        match (&self.present, &self.desired.entry_type) {
            _ if matches!(self.repair, FileRepair::Sync) => PackageOverlap::None,
            // An empty file would keep a package from installing its own version.
            (None, DesiredType::File(DesiredContents::Unmanaged)) => PackageOverlap::Creates,
            (None, _) => PackageOverlap::None,
            (Some(_), _) if is_optional => PackageOverlap::ChangesOptional,
            (Some(_), _) => PackageOverlap::ChangesRequired,
        }
    }

    fn lists_ssh_keys(&self) -> bool {
        self.desired.path.iter().any(|name| name.as_encoded_bytes().starts_with(b"authorized_keys"))
    }

    fn content_change(&self) -> Option<ContentChange> {
        let was_hidden = self.desired.has_private_source() || !is_world_readable(&self.desired.path);
        match (&self.desired.entry_type, self.repair) {
            (DesiredType::File(contents), FileRepair::Write { .. }) => {
                let stream = contents.stream().ok()?;
                let after = stream.map_or_else(|| Some(Vec::new()), |stream| stream.bytes())?;
                let before = match self.replaced_file() {
                    Some(_) => Some(self.present_contents()?),
                    None => None,
                };
                Some(ContentChange {
                    before,
                    after: Some(after),
                    hidden: was_hidden || self.final_bits() & OTHERS_READ == 0,
                })
            }
            (DesiredType::Absent { .. }, FileRepair::Remove) if self.replaced_file().is_some() => {
                Some(ContentChange { before: Some(self.present_contents()?), after: None, hidden: was_hidden })
            }
            _ => None,
        }
    }

    fn created_as(&self) -> Option<String> {
        let creates = match self.repair {
            FileRepair::Write { .. } => self.replaced_file().is_none(),
            FileRepair::Directory { .. } => true,
            _ => false,
        };
        creates.then(|| self.describe_new(self.final_bits(), self.ids))
    }

    fn written_files(&self) -> Vec<WrittenFile> {
        self.written_members()
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        let path = &self.desired.path;
        let effect = match self.repair {
            _ if !self.steps.is_empty() || self.changes_access_below() => PlannedEffect::Anything,
            FileRepair::Write { .. }
            | FileRepair::Link { .. }
            | FileRepair::Attributes
            | FileRepair::Members
            | FileRepair::Sync => PlannedEffect::File,
            FileRepair::Directory { .. } => PlannedEffect::Directory,
            FileRepair::Remove => PlannedEffect::Absent,
        };
        let parents = path
            .ancestors()
            .skip(1)
            .take(self.missing_parents)
            .map(|ancestor| (ancestor.to_path_buf(), PlannedEffect::Directory));
        std::iter::once((path.clone(), effect)).chain(parents).collect()
    }
}
