//! The files in a clone that other resources of the graph manage. What these do to them is no local work, because it
//! is carried across a checkout.

use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

use super::handle::DirectoryHandle;
use crate::kind::{EditedFile, GraphPaths};
use crate::kinds::file::edited::read::EDITED_BYTES_MAX;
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

/// The version of a file in another commit, with the managed parts as they are now.
pub(super) struct MergedFile {
    pub(super) contents: Vec<u8>,
    /// Whether the file differs from its present commit.
    pub(super) had_edits: bool,
    /// Whether the contents have all of these edits.
    pub(super) is_complete: bool,
}

/// Stops at the size that no edited file has.
pub(super) fn read(top: &DirectoryHandle, name: &str) -> io::Result<Vec<u8>> {
    let mut contents = Vec::new();
    top.open(name, OFlags::RDONLY)?.take(EDITED_BYTES_MAX).read_to_end(&mut contents)?;
    Ok(contents)
}

fn lines(text: &[u8]) -> Vec<&[u8]> {
    text.split(|byte| *byte == b'\n').collect()
}

/// Makes the change between two versions in a third text. `None` unless it has exactly one place there.
fn patched(text: &[u8], from: &[u8], to: &[u8]) -> Option<Vec<u8>> {
    let [text, from, to] = [text, from, to].map(lines);
    let start = from.iter().zip(&to).take_while(|(a, b)| a == b).count();
    let end = from[start..].iter().rev().zip(to[start..].iter().rev()).take_while(|(a, b)| a == b).count();
    let (from, to) = (&from[start..from.len() - end], &to[start..to.len() - end]);
    let mut places = (0..=text.len()).filter(|at| text[*at..].starts_with(from));
    let at = places.next().filter(|_| places.next().is_none())?;
    Some([&text[..at], to, &text[at + from.len()..]].concat().join(&b'\n'))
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

    pub(super) fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    pub(super) fn is_edited(&self, path: &Path) -> bool {
        self.edited.iter().any(|file| file.path == path)
    }

    /// Whether removing the entry would take contents with it that a resource manages.
    pub(super) fn has_contents_in(&self, entry: &Path) -> bool {
        let mut paths = self.written.iter().chain(self.edited.iter().map(|file| &file.path));
        !entry.is_symlink() && paths.any(|path| path.starts_with(entry) && path.symlink_metadata().is_ok())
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
    pub(super) fn explains(&self, path: &Path, committed: Vec<u8>, present: Vec<u8>) -> bool {
        if present.len() as u64 == EDITED_BYTES_MAX {
            return false;
        }
        let parts = || self.edited.iter().filter(|file| file.path == path);
        let versions =
            [committed, present].map(|text| parts().fold(text, |text, file| file.part.edit(&text).unwrap_or(text)));
        self.are_alike(path, &versions[0], &versions[1])
    }

    fn are_alike(&self, path: &Path, one: &[u8], other: &[u8]) -> bool {
        let [mut one, mut other] = [one, other].map(lines);
        // Several resources add their lines in any order.
        if self.edited.iter().filter(|file| file.path == path).count() > 1 {
            one.sort_unstable();
            other.sort_unstable();
        }
        one == other
    }

    /// Moves the managed parts of the file from its `old` committed version to the `new` one, and repairs none of them.
    pub(super) fn merge(&self, path: &Path, present: &[u8], old: &str, new: &str) -> MergedFile {
        let carry = |text: Vec<u8>, file: &EditedFile| {
            let edited = file.part.edit(&text).unwrap_or_else(|| text.clone());
            match file.part.edit(present) {
                Some(repaired) => patched(&edited, &repaired, present).unwrap_or(text),
                None => edited,
            }
        };
        let [again, contents] =
            [old, new].map(|text| self.edited.iter().filter(|file| file.path == path).fold(text.into(), carry));
        let known: BTreeSet<_> = lines(old.as_bytes()).into_iter().chain(lines(&contents)).collect();
        let is_complete = self.are_alike(path, &again, present) && lines(present).iter().all(|it| known.contains(it));
        MergedFile { had_edits: String::from_utf8_lossy(present) != old, is_complete, contents }
    }
}
