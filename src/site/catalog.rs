//! Translates a compiled Puppet catalog to resources of our kinds, and edges between them.
//!
//! No parameter is dropped silently: a resource that our kinds cannot express is left to Puppet as a whole. Must not know
//! YAML, or how a kind works.

mod choice;
pub mod exports;
mod foreign;
mod format;
mod index;
mod item;
mod origin;
mod parameters;
mod relations;
mod sources;
mod types;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub use choice::CatalogOptions;
pub use format::{Catalog, CompileNotes};
pub use item::{CatalogItem, CatalogProblem, OrderRole};
pub use origin::ResourceOrigins;
pub use relations::CatalogEdge;

use index::CatalogIndex;

/// A catalog in our words. Items are in the order of the catalog, and edges refer to their numbers.
#[derive(Debug, Default)]
pub struct TranslatedCatalog {
    /// The resources, and the vertices that stand for classes.
    pub items: Vec<CatalogItem>,
    /// The dependencies.
    pub edges: Vec<CatalogEdge>,
    /// Resources for other hosts.
    pub exports: Vec<CatalogItem>,
    /// Errors and warnings.
    pub problems: Vec<CatalogProblem>,
    /// Where each resource was declared.
    pub origins: ResourceOrigins,
    /// The directories of modules.
    pub module_path: Vec<PathBuf>,
}

/// Translates a catalog that is in `directory`. `refused` are resources that our kinds have refused, by number, with the
/// reasons. Reads the files of modules, and asks Puppet if a resource needs it.
pub fn translate(
    catalog: &Catalog,
    options: &CatalogOptions,
    directory: &Path,
    refused: &BTreeMap<usize, String>,
) -> TranslatedCatalog {
    let index = CatalogIndex::new(catalog);
    let modules = sources::ModuleFiles::find(catalog, options, directory);
    let mut problems = Vec::new();
    let chosen = choice::choose(&index, options, &mut problems);
    let mut fates = types::translate_all(&index, &modules, &chosen, refused, &mut problems);
    let automatic = foreign::leave_to_puppet(&index, &modules, &mut fates, &mut problems);
    choice::spare_from_purges(&index, &mut fates);
    let (items, edges) = relations::connect(&index, fates, &automatic, &mut problems);
    let exports = catalog.notes.exports.iter().map(exports::export_item).collect();
    TranslatedCatalog {
        items,
        edges,
        exports,
        problems,
        origins: ResourceOrigins::find(&index),
        module_path: modules.0,
    }
}
