//! The lines that resources keep in one file and remove from it, indexed so that a thousand of them are compared quickly.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use mgmt_host::system::lines::pattern::{EditedLines, LinePattern};

/// Indexing the kept edits costs about as much as this many searches through them.
const SEARCHES_MAX: usize = 16;

/// What is known of a resource that makes a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::assemble) enum Claimant {
    New,
    /// It was in the last graph as it is, so it contradicts no other such resource.
    Kept,
}

/// Each table leads to numbers in `edits`.
#[derive(Default)]
pub(super) struct LineIndex {
    /// The edits with their owners.
    edits: Vec<(Arc<EditedLines>, usize)>,
    /// Those of kept resources. They are in no table while only a few new ones have to be compared with them.
    kept: Vec<(Arc<EditedLines>, usize)>,
    searches: usize,
    wanted: BTreeMap<String, Vec<usize>>,
    /// By the texts with which unwanted lines start.
    unwanted: BTreeMap<Vec<u8>, Vec<usize>>,
    unwanted_lengths: BTreeSet<usize>,
}

impl LineIndex {
    /// Paths that lead to one file now may have led to two in the last graph.
    fn belongs_to_kept(&self, edits: &EditedLines, claimant: Claimant) -> bool {
        claimant == Claimant::Kept
            && self.kept.first().is_none_or(|(it, _)| it.path.as_os_str() == edits.path.as_os_str())
    }

    pub(super) fn add(&mut self, edits: &Arc<EditedLines>, owner: usize, claimant: Claimant) {
        if self.belongs_to_kept(edits, claimant) {
            return self.kept.push((Arc::clone(edits), owner));
        }
        let number = self.edits.len();
        for line in &edits.wanted {
            self.wanted.entry(line.clone()).or_default().push(number);
        }
        for start in edits.unwanted.iter().flat_map(LinePattern::starts) {
            self.unwanted.entry(start.as_bytes().to_vec()).or_default().push(number);
            self.unwanted_lengths.insert(start.len());
        }
        self.edits.push((edits.clone(), owner));
    }

    pub(super) fn remove(&mut self, owner: usize) {
        self.kept.retain(|(_, other)| *other != owner);
        let Some(number) = self.edits.iter().position(|(_, other)| *other == owner) else { return };
        let last = self.edits.len() - 1;
        self.renumber(number, None);
        if number != last {
            self.renumber(last, Some(number));
        }
        self.edits.swap_remove(number);
    }

    /// Gives the entries of one edit another number, or removes them.
    fn renumber(&mut self, number: usize, new: Option<usize>) {
        fn change<K: Ord>(table: &mut BTreeMap<K, Vec<usize>>, key: K, number: usize, new: Option<usize>) {
            let Entry::Occupied(mut entry) = table.entry(key) else { return };
            entry.get_mut().retain(|other| *other != number);
            entry.get_mut().extend(new);
            if entry.get().is_empty() {
                entry.remove();
            }
        }
        let (edits, _) = &self.edits[number];
        edits.wanted.iter().for_each(|line| change(&mut self.wanted, line.clone(), number, new));
        edits
            .unwanted
            .iter()
            .flat_map(LinePattern::starts)
            .for_each(|it| change(&mut self.unwanted, it.into(), number, new));
    }

    /// The first owner that would undo these edits, or whose edits they would undo.
    pub(super) fn opponent(&mut self, edits: &EditedLines, claimant: Claimant) -> Option<usize> {
        let searches_kept = !self.belongs_to_kept(edits, claimant) && !self.kept.is_empty();
        self.searches += usize::from(searches_kept);
        if self.searches > SEARCHES_MAX {
            std::mem::take(&mut self.kept).iter().for_each(|(edits, owner)| self.add(edits, *owner, Claimant::New));
        }
        let removers = edits.wanted.iter().flat_map(|line| {
            self.unwanted_lengths
                .range(..=line.len())
                .filter_map(|length| self.unwanted.get(&line.as_bytes()[..*length]))
        });
        // A block keeps its marker as a line.
        let keepers =
            edits.unwanted.iter().flat_map(LinePattern::starts).chain(edits.block_marker.as_deref()).flat_map(
                |start| {
                    let from_start = self.wanted.range::<str, _>((Bound::Included(start), Bound::Unbounded));
                    from_start.take_while(move |(line, _)| line.starts_with(start)).map(|(_, numbers)| numbers)
                },
            );
        let indexed = removers.chain(keepers).flatten().map(|number| &self.edits[*number]);
        let contradicts =
            |other: &EditedLines| other.contradicted_line(edits).or_else(|| edits.contradicted_line(other)).is_some();
        let others = indexed.chain(self.kept.iter().take_while(|_| searches_kept));
        others.filter(|(other, _)| contradicts(other)).map(|(_, owner)| *owner).min()
    }
}
