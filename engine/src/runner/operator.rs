//! Requests of an operator to a running engine: pauses, further checks and refreshes, counts.

use std::collections::BTreeMap;

use crate::clock::Moment;
use crate::graph::id::{Id, Kind};
use crate::report::{KindCounts, VertexState};
use crate::schedule::{ActionKind, PausedVertices, Schedule};

use super::Engine;

impl Engine {
    /// See [`Schedule::set_paused`].
    pub fn set_paused(&self, paused: PausedVertices) {
        self.change_schedule(|schedule, now| schedule.set_paused(paused, now));
    }

    /// See [`Schedule::recheck`].
    pub fn recheck(&self, selects: impl Fn(&Id, VertexState) -> bool) {
        self.change_schedule(|schedule, now| schedule.recheck(selects, now));
    }

    /// See [`Schedule::refresh`].
    pub fn refresh(&self, selects: impl Fn(&Id) -> bool) {
        self.change_schedule(|schedule, now| schedule.refresh(selects, now));
    }

    /// See [`Schedule::working`].
    pub fn working(&self) -> Vec<(Id, ActionKind)> {
        self.shared.lock().schedule.working().map(|(id, kind)| (id.clone(), kind)).collect()
    }

    /// Drains the engine, unless a selected vertex has a running or queued action. Returns that vertex.
    pub fn drain_unless_working(&self, selects: impl Fn(&Id) -> bool) -> Option<Id> {
        self.change_schedule(|schedule, now| {
            let working = schedule.working().map(|(id, _)| id).find(|id| selects(id)).cloned();
            if working.is_none() {
                schedule.drain(now);
            }
            working
        })
    }

    /// See [`Schedule::counts`].
    pub fn counts(&self) -> BTreeMap<Kind, KindCounts> {
        self.shared.lock().schedule.counts()
    }

    fn change_schedule<T>(&self, change: impl FnOnce(&mut Schedule, Moment) -> T) -> T {
        let mut core = self.shared.lock();
        let result = change(&mut core.schedule, self.shared.clock.now());
        self.shared.publish_results(core);
        result
    }
}
