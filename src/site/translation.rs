//! What a front end makes of a file in another language. Assembly needs to know no more of that language.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use mgmt_base::diagnostic::SourceLocation;
use mgmt_engine::Id;

use crate::document::Document;

/// A graph in our words. `D` is what the front end keeps for itself.
#[derive(Debug)]
pub struct Translation<D> {
    /// A plain graph file without edges. No value of it is an expression.
    pub(crate) document: Arc<Document>,
    /// The places of its secret values.
    pub(crate) secret_places: HashSet<SourceLocation>,
    /// The kind of the exports that it was made from.
    pub(crate) collected_kind: Option<&'static str>,
    /// Where a purge could remove what other hosts export.
    pub(crate) unknown_directories: Vec<PathBuf>,
    pub(crate) vertices: Vec<TranslatedVertex>,
    /// Their ends are positions in `vertices`.
    pub(crate) edges: Vec<TranslatedEdge>,
    pub(crate) details: D,
}

/// A resource, and its place in the order in which the code is written.
#[derive(Debug)]
pub(crate) struct TranslatedVertex {
    pub(crate) id: Id,
    pub(crate) position: usize,
    pub(crate) role: OrderRole,
}

/// How a resource takes part in that order. Neighbours with the same role run in parallel, except for those that run alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OrderRole {
    /// It does nothing, and belongs to its neighbours.
    Relay,
    /// Automatic edges cover what it needs.
    Plain,
    /// Neighbours share a transaction of the package tool.
    Package,
    /// Neighbours share a transaction of the front end's own tool.
    Foreign,
    /// It may read or change anything.
    Alone,
}

/// A dependency between two vertices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TranslatedEdge {
    pub(crate) from: usize,
    pub(crate) to: usize,
    /// A change refreshes `to`.
    pub(crate) notify: bool,
    /// The code does not have it, so it yields to all others.
    pub(crate) is_automatic: bool,
}
