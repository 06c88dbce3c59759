//! The text that a resource manages in configuration files, and those files as repairs would leave them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use mgmt_host::system::accounts::config_files::{ConfigFiles, PresentFiles};

use crate::kind::{EditedFile, ResourceRelations, WrittenContents};

/// Administrators give these endings to files that a program should skip.
const INACTIVE_ENDINGS: [&str; 9] = ["~", ".bak", ".disabled", ".dist", ".example", ".md", ".off", ".orig", ".txt"];

#[derive(Debug, Clone, PartialEq)]
pub(super) enum ManagedText {
    File(PathBuf, WrittenContents),
    Part(EditedFile),
    /// The files that it copies from `source`.
    Tree {
        top: PathBuf,
        source: PathBuf,
        purges: bool,
    },
    Link {
        path: PathBuf,
        target: PathBuf,
    },
    /// Only its owner or mode.
    Attributes(PathBuf),
    Absent(PathBuf),
}

/// The file that a resource edits, or the path that it owns.
pub(super) fn path_of(relations: &ResourceRelations) -> Option<&PathBuf> {
    relations.edited_file.as_ref().map(|file| &file.path).or(relations.owns.as_ref())
}

/// Whether a file in a drop-in directory looks like configuration, and not like a note or a backup.
pub(super) fn is_meant_to_be_read(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    !name.starts_with(['.']) && !name.starts_with("README") && !INACTIVE_ENDINGS.iter().any(|end| name.ends_with(end))
}

impl ManagedText {
    pub(super) fn of(relations: &ResourceRelations) -> Option<Self> {
        let path = path_of(relations)?.clone();
        Some(match (&relations.edited_file, &relations.writes, relations.copies_from()) {
            (Some(file), ..) => Self::Part(file.clone()),
            (_, Some(contents), _) => Self::File(path, contents.clone()),
            (_, _, Some(source)) => {
                Self::Tree { top: path, source: source.clone(), purges: relations.purges.is_some() }
            }
            _ if let Some(target) = &relations.links_to => {
                Self::Link { target: path.with_file_name("").join(target), path }
            }
            _ if relations.removes_path() => Self::Absent(path),
            _ if relations.owned_state.is_some() => Self::Attributes(path),
            _ => return None,
        })
    }

    pub(super) fn path(&self) -> &Path {
        match self {
            Self::File(path, _)
            | Self::Part(EditedFile { path, .. })
            | Self::Tree { top: path, .. }
            | Self::Link { path, .. }
            | Self::Attributes(path)
            | Self::Absent(path) => path,
        }
    }

    pub(super) fn covers(&self, file: &Path) -> bool {
        match self {
            Self::File(..) | Self::Part(_) => self.path() == file,
            Self::Tree { top, source, .. } => file.strip_prefix(top).is_ok_and(|name| source.join(name).is_file()),
            Self::Link { .. } | Self::Attributes(_) | Self::Absent(_) => false,
        }
    }

    /// The covered files among the members of a directory.
    pub(super) fn files_in(&self, directory: &Path, files: &dyn ConfigFiles) -> io::Result<Vec<PathBuf>> {
        if matches!(self, Self::Tree { .. }) {
            return Ok(files.list(directory)?.into_iter().filter(|path| self.covers(path)).collect());
        }
        let path = self.path();
        Ok(Vec::from_iter((self.covers(path) && path.parent() == Some(directory)).then(|| path.to_owned())))
    }
}

/// The present files, with the changes that some repairs would make.
#[derive(Default)]
pub(super) struct PlannedFiles {
    /// `None` for a removed file.
    changed: BTreeMap<PathBuf, Option<String>>,
}

impl PlannedFiles {
    /// # Errors
    /// A file cannot be read, or its new text is not known.
    pub(super) fn after<'t>(texts: impl IntoIterator<Item = &'t ManagedText>) -> io::Result<Self> {
        let mut files = Self::default();
        // Parts are edited, and links are followed, after their file is written.
        let (parts, wholes): (Vec<_>, Vec<_>) =
            texts.into_iter().partition(|it| matches!(it, ManagedText::Part(_) | ManagedText::Link { .. }));
        wholes.into_iter().chain(parts).try_for_each(|text| files.add(text))?;
        Ok(files)
    }

    fn add(&mut self, text: &ManagedText) -> io::Result<()> {
        match text {
            ManagedText::File(path, contents) => {
                self.set(path, &contents.0.read().ok_or_else(|| io::Error::other("its new contents are not known"))?);
            }
            ManagedText::Part(EditedFile { path, part, .. }) => {
                if let Some(after) = part.edit(self.read(path)?.unwrap_or_default().as_bytes()) {
                    self.set(path, &after);
                }
            }
            ManagedText::Tree { top, source, purges } => self.add_tree(top, source, *purges)?,
            ManagedText::Link { path, target } => _ = self.changed.insert(path.clone(), self.read(target)?),
            ManagedText::Attributes(_) => {}
            ManagedText::Absent(path) => _ = self.changed.insert(path.clone(), None),
        }
        Ok(())
    }

    /// Covers the top of the tree, and the drop-in directories directly below it.
    fn add_tree(&mut self, top: &Path, source: &Path, purges: bool) -> io::Result<()> {
        let mut directories = vec![(top.to_owned(), source.to_owned())];
        for entry in source.read_dir()? {
            let entry = entry?;
            directories.extend(entry.file_type()?.is_dir().then(|| (top.join(entry.file_name()), entry.path())));
        }
        for (directory, source) in directories {
            for path in if purges { PresentFiles.list(&directory)? } else { Vec::new() } {
                self.changed.entry(path).or_insert(None);
            }
            for file in PresentFiles.list(&source)? {
                self.changed.insert(directory.join(file.file_name().unwrap_or_default()), PresentFiles.read(&file)?);
            }
        }
        Ok(())
    }

    fn set(&mut self, path: &Path, contents: &[u8]) {
        self.changed.insert(path.to_owned(), Some(String::from_utf8_lossy(contents).into_owned()));
    }

    /// Whether the changes do nothing but remove lines and files.
    pub(super) fn only_removes(&self) -> io::Result<bool> {
        for (path, after) in &self.changed {
            let before = PresentFiles.read(path)?.unwrap_or_default();
            let mut old_lines = before.lines();
            if !after.iter().flat_map(|text| text.lines()).all(|line| old_lines.any(|old| old == line)) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl ConfigFiles for PlannedFiles {
    fn read(&self, path: &Path) -> io::Result<Option<String>> {
        let changed = self.changed.get(path).or_else(|| self.changed.get(&path.canonicalize().ok()?));
        changed.cloned().map_or_else(|| PresentFiles.read(path), Ok)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths = PresentFiles.list(directory)?;
        paths.retain(|path| !self.changed.contains_key(path));
        let written = self.changed.iter().filter(|(path, text)| path.parent() == Some(directory) && text.is_some());
        paths.extend(written.map(|(path, _)| path.clone()));
        paths.sort();
        Ok(paths)
    }
}
