//! Translates a compiled Puppet catalog to resources of our kinds, and edges between them.
//!
//! A resource becomes one of our kinds only where that is known to mean the same. Each type lists the parameters and values
//! for which it is, and the states of the host. All else is left to Puppet as a whole. Must not know YAML.

mod awaited;
mod choice;
mod context;
pub(crate) mod exports;
mod foreign;
mod format;
mod index;
mod item;
mod origin;
mod parameters;
mod relations;
mod sources;
mod types;

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;

use mgmt_engine::Id;
use mgmt_host::HostServices;

pub(super) use awaited::ANY_TYPE;
pub use choice::CatalogOptions;
pub(super) use format::Catalog;
pub use format::CompileNotes;
pub(super) use item::{CatalogItem, CatalogProblem};
use origin::ResourceOrigins;

use super::fallback::Fallback;
use super::known::KnownResources;
use crate::translation::TranslatedEdge;
use index::CatalogIndex;

/// A catalog in our words. Items are in the order of the catalog, and edges refer to their numbers.
#[derive(Debug, Default)]
pub struct TranslatedCatalog {
    /// The resources, and the vertices that stand for classes.
    pub(super) items: Vec<CatalogItem>,
    /// The dependencies.
    pub(super) edges: Vec<TranslatedEdge>,
    /// Resources for other hosts.
    pub(super) exports: Vec<CatalogItem>,
    /// Errors and warnings.
    pub(super) problems: Vec<CatalogProblem>,
    /// Where each resource was declared.
    pub(super) origins: ResourceOrigins,
    /// The whole catalog, for the types that Puppet applies. `None` for an import, whose graph has to serve.
    pub(crate) known: Option<Arc<KnownResources>>,
    /// For the items whose translation holds only in some states of the host.
    pub(crate) fallbacks: HashMap<Id, Arc<Fallback>>,
    /// Whether other hosts may export files that it does not have.
    pub(super) awaits_files: bool,
}

/// Translates a catalog that is in `directory`. `refused` are resources that our kinds have refused, by number, with the
/// reasons. `awaited` are the types that it may lack. Reads the files of modules, and asks Puppet if a resource needs it.
pub(super) fn translate(
    catalog: &Catalog,
    options: &CatalogOptions,
    (directory, host): (&Path, &HostServices),
    refused: &BTreeMap<usize, String>,
    awaited: &[String],
) -> TranslatedCatalog {
    let index = CatalogIndex::new(catalog);
    let modules = sources::ModuleFiles::find(catalog, options, directory);
    let mut problems = Vec::new();
    let chosen = choice::choose(&index, options, &mut problems);
    let mut fates = types::translate_all(&index, &modules, &chosen, refused, &mut problems);
    if options.is_for_import {
        context::settle_for_import(&mut fates, host);
    }
    let automatic = foreign::leave_to_puppet(&index, &modules, options, &mut fates, &mut problems);
    choice::spare_from_purges(&index, &mut fates);
    let awaits_files = awaited::hold_removals(&index, awaited, &mut fates, &mut problems);
    let (mut items, edges) = relations::connect(&index, fates, &automatic, &mut problems);
    let known = (!options.is_for_import).then(|| Arc::new(context::whole_catalog(&index)));
    let fallbacks = known.iter().flat_map(|known| context::fallbacks(&index, &modules, known, &mut items)).collect();
    let exports = catalog.notes.exports.iter().map(exports::export_item).collect();
    let origins = ResourceOrigins::find(&index);
    TranslatedCatalog { items, edges, exports, problems, origins, known, fallbacks, awaits_files }
}
