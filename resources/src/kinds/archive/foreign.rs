//! Finds the foreign files in a directory that is about to be replaced, and decides which of them count as removals.
//!
//! Programs write caches next to their sources: `__pycache__/views.cpython-311.pyc` for `views.py`, or `app.js.gz` for
//! `app.js`. Such derived files are kept like all foreign files, but do not count, because they would hold every release.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Removals;
use mgmt_host::safety::removals::removal_item;
use mgmt_host::safety::undo::room::{BackupRoom, NoBackup};

use super::manifest::KnownChecksums;
use super::origin::{FileOrigin, FileOrigins, is_record};
use super::walk::walk;

/// How many files may be derived from one member. Python has three optimization levels. Without a limit, `app.py` would
/// excuse all of `app.1.db` to `app.500.db`.
const DERIVED_FILES_MAX: usize = 3;

#[derive(Debug)]
struct ForeignFile {
    /// Relative to the top of the tree.
    path: PathBuf,
    is_derived: bool,
    /// Why no backup can be kept.
    refusal: Option<NoBackup>,
}

/// The foreign files of a tree. Derived files come last.
#[derive(Debug, Default)]
pub(super) struct ForeignFiles(Vec<ForeignFile>);

impl ForeignFiles {
    pub(super) fn find(top: BorrowedFd<'_>, mut room: BackupRoom, known: &mut KnownChecksums) -> io::Result<Self> {
        let origins = FileOrigins::read(top)?;
        let (mut files, mut sources) = (Vec::new(), PossibleSources::default());
        walk(top, &mut |entry| {
            if !entry.status.has_contents() || is_record(entry) {
                return Ok(());
            }
            match origins.of(entry, known)? {
                FileOrigin::Archive | FileOrigin::Unverified => sources.add(entry.path),
                FileOrigin::Foreign => {
                    let refusal = room.refusal(entry.status.size);
                    files.push(ForeignFile { path: entry.path.to_owned(), is_derived: false, refusal });
                }
            }
            Ok(())
        })?;
        for file in &mut files {
            file.is_derived = sources.claim(&file.path);
        }
        files.sort_by_key(|file| file.is_derived);
        Ok(Self(files))
    }

    /// Their paths, relative to the top of the tree.
    pub(super) fn names(&self) -> Vec<String> {
        self.0.iter().map(|file| file.path.display().to_string()).collect()
    }

    /// Whether all of them can be kept.
    pub(super) fn are_recoverable(&self) -> bool {
        self.0.iter().all(|file| file.refusal.is_none())
    }

    /// What counts against the limit on removals. A file without a backup needs confirmation. With `force`, only a file
    /// for whose backup there is no room does.
    pub(super) fn removals(&self, top: &Path, force: bool) -> Removals {
        let is_counted = |file: &&ForeignFile| match file.refusal {
            Some(NoBackup::NoRoom) => true,
            Some(NoBackup::Disabled) => !force,
            None => !force && !file.is_derived,
        };
        let counted = || self.0.iter().filter(is_counted);
        let refusals = || counted().filter_map(|file| file.refusal);
        Removals {
            items: counted().map(|file| removal_item(&top.join(&file.path))).collect(),
            without_backup: refusals().count(),
            confirmation_reason: refusals().next().map(|why| why.text().to_owned()),
            ..Removals::default()
        }
    }
}

/// For each directory and stem of the archive's members: how many more files may be derived from them.
#[derive(Debug, Default)]
struct PossibleSources(HashMap<(PathBuf, OsString), usize>);

/// The part of a file's name before the first dot. `None` for a hidden file, or one without an extension.
fn stem(path: &Path) -> Option<&OsStr> {
    let name = path.file_name()?.as_bytes();
    let dot = name.iter().position(|byte| *byte == b'.').filter(|dot| *dot > 0)?;
    Some(OsStr::from_bytes(&name[..dot]))
}

impl PossibleSources {
    fn add(&mut self, member: &Path) {
        if let Some((directory, stem)) = member.parent().zip(stem(member)) {
            *self.0.entry((directory.to_owned(), stem.to_owned())).or_default() += DERIVED_FILES_MAX;
        }
    }

    /// Whether the file looks derived from a member. A derived file beside its source only adds to the source's stem
    /// or changes the extension. One in a subdirectory also has a tag, as in `views.cpython-311.pyc`, which tells it
    /// from an upload that happens to share the stem.
    fn claim(&mut self, file: &Path) -> bool {
        let Some(stem) = stem(file) else { return false };
        let has_tag = file.file_stem() != Some(stem);
        for directory in file.ancestors().skip(1).take(if has_tag { 2 } else { 1 }) {
            if let Some(left @ 1..) = self.0.get_mut(&(directory.to_owned(), stem.to_owned())) {
                *left -= 1;
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_files_may_be_derived_from_each_member() {
        let mut sources = PossibleSources::default();
        for member in ["app/views.py", "app.js", "1.html", "README", ".env"] {
            sources.add(Path::new(member));
        }
        for (file, is_derived) in [
            ("app/__pycache__/views.cpython-311.pyc", true),
            ("app/views.pyc", true),
            ("app/__pycache__/other.cpython-311.pyc", false),
            ("app/a/b/views.cpython-311.pyc", false),
            ("views.pyc", false),
            ("uploads/1.jpg", false),
            ("README.old", false),
            (".env.local", false),
            ("app.js.gz", true),
            ("app.1.db", true),
            ("app.2.db", true),
            ("app.3.db", false),
        ] {
            assert_eq!(sources.claim(Path::new(file)), is_derived, "{file}");
        }
    }
}
