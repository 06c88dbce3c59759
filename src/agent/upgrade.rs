//! Keeps an upgrade alone from changing the host.
//!
//! If the rules of an earlier release gave another result for a graph that it may have run, the differences are held
//! until an operator accepts them, the graph is edited, or a new version is deployed. This file does that for the
//! rules of the language, and `fixed_rules` for those of kinds.

pub mod fixed_rules;
pub(crate) mod record;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use mgmt_base::diagnostic::Severity;
use mgmt_host::safety::held_change::{HeldChange, HoldKind, UpgradeCause, upgrade_hold_name};
use mgmt_host::safety::removals::RemovalGuard;
use mgmt_site::assemble::{AssembledGraph, EarlierRules, GraphSite};
use parking_lot::Mutex;

use crate::service::index::{IndexRules, RuleSet};
use record::{FileDigests, GraphUpgrade, UpgradeRecord, digests_of, is_unedited};

#[derive(Debug, Default)]
struct HoldState {
    /// The files of the graph that is held.
    held: Option<FileDigests>,
    /// While a new version is on trial: the files of the held one that the host may go back to.
    suspended: Option<FileDigests>,
    /// Whether it is known if the graph of this run is held.
    is_decided: bool,
    /// The path of the graph, once the record says that it is not held.
    ended: Option<String>,
}

/// The hold of one run. The default holds nothing.
#[derive(Debug, Default)]
pub struct UpgradeHold {
    /// The state directory, if an earlier release has used it.
    directory: Option<PathBuf>,
    state: Mutex<HoldState>,
}

impl UpgradeHold {
    /// The hold for the state in this directory.
    pub(crate) fn open(host_directory: &Path) -> Self {
        let record = UpgradeRecord::load(host_directory, RuleSet::Language);
        // A run without a valid graph may replace the list that tells of the earlier release.
        if let Some(record) = record.as_ref().filter(|record| record.language_hold() == EarlierRules::HoldRawBlocks)
            && let Err(error) = UpgradeRecord::file(host_directory, RuleSet::Language).save_if_changed(record)
        {
            tracing::warn!("cannot record the upgrade: {error}");
        }
        let directory = record.is_some().then(|| host_directory.to_owned());
        Self { directory, state: Mutex::default() }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.state.lock().held.is_some()
    }

    /// A new version has had its plan and gets its trial, so nothing of it is held. The old one is, if it comes back.
    pub(crate) fn switch_version(&self, is_new: bool) {
        let mut state = self.state.lock();
        let files = state.held.take().or(state.suspended.take());
        (state.is_decided, state.ended) = (true, None);
        *(if is_new { &mut state.suspended } else { &mut state.held }) = files;
    }

    /// Assembles a site with or without the hold, and returns the rules for its list of resources.
    pub(crate) fn assemble(
        &self,
        site: &mut GraphSite,
        name: &str,
        assemble: impl Fn(&mut GraphSite) -> AssembledGraph,
    ) -> (AssembledGraph, IndexRules) {
        let (mut state, path) =
            (self.state.lock(), site.path().map(Path::to_string_lossy).unwrap_or_default().into_owned());
        let directory = self.directory.as_deref().filter(|_| state.ended.as_ref() != Some(&path));
        let record = directory.and_then(|directory| UpgradeRecord::load(directory, RuleSet::Language));
        let Some((directory, mut record)) = directory.zip(record) else {
            return (assemble(site), IndexRules::Current);
        };
        if !state.is_decided
            && let Some(known) = record.get(&path)
        {
            state.is_decided = true;
            state.held = if let GraphUpgrade::Held(files) = known { Some(files.clone()) } else { None };
        }
        let hold = GraphHold { guard: RemovalGuard::in_directory(directory), graph: name.to_owned() };
        let held_rules =
            if record.language_hold() == EarlierRules::Hold { IndexRules::Earlier } else { IndexRules::Current };
        let mut held = None;
        if state.held.is_some() || !state.is_decided {
            site.earlier_rules = record.language_hold();
            let assembled = assemble(site);
            site.earlier_rules = EarlierRules::Ignore;
            // A broken or half-written file ends nothing.
            let Some(graph) = &assembled.graph else { return (assembled, held_rules) };
            let mut files = digests_of(site);
            let is_same_graph = state
                .held
                .as_ref()
                .map_or_else(|| record.may_have_run(graph, &files), |known| is_unedited(known, &files));
            files.extend(state.held.take().unwrap_or_default());
            state.is_decided = true;
            if is_same_graph && hold.continues(&assembled, || assemble(site)) {
                (state.held, held) = (Some(files), Some(assembled));
            }
        }
        let assembled = held.unwrap_or_else(|| {
            hold.release();
            assemble(site)
        });
        let Some(graph) = &assembled.graph else { return (assembled, IndexRules::Current) };
        record.set(&path, state.held.clone().map_or(GraphUpgrade::Ended, GraphUpgrade::Held), graph);
        match UpgradeRecord::file(directory, RuleSet::Language).save_if_changed(&record) {
            Ok(()) => {
                state.ended = state.held.is_none().then_some(path);
                (assembled, IndexRules::Current)
            }
            // The list of resources then tells the next run of the upgrade.
            Err(error) => {
                tracing::warn!("cannot record the upgrade: {error}");
                (assembled, if state.held.is_some() { held_rules } else { IndexRules::Current })
            }
        }
    }
}

/// What `status` shows of a hold, and `mgmt confirm` accepts.
struct GraphHold {
    guard: RemovalGuard,
    graph: String,
}

impl GraphHold {
    fn release(&self) {
        self.guard.release(&upgrade_hold_name(&self.graph));
    }

    /// Whether a graph that was assembled with the hold still needs it. If so, its differences are published.
    fn continues(&self, held: &AssembledGraph, assemble_without: impl FnOnce() -> AssembledGraph) -> bool {
        let items: BTreeSet<_> = held.expansion.rule_changes.iter().map(ToString::to_string).collect();
        if items.is_empty() {
            self.release();
            // What waits for a value is compared when that is there.
            return !held.exchange.waiting.is_empty() || !held.exchange.collected_kinds.is_empty();
        }
        let problems = assemble_without().problems;
        let kind = match problems.iter().find(|problem| problem.severity == Severity::Error) {
            Some(error) => HoldKind::UpgradeWithError(problems.headline(error).to_string()),
            None if items.is_subset(&self.guard.accepted(&upgrade_hold_name(&self.graph))) => return false,
            None => HoldKind::Upgrade(UpgradeCause::Language("changed how these resources are interpreted".to_owned())),
        };
        drop(self.guard.hold(&HeldChange { subject: self.graph.clone(), kind, items }));
        true
    }
}
