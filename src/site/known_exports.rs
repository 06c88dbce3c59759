//! What this host knows of other hosts' exports, as a plain value.

use std::collections::BTreeMap;
use std::sync::Arc;

use mgmt_consensus::ClusterId;
use mgmt_store::client::view::ViewedExport;
use mgmt_store::{ExportView, Key, ValueBytes};

/// The known exports of all hosts. Empty on a host that has never been in a mesh.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KnownExports {
    /// The mesh that the view is from.
    pub mesh: Option<ClusterId>,
    /// The exports in this mesh. For kinds that the view lacks, even the absence of exports is unknown.
    pub view: ExportView,
    /// Exports from earlier meshes, of hosts that have not published anything in this one.
    pub earlier: Arc<BTreeMap<Key, ValueBytes>>,
    /// No other host has exported anything in this mesh yet. It may be one that a host has founded after losing its state.
    pub unconfirmed: bool,
    /// They are from an earlier batch run, and may be old. They are applied, but nothing is purged for lack of an export.
    pub may_be_old: bool,
}

impl KnownExports {
    /// Whether all exports of this kind are known.
    #[must_use]
    pub fn covers(&self, kind: &str) -> bool {
        !self.unconfirmed && !self.may_be_old && self.view.kinds().contains(kind)
    }

    /// All exports. Those of one host are in the order of their kinds and names.
    pub fn exports(&self) -> impl Iterator<Item = ViewedExport<'_>> {
        self.view.entries().chain(&*self.earlier).filter_map(ViewedExport::from_entry)
    }

    /// The exports from meshes before this one.
    #[must_use]
    pub fn earlier_than(&self, mesh: ClusterId) -> BTreeMap<Key, ValueBytes> {
        let mut earlier = BTreeMap::clone(&self.earlier);
        if self.mesh != Some(mesh) {
            earlier.extend(self.view.entries().map(|(key, value)| (key.clone(), value.clone())));
        }
        earlier
    }
}
