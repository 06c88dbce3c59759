//! Keeps the paths to which other files of the host refer.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use mgmt_resources::objects::ManagedObject;

use super::model::{HostChange, HostView, KeepReason, Reference, Remnant, SearchGap, Verdict, is_sudo_rule};
use crate::prune::ledger::{GraphNumber, Ledger};

/// The result of one search of the host.
#[derive(Default)]
pub(super) struct HostUsers<'l> {
    /// The remnants that a reference would keep.
    searched: BTreeSet<String>,
    references: Vec<Reference>,
    gap: Option<SearchGap>,
    new: Vec<&'l ManagedObject>,
}

impl<'l> HostUsers<'l> {
    pub(super) fn search(ledger: &'l Ledger, graph: GraphNumber, remnants: &[Remnant], host: &dyn HostView) -> Self {
        let may_be_kept = |it: &&Remnant| {
            it.verdict == Verdict::Prune
                && (it.is_under_prune || it.entry.departure(graph).is_some_and(|it| it.confirmation.is_some()))
                && !it.is_named()
                && it.entry.object.path().is_some()
                && !is_sudo_rule(&it.entry.object)
                && !host.grants_access(&it.entry.object)
        };
        let objects = Vec::from_iter(remnants.iter().filter(may_be_kept).map(|it| &it.entry.object));
        if objects.is_empty() {
            return Self::default();
        }
        // A tree that leaves as a whole is used as a whole.
        let is_leaving = |top: &&Path| remnants.iter().any(|it| it.has_left() && Path::new(it.name()) == *top);
        let mut paths = BTreeSet::from_iter(objects.iter().filter_map(|object| object.tree()));
        paths.retain(is_leaving);
        paths.extend(objects.iter().filter_map(|object| object.path()));
        let sites = Vec::from_iter(ledger.graphs.values().flat_map(|graph| [&*graph.directory, &*graph.path]));
        let (references, gap) = match host.references(&paths, &sites) {
            Ok(references) => (references, None),
            Err(gap) => (Vec::new(), Some(gap)),
        };
        Self {
            references,
            gap,
            searched: objects.iter().map(|object| object.name.clone()).collect(),
            new: ledger.new_entries(graph).map(|entry| &entry.object).collect(),
        }
    }

    /// Returns whether it has kept any. The others wait for the resources that end the references to them.
    pub(super) fn keep_used(&self, remnants: &mut [Remnant], host: &dyn HostView) -> bool {
        let references = &self.references;
        let going = remnants.iter().filter(|it| it.verdict == Verdict::Prune).map(|it| &it.entry.object);
        let ends = host.reference_ends(references, &HostChange { going: going.collect(), new: Some(self.new.clone()) });
        let mut by_target = BTreeMap::<&Path, Vec<_>>::new();
        references.iter().zip(ends).for_each(|it| by_target.entry(&it.0.target).or_default().push(it));
        let mut has_kept = false;
        for remnant in remnants.iter_mut().filter(|it| it.verdict == Verdict::Prune) {
            let object = &remnant.entry.object;
            let to = |path: Option<&Path>| path.and_then(|path| by_target.get(path)).into_iter().flatten();
            let mut all = to(object.path()).chain(to(object.tree()).filter(|(reference, _)| reference.is_exact));
            if !self.searched.contains(&object.name) {
                continue;
            }
            remnant.waits_for = all.clone().filter_map(|(_, end)| end.clone()).flatten().collect();
            let lasting = all.find(|(_, end)| end.is_none()).map(|(reference, _)| reference.file.clone());
            if let Some(why) =
                lasting.map(KeepReason::Referenced).or_else(|| self.gap.clone().map(KeepReason::Unsearched))
            {
                remnant.verdict = Verdict::Keep(why);
                has_kept = true;
            }
        }
        has_kept
    }
}
