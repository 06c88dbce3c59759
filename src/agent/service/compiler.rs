//! Keeps the last good catalog of source code in a file. That file is the graph of the run.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_base::diagnostic::{Escaped, GraphProblems};
use mgmt_host::HostServices;
use mgmt_host::system::files::{Durability, replace_file};
use mgmt_resources::KindInfo;
use mgmt_site::assemble::{self, AssembleOptions, KnownExports};
use mgmt_site::document;
use mgmt_site::front_end::{self, CodeFiles, CompileNotes, FOREIGN_KIND, SourceCode, collectable};
use parking_lot::Mutex;
use serde_json::Value;

/// The name of the file in a state directory. Each compilation can write it again, so it needs no version.
const CATALOG_FILE: &str = "catalog.json";

/// Why there is no new catalog.
#[derive(Debug)]
pub enum CompileFailure {
    /// The compiler has failed, or the file cannot be written.
    NoDocument(String),
    /// The catalog is no valid graph.
    Invalid(GraphProblems),
}

/// Source code, and the place of its catalog.
#[derive(Debug, Clone)]
pub struct CodeCompiler {
    pub code: SourceCode,
    /// The last good catalog. Only its owner can read it, because modules mark few of their secrets.
    pub file: PathBuf,
    /// How the catalog is read.
    pub options: AssembleOptions,
    pub kinds: &'static [&'static KindInfo],
}

impl CodeCompiler {
    /// The file of the catalog in a state directory.
    pub fn file_in(directory: &Path) -> PathBuf {
        directory.join(CATALOG_FILE)
    }

    /// The notes of the last good catalog of this code, if there is one.
    pub fn last_notes(&self) -> Option<CompileNotes> {
        self.code.notes_in(&document::read(&self.file).ok()?)
    }

    /// What the code may collect.
    pub fn collectable(&self, known: &KnownExports) -> Vec<Value> {
        collectable(known, self.kinds, &self.options.site.front_end, &self.options.hostname)
    }

    /// Compiles the code, and replaces the file if the catalog is a valid graph. Cancel safe.
    ///
    /// # Errors
    /// The file stays as it was.
    pub async fn compile(self, known: Arc<KnownExports>, host: Arc<HostServices>) -> Result<(), CompileFailure> {
        let failed = |why: String| CompileFailure::NoDocument(format!("cannot compile {}: {why}", self.options.file));
        let exports = self.collectable(&known);
        for export in exports.iter().filter(|export| export["skipped"].is_string()) {
            tracing::warn!("skipping the export {} of {}: {}", export["title"], export["host"], export["skipped"]);
        }
        let compilation = self.code.compile(&exports).await.map_err(failed)?;
        log_new_warnings(compilation.warnings);
        let bytes = compilation.document.into_bytes();
        if bytes.len() > document::GRAPH_FILE_BYTES_MAX {
            return Err(failed(format!("its catalog is larger than {} MiB", document::GRAPH_FILE_BYTES_MAX >> 20)));
        }
        let compiler = self.clone();
        let stored = tokio::task::spawn_blocking(move || compiler.store(&bytes, &known, &host)).await;
        stored.map_err(|error| failed(error.to_string()))?
    }

    fn store(&self, bytes: &[u8], known: &KnownExports, host: &Arc<HostServices>) -> Result<(), CompileFailure> {
        let assembled = assemble::parse_and_assemble(bytes, &self.options, known, self.kinds, host);
        let mut vertices = assembled.graph.iter().flat_map(|graph| graph.vertices());
        if !host.single_run && !vertices.any(|vertex| vertex.id.kind.as_str() == FOREIGN_KIND.name) {
            front_end::release_compiler();
        }
        if assembled.graph.is_none() {
            return Err(CompileFailure::Invalid(assembled.problems));
        }
        let written = replace_file(&self.file, 0o600, Durability::Durable, |file| file.write_all(bytes));
        written
            .map(drop)
            .map_err(|error| CompileFailure::NoDocument(format!("cannot write {}: {error}", self.file.display())))
    }
}

/// An agent compiles the same code again and again.
fn log_new_warnings(warnings: Vec<String>) {
    static LAST: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let mut last = LAST.lock();
    for warning in warnings.iter().filter(|warning| !last.contains(warning)) {
        tracing::warn!("{}: {}", front_end::NAME, Escaped(warning));
    }
    *last = warnings;
}

/// What the start of the run has found out about source code.
pub struct CodeStart {
    /// The code, and the place of its catalog.
    pub compiler: CodeCompiler,
    /// Its files before the first compilation; `None` if there has been none.
    pub compiled_files: Option<CodeFiles>,
    /// Why that compilation has failed.
    pub failure: Option<String>,
}
