//! Finds what a purge would remove, and whether its source has become empty.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use mgmt_engine::resource::{Fault, Removals};
use mgmt_host::safety::Safeguards;
use mgmt_host::system::files::if_present;
use mgmt_host::system::paths::resolver::{self, ResolvedEntry};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use crate::kinds::file::remove::{DEPTH_MAX, unsorted_names};

use super::{TreeAction, TreeStep};

/// A purge, as a check has found it.
pub(in crate::kinds::file) struct PlannedPurge<'a> {
    pub(in crate::kinds::file) root: &'a Path,
    pub(in crate::kinds::file) source: Option<&'a Path>,
    pub(in crate::kinds::file) steps: &'a [TreeStep],
    pub(in crate::kinds::file) sensitive: bool,
}

impl PlannedPurge<'_> {
    /// `None` on a host without a limit on removals. A plan stores nothing.
    pub(in crate::kinds::file) fn removals(
        &self,
        safety: &Safeguards,
        is_plan: bool,
    ) -> Result<Option<Removals>, Fault> {
        let Some(guard) = &safety.removals else { return Ok(None) };
        let (items, without_backup) =
            self.removed_files(safety).map_err(|error| Fault::path("scan", self.root, error))?;
        let has_files = match self.source {
            Some(source) => has_files(source, 0).map_err(|error| Fault::path("read source", source, error))?,
            None => false,
        };
        let is_new = |step: &&TreeStep| {
            matches!(step.action, TreeAction::Copy { .. } | TreeAction::Link(_))
                && self.root.join(&step.path).symlink_metadata().is_err()
        };
        let is_emptied = !has_files && !items.is_empty() && guard.had_files(self.root);
        let confirmation_reason = self.source.filter(|_| is_emptied).map(|source| {
            let source = if self.sensitive { "(hidden)".into() } else { source.to_string_lossy() };
            format!("its source {source} is empty (not mounted?)")
        });
        if !is_plan && confirmation_reason.is_none() {
            guard.set_had_files(self.root, has_files);
        }
        Ok(Some(Removals {
            items,
            added: self.steps.iter().filter(is_new).count(),
            without_backup,
            confirmation_reason,
            among: None,
        }))
    }

    /// The files that would be removed, and how many of them the undo store would not keep.
    fn removed_files(&self, safety: &Safeguards) -> io::Result<(BTreeSet<String>, usize)> {
        let (mut items, mut without_backup) = (BTreeSet::new(), 0);
        let change =
            mgmt_host::safety::undo::change::UndoChange::preview(safety.undo.as_ref().filter(|_| !self.sensitive));
        for step in self.steps.iter().filter(|step| matches!(step.action, TreeAction::Remove)) {
            _ = visit_files(&self.root.join(&step.path), 1, &mut |path, file| {
                items.insert(path.to_str().map_or_else(|| format!("{path:?}"), str::to_owned));
                without_backup +=
                    usize::from(!(file.is_file() || file.is_symlink()) || change.refusal(file.len()).is_some());
                ControlFlow::Continue(())
            })?;
        }
        Ok((items, without_backup))
    }
}

/// Whether [`visit_files`] would visit anything. Each check asks, so no directory is read beyond the first file.
fn has_files(path: &Path, depth: usize) -> Result<bool, Errno> {
    /// A file among these spares the descent into directories, of which thousands may be empty.
    const FIRST_NAMES: usize = 32;
    let follow = if depth == 0 { OFlags::empty() } else { OFlags::NOFOLLOW };
    let directory = match rustix::fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC | follow, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(false),
        Err(Errno::NOTDIR) => return Ok(true),
        _ if depth > DEPTH_MAX => return Ok(true),
        other => other?,
    };
    let is_file = |name| path.join(name).symlink_metadata().is_ok_and(|entry| !entry.is_dir());
    if unsorted_names(&directory)?.take(FIRST_NAMES).any(|name| name.is_ok_and(is_file)) {
        return Ok(true);
    }
    // A directory that cannot be read matters only if no other has a file.
    let mut answer = Ok(false);
    for name in unsorted_names(directory)? {
        match has_files(&path.join(name?), depth + 1) {
            Ok(true) => return Ok(true),
            other => answer = answer.and(other),
        }
    }
    answer
}

/// Visits all but directories at and below a path. A symbolic link is followed only at depth 0.
pub(crate) fn visit_files(
    path: &Path,
    depth: usize,
    visit: &mut dyn FnMut(&Path, &Metadata) -> ControlFlow<()>,
) -> io::Result<ControlFlow<()>> {
    let real_path = if depth == 0 { resolver::real_path(path) } else { Ok(path.to_owned()) };
    match real_path.and_then(|real_path| ResolvedEntry::of(&real_path)) {
        Err(error) if error.is_missing() => Ok(ControlFlow::Continue(())),
        entry => visit_entry(&entry?, path, depth, visit),
    }
}

fn visit_entry(
    entry: &ResolvedEntry,
    path: &Path,
    depth: usize,
    visit: &mut dyn FnMut(&Path, &Metadata) -> ControlFlow<()>,
) -> io::Result<ControlFlow<()>> {
    let Some(metadata) = if_present(entry.metadata())? else { return Ok(ControlFlow::Continue(())) };
    if !metadata.is_dir() || depth > DEPTH_MAX {
        return Ok(visit(path, &metadata));
    }
    for name in if_present(entry.member_names())?.unwrap_or_default() {
        let Some(member) = if_present(entry.member(&name))? else { break };
        if visit_entry(&member, &path.join(name), depth + 1, visit)?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}
