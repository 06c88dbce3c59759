//! A view of the exports of all hosts: those of some kinds, complete and at one revision.
//!
//! A collecting host holds one [`ExportView`] and refreshes it from its replica. Two views are equal if their kinds and
//! exports are, whatever their revisions. Views share what has not changed, so refreshing and comparing them costs
//! about as much as the change.
//!
//! A kind with a slash is a prefix of other keys, which the view then contains too.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::model::event::{KeyChange, KeyEntry, KeyEvent, ValueBytes};
use crate::model::key::{Key, Space};
use crate::model::revision::Revision;
use crate::state::cow_map::CowMap;
use crate::state::machine::StoreHandle;

/// The exports of some kinds at one revision. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct ExportView {
    kinds: Arc<BTreeSet<String>>,
    revision: Revision,
    content: Arc<CowMap<Key, ValueBytes>>,
}

/// An export in a view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ViewedExport<'a> {
    pub host: &'a str,
    /// The kind of resource.
    pub kind: &'a str,
    pub name: &'a str,
    /// The exported contents.
    pub value: &'a ValueBytes,
}

impl PartialEq for ExportView {
    fn eq(&self, other: &Self) -> bool {
        self.kinds == other.kinds
            && (Arc::ptr_eq(&self.content, &other.content) || self.differing_keys(other).next().is_none())
    }
}

impl Eq for ExportView {}

impl ExportView {
    /// Reads the exports of these kinds from this host's replica.
    #[must_use]
    pub fn read(store: &StoreHandle, kinds: BTreeSet<String>) -> Self {
        Self { kinds: Arc::new(kinds), ..Self::default() }.read_again(store)
    }

    /// Restores a view from its stored entries.
    #[must_use]
    pub fn from_entries(
        revision: Revision,
        kinds: BTreeSet<String>,
        entries: impl IntoIterator<Item = (Key, ValueBytes)>,
    ) -> Self {
        Self { kinds: Arc::new(kinds), revision, content: Arc::new(map_of(entries)) }
    }

    /// The view at the present revision of this host's replica.
    #[must_use]
    pub fn refreshed(&self, store: &StoreHandle) -> Self {
        // The history may no longer have all changes since this view.
        store
            .scan(self.revision, |events, through| self.after(events, through))
            .unwrap_or_else(|_| self.read_again(store))
    }

    /// Waits for a later revision of this host's replica, and returns the view at that revision. The exports may be the
    /// same. Cancel safe.
    pub async fn next(&self, store: &StoreHandle) -> Self {
        store.changed_since(self.revision).await;
        self.refreshed(store)
    }

    /// Reads all exports of the same kinds. The keys are copied first, which is quick, because commands wait meanwhile.
    fn read_again(&self, store: &StoreHandle) -> Self {
        // This is read first: the state may be newer than this revision, but never older.
        let settled = store.revision();
        let (revision, keys) = store.read(|keyspace| (keyspace.revision(), keyspace.tables().keys.clone()));
        let revision = revision.max(settled).max(self.revision);
        let content = self.select(&keys);
        // If the contents are equal, both views share them, and comparing the two stays cheap.
        let is_equal = content.differing_keys(&self.content).next().is_none();
        let content = if is_equal { Arc::clone(&self.content) } else { Arc::new(content) };
        Self { kinds: Arc::clone(&self.kinds), revision, content }
    }

    fn select(&self, keys: &CowMap<Key, KeyEntry>) -> CowMap<Key, ValueBytes> {
        let prefixes: BTreeSet<_> =
            self.kinds.iter().map(|kind| if kind.contains('/') { kind } else { Space::Exports.prefix() }).collect();
        let below = prefixes
            .into_iter()
            .flat_map(|prefix| keys.iter_from(prefix.as_bytes()).take_while(move |(key, _)| key.starts_with(prefix)));
        let wanted = below.filter(|(key, _)| self.includes(key));
        map_of(wanted.map(|(key, entry)| (key.clone(), Arc::clone(&entry.value))))
    }

    /// Whether this is the key of an export of these kinds, or has one of the prefixes.
    fn includes(&self, key: &Key) -> bool {
        match key.export() {
            Some((kind, _)) => self.kinds.contains(kind),
            None => self.kinds.iter().any(|kind| kind.contains('/') && key.as_str().starts_with(kind)),
        }
    }

    /// This view after some changes, which must follow its revision without a gap.
    fn after<'a>(&self, events: impl IntoIterator<Item = &'a KeyEvent>, through: Revision) -> Self {
        let mut view = Self { revision: through.max(self.revision), ..self.clone() };
        for event in events.into_iter().filter(|event| event.revision > self.revision && self.includes(&event.key)) {
            match &event.change {
                // Writing an export with equal contents is no change, and both views keep sharing their contents.
                KeyChange::Put(entry) if view.get(&event.key) == Some(&entry.value) => {}
                KeyChange::Put(entry) => {
                    Arc::make_mut(&mut view.content).insert(event.key.clone(), entry.value.clone());
                }
                KeyChange::Delete if view.get(&event.key).is_none() => {}
                KeyChange::Delete => drop(Arc::make_mut(&mut view.content).remove(&event.key)),
            }
        }
        view
    }

    /// The keys that only one of two views has, or that have different values in them.
    pub fn differing_keys<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Key> {
        self.content.differing_keys(&other.content)
    }

    /// The value of one key.
    #[must_use]
    pub fn get(&self, key: &Key) -> Option<&ValueBytes> {
        self.content.get(key)
    }

    /// The kinds whose exports the view contains.
    #[must_use]
    pub fn kinds(&self) -> &BTreeSet<String> {
        &self.kinds
    }

    /// The revision of the store that the view was taken from.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// All entries, in the order of their keys. Store them to restore the view by [`ExportView::from_entries`].
    pub fn entries(&self) -> impl Iterator<Item = (&Key, &ValueBytes)> {
        self.content.iter()
    }
}

impl<'a> ViewedExport<'a> {
    /// The export in an entry of a view. `None` if the key is of another form.
    #[must_use]
    pub fn from_entry((key, value): (&'a Key, &'a ValueBytes)) -> Option<Self> {
        let (kind, name) = key.export()?;
        Some(Self { host: key.host()?, kind, name, value })
    }
}

fn map_of(entries: impl IntoIterator<Item = (Key, ValueBytes)>) -> CowMap<Key, ValueBytes> {
    let mut map = CowMap::default();
    entries.into_iter().for_each(|(key, value)| drop(map.insert(key, value)));
    map
}

#[cfg(test)]
mod tests;
