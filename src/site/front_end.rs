//! The seam between mgmt and graphs in other languages. Puppet is the only one. No other module of the agent or of assembly
//! names it.
//!
//! A front end has two steps, and both report problems:
//! - [`SourceCode`] is compiled to a document. That takes seconds, and [`CodeFiles`] lists the inputs to watch.
//! - `ForeignFile` translates such a document to a plain graph file with its edges. That is part of each assembly.

use std::sync::Arc;

use mgmt_engine::Id;
use mgmt_host::HostServices;
use mgmt_resources::kind::BuiltResource;

pub use crate::puppet::catalog::exports::{collectable, fingerprint};
pub use crate::puppet::catalog::{CatalogOptions as FrontEndOptions, CompileNotes};
pub use crate::puppet::code_files::CodeFiles;
pub use crate::puppet::compile::{Compilation, PuppetCode as SourceCode};
pub use crate::puppet::kind::INFO as FOREIGN_KIND;
pub(crate) use crate::puppet::opened_catalog::{OpenedCatalog as ForeignFile, TranslationInput};
pub use crate::puppet::program::private_directory;
pub use crate::puppet::resident::{forget_code, release_compiler};

/// The name of the front end in the warnings of an agent.
pub const NAME: &str = "puppet";

/// The result of the second step.
pub type Translation = crate::translation::Translation<crate::puppet::catalog::TranslatedCatalog>;

/// Gives the resources of a graph what they can get only when all of them are built.
pub(crate) fn complete_graph<'a>(
    resources: impl Iterator<Item = (&'a Id, &'a mut BuiltResource)>,
    translation: Option<&Translation>,
    host: &Arc<HostServices>,
) {
    let (mut resources, catalog): (Vec<_>, _) = (resources.collect(), translation.map(|it| &it.details));
    crate::puppet::kind::show_graph(&mut resources, catalog.and_then(|catalog| catalog.known.as_ref()));
    catalog
        .into_iter()
        .for_each(|catalog| crate::puppet::fallback::add_fallbacks(&mut resources, &catalog.fallbacks, host));
}
