//! Finds the packages that are ordered after each vertex. A vertex may wait for all other packages without a deadlock.
//!
//! Many vertices have the same later packages, such as all resources of a module, so each distinct set is stored once.

use std::cmp::Reverse;

use foldhash::HashMap;

use crate::graph::Graph;

const WORD_BITS: usize = u64::BITS as usize;

/// Identifies the set of packages that a vertex leads to, including the vertex itself if it is a package. A set has a
/// lower rank than its subsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PackageRank(usize);

impl PackageRank {
    /// The empty set.
    pub const NONE: Self = Self(usize::MAX);
    /// A package that was removed from the graph during its installation. No other set contains it.
    pub(crate) const REMOVED: Self = Self(usize::MAX - 1);

    /// The position in the order of ranks.
    pub const fn position(self) -> usize {
        self.0
    }
}

/// The later packages of all vertices of a graph.
#[derive(Debug, Default)]
pub struct LaterPackages {
    /// By vertex number. Empty in a graph without packages.
    ranks: Vec<PackageRank>,
    /// By rank, with one bit for each package.
    sets: Vec<Vec<u64>>,
}

impl LaterPackages {
    /// Follows all edges, including those that only order.
    pub fn of(graph: &Graph) -> Self {
        let is_package = |number: &usize| graph.vertices()[*number].resource.traits().installs_package;
        let packages: Vec<usize> = (0..graph.vertices().len()).filter(is_package).collect();
        if packages.is_empty() {
            return Self::default();
        }
        let mut successors = vec![Vec::new(); graph.vertices().len()];
        graph.edges().iter().for_each(|edge| successors[edge.from].push(edge.to));
        let (mut sets, mut known) = (Vec::<Vec<u64>>::new(), HashMap::<Vec<u64>, usize>::default());
        let mut set_of: Vec<Option<usize>> = vec![None; successors.len()];
        for number in graph.order().into_iter().rev() {
            let mut later: Vec<usize> = successors[number].iter().filter_map(|to| set_of[*to]).collect();
            later.sort_unstable();
            later.dedup();
            let own_bit = packages.binary_search(&number).ok();
            if own_bit.is_none() && later.len() <= 1 {
                set_of[number] = later.pop();
                continue;
            }
            let mut union = vec![0_u64; packages.len().div_ceil(WORD_BITS)];
            for set in later {
                union.iter_mut().zip(&sets[set]).for_each(|(word, other)| *word |= other);
            }
            if let Some(bit) = own_bit {
                union[bit / WORD_BITS] |= 1 << (bit % WORD_BITS);
            }
            set_of[number] = Some(*known.entry(union).or_insert_with_key(|union| {
                sets.push(union.clone());
                sets.len() - 1
            }));
        }
        Self::ranked(sets, &set_of)
    }

    /// Larger sets come first. Sets of equal size keep the order of their first vertices.
    fn ranked(mut sets: Vec<Vec<u64>>, set_of: &[Option<usize>]) -> Self {
        let mut is_listed = vec![false; sets.len()];
        let is_new = |set: &usize| !std::mem::replace(&mut is_listed[*set], true);
        let mut order: Vec<usize> = set_of.iter().flatten().copied().filter(is_new).collect();
        order.sort_by_cached_key(|set| Reverse(sets[*set].iter().map(|word| word.count_ones()).sum::<u32>()));
        let mut rank_of = vec![PackageRank::NONE; sets.len()];
        order.iter().enumerate().for_each(|(position, set)| rank_of[*set] = PackageRank(position));
        Self {
            ranks: set_of.iter().map(|set| set.map_or(PackageRank::NONE, |set| rank_of[set])).collect(),
            sets: order.iter().map(|set| std::mem::take(&mut sets[*set])).collect(),
        }
    }

    /// The rank of the vertex with this number.
    pub fn rank(&self, number: usize) -> PackageRank {
        self.ranks.get(number).copied().unwrap_or(PackageRank::NONE)
    }

    /// Whether a vertex of rank `other` leads to a package that is not ordered after a vertex of rank `own`.
    pub fn may_wait_for(&self, own: PackageRank, other: PackageRank) -> bool {
        match (self.sets.get(own.0), self.sets.get(other.0)) {
            (Some(own), Some(other)) => own.iter().zip(other).any(|(own, other)| other & !own != 0),
            _ => other != PackageRank::NONE,
        }
    }
}
