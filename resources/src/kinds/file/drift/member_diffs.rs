//! Reads the members that the repair of a tree would copy, for the diffs of a plan.

use std::collections::HashSet;
use std::fs::File;
use std::io::Read as _;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use mgmt_engine::resource::{ContentChange, WrittenFile};
use mgmt_host::system::files::is_world_readable;
use mgmt_host::system::files::privacy::OTHERS_READ;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat, openat2};

use super::FileDrift;
use crate::kinds::file::contents::INLINE_BYTES_MAX;
use crate::kinds::file::desired::DesiredType;
use crate::kinds::file::desired::access::OTHERS_ENTER;
use crate::kinds::file::parent_dir::ParentDir;
use crate::kinds::file::tree::TreeAction;

/// The contents that a plan reads of one tree. Further members are listed without a diff.
const TREE_BYTES_MAX: usize = 32 << 20;

/// The contents of a regular file within the size limit. Follows no link, because another user may own the tree.
fn read_member(directory: impl AsFd, path: &Path) -> Option<Vec<u8>> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::NO_SYMLINKS | ResolveFlags::BENEATH;
    let file = File::from(openat2(directory, path, flags, Mode::empty(), resolve).ok()?);
    file.metadata().ok().filter(|it| it.is_file() && it.len() <= INLINE_BYTES_MAX)?;
    let mut bytes = Vec::new();
    file.take(INLINE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

impl FileDrift {
    fn open_root(&self) -> Option<OwnedFd> {
        ParentDir::open(&self.desired).ok()?.entry(&self.desired).ok()?.open_directory().ok()
    }

    pub(super) fn written_members(&self) -> Vec<WrittenFile> {
        let DesiredType::Directory(Some(top)) = &self.desired.entry_type else { return Vec::new() };
        let source = openat(CWD, top.as_path(), OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).ok();
        let root = self.open_root();
        let is_root_private = self.final_bits() & OTHERS_ENTER == 0;
        let mut private_directories = HashSet::new();
        let mut room = TREE_BYTES_MAX;
        let mut files = Vec::new();
        for step in &self.steps {
            let (mode, is_new) = match &step.action {
                TreeAction::Copy { mode, replaces } => (*mode, replaces.is_none() || step.remove_first),
                TreeAction::Directory(mode) | TreeAction::SetAttributes(mode) => {
                    private_directories.extend((mode & OTHERS_ENTER == 0).then_some(step.path.as_path()));
                    continue;
                }
                TreeAction::Link(_) | TreeAction::Remove => continue,
            };
            let path = self.desired.path.join(&step.path);
            let is_in_private_directory =
                is_root_private || step.path.ancestors().any(|it| private_directories.contains(it));
            let read_change = || {
                let after = read_member(source.as_ref()?, &step.path)?;
                let before = if is_new { None } else { Some(read_member(root.as_ref()?, &step.path)?) };
                let is_public = mode & OTHERS_READ != 0 && !is_in_private_directory && is_world_readable(&path);
                let hidden = !is_public || self.desired.is_private_source(&top.join(&step.path));
                Some(ContentChange { before, after: Some(after), hidden })
            };
            let change = if room > 0 { read_change() } else { None };
            let size = change.iter().flat_map(|it| it.before.iter().chain(&it.after)).map(Vec::len).sum();
            room = room.saturating_sub(size);
            files.push(WrittenFile {
                path,
                change,
                created_as: is_new.then(|| self.describe_new(mode, step.ids)),
                is_in_private_directory,
            });
        }
        files
    }
}
