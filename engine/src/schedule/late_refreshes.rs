//! Refreshes over [late notifications](Graph::notify_late), whose receiver runs before its notifiers.
//!
//! The receiver stays OK while it is owed such a refresh, because its notifiers may depend on it. The refresh is
//! delivered once all late notifiers are OK, or earlier for a vertex that depends on both the receiver and a notifier.

use std::collections::BTreeSet;

use crate::clock::Moment;
use crate::graph::Graph;
use crate::schedule::Schedule;
use crate::schedule::successors::{LateNotifications, Successors};
use crate::schedule::vertex::Notification;

impl Schedule {
    /// Takes the late notifications of a new graph.
    pub(super) fn replace_late_notifications(&mut self, graph: &Graph) {
        let owes = |slot: &u32| self.vertices[*slot as usize].has_late_refresh;
        let owed = self.slots.iter().copied().filter(owes).collect();
        self.late = LateNotifications { owed, ..LateNotifications::default() };
        if graph.late_notifications().is_empty() {
            return;
        }
        let (count, slots) = (self.vertices.len(), &self.slots);
        let edges = graph.late_notifications().iter().map(|edge| (slots[edge.from], slots[edge.to], true));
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
            let revision = self.next_revision();
            let vertex = &mut self.vertices[slot as usize];
            vertex.has_late_refresh = false;
            vertex.request_refresh(revision);
            self.update_vertex(slot, now);
        }
    }

    fn is_late_refresh_due(&self, slot: u32) -> bool {
        let vertex = |slot: u32| &self.vertices[slot as usize];
        self.late.notifiers.of(slot).all(|notifier| vertex(notifier).successors_may_run)
            || self.late.readers.of(slot).map(vertex).any(|reader| reader.blockers == 0 && reader.wants_work())
    }
}
