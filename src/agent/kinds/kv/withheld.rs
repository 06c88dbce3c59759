//! The maps in which this host must have no entry now, because a resource before a `kv` with `while_healthy` fails.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use mgmt_host::HostServices;

/// Clones share their state. The agent decides, and the resources ask.
#[derive(Debug, Clone, Default)]
pub struct WithheldEntries(Arc<Mutex<BTreeSet<Box<str>>>>);

impl WithheldEntries {
    /// Those of a host. Without the extension, nothing is withheld.
    #[must_use]
    pub fn of(host: &HostServices) -> Self {
        host.extensions.get::<Self>().cloned().unwrap_or_default()
    }

    pub(super) fn contains(&self, map: &str) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).contains(map)
    }

    /// Returns the maps that were withheld before.
    pub(crate) fn replace(&self, maps: BTreeSet<Box<str>>) -> BTreeSet<Box<str>> {
        std::mem::replace(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner), maps)
    }
}
