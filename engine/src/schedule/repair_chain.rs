//! Chains of repairs: a repair that makes another vertex dirty continues in the repair of that one.

use std::collections::VecDeque;
use std::time::Duration;

use crate::clock::Moment;
use crate::id::Id;
use crate::resource::VertexTicket;

/// Number of recent repairs that are remembered as possible reasons of a drift.
const RECENT_REPAIRS_MAX: usize = 64;
/// A vertex with this many of them may be in a fight.
const FREQUENT_REPAIRS_MIN: usize = 5;
/// Longest time between a change and the event that reports it.
pub(super) const EVENT_DELAY_MAX: Duration = Duration::from_millis(100);

/// A repair or refresh that runs or has run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RecentRepair {
    pub(super) ticket: VertexTicket,
    start: Moment,
    end: Option<Moment>,
    pub(super) chain: u64,
}

/// The last repairs and refreshes of all vertices.
#[derive(Debug, Default)]
pub(crate) struct RecentRepairs {
    repairs: VecDeque<RecentRepair>,
    chain_count: u64,
}

impl RecentRepairs {
    /// The number of a new chain.
    pub(super) fn new_chain(&mut self) -> u64 {
        self.chain_count += 1;
        self.chain_count
    }

    /// Records that a repair begins.
    pub(super) fn begin(&mut self, ticket: VertexTicket, chain: u64, now: Moment) {
        if self.repairs.len() == RECENT_REPAIRS_MAX {
            self.repairs.pop_front();
        }
        self.repairs.push_back(RecentRepair { ticket, start: now, end: None, chain });
    }

    /// Records that a repair ends.
    pub(super) fn end(&mut self, ticket: VertexTicket, now: Moment) {
        if let Some(repair) = self.repairs.iter_mut().rev().find(|repair| repair.ticket == ticket) {
            repair.end.get_or_insert(now);
        }
    }

    /// The chain of the last repair in this slot.
    pub(super) fn chain_of(&self, slot: u32) -> Option<u64> {
        self.repairs.iter().rev().find(|repair| repair.ticket.slot == slot).map(|repair| repair.chain)
    }

    /// The other vertex with the most repairs, if it has had several.
    pub(super) fn most_frequent_other(&self, own: VertexTicket) -> Option<VertexTicket> {
        let others = || self.repairs.iter().map(|repair| repair.ticket).filter(|ticket| *ticket != own);
        let (count, ticket) =
            others().map(|ticket| (others().filter(|other| *other == ticket).count(), ticket)).max()?;
        (count >= FREQUENT_REPAIRS_MIN).then_some(ticket)
    }

    /// Finds the repair of another vertex that may have caused a change between these moments. One of the given chain
    /// is preferred.
    pub(super) fn find(
        &self,
        own: VertexTicket,
        after: Moment,
        between: (Moment, Moment),
        chain: u64,
    ) -> Option<RecentRepair> {
        let (from, to) = between;
        let overlaps = |repair: &&RecentRepair| {
            repair.ticket != own
                && repair.start >= after
                && repair.start <= to
                && repair.end.is_none_or(|end| end >= from)
        };
        let mut candidates = self.repairs.iter().rev().filter(overlaps).peekable();
        let latest = candidates.peek().map(|repair| **repair);
        candidates.find(|repair| repair.chain == chain).copied().or(latest)
    }
}

/// The chain that the last repair of a vertex belongs to.
#[derive(Debug, Clone)]
pub(crate) struct RepairChain {
    pub(super) id: u64,
    /// How often the chain has come back to this vertex.
    pub(super) returns: u32,
    /// The first repair of this vertex in the chain.
    pub(super) first_repair: Moment,
    pub(super) last_repair: Moment,
    /// When the vertex was last found or made clean.
    pub(super) clean_at: Moment,
    pub(super) suspension: Option<Suspension>,
}

/// A suspended repair.
#[derive(Debug, Clone)]
pub(crate) struct Suspension {
    /// The vertex whose repairs may undo those of this one.
    pub(super) rival: VertexTicket,
    pub(super) rival_id: Id,
    /// Number of changes of the rival when the suspension began, including one that was still running.
    pub(super) rival_changes: u64,
}

impl RepairChain {
    /// The chain of a vertex that is repaired for the first time in it.
    pub(super) const fn new(id: u64, now: Moment) -> Self {
        Self { id, returns: 0, first_repair: now, last_repair: now, clean_at: now, suspension: None }
    }

    /// Whether the repair is suspended.
    pub(crate) const fn is_suspended(&self) -> bool {
        self.suspension.is_some()
    }

    /// Records that the vertex is clean.
    pub(crate) fn record_clean(&mut self, now: Moment) {
        self.clean_at = now;
        self.suspension = None;
    }
}
