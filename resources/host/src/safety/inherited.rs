//! What an earlier release has run on this host. The agent finds that out; gates and kinds only ask.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mgmt_engine::resource::FixedIn;
use parking_lot::{Mutex, MutexGuard};

/// Resources are written as `kind[name]`.
#[derive(Debug, Clone, Default)]
pub struct Inheritance {
    /// The resources whose graph is still the one that the earlier release ran.
    pub held: BTreeSet<String>,
    /// The revision of the rules of kinds in that release.
    pub kind_rules: u32,
    /// The digest of each declaration at the upgrade. It outlasts edits of the graph.
    pub declarations: Arc<BTreeMap<String, u64>>,
}

#[derive(Debug, Default)]
pub struct SharedInheritance(Mutex<Inheritance>);

impl SharedInheritance {
    fn lock(&self) -> MutexGuard<'_, Inheritance> {
        self.0.lock()
    }

    /// Holds these resources too.
    pub fn add(&self, more: Inheritance) {
        let mut present = self.lock();
        present.held.extend(more.held);
        present.kind_rules = more.kind_rules;
        present.declarations = more.declarations;
    }

    /// Ends the hold of all other resources. Returns whether there was one.
    pub fn hold_only(&self, held: BTreeSet<String>) -> bool {
        let mut present = self.lock();
        std::mem::replace(&mut present.held, held) != present.held
    }

    pub fn holds_any(&self) -> bool {
        !self.lock().held.is_empty()
    }

    /// Whether the previous release lacked the fixes of `release`.
    pub fn predates(&self, release: FixedIn) -> bool {
        self.lock().kind_rules < release as u32
    }

    pub fn is_held(&self, resource: &impl ToString) -> bool {
        let present = self.lock();
        !present.held.is_empty() && present.held.contains(&resource.to_string())
    }

    /// Whether the earlier release ran the resource with the parameters that have this digest.
    pub fn has_run(&self, resource: &str, digest: &str) -> bool {
        self.lock().declarations.get(resource).is_some_and(|start| digest.starts_with(&format!("{start:016x}")))
    }
}
