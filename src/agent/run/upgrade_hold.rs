//! Keeps an upgrade alone from changing the host.
//!
//! The list of resources in the state directory tells by which rules its graph was read. If those of an earlier release
//! gave another result, the differences are held until an operator accepts them, the graph is edited, or a new version
//! is deployed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use mgmt_resources::safety::removals::{HeldRemoval, RemovalGuard};
use mgmt_site::assemble::{AssembledGraph, EarlierRules, GraphSite};

use crate::service::index::{HostIndex, IndexRules};

/// How the name of the held item begins. `mgmt resume --accept` looks for it.
pub const UPGRADE_HOLD: &str = "the upgrade of ";

struct HoldState {
    /// A hash of each file of the graph at the upgrade.
    files: BTreeMap<PathBuf, String>,
    /// What the earlier release has managed, until this graph is known to be the one that it ran.
    managed: Option<HostIndex>,
}

/// The hold of one run. The default holds nothing.
#[derive(Default)]
pub struct UpgradeHold {
    state: Mutex<Option<HoldState>>,
    /// While a new version is on trial: the hold of the one that the host may go back to.
    suspended: Mutex<Option<HoldState>>,
}

impl std::fmt::Debug for UpgradeHold {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("UpgradeHold")
    }
}

fn locked(state: &Mutex<Option<HoldState>>) -> MutexGuard<'_, Option<HoldState>> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl UpgradeHold {
    /// The hold for the state in this directory.
    pub(super) fn open(directory: &Path) -> Self {
        let state = match HostIndex::load_rules(directory) {
            None | Some(IndexRules::Current) => None,
            Some(IndexRules::Earlier) => {
                Some(HoldState { files: BTreeMap::new(), managed: Some(HostIndex::load(directory)) })
            }
            Some(IndexRules::Held { files }) => Some(HoldState { files, managed: None }),
        };
        Self { state: Mutex::new(state), suspended: Mutex::default() }
    }

    pub(super) fn is_in_force(&self) -> bool {
        locked(&self.state).is_some()
    }

    /// A new version has had its plan and gets its trial, so nothing of it is held. The old one is, if it comes back.
    pub(super) fn switch_version(&self, is_new: bool) {
        let (mut state, mut suspended) = (locked(&self.state), locked(&self.suspended));
        if is_new { *suspended = state.take() } else { *state = state.take().or(suspended.take()) }
    }

    /// Assembles a site with or without the hold, and returns the rules of the result. `name` is that of its graph.
    pub(super) fn assemble(
        &self,
        site: &mut GraphSite,
        (directory, name): (&Path, &str),
        assemble: impl Fn(&mut GraphSite) -> AssembledGraph,
    ) -> (AssembledGraph, IndexRules) {
        let (mut state, guard, name) =
            (locked(&self.state), RemovalGuard::in_directory(directory), format!("{UPGRADE_HOLD}{name}"));
        if let Some(hold) = state.as_mut() {
            site.earlier_rules = EarlierRules::Hold;
            let assembled = assemble(site);
            let items: BTreeSet<_> = assembled.expansion.rule_changes.iter().map(ToString::to_string).collect();
            // A broken or half-written file ends nothing.
            let Some(graph) = &assembled.graph else { return (assembled, IndexRules::Earlier) };
            let files = site.digests();
            let is_edited =
                files.iter().any(|(path, digest)| hold.files.get(path).is_some_and(|known| known != digest));
            let is_other_graph = hold.managed.as_ref().is_some_and(|managed| {
                !managed.resources.is_empty()
                    && !graph.vertices().iter().any(|vertex| managed.get(&vertex.id).is_some())
            });
            let is_settled = match items.is_empty() {
                // What waits for a value is compared when that is there.
                true => assembled.exchange.waiting.is_empty() && assembled.exchange.collected_kinds.is_empty(),
                false => items.is_subset(&guard.accepted(&name)),
            };
            if !is_edited && !is_other_graph && !is_settled {
                let reason = "has changed what these resources come to".to_owned();
                if items.is_empty() {
                    guard.release(&name)
                } else {
                    drop(guard.hold(&HeldRemoval { resource: name, reason, items }))
                }
                hold.managed = None;
                hold.files.extend(files.into_iter().filter(|(path, _)| path.to_str().is_some()));
                return (assembled, IndexRules::Held { files: hold.files.clone() });
            }
            *state = None;
            if items.is_empty() {
                guard.release(&name);
                return (assembled, IndexRules::Current);
            }
        }
        if std::mem::take(&mut site.earlier_rules) == EarlierRules::Hold || locked(&self.suspended).is_some() {
            guard.release(&name);
        }
        (assemble(site), IndexRules::Current)
    }
}
