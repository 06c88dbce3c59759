//! The files that a graph is made of: graph files, modules, value files and templates.
//!
//! Each is read once. So a graph can be expanded again, for new facts or announcements, while a broken edit is on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use mgmt_base::diagnostic::{GraphProblem, SourceText};
use parking_lot::Mutex;

use crate::document::{self, Document};

/// The name of the graph file that a directory stands for.
pub const USUAL_GRAPH_FILE: &str = "graph.yaml";

/// The folder that has the script kinds of a site, each in a folder of its own.
pub const KINDS_FOLDER: &str = "kinds";
/// The file that declares a script kind.
pub const KIND_MANIFEST: &str = "kind.yaml";
/// The most entries and bytes in the folder of a kind. Each call copies them.
const KIND_ENTRIES_MAX: usize = 100;
const KIND_BYTES_MAX: u64 = 1 << 20;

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

/// The name in `prune`. What is wrong with the file is reported when it is assembled.
pub fn prune_name(graph: &Path) -> Option<String> {
    let document = document::parse(&document::read(graph).ok()?).ok()?;
    Some(document.root().get("prune")?.as_text()?.to_owned())
}

/// Why a graph file is not valid YAML. Such a file has no [`prune_name`], whatever its text says.
pub fn syntax_problem(graph: &Path) -> Option<GraphProblem> {
    document::parse(&document::read(graph).ok()?).err()
}

/// Where a module is looked for.
pub(super) struct ModuleSearch {
    /// Whether it is named by its path.
    pub(super) is_path: bool,
    /// Nearest first.
    pub(super) folders: Vec<PathBuf>,
    /// Its graph file, from one of these folders.
    pub(super) file: PathBuf,
}

impl ModuleSearch {
    /// `directory` is that of the file that uses the module.
    pub(super) fn new(module: &str, directory: &Path) -> Self {
        let is_file = module.ends_with(".yaml") || module.ends_with(".yml");
        let is_path = is_file || module.contains('/');
        let folders: Vec<_> = if is_path {
            vec![directory.to_owned()]
        } else {
            directory.ancestors().map(|folder| folder.join("modules")).collect()
        };
        let file = if is_file { PathBuf::from(module) } else { Path::new(module).join(USUAL_GRAPH_FILE) };
        Self { is_path, folders, file }
    }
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
        self.document.lock().get_or_insert_with(parse).clone()
    }

    /// Whether it has only comments and empty lines.
    pub(super) fn is_blank(&self) -> bool {
        self.text().is_ok_and(|text| document::is_blank(text.as_str()))
    }
}

/// All files that were asked for, including missing ones, by absolute path.
#[derive(Debug, Default)]
pub(super) struct SiteFiles {
    files: Mutex<BTreeMap<PathBuf, Arc<SiteFile>>>,
    kind_folders: Mutex<BTreeMap<PathBuf, KindListing>>,
}

impl SiteFiles {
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
        Arc::clone(self.files.lock().entry(path.to_owned()).or_insert_with(read))
    }

    pub(super) fn kind_listing(&self, folder: &Path) -> KindListing {
        self.kind_folders.lock().entry(folder.to_owned()).or_insert_with(|| list_kind(folder)).clone()
    }

    pub(super) fn count(&self) -> usize {
        self.files.lock().len()
    }

    pub(super) fn paths(&self) -> BTreeSet<PathBuf> {
        self.files.lock().keys().cloned().collect()
    }

    /// Frees the parsed forms. They are made again from the same bytes when they are needed.
    pub(super) fn free_documents(&self) {
        self.files.lock().values().for_each(|file| *file.document.lock() = None);
    }

    /// Whether a file has changed since it was read.
    pub(super) fn are_outdated(&self) -> bool {
        self.files.lock().iter().any(|(path, file)| document::read(path) != file.bytes)
            || self.kind_folders.lock().iter().any(|(folder, listing)| list_kind(folder) != *listing)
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

/// The files in the folder of a kind, each with its run bit, or why it cannot be used.
type KindListing = Result<BTreeMap<PathBuf, bool>, String>;

fn list_kind(folder: &Path) -> KindListing {
    let (mut files, mut unread, mut entries, mut bytes) = (BTreeMap::new(), vec![folder.to_owned()], 0, 0);
    let is_left_by_a_tool = |name: &[u8]| matches!(name, [b'.' | b'#', ..] | [.., b'~'] | b"__pycache__");
    while let Some(path) = unread.pop() {
        let unreadable = |error| format!("cannot read {}: {error}", path.display());
        let entry = path.metadata().map_err(unreadable)?;
        if entry.is_dir() {
            let mut members = list_directory(&path).map_err(unreadable)?;
            members.retain(|member| !member.file_name().is_some_and(|name| is_left_by_a_tool(name.as_encoded_bytes())));
            entries += members.len();
            unread.append(&mut members);
        } else {
            bytes += entry.len();
            files.insert(path, entry.mode() & 0o100 != 0);
        }
        if entries > KIND_ENTRIES_MAX || bytes > KIND_BYTES_MAX {
            return Err(format!(
                "its folder has more than {KIND_ENTRIES_MAX} files or {} MiB: install a large program with `pkg` or \
                 `download`, and call it from `run`",
                KIND_BYTES_MAX >> 20
            ));
        }
    }
    Ok(files)
}

/// Whether any user could have made this folder of modules or kinds, as in /tmp, and neither root nor the owner of the site has.
pub(super) fn is_planted(folder: &Path, site: &Path) -> bool {
    let is_open =
        folder.parent().and_then(|parent| parent.metadata().ok()).is_some_and(|parent| parent.mode() & 0o002 != 0);
    let trusted = [0, rustix::process::geteuid().as_raw(), site.metadata().map_or(0, |site| site.uid())];
    is_open && folder.symlink_metadata().is_ok_and(|folder| !trusted.contains(&folder.uid()))
}
