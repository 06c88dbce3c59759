//! The options of assembling a graph.

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::document::Document;
use crate::facts::FactSettings;
use crate::fleet::AssumedHost;
use crate::front_end::FrontEndOptions;
use crate::secrets::{DraftSecret, OperatorIdentities};
use crate::site_files::graph_path;
use crate::site_files::is_graph_directory;

/// What a graph depends on besides its file and the kinds.
#[derive(Debug, Clone, Default)]
pub struct AssembleOptions {
    /// The name of the file, as shown in messages.
    pub file: String,
    /// The absolute directory of the graph file, where relative paths start.
    pub directory: PathBuf,
    /// Whether the graph is that directory itself, with all its files.
    pub is_directory: bool,
    /// The name of this host, for the key `hosts`.
    pub hostname: String,
    /// Treat unknown keys as errors.
    pub strict: bool,
    /// Only check all resources.
    pub noop: bool,
    /// Check and apply at most this many resources at once.
    pub parallel_max: Option<NonZeroU32>,
    /// Add no automatic edges.
    pub no_autoedge: bool,
    /// What files without `graph:` depend on.
    pub site: SiteOptions,
}

/// What the values of a graph depend on.
#[derive(Debug, Clone, Default)]
pub struct SiteOptions {
    /// The names and values of `--set`.
    pub set: Vec<(String, String)>,
    /// The labels and the SSH key of the host.
    pub facts: FactSettings,
    /// Keys that open secrets, besides that of the host.
    pub identities: OperatorIdentities,
    /// Whether the run joins a mesh if the graph needs one. Then no default is used before the mesh has answered.
    pub follows_mesh: bool,
    /// Whether files get a declaration digest too, which costs as much as hashing their contents.
    pub digests_files: bool,
    /// Whether the graph is only checked. Then a failure with a value of another host is an error too.
    pub is_review: bool,
    /// Whether a module is checked by itself, as far as that needs no values, no host and no other graph file.
    pub is_for_no_host: bool,
    /// Whether the graph is read to find its secret files. They are not opened then, and need not exist.
    pub lists_secrets: bool,
    /// A secret that is being edited. It replaces its file.
    pub draft_secret: Option<DraftSecret>,
    /// The values of a test. They count like those of `--set`.
    pub test_values: Option<TestValues>,
    /// How a graph in another language is read.
    pub front_end: FrontEndOptions,
    /// What to assume instead of reading this host and its mesh.
    pub other_host: Option<Arc<AssumedHost>>,
    /// In the plan of a version: where its files are unpacked now, and where they will run.
    pub later_move: Option<[String; 2]>,
}

/// A map in a file of tests.
#[derive(Debug, Clone)]
pub struct TestValues {
    pub(crate) file: PathBuf,
    pub(crate) document: Arc<Document>,
    pub(crate) node: u32,
}

impl AssembleOptions {
    /// Whether `--only` or `--except` chooses a part of the graph.
    pub fn is_partial(&self) -> bool {
        !self.site.front_end.only.is_empty() || !self.site.front_end.except.is_empty()
    }

    /// Default options for the graph file at this path (`-`: standard input).
    ///
    /// # Errors
    /// The path is relative, and there is no current directory.
    pub fn for_file(path: &Path) -> std::io::Result<Self> {
        let (file, directory) = if path.as_os_str() == "-" {
            ("<stdin>".to_owned(), std::path::absolute(".")?)
        } else {
            let path = &graph_path(path);
            let absolute = std::path::absolute(path)?;
            (
                path.display().to_string(),
                if is_graph_directory(path) {
                    absolute.clone()
                } else {
                    absolute.parent().unwrap_or(Path::new("/")).to_owned()
                },
            )
        };
        Ok(Self { file, directory, is_directory: is_graph_directory(path), ..Self::default() })
    }
}
