//! Replaces the graph. Kept vertices continue. A new vertex waits until the removed vertex with the same id has ended.

use std::collections::BTreeSet;

use crate::clock::Moment;
use crate::graph::diff::{GraphDiff, VertexDiff};
use crate::graph::{Edge, Graph, Vertex};
use crate::id::Id;
use crate::reason::Reason;
use crate::resource::Cause;
use crate::schedule::creation_turns::CreationTurns;
use crate::schedule::successors::Successors;
use crate::schedule::vertex::{ActionKind, LastCheck, Phase, ScheduledVertex};
use crate::schedule::{Schedule, slot_number};

impl Schedule {
    /// Replaces the old graph by a new one. `difference` compares the two. `stored_refreshes` were
    /// pending when an earlier run of mgmt ended. Returns the slot of each vertex of the new graph, by number, and the
    /// slots of removed vertices that still run an action.
    ///
    /// With `recheck_failed`, kept vertices that have failed are checked too. That is right when a user loads a graph,
    /// and may have removed the cause of a failure. It is wrong when the graph changes because of other hosts.
    pub fn replace(
        &mut self,
        graph: &Graph,
        difference: &GraphDiff,
        stored_refreshes: &BTreeSet<Id>,
        recheck_failed: bool,
        now: Moment,
    ) -> (Vec<u32>, Vec<u32>) {
        let cause = if self.slots.is_empty() && self.generation_count == 0 { Cause::First } else { Cause::Reload };
        let old_slots = std::mem::take(&mut self.slots);
        self.ready.extend(self.creations.release_all());
        let new_slots = (graph.vertices().len() - difference.kept()).saturating_sub(self.free_slots.len());
        self.vertices.reserve(new_slots);
        self.ready.reserve(new_slots);
        let slots: Vec<u32> = graph
            .vertices()
            .iter()
            .zip(&difference.vertices)
            .map(|(vertex, diff)| match diff {
                VertexDiff::Kept(number) => {
                    if self.failed_repair(old_slots[*number]).is_none() {
                        self.vertices[old_slots[*number] as usize].declaration = vertex.declaration;
                    }
                    if recheck_failed {
                        self.recheck_if_failed(old_slots[*number], now);
                    }
                    old_slots[*number]
                }
                VertexDiff::Added => {
                    let slot = self.add_vertex(vertex, cause, stored_refreshes.contains(&vertex.id), now);
                    self.vertices[slot as usize].follows_update = !recheck_failed;
                    slot
                }
                VertexDiff::Replaced(number) => {
                    let replaced = old_slots[*number];
                    let refresh_pending =
                        self.vertices[replaced as usize].owes_refresh() || stored_refreshes.contains(&vertex.id);
                    let slot = self.add_vertex(vertex, cause, refresh_pending, now);
                    self.vertices[slot as usize].may_have_changed = self.vertices[replaced as usize].may_have_changed;
                    self.vertices[slot as usize].follows_update =
                        !recheck_failed && self.vertices[replaced as usize].has_only_updates();
                    slot
                }
            })
            .collect();
        let still_running = self.remove_vertices(difference.removed_vertices.iter().map(|number| old_slots[*number]));
        self.slots = slots;
        self.link_replacements(graph);
        self.checkpoints = graph.lists().checkpoints.iter().map(|number| self.slots[*number]).collect();
        if recheck_failed {
            self.has_paused_lists = self.paused.everything;
            self.reopen_checkpoints(now);
        }
        self.replace_edges(graph);
        self.find_packages(graph);
        self.assign_creation_turns(graph);
        self.assign_ranks(graph);
        self.find_unrepaired(graph);
        for number in 0..self.slots.len() {
            self.start_if_ready(self.slots[number], now);
        }
        self.update_convergence(now);
        (self.slots.clone(), still_running)
    }

    /// Replaces some vertices by their versions in `graph`, which differs from the present graph only in their
    /// resources. It has the effect of [`replace`](Self::replace), at a cost that does not grow with the graph. Returns
    /// their slots, which stay the same. Does nothing and returns `None` unless all of them are idle.
    pub fn replace_in_place(&mut self, graph: &Graph, numbers: &[usize], now: Moment) -> Option<Vec<u32>> {
        let slots: Vec<u32> = numbers.iter().map(|number| self.slots[*number]).collect();
        let is_simple = |(number, slot): (&usize, &u32)| {
            let (old, new) = (&self.vertices[*slot as usize], graph.vertices()[*number].resource.traits());
            old.phase == Phase::Idle
                && (old.traits.installs_package, old.traits.id_allocation) == (new.installs_package, new.id_allocation)
        };
        // Without repairs, a vertex also matters to all that come after it.
        if self.options.noop || !numbers.iter().zip(&slots).all(is_simple) {
            return None;
        }
        for (number, slot) in numbers.iter().zip(&slots) {
            let refresh_pending = self.vertices[*slot as usize].owes_refresh();
            let mut new = self.new_vertex(&graph.vertices()[*number], Cause::Reload, refresh_pending, now);
            let old = &mut self.vertices[*slot as usize];
            (new.blockers, new.running_notifiers) = (old.blockers, old.running_notifiers);
            (new.package_rank, new.creation_turn) = (old.package_rank, old.creation_turn);
            (new.successors_may_run, new.may_have_changed) = (old.successors_may_run, old.may_have_changed);
            new.rank = old.rank;
            new.follows_update = old.has_only_updates();
            *old = new;
            self.postpone_inherited_refresh(*slot);
            self.update_successors(*slot, now);
        }
        slots.iter().for_each(|slot| self.start_if_ready(*slot, now));
        self.update_convergence(now);
        Some(slots)
    }

    fn assign_creation_turns(&mut self, graph: &Graph) {
        self.creations = CreationTurns::default();
        self.vertices.iter_mut().for_each(|vertex| vertex.creation_turn = None);
        for (turn, number) in (0..).zip(CreationTurns::order(graph)) {
            let vertex = &mut self.vertices[self.slots[number] as usize];
            vertex.creation_turn = Some(turn);
            self.creations.record_phase(turn, self.slots[number], vertex.phase, vertex.is_creating);
        }
    }

    fn assign_ranks(&mut self, graph: &Graph) {
        for number in graph.order() {
            self.last_rank += 1;
            self.vertices[self.slots[number] as usize].rank = self.last_rank;
        }
    }

    fn recheck_if_failed(&mut self, slot: u32, now: Moment) {
        let vertex = &mut self.vertices[slot as usize];
        // The new graph may have a mount that comes after it.
        if vertex.phase.is_deferred() && vertex.deferral_reason() == Some(Reason::Mount) {
            self.set_phase(slot, Phase::Idle);
        } else if vertex.has_failed() || (vertex.last_check == LastCheck::Deferred && vertex.fault.is_some()) {
            vertex.release_throttle_on_schedule();
            let revision = self.next_revision();
            self.vertices[slot as usize].raise(revision, Cause::Reload, now);
        }
    }

    /// Starts the ordered lists over, so that the vertices of a new graph run in their order.
    fn reopen_checkpoints(&mut self, now: Moment) {
        for slot in self.checkpoints.clone() {
            let revision = self.next_revision();
            let checkpoint = &mut self.vertices[slot as usize];
            if checkpoint.was_ok() {
                checkpoint.raise(revision, Cause::Reload, now);
                checkpoint.successors_may_run = false;
            }
        }
    }

    /// Whether an edge orders the work of a new graph. Drift neither waits for an ordered list nor holds one up.
    fn is_binding(&self, graph: &Graph, edge: &Edge) -> bool {
        let vertex = |number: usize| &self.vertices[self.slots[number] as usize];
        if graph.lists().checkpoints.contains(&edge.to) {
            let from = vertex(edge.from);
            let has_only_drift =
                from.has_succeeded() && from.only_restores && !graph.lists().copiers.contains(&edge.from);
            from.was_ok() || !has_only_drift
        } else {
            // `was_ok` would include a vertex that was only checked during a pause.
            let is_new = !vertex(edge.to).only_restores && !vertex(edge.to).has_succeeded();
            !edge.in_list || is_new || graph.lists().copiers.contains(&edge.to)
        }
    }

    fn new_vertex(&mut self, vertex: &Vertex, cause: Cause, refresh_pending: bool, now: Moment) -> ScheduledVertex {
        self.generation_count = self.generation_count.wrapping_add(1);
        let equal = self.vertices.last().map(|last| &last.meta).filter(|meta| ***meta == vertex.meta);
        let meta = equal.cloned().unwrap_or_else(|| vertex.meta.clone().into());
        let mut new = ScheduledVertex::new(vertex, meta, self.generation_count, cause, now);
        new.pause = self.paused.contains(&vertex.id).then(Default::default);
        if refresh_pending {
            new.inherit_refresh(self.next_revision());
        }
        new
    }

    fn add_vertex(&mut self, vertex: &Vertex, cause: Cause, refresh_pending: bool, now: Moment) -> u32 {
        let new = self.new_vertex(vertex, cause, refresh_pending, now);
        match self.free_slots.pop() {
            Some(slot) => {
                self.vertices[slot as usize] = new;
                slot
            }
            None => {
                self.vertices.push(new);
                slot_number(self.vertices.len() - 1)
            }
        }
    }

    /// Ends vertices that are removed. Those that run an action are marked to end after it; their slots are returned.
    fn remove_vertices(&mut self, slots: impl Iterator<Item = u32>) -> Vec<u32> {
        let (mut still_running, mut queued) = (Vec::new(), Vec::new());
        for slot in slots {
            self.vertices[slot as usize].removed = true;
            match self.vertices[slot as usize].phase {
                Phase::Running(..) => {
                    still_running.push(slot);
                    continue;
                }
                Phase::Queued(_) => queued.push(slot),
                Phase::AwaitingLocalSemaphores => self.local_semaphores.remove_waiter(slot),
                Phase::Idle | Phase::Delayed(_) | Phase::AwaitingWatch | Phase::AwaitingPackages => {}
                Phase::AwaitingProgram | Phase::AwaitingRetry(_) | Phase::AwaitingClusterSemaphores => {}
            }
            self.release_cluster_semaphores(slot);
            self.set_phase(slot, Phase::Idle);
            self.release_slot(slot);
        }
        if !queued.is_empty() {
            self.ready.retain(|slot| !self.vertices[*slot as usize].removed);
        }
        // Vertices that waited for these semaphores are considered with all others, after the edges are replaced.
        if !queued.is_empty() {
            for slot in queued {
                self.local_semaphores.release(&self.vertices[slot as usize].meta.sema);
            }
            for waiter in self.local_semaphores.take_waiters() {
                self.release_cluster_semaphores(waiter);
                self.set_phase(waiter, Phase::Idle);
            }
        }
        still_running
    }

    /// Links each removed vertex that still runs to the new vertex with the same id, which waits for it.
    fn link_replacements(&mut self, graph: &Graph) {
        for vertex in self.vertices.iter_mut().filter(|vertex| vertex.removed && vertex.phase != Phase::Idle) {
            vertex.replacement = graph.number(&vertex.id).map(|number| self.slots[number]);
        }
    }

    /// Handles the end of the last action of a removed vertex.
    pub(super) fn finish_removal(&mut self, slot: u32, now: Moment) {
        self.set_phase(slot, Phase::Idle);
        self.release_semaphores(slot);
        let replacement = self.vertices[slot as usize].replacement;
        self.release_slot(slot);
        if let Some(replacement) = replacement {
            self.vertices[replacement as usize].may_have_changed = self.vertices[slot as usize].may_have_changed;
            self.vertices[replacement as usize].blockers -= 1;
            self.order.touch(replacement);
            self.start_if_ready(replacement, now);
        }
    }

    fn release_slot(&mut self, slot: u32) {
        let vertex = &mut self.vertices[slot as usize];
        // This invalidates all tickets of the vertex.
        self.generation_count = self.generation_count.wrapping_add(1);
        vertex.generation = self.generation_count;
        self.free_slots.push(slot);
        self.freed_slots.push(slot);
    }

    /// Replaces the edges, and counts again what blocks each vertex and what may refresh it.
    fn replace_edges(&mut self, graph: &Graph) {
        let slots = &self.slots;
        let is_dependency = |edge: &&Edge| !edge.order_only && self.is_binding(graph, edge);
        let dependencies: Vec<_> = graph.edges().iter().filter(is_dependency).collect();
        let notifies_now = |edge: &Edge| edge.notify && !graph.lists().handlers.contains_key(&edge.to);
        let edges = dependencies.iter().map(|edge| (slots[edge.from], slots[edge.to], notifies_now(edge)));
        self.successors = Successors::build(self.vertices.len(), edges);
        for vertex in &mut self.vertices {
            vertex.blockers = 0;
            vertex.running_notifiers = 0;
        }
        for edge in dependencies {
            let (from, to) = (self.slots[edge.from], self.slots[edge.to]);
            self.vertices[to as usize].blockers += u32::from(!self.vertices[from as usize].successors_may_run);
        }
        self.replace_order(graph);
        self.replace_late_notifications(graph);
        let previous = std::mem::take(&mut self.pending_refreshes);
        for slot in 0..slot_number(self.vertices.len()) {
            let vertex = &self.vertices[slot as usize];
            let (is_applying, replacement) =
                (matches!(vertex.phase, Phase::Running(ActionKind::Apply, _)), vertex.replacement);
            if let (true, Some(replacement)) = (vertex.removed && vertex.phase != Phase::Idle, replacement) {
                self.vertices[replacement as usize].blockers += 1;
            }
            if is_applying {
                self.mark_possible_refreshes(slot, true);
            }
        }
        for number in 0..self.slots.len() {
            if self.vertices[self.slots[number] as usize].owes_refresh() {
                self.update_pending_refresh(self.slots[number]);
            }
        }
        // An unchanged set need not be written to disk again.
        self.pending_refreshes_version += u64::from(self.pending_refreshes != previous);
    }
}
