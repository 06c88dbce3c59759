//! Builds the resource of each vertex.

use std::sync::Arc;

use mgmt_host::HostServices;
use mgmt_host::system::files::privacy::SiteAccess;

use crate::assemble::options::AssembleOptions;
use crate::known_exports::KnownExports;

/// Builds vertices.
pub(super) struct VertexBuilder<'a> {
    pub(super) options: &'a AssembleOptions,
    pub(super) known_exports: &'a KnownExports,
    pub(super) host: &'a Arc<HostServices>,
    /// `None` for a builder of exports, which have no sources.
    pub(super) site_access: Option<&'a Arc<SiteAccess>>,
}
