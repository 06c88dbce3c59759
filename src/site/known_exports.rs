//! What this host knows of other hosts' exports, as a plain value.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mgmt_consensus::ClusterId;
use mgmt_store::client::view::ViewedExport;
use mgmt_store::{ExportView, Key, Revision, Space, ValueBytes};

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
    /// `None` until the mesh has told.
    pub gone: Option<Arc<GoneExporters>>,
}

/// The hosts that have exports, and are no members. In a conflict, their exports yield to those of members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GoneExporters {
    /// With a number that is higher for those that this host saw go later.
    pub hosts: BTreeMap<String, u64>,
}

impl KnownExports {
    /// From all entries of these kinds, as a member has read them. What is no key is left out.
    pub fn of_entries<'k>(kinds: BTreeSet<String>, entries: impl Iterator<Item = (&'k str, Vec<u8>)>) -> Self {
        let entries = entries.filter_map(|(key, value)| Some((Key::parse(key).ok()?, value.into())));
        Self { view: ExportView::from_entries(Revision::ZERO, kinds, entries), ..Self::default() }
    }

    /// The same exports after these keys were set or, without a value, deleted. What is no key is left out.
    #[must_use]
    pub fn with_changes(&self, changes: &BTreeMap<String, Option<String>>) -> Self {
        let kept = self.view.entries().filter(|(key, _)| !changes.contains_key(key.as_str()));
        let kept = kept.map(|(key, value)| (key.clone(), value.clone()));
        let set = changes.iter().filter_map(|(key, value)| {
            Some((Key::parse(key).ok().filter(|key| key.space() != Space::Mesh)?, value.clone()?.into_bytes().into()))
        });
        Self {
            view: ExportView::from_entries(Revision::ZERO, self.view.kinds().clone(), kept.chain(set)),
            ..self.clone()
        }
    }

    /// Whether all exports of this kind are known.
    #[must_use]
    pub fn covers(&self, kind: &str) -> bool {
        !self.unconfirmed && !self.may_be_old && self.view.kinds().contains(kind)
    }

    /// All exports. Those of one host are in the order of their kinds and names.
    pub fn exports(&self) -> impl Iterator<Item = ViewedExport<'_>> {
        self.current_entries().chain(&*self.earlier).filter_map(ViewedExport::from_entry)
    }

    /// The entries of the view, except the exports of hosts that have earlier ones. The view then has only a copy from a
    /// backup, which is older.
    fn current_entries(&self) -> impl Iterator<Item = (&Key, &ValueBytes)> {
        fn exporter(key: &Key) -> Option<&str> {
            if key.space() == Space::Exports { key.host() } else { None }
        }
        let earlier: BTreeSet<_> = self.earlier.keys().filter_map(exporter).collect();
        self.view.entries().filter(move |(key, _)| exporter(key).is_none_or(|host| !earlier.contains(host)))
    }

    /// Whether this exporter is known to be no member.
    #[must_use]
    pub fn is_gone(&self, host: &str) -> bool {
        self.departure(host).is_some()
    }

    /// Sorts members first, and then the hosts that have gone last: a removal must not bring back an older export.
    pub(crate) fn departure(&self, host: &str) -> Option<Reverse<u64>> {
        self.gone.as_ref()?.hosts.get(host).copied().map(Reverse)
    }

    /// Finds the exporters that are gone.
    pub fn update_gone(&mut self, is_member: impl Fn(&str) -> bool) {
        let exporters: BTreeSet<_> = self.exports().map(|export| export.host).collect();
        let hosts: BTreeSet<_> = exporters.into_iter().filter(|host| !is_member(host)).map(str::to_owned).collect();
        let next = self.gone.iter().flat_map(|gone| gone.hosts.values()).max().map_or(0, |last| last.saturating_add(1));
        let numbered = |host: String| {
            let number = self.departure(&host).map_or(next, |known| known.0);
            (host, number)
        };
        self.gone = Some(Arc::new(GoneExporters { hosts: hosts.into_iter().map(numbered).collect() }));
    }

    /// The exports from meshes before this one.
    #[must_use]
    pub fn earlier_than(&self, mesh: ClusterId) -> BTreeMap<Key, ValueBytes> {
        let mut earlier = BTreeMap::clone(&self.earlier);
        if self.mesh != Some(mesh) {
            earlier.extend(self.current_entries().map(|(key, value)| (key.clone(), value.clone())));
        }
        earlier
    }
}
