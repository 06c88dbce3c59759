//! The files in a clone that other resources of the graph manage. What these do to them is no local work, because they
//! do it again after a checkout.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

use crate::kind::{EditedFile, GraphPaths};
use crate::kinds::file::edited::EDITED_BYTES_MAX;
use crate::kinds::file::visit_files;

/// The temporary files of all kinds start with this.
const TEMPORARY_PREFIX: &[u8] = b".mgmt";

#[derive(Debug)]
pub(super) struct ManagedFiles {
    pub(super) top: PathBuf,
    paths: BTreeSet<PathBuf>,
    written: BTreeSet<PathBuf>,
    edited: Vec<EditedFile>,
}

impl PartialEq for ManagedFiles {
    fn eq(&self, other: &Self) -> bool {
        // Parts have types of their own, so only their texts can be compared.
        let part = |file: &EditedFile| format!("{file:?} {:?}", file.part);
        (&self.paths, &self.written) == (&other.paths, &other.written)
            && self.edited.iter().map(part).eq(other.edited.iter().map(part))
    }
}

impl ManagedFiles {
    pub(super) fn below(top: &Path, graph: &GraphPaths) -> Self {
        let is_below = |path: &&PathBuf| path.starts_with(top) && *path != top;
        let edited: Vec<_> = graph.edited.iter().filter(|file| is_below(&&file.path)).cloned().collect();
        let paths = graph.owned.iter().filter(is_below).chain(edited.iter().map(|file| &file.path)).cloned().collect();
        Self { top: top.to_owned(), paths, written: graph.written.iter().filter(is_below).cloned().collect(), edited }
    }

    pub(super) fn contains(&self, path: &Path) -> bool {
        self.paths.contains(path)
    }

    /// Whether a resource replaces or removes whatever is at the path.
    pub(super) fn is_written(&self, path: &Path) -> bool {
        path.ancestors().any(|above| self.written.contains(above))
    }

    /// Whether the graph accounts for this entry with all files in it.
    pub(super) fn covers(&self, entry: &Path) -> io::Result<bool> {
        let is_temporary =
            |path: &Path| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(TEMPORARY_PREFIX));
        if !self.paths.iter().any(|path| path.starts_with(entry)) {
            return Ok(!self.paths.is_empty() && is_temporary(entry));
        }
        let visit = visit_files(entry, 1, &mut |path, _| {
            let is_known = is_temporary(path) || path.ancestors().any(|above| self.contains(above));
            if is_known { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        Ok(visit?.is_continue())
    }

    /// Whether the file differs from its committed contents only in the managed parts.
    pub(super) fn explains(&self, path: &Path, committed: Vec<u8>) -> io::Result<bool> {
        let file = rustix::fs::open(path, OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
        let mut present = Vec::new();
        if File::from(file).take(EDITED_BYTES_MAX).read_to_end(&mut present)? as u64 == EDITED_BYTES_MAX {
            return Ok(false);
        }
        let parts = || self.edited.iter().filter(|file| file.path == path);
        let versions =
            [committed, present].map(|text| parts().fold(text, |text, file| file.part.edit(&text).unwrap_or(text)));
        let [mut expected, mut present] =
            versions.each_ref().map(|text| text.split(|byte| *byte == b'\n').collect::<Vec<_>>());
        // Several resources add their lines in any order.
        if parts().count() > 1 {
            expected.sort_unstable();
            present.sort_unstable();
        }
        Ok(expected == present)
    }
}
