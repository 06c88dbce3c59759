//! The state of each vertex as seen from outside, and what it waits for.

use std::collections::{BTreeMap, BTreeSet};
use std::collections::{HashMap, HashSet};

use super::convergence::Activity;
use super::vertex::{ActionKind, CheckSummary};
use crate::id::Id;
use crate::id::Kind;
use crate::reason::Reason;
use crate::report::{CheckOutcome, KindCounts};
use crate::report::{VertexDetails, VertexState};
use crate::resource::VertexTicket;
use crate::resource::{CheckEffect, Fault};
use crate::schedule::Schedule;
use crate::schedule::vertex::{LastCheck, Phase, ScheduledVertex};

/// Maximum number of predecessors that a [`VertexDetails`] names.
const WAITS_FOR_MAX: usize = 3;

impl Schedule {
    /// The id of the vertex that this ticket belongs to, unless that vertex has ended.
    pub fn id_of(&self, ticket: VertexTicket) -> Option<&Id> {
        self.is_current(ticket).then(|| &self.vertices[ticket.slot as usize].id)
    }

    /// The state of each vertex of the present graph, by number.
    pub fn vertex_details(&self) -> impl Iterator<Item = VertexDetails> {
        let blocked = self.blocked_slots();
        let waits_for = self.waits_for();
        self.slots.iter().map(move |slot| self.details_of_slot(*slot, blocked[*slot as usize], &waits_for))
    }

    /// Whether all vertices are right, and none has a reason.
    pub fn is_all_ok(&self) -> bool {
        self.slots.iter().all(|slot| self.state_of(*slot, false).is_right() && self.reason_of(*slot).is_none())
    }

    /// Whether a vertex that this one depends on, directly or not, has failed or keeps failing.
    pub fn is_behind_failure(&self, id: &Id) -> bool {
        self.is_behind(id, |vertex| {
            let has_fault = vertex.fault.is_some() && vertex.last_check != LastCheck::Deferred;
            has_fault || (matches!(vertex.phase, Phase::Delayed(_)) && !vertex.is_paced())
        })
    }

    /// Whether a vertex that this one depends on observes a condition, and waits for it.
    pub fn is_behind_unmet_condition(&self, id: &Id) -> bool {
        self.is_behind(id, |vertex| {
            vertex.traits.check_effect == CheckEffect::Observes
                && vertex.pause.is_none()
                && vertex.deferral_reason() == Some(Reason::NotReady)
        })
    }

    /// Whether one of these vertices has work to do, or is not OK. A refresh that waits for the end of an ordered list
    /// does not count, because the list may be waiting for the answer.
    pub fn is_any_pending(&self, ids: &BTreeSet<Id>) -> bool {
        let mut vertices = self.slots.iter().map(|slot| &self.vertices[*slot as usize]);
        vertices.any(|vertex| (!vertex.is_clean() || vertex.has_kept_refresh) && ids.contains(&vertex.id))
    }

    /// Whether an update of the graph is still being applied. The vertices in `waiting` wait for the answer, so their
    /// work does not count.
    pub fn is_following_update(&self, waiting: &BTreeSet<Id>) -> bool {
        let vertices = self.slots.iter().map(|slot| &self.vertices[*slot as usize]);
        let mut others = vertices.filter(|vertex| !waiting.contains(&vertex.id));
        others.clone().any(|vertex| vertex.follows_update && !vertex.has_failed())
            && others.any(ScheduledVertex::will_finish)
    }

    /// Whether a vertex with this activity blocks one that has work to do.
    pub(super) fn blocks_work(&self, activity: Activity) -> bool {
        self.slots.iter().filter(|slot| self.vertices[**slot as usize].counted_activity == activity).any(|slot| {
            self.successors.of(*slot).chain(self.order.later.of(*slot)).any(|successor| {
                let successor = &self.vertices[successor as usize];
                successor.phase == Phase::Idle && successor.wants_work()
            })
        })
    }

    fn is_behind(&self, id: &Id, selects: impl Fn(&ScheduledVertex) -> bool) -> bool {
        let blocks = |slot: &u32| {
            let vertex = &self.vertices[*slot as usize];
            !vertex.successors_may_run && selects(vertex)
        };
        let mut unvisited: Vec<u32> = self.slots.iter().copied().filter(blocks).collect();
        let mut visited = HashSet::new();
        while let Some(slot) = unvisited.pop() {
            let successors = self.successors.edges_of(slot).map(|edge| self.successors.edge(edge).0);
            unvisited.extend(successors.filter(|next| visited.insert(*next)));
        }
        visited.iter().any(|slot| self.vertices[*slot as usize].id == *id)
    }

    /// The vertices whose action runs or is queued, including removed ones.
    pub fn working(&self) -> impl Iterator<Item = (&Id, ActionKind)> {
        self.vertices.iter().filter_map(|vertex| match vertex.phase {
            Phase::Running(kind, _) | Phase::Queued(kind) => Some((&vertex.id, kind)),
            _ => None,
        })
    }

    /// The counts of each kind.
    pub fn counts(&self) -> BTreeMap<Kind, KindCounts> {
        let mut counts = self.counts.clone();
        let blocked = std::cell::LazyCell::new(|| self.blocked_slots());
        let kind = |slot: &u32| &self.vertices[*slot as usize].id.kind;
        for slots in self.slots.chunk_by(|one, other| kind(one) == kind(other)) {
            let states = &mut counts.entry(kind(&slots[0]).clone()).or_default().states;
            for slot in slots {
                let is_blocked = self.vertices[*slot as usize].blockers > 0 && blocked[*slot as usize];
                *states.entry(self.state_of(*slot, is_blocked)).or_default() += 1;
            }
        }
        counts
    }

    /// Counts a check, unless a repair follows. That is counted when it ends.
    pub(super) fn count_check(&mut self, slot: u32, result: &Result<CheckSummary, Fault>, may_apply: bool) {
        let differed = matches!(result, Ok(CheckSummary::Drifted(..)));
        if !(differed && may_apply) {
            self.count(slot, CheckOutcome { may_apply, differed, failed: result.is_err() });
        }
    }

    pub(super) fn count(&mut self, slot: u32, outcome: CheckOutcome) {
        *self.counts_of(slot).checks.entry(outcome).or_default() += 1;
    }

    pub(super) fn count_failure(&mut self, slot: u32, is_retried: bool) {
        let counts = self.counts_of(slot);
        if is_retried { counts.retried_failures += 1 } else { counts.final_failures += 1 }
    }

    fn counts_of(&mut self, slot: u32) -> &mut KindCounts {
        self.counts.entry(self.vertices[slot as usize].id.kind.clone()).or_default()
    }

    /// The first few predecessors that block each vertex, by the slot of the waiting vertex.
    fn waits_for(&self) -> HashMap<u32, Vec<Id>> {
        let mut waits_for: HashMap<u32, Vec<Id>> = HashMap::new();
        let dependencies = self.successors.all().filter(|(from, _)| !self.vertices[*from as usize].successors_may_run);
        for (from, to) in dependencies.chain(self.order.blocking_edges()) {
            let ids = waits_for.entry(to).or_default();
            if ids.len() < WAITS_FOR_MAX {
                ids.push(self.vertices[from as usize].id.clone());
            }
        }
        waits_for
    }

    /// Whether each slot waits for a failed vertex, directly or not.
    fn blocked_slots(&self) -> Vec<bool> {
        let mut blocked = vec![false; self.vertices.len()];
        let has_failed =
            |vertex: &ScheduledVertex| vertex.last_check == LastCheck::Failed && vertex.phase == Phase::Idle;
        let mut unvisited: Vec<u32> =
            self.slots.iter().copied().filter(|slot| has_failed(&self.vertices[*slot as usize])).collect();
        while let Some(slot) = unvisited.pop() {
            for next in self.successors.edges_of(slot).map(|edge| self.successors.edge(edge).0) {
                let vertex = &self.vertices[next as usize];
                if !blocked[next as usize] && !vertex.successors_may_run && vertex.phase == Phase::Idle {
                    blocked[next as usize] = true;
                    unvisited.push(next);
                }
            }
        }
        blocked
    }

    pub(super) fn state_of(&self, slot: u32, is_blocked: bool) -> VertexState {
        let vertex = &self.vertices[slot as usize];
        let by_reason = || self.reason_of(slot).map(|reason| reason.rule().state).filter(|state| !state.is_right());
        let is_postponed = vertex.creation_turn.is_some_and(|turn| self.creations.is_postponed(turn));
        match (if is_postponed { Phase::Idle } else { vertex.phase }, vertex.last_check) {
            (Phase::Idle, _) if vertex.pause.is_some() && by_reason() != Some(VertexState::Failed) => {
                VertexState::Paused
            }
            (Phase::Idle, LastCheck::Deferred) if let Some(state) = by_reason() => state,
            _ if vertex.flap_detector.as_ref().is_some_and(|detector| detector.is_contested()) => {
                VertexState::Contested
            }
            _ if vertex.is_confirming() => VertexState::Busy,
            (Phase::Delayed(_), _) if vertex.is_paced() && vertex.fault.is_none() => VertexState::Busy,
            (Phase::Delayed(_), _) => VertexState::Retrying,
            (Phase::AwaitingWatch | Phase::AwaitingProgram | Phase::AwaitingRetry(_), _) => {
                vertex.deferral_reason().map_or(VertexState::Waiting, |reason| reason.rule().state)
            }
            (Phase::AwaitingPackages | Phase::AwaitingClusterSemaphores, _) => VertexState::Waiting,
            (Phase::Running(..) | Phase::Queued(_) | Phase::AwaitingLocalSemaphores, _) => VertexState::Busy,
            (Phase::Idle, LastCheck::Failed) => VertexState::Failed,
            // It failed with retries left, but a drain cancelled them.
            (Phase::Idle, _) if vertex.fault.is_some() => VertexState::Retrying,
            (Phase::Idle, _) if vertex.blockers > 0 && vertex.wants_work() => {
                if is_blocked {
                    VertexState::Blocked
                } else {
                    VertexState::Waiting
                }
            }
            (Phase::Idle, LastCheck::Unchecked) => VertexState::Waiting,
            (Phase::Idle, LastCheck::WouldChange) => VertexState::WouldChange,
            (Phase::Idle, LastCheck::Clean | LastCheck::Deferred) if vertex.changes > 0 => VertexState::Changed,
            (Phase::Idle, LastCheck::Clean | LastCheck::Deferred) => VertexState::Clean,
        }
    }

    fn reason_of(&self, slot: u32) -> Option<Reason> {
        let vertex = &self.vertices[slot as usize];
        let waits = match vertex.phase {
            Phase::AwaitingClusterSemaphores if vertex.fault.is_none() => Some(Reason::ClusterSemaphore),
            Phase::AwaitingLocalSemaphores => Some(Reason::Semaphore),
            _ => None,
        };
        let deferred = if vertex.is_confirming() { waits } else { vertex.deferral_reason().or(waits) };
        let is_contested = vertex.flap_detector.as_ref().is_some_and(|detector| detector.is_contested());
        let is_noop = vertex.standstill(self.options.noop) == Some(Reason::Noop);
        match deferred {
            _ if vertex.fault.is_some() && self.is_unfinished(slot) => Some(Reason::Unfinished),
            _ if vertex.pause.is_some() && !vertex.phase.is_deferred() => Some(Reason::Pause),
            Some(reason) if !reason.is_routine() => deferred,
            _ if vertex.fault.is_some() => Some(vertex.fault_reason),
            _ if is_contested => Some(Reason::Contested),
            _ if is_noop && vertex.last_check == LastCheck::WouldChange => Some(Reason::Noop),
            _ => deferred,
        }
    }

    fn details_of_slot(&self, slot: u32, is_blocked: bool, waits_for: &HashMap<u32, Vec<Id>>) -> VertexDetails {
        let vertex = &self.vertices[slot as usize];
        let state = self.state_of(slot, is_blocked);
        let is_blocked = matches!(state, VertexState::Waiting | VertexState::Blocked);
        let text_if = |is_wanted: fn(VertexState) -> bool| {
            vertex.deferral.as_ref().filter(|it| is_wanted(it.reason.rule().state)).map(ToString::to_string)
        };
        let waiting_for = if vertex.phase == Phase::AwaitingClusterSemaphores {
            let names =
                vertex.cluster_semaphores.iter().map(|semaphore| format!("{}:{}", semaphore.id, semaphore.count));
            Some(names.collect::<Vec<_>>().join(", "))
        } else {
            text_if(|state| matches!(state, VertexState::Waiting | VertexState::Busy | VertexState::Clean))
        };
        VertexDetails {
            id: vertex.id.clone(),
            state,
            reason: self.reason_of(slot).filter(|_| state != VertexState::Blocked),
            is_tried: vertex.is_tried,
            running_since: if let Phase::Running(_, since) = vertex.phase { Some(since) } else { None },
            waits_for: waits_for.get(&slot).filter(|_| is_blocked).cloned().unwrap_or_default(),
            waiting_for,
            fault: vertex.fault.clone(),
            deferred_drift: vertex
                .deferred_drift()
                .cloned()
                .or_else(|| text_if(|state| state == VertexState::WouldChange)),
            deferred_refresh: vertex.has_kept_refresh,
            changes: vertex.changes,
            is_keeping_up: state == VertexState::Busy && vertex.is_keeping_up(),
        }
    }
}
