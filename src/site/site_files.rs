//! The files that a graph is made of: graph files, modules, value files and templates.
//!
//! Each is read once. So a graph can be expanded again, for new facts or announcements, while a broken edit is on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use mgmt_base::diagnostic::{GraphProblem, SourceText};

use crate::document::{self, Document};

/// The name of the graph file that a directory stands for.
pub const USUAL_GRAPH_FILE: &str = "graph.yaml";

/// The graph file that a path stands for. A directory whose name ends in `.d` stands for itself.
pub fn graph_path(path: &Path) -> PathBuf {
    if path.is_dir() && !is_graph_directory(path) { path.join(USUAL_GRAPH_FILE) } else { path.to_owned() }
}

/// Whether this is a directory whose files are one graph.
pub fn is_graph_directory(path: &Path) -> bool {
    let has_ending = |path: PathBuf| path.extension().is_some_and(|ending| ending == "d");
    std::path::absolute(path).is_ok_and(has_ending) && path.is_dir()
}

/// Whether a member of such a directory belongs to the graph. Hidden files are those of editors.
pub fn is_graph_member(path: &Path) -> bool {
    let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    !is_hidden && path.extension().is_some_and(|ending| ending == "yaml")
}

/// Whether a file in such a directory is YAML with the wrong ending, such as `.yml`, and so is not read.
pub fn is_misnamed_member(path: &Path) -> bool {
    let is_yaml =
        path.extension().is_some_and(|ending| ["yml", "yaml"].iter().any(|yaml| ending.eq_ignore_ascii_case(yaml)));
    is_yaml && !is_graph_member(path) && is_graph_member(&path.with_extension("yaml"))
}

/// One file as it was read.
#[derive(Debug)]
pub(super) struct SiteFile {
    pub(super) bytes: Result<Vec<u8>, GraphProblem>,
    pub(super) is_missing: bool,
    text: OnceLock<Result<Arc<SourceText>, GraphProblem>>,
    document: Mutex<Option<Result<Arc<Document>, GraphProblem>>>,
}

impl SiteFile {
    pub(super) fn new(bytes: Result<Vec<u8>, GraphProblem>) -> Self {
        Self { bytes, is_missing: false, text: OnceLock::new(), document: Mutex::default() }
    }

    /// The text, with the line ends of Unix.
    pub(super) fn text(&self) -> Result<Arc<SourceText>, GraphProblem> {
        let decode =
            || Ok(SourceText::new(document::decode(self.bytes.as_ref().map_err(Clone::clone)?)?.replace("\r\n", "\n")));
        self.text.get_or_init(decode).clone()
    }

    pub(super) fn document(&self) -> Result<Arc<Document>, GraphProblem> {
        let parse = || document::parse(self.bytes.as_ref().map_err(Clone::clone)?).map(Arc::new);
        self.document.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(parse).clone()
    }

    /// Whether it has only comments and empty lines.
    pub(super) fn is_blank(&self) -> bool {
        self.text().is_ok_and(|text| document::is_blank(text.as_str()))
    }
}

/// All files that were asked for, including missing ones, by absolute path.
#[derive(Debug, Default)]
pub(super) struct SiteFiles(Mutex<BTreeMap<PathBuf, Arc<SiteFile>>>);

impl SiteFiles {
    fn files(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Arc<SiteFile>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn get(&self, path: &Path) -> Arc<SiteFile> {
        let read = || {
            let bytes = document::read(path);
            let is_absent = |error: std::io::Error| {
                matches!(error.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory)
            };
            Arc::new(SiteFile {
                is_missing: bytes.is_err() && path.metadata().is_err_and(is_absent),
                ..SiteFile::new(bytes)
            })
        };
        Arc::clone(self.files().entry(path.to_owned()).or_insert_with(read))
    }

    pub(super) fn paths(&self) -> BTreeSet<PathBuf> {
        self.files().keys().cloned().collect()
    }

    /// Frees the parsed forms. They are made again from the same bytes when they are needed.
    pub(super) fn free_documents(&self) {
        self.files().values().for_each(|file| *file.document.lock().unwrap_or_else(PoisonError::into_inner) = None);
    }

    /// Whether a file has changed since it was read.
    pub(super) fn are_outdated(&self) -> bool {
        self.files().iter().any(|(path, file)| document::read(path) != file.bytes)
    }
}

/// The paths in a directory, sorted.
///
/// # Errors
/// It cannot be read.
pub fn list_directory(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut paths =
        std::fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}
