//! Finds resources that undo each other's changes: two lines for one setting, or packages that exclude each other.
//!
//! If a repair makes another vertex dirty, the repair of that one continues the same chain. A chain that comes back to
//! a vertex again and again may be a contradiction, or something outside changes both. So the repair of one vertex is
//! suspended for a while. If the other one then stays as it is, the two contradict each other.
//!
//! Only batch runs do this, because they would not end otherwise. An agent must not delay a repair on a suspicion: there,
//! such vertices become contested, and are repaired less often.

use std::time::Duration;

use crate::clock::Moment;
use crate::id::Id;
use crate::resource::{Cause, Fault, VertexTicket};
use crate::schedule::Schedule;
use crate::schedule::repair_chain::{EVENT_DELAY_MAX, RepairChain, Suspension};
use crate::schedule::vertex::{ActionKind, Phase};

/// A chain is suspicious if it came back to a vertex this often …
const RETURNS_MAX: u32 = 10;
/// … or this often, if it has lasted for `SLOW_CHAIN_MIN`.
const SLOW_RETURNS_MAX: u32 = 2;
const SLOW_CHAIN_MIN: Duration = Duration::from_secs(1);
/// Limits of the time for which a repair is suspended.
const SUSPENSION_MIN: Duration = Duration::from_secs(1);
const SUSPENSION_MAX: Duration = Duration::from_secs(60);

/// What follows from a drift.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DriftDecision {
    Repair,
    /// Check again at this moment, and do not repair before.
    Suspend(Moment),
    /// The changes of this vertex and those of the named one undo each other.
    Contradiction(Id),
}

impl Schedule {
    /// Decides whether a vertex that has drifted may be repaired, or contradicts another one.
    pub(super) fn judge_drift(&mut self, ticket: VertexTicket, now: Moment) -> DriftDecision {
        let vertex = &mut self.vertices[ticket.slot as usize];
        if self.options.recheck {
            return DriftDecision::Repair;
        }
        let raised_at = vertex.raised_at().unwrap_or(now);
        let is_polled = vertex.cause == Cause::Poll;
        let Some(chain) = &mut vertex.repair_chain else {
            let between = (before(raised_at, EVENT_DELAY_MAX), now);
            let id = match self.recent_repairs.find(ticket, Moment::START, between, 0) {
                Some(repair) => repair.chain,
                None => self.recent_repairs.new_chain(),
            };
            self.start_chain(ticket.slot, id, now);
            return DriftDecision::Repair;
        };
        if let Some(suspension) = chain.suspension.take() {
            let rival = &self.vertices[suspension.rival.slot as usize];
            let rival_is_unchanged =
                rival.generation == suspension.rival.generation && rival.changes <= suspension.rival_changes;
            if rival_is_unchanged {
                return DriftDecision::Contradiction(suspension.rival_id);
            }
            // Something else changes both.
            let id = self.recent_repairs.new_chain();
            self.start_chain(ticket.slot, id, now);
            return DriftDecision::Repair;
        }
        // The first event may be of the own repair, and a later one of the change. A poll finds a change that was made at
        // any time since the last one.
        let from = if is_polled { chain.clean_at } else { before(raised_at, EVENT_DELAY_MAX) };
        let reason = self.recent_repairs.find(ticket, chain.last_repair, (from, now), chain.id);
        let Some(reason) = reason.filter(|repair| repair.chain == chain.id) else {
            let id = reason.map_or_else(|| self.recent_repairs.new_chain(), |repair| repair.chain);
            self.start_chain(ticket.slot, id, now);
            return DriftDecision::Repair;
        };
        let Some(chain) = &mut self.vertices[ticket.slot as usize].repair_chain else { return DriftDecision::Repair };
        let is_slow = chain.returns >= SLOW_RETURNS_MAX - 1 && now.since(chain.first_repair) >= SLOW_CHAIN_MIN;
        if !is_slow && chain.returns < RETURNS_MAX - 1 {
            chain.returns += 1;
            chain.last_repair = now;
            return DriftDecision::Repair;
        }
        let delay = now.since(chain.last_repair).clamp(SUSPENSION_MIN, SUSPENSION_MAX);
        let rival = &self.vertices[reason.ticket.slot as usize];
        if rival.generation != reason.ticket.generation {
            return DriftDecision::Repair;
        }
        // Its present repair, whose change this vertex has seen already, is counted when it ends.
        let is_repairing = matches!(rival.phase, Phase::Running(ActionKind::Apply | ActionKind::Refresh, _));
        let rival_changes = rival.changes + u64::from(is_repairing);
        let suspension = Suspension { rival: reason.ticket, rival_id: rival.id.clone(), rival_changes };
        if let Some(chain) = &mut self.vertices[ticket.slot as usize].repair_chain {
            chain.suspension = Some(suspension);
        }
        DriftDecision::Suspend(now.after(delay))
    }

    /// The failure of a contested vertex. Repairs that overlap form no chain, so it names the most likely rival.
    pub(super) fn contested_fault(&self, ticket: VertexTicket) -> Fault {
        let rival = self.recent_repairs.most_frequent_other(ticket).and_then(|rival| self.id_of(rival));
        let hint = rival.map(|id| format!("; {id} is also being repaired repeatedly, and may conflict with it"));
        Fault::new(format!("something else changes it back after each repair{}", hint.unwrap_or_default()))
    }

    fn start_chain(&mut self, slot: u32, id: u64, now: Moment) {
        self.vertices[slot as usize].repair_chain = Some(Box::new(RepairChain::new(id, now)));
    }

    /// Records that a repair or refresh begins. A refresh continues the chain of the change that asked for it.
    pub(super) fn record_repair_start(&mut self, ticket: VertexTicket, now: Moment) {
        let vertex = &mut self.vertices[ticket.slot as usize];
        let own_chain = vertex.repair_chain.as_ref().map(|chain| chain.id);
        let chain = vertex.refresh_chain.take().or(own_chain).unwrap_or_else(|| self.recent_repairs.new_chain());
        self.recent_repairs.begin(ticket, chain, now);
    }
}

fn before(moment: Moment, duration: Duration) -> Moment {
    Moment::START.after(moment.since(Moment::START).saturating_sub(duration))
}
