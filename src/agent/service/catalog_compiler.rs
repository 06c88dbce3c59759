//! Keeps the last good catalog of Puppet code in a file. That file is the graph of the run.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_base::diagnostic::GraphProblems;
use mgmt_resources::system::files::{Durability, replace_file};
use mgmt_resources::{HostServices, KindInfo};
use mgmt_site::assemble::{self, AssembleOptions, KnownExports};
use mgmt_site::catalog::exports::{collectable, fingerprint};
use mgmt_site::catalog::{Catalog, CompileNotes};
use mgmt_site::document;
use mgmt_site::puppet::code_files::CodeFiles;
use mgmt_site::puppet::compile::PuppetCode;
use serde_json::Value;

/// The name of the file in a state directory. Each compilation can write it again, so it needs no version.
const CATALOG_FILE: &str = "catalog.json";

/// Why there is no new catalog.
#[derive(Debug)]
pub enum CompileFailure {
    /// Puppet has failed, or the file cannot be written.
    NoCatalog(String),
    /// The catalog is no valid graph.
    Invalid(GraphProblems),
}

/// Puppet code, and the place of its catalog.
#[derive(Debug, Clone)]
pub struct CatalogCompiler {
    /// The code.
    pub code: PuppetCode,
    /// The last good catalog. Only its owner can read it, because modules mark few of their secrets.
    pub file: PathBuf,
    /// How the catalog is read.
    pub options: AssembleOptions,
    /// The kinds of resources.
    pub kinds: &'static [&'static KindInfo],
}

impl CatalogCompiler {
    /// The file of the catalog in a state directory.
    pub fn file_in(directory: &Path) -> PathBuf {
        directory.join(CATALOG_FILE)
    }

    /// The notes of the last good catalog of this code, if there is one.
    pub fn last_notes(&self) -> Option<CompileNotes> {
        let catalog = Catalog::parse(&document::read(&self.file).ok()?)?.ok()?;
        Some(catalog.notes).filter(|notes| notes.code == self.code.path)
    }

    /// What the code may collect.
    pub fn collectable(&self, known: &KnownExports) -> Vec<Value> {
        collectable(known, self.kinds, |host| self.options.collects_from(host))
    }

    /// Compiles the code, and replaces the file if the catalog is a valid graph. Cancel safe.
    ///
    /// # Errors
    /// The file stays as it was.
    pub async fn compile(self, known: Arc<KnownExports>, host: Arc<HostServices>) -> Result<(), CompileFailure> {
        let failed = |why: String| CompileFailure::NoCatalog(format!("cannot compile {}: {why}", self.options.file));
        let exports = self.collectable(&known);
        for export in exports.iter().filter(|export| export["skipped"].is_string()) {
            tracing::warn!("skipping the export {} of {}: {}", export["title"], export["host"], export["skipped"]);
        }
        let catalog = self.code.compile(&exports).await.map_err(failed)?;
        let collected = fingerprint(&exports, &catalog.collected_types().map_err(failed)?);
        let notes = [("collected", collected.into()), ("code", self.code.path.to_string_lossy().into())];
        let bytes = catalog.with_notes(&notes).into_bytes();
        if bytes.len() > document::GRAPH_FILE_BYTES_MAX {
            return Err(failed(format!("its catalog is larger than {} MiB", document::GRAPH_FILE_BYTES_MAX >> 20)));
        }
        let compiler = self.clone();
        let stored = tokio::task::spawn_blocking(move || compiler.store(&bytes, &known, &host)).await;
        stored.map_err(|error| failed(error.to_string()))?
    }

    fn store(&self, bytes: &[u8], known: &KnownExports, host: &Arc<HostServices>) -> Result<(), CompileFailure> {
        let assembled = assemble::parse_and_assemble(bytes, &self.options, known, self.kinds, host);
        if assembled.graph.is_none() {
            return Err(CompileFailure::Invalid(assembled.problems));
        }
        let written = replace_file(&self.file, 0o600, Durability::Durable, |file| file.write_all(bytes));
        written
            .map(drop)
            .map_err(|error| CompileFailure::NoCatalog(format!("cannot write {}: {error}", self.file.display())))
    }
}

/// What the start of the run has found out about Puppet code.
pub struct PuppetStart {
    /// The code, and the place of its catalog.
    pub compiler: CatalogCompiler,
    /// Its files before the first compilation; `None` if there has been none.
    pub compiled_files: Option<CodeFiles>,
    /// Why that compilation has failed.
    pub failure: Option<String>,
}
