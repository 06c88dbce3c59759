//! What a graph exports and collects.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::path::PathBuf;

use mgmt_base::diagnostic::SourceLocation;
use mgmt_engine::id::Id;
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_resources::kind::Params;

/// Everything that a graph exports and collects.
#[derive(Debug, Clone, Default)]
pub struct GraphExchange {
    /// The exports of this host, in the order of the file.
    pub exports: Vec<ExportedResource>,
    /// The kinds of exports that the graph collects, and the prefixes of other keys that it reads.
    pub collected_kinds: BTreeSet<String>,
    /// The collected resources, in the order of their vertices, which follow all others.
    pub collected: Vec<CollectedResource>,
    /// Matching exports that were not collected.
    pub skipped: Vec<SkippedExport>,
    /// Vertices whose purge waits until the exports of other hosts are known.
    pub waiting_purges: Vec<Id>,
    /// Vertices whose value is not there yet, each with what it waits for.
    pub waiting: BTreeMap<Id, Deferral>,
    /// The maps in which this host announces something, with the values that are known. `None` for the first format,
    /// whose entries are never withdrawn.
    pub announcements: Option<BTreeMap<String, Option<String>>>,
    /// The same for shared keys.
    pub written_keys: BTreeMap<String, Option<String>>,
    /// The maps whose entry lives only while this host is healthy, each with its vertex.
    pub health_entries: Vec<(Id, Box<str>)>,
    /// Whether waiting declarations may export or announce more. Nothing is withdrawn then.
    pub is_partial: bool,
}

impl GraphExchange {
    /// Names a vertex that waits for a secret, or one of `readers` that waits for a file. Unlike the value of another
    /// host, these do not come by themselves.
    pub fn lack(&self, readers: &BTreeSet<String>) -> Option<String> {
        let (id, reason) = self.waiting.iter().find(|(id, it)| {
            it.reason == Reason::Secret || (it.reason == Reason::HostFile && readers.contains(&id.to_string()))
        })?;
        Some(format!("{id} needs {reason}"))
    }
}

/// A resource that this host exports.
#[derive(Debug, Clone)]
pub struct ExportedResource {
    /// Its kind and its name, without the `@@`.
    pub id: Id,
    /// Its parameters, as the file has them.
    pub params: Params,
    /// Whether its contents are hidden in all output.
    pub sensitive: bool,
    /// Its position in the file.
    pub location: SourceLocation,
    /// Tells whether its source is private.
    pub site_access: Option<std::sync::Arc<mgmt_host::system::files::privacy::SiteAccess>>,
}

impl ExportedResource {
    /// Whether both are equal, apart from their positions.
    pub fn is_equal_to(&self, other: &Self) -> bool {
        (&self.id, &self.params, self.sensitive) == (&other.id, &other.params, other.sensitive)
    }
}

/// A collected export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CollectedResource {
    /// The vertex.
    pub id: Id,
    /// The host that exports it.
    pub host: String,
    /// Its name on that host.
    pub name: String,
    /// The path it owns, if it owns one.
    pub path: Option<PathBuf>,
    /// The parameters that were dropped, with the reasons.
    pub dropped_parameters: Vec<String>,
}

/// A matching export that was not collected.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SkippedExport {
    pub host: String,
    /// Its kind and name on that host.
    pub id: Id,
    /// The position of the `collect` item in the graph file.
    pub item_location: SourceLocation,
    /// The reason, as a clause.
    pub reason: String,
}
