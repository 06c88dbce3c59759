//! Refreshes that are delivered later: over [late notifications](Graph::notify_late), whose receiver runs before its
//! notifiers, and to the [handlers](crate::graph::OrderedLists::handlers) of an ordered list.
//!
//! The receiver stays OK while it is owed such a refresh, because its notifiers may depend on it. The refresh is
//! delivered once all late notifiers are OK, or earlier for a vertex that depends on both the receiver and a notifier.
//! A handler's refresh is delivered when its list has finished, or when nothing makes progress any more.

use std::collections::BTreeSet;

use crate::clock::Moment;
use crate::graph::Graph;
use crate::graph::later_packages::PackageRank;
use crate::schedule::Schedule;
use crate::schedule::successors::{LateNotifications, Successors};
use crate::schedule::vertex::Notification;

impl Schedule {
    /// Takes the late notifications of a new graph.
    pub(super) fn replace_late_notifications(&mut self, graph: &Graph) {
        let owes = |slot: &u32| self.vertices[*slot as usize].has_late_refresh;
        let owed = self.slots.iter().copied().filter(owes).collect();
        self.late = LateNotifications { owed, ..LateNotifications::default() };
        let handlers = &graph.lists().handlers;
        if graph.late_notifications().is_empty() && handlers.is_empty() {
            return;
        }
        let (count, slots) = (self.vertices.len(), &self.slots);
        self.late.list_ends = handlers.iter().map(|(handler, end)| (slots[*handler], slots[*end])).collect();
        let to_handlers = graph.edges().iter().filter(|edge| edge.notify && handlers.contains_key(&edge.to));
        let edges = graph.late_notifications().iter().chain(to_handlers);
        let edges = edges.map(|edge| (slots[edge.from], slots[edge.to], true));
        self.late.receivers = Successors::build(count, edges.clone());
        self.late.notifiers = Successors::build(count, edges.clone().map(|(from, to, notify)| (to, from, notify)));
        let mut readers = Vec::new();
        for receiver in edges.map(|(_, to, _)| to).collect::<BTreeSet<_>>() {
            let after_notifiers: BTreeSet<u32> =
                self.late.notifiers.of(receiver).flat_map(|notifier| self.successors.of(notifier)).collect();
            let after_both = self.successors.of(receiver).filter(|successor| after_notifiers.contains(successor));
            readers.extend(after_both.map(|reader| (receiver, reader, false)));
            self.postpone_inherited_refresh(receiver);
        }
        self.late.readers = Successors::build(count, readers.into_iter());
    }

    /// Lets the refresh that a new receiver has inherited wait for its late notifiers. If that refresh failed because of
    /// a notifier's file, repeating it first would block the notifier that corrects the file.
    pub(super) fn postpone_inherited_refresh(&mut self, slot: u32) {
        if self.late.notifiers.of(slot).next().is_some() && self.vertices[slot as usize].postpone_inherited_refresh() {
            self.late.owed.insert(slot);
        }
    }

    /// Records the refreshes that a change of this vertex causes.
    pub(super) fn notify_late(&mut self, from: u32, notification: Notification) {
        for edge in self.late.receivers.edges_of(from) {
            let (to, _) = self.late.receivers.edge(edge);
            let vertex = &mut self.vertices[to as usize];
            if vertex.accept_notification(notification) {
                vertex.has_late_refresh = true;
                self.late.owed.insert(to);
                self.update_pending_refresh(to);
            }
        }
    }

    pub(super) fn deliver_late_refreshes(&mut self, now: Moment) {
        while let Some(slot) = self.late.owed.iter().copied().find(|slot| self.is_late_refresh_due(*slot)) {
            self.late.owed.remove(&slot);
            self.vertices[slot as usize].has_late_refresh = false;
            self.request_refresh(slot, now);
            self.update_vertex(slot, now);
        }
    }

    fn is_late_refresh_due(&self, slot: u32) -> bool {
        let vertex = |slot: u32| &self.vertices[slot as usize];
        let are_notifiers_ok = || self.late.notifiers.of(slot).all(|notifier| vertex(notifier).successors_may_run);
        let is_ready = |reader: u32| vertex(reader).blockers == 0 && vertex(reader).wants_work();
        match self.late.list_ends.get(&slot) {
            None => are_notifiers_ok() || self.late.readers.of(slot).any(is_ready),
            Some(_) if self.advancing == 0 => true,
            // Reverted drift does not wait for the list.
            Some(end) => (vertex(*end).successors_may_run || vertex(slot).only_restores) && are_notifiers_ok(),
        }
    }

    /// Whether a handler's failed repair is tried again with its refresh, instead of blocking the list. A service whose
    /// new configuration needs a later package could otherwise never start.
    pub(super) fn is_retried_after_list(&self, slot: u32) -> bool {
        let vertex = &self.vertices[slot as usize];
        vertex.has_late_refresh
            && self.late.list_ends.contains_key(&slot)
            && vertex.package_rank != PackageRank::NONE
            && self.packages.slots.iter().any(|package| !self.vertices[*package as usize].was_ok())
    }
}
