//! Packages bring files, units, accounts and programs. A vertex that lacks one of these waits while a package of the
//! graph may still bring it, instead of failing. What appears during the installation is left alone until its end.
//!
//! A vertex waits for every package that is not ordered after it. Those packages are settled when none of them, and
//! nothing before them, makes progress: all are installed, have failed, or are blocked.

use crate::clock::Moment;
use crate::graph::Graph;
use crate::graph::later_packages::{LaterPackages, PackageRank};
use crate::graph::upcoming_packages::VertexProgress;
use crate::reason::{Deferral, Reason};
use crate::resource::{Cause, Fault, PackageOverlap};
use crate::schedule::Schedule;
use crate::schedule::package_progress::{PackageProgress, ReleasedWaiters};
use crate::schedule::vertex::{ActionKind, LastCheck, Phase, ScheduledVertex};

/// What follows from something that does not exist.
pub(super) enum MissingOutcome {
    /// Wait until the packages are settled.
    Wait,
    /// Nothing is installed in this run, but the vertex would wait: the drift in words.
    WouldWait(String),
    Fail(Fault),
}

impl Schedule {
    /// Finds the packages of a new graph, and the vertices that come before them. Vertices that waited start again.
    pub(super) fn find_packages(&mut self, graph: &Graph) {
        for slot in self.packages.take_all_waiters() {
            self.end_package_wait(slot);
        }
        let later = LaterPackages::of(graph);
        // A removed package counts until its transaction has ended.
        for vertex in self.vertices.iter_mut().filter(|vertex| vertex.removed) {
            vertex.package_rank = if vertex.traits.installs_package { PackageRank::REMOVED } else { PackageRank::NONE };
        }
        for (number, slot) in self.slots.iter().enumerate() {
            self.vertices[*slot as usize].package_rank = later.rank(number);
        }
        let packages = self.slots.iter().copied().filter(|slot| self.vertices[*slot as usize].traits.installs_package);
        self.packages = PackageProgress::new(packages.collect(), later);
        for vertex in &self.vertices {
            self.packages.count(vertex.package_rank, false, vertex.phase.makes_progress());
        }
    }

    /// How far each vertex of the graph has come, by number.
    pub fn progress_of_vertices(&self) -> Vec<VertexProgress> {
        let progress = |slot: &u32| {
            let vertex = &self.vertices[*slot as usize];
            if vertex.is_clean() {
                VertexProgress::Done
            } else if vertex.has_failed() || vertex.phase == Phase::AwaitingWatch {
                VertexProgress::Stuck
            } else if vertex.phase == Phase::Idle && vertex.standstill(self.options.noop).is_none() && !self.draining {
                VertexProgress::Upcoming
            } else {
                VertexProgress::Underway
            }
        };
        self.slots.iter().map(progress).collect()
    }

    /// The packages that are not ordered after this vertex.
    fn packages_for(&self, slot: u32) -> impl Iterator<Item = &ScheduledVertex> {
        let rank = self.vertices[slot as usize].package_rank;
        let packages = self.packages.slots.iter().map(|package| &self.vertices[*package as usize]);
        packages.filter(move |package| self.packages.may_wait_for(rank, package.package_rank))
    }

    /// Whether a queued check has to wait, because a package may be bringing what the vertex works on.
    pub(super) fn awaits_packages(&self, slot: u32) -> bool {
        let vertex = &self.vertices[slot as usize];
        (vertex.lacks_something && self.packages.must_wait(vertex.package_rank))
            || (vertex.traits.uses_shipped_objects && !vertex.was_ok() && self.is_installing_for(slot))
    }

    /// Whether a package is being installed that is not ordered after this vertex.
    fn is_installing_for(&self, slot: u32) -> bool {
        let is_applying = |package: &ScheduledVertex| {
            matches!(package.phase, Phase::Queued(ActionKind::Apply) | Phase::Running(ActionKind::Apply, _))
        };
        self.packages.is_busy_for(self.vertices[slot as usize].package_rank) && self.packages_for(slot).any(is_applying)
    }

    /// Lets a vertex wait until its packages are settled.
    pub(super) fn await_packages(&mut self, slot: u32) {
        self.set_phase(slot, Phase::AwaitingPackages);
        self.release_semaphores(slot);
        let package = self.packages_for(slot).find(|package| !package.is_clean());
        let awaited = package.map_or_else(|| "packages".to_owned(), |package| package.id.to_string());
        let vertex = &mut self.vertices[slot as usize];
        vertex.deferral = Some(Box::new(Deferral::new(Reason::OwnPackages, awaited)));
        self.packages.add_waiter(vertex.package_rank, slot);
    }

    /// Returns whether the vertex was still waiting.
    fn end_package_wait(&mut self, slot: u32) -> bool {
        let is_waiting = self.vertices[slot as usize].phase == Phase::AwaitingPackages;
        if is_waiting {
            self.vertices[slot as usize].deferral = None;
            self.set_phase(slot, Phase::Idle);
        }
        is_waiting
    }

    /// Starts the waiting vertices whose packages are settled.
    pub(super) fn release_package_waiters(&mut self, now: Moment) {
        while let Some(ReleasedWaiters { slots, is_provisional }) = self.packages.release_next() {
            for slot in slots {
                if self.end_package_wait(slot) {
                    // Otherwise it would wait again before its check.
                    self.vertices[slot as usize].lacks_something &= !is_provisional;
                    self.start_if_ready(slot, now);
                }
            }
        }
    }

    /// Decides what follows from something that does not exist.
    pub(super) fn judge_missing(&mut self, slot: u32, fault: &Fault) -> MissingOutcome {
        if let Some(earlier) = self.unrepaired_before(slot) {
            let id = &self.vertices[earlier as usize].id;
            return MissingOutcome::WouldWait(format!("would wait for {id}: {fault}"));
        }
        self.vertices[slot as usize].lacks_something = true;
        if self.packages_for(slot).next().is_none() {
            return MissingOutcome::Fail(fault.clone());
        }
        if self.packages.must_wait(self.vertices[slot as usize].package_rank) {
            return MissingOutcome::Wait;
        }
        if let (true, Some(package)) = (self.options.noop, self.package_in_state(slot, LastCheck::WouldChange)) {
            return MissingOutcome::WouldWait(format!("would wait for {package}: {fault}"));
        }
        let is_package_or_after = |package: &u32| *package == slot || self.successors.of(*package).any(|to| to == slot);
        // If the resource was OK before, something deleted what it needs, and no order of resources would help.
        if self.vertices[slot as usize].has_succeeded() || self.packages.slots.iter().any(is_package_or_after) {
            return MissingOutcome::Fail(fault.clone());
        }
        // Nothing says that a failed package has to do with it, so the message only mentions that failure.
        let failed = self.package_in_state(slot, LastCheck::Failed);
        let failed = failed.map(|id| format!(" ({id} failed)")).unwrap_or_default();
        MissingOutcome::Fail(Fault::missing(format!(
            "{fault}; if a package provides it{failed}, add after: [\"pkg[NAME]\"]"
        )))
    }

    /// What a repair has to wait for: `None` if it may run.
    pub(super) fn judge_overlap(&mut self, slot: u32, drift: &str, overlap: PackageOverlap) -> Option<MissingOutcome> {
        match overlap {
            PackageOverlap::None => None,
            PackageOverlap::Creates => self.judge_creation(slot, drift),
            PackageOverlap::ChangesRequired if self.vertices[slot as usize].was_ok() => None,
            PackageOverlap::ChangesRequired | PackageOverlap::ChangesOptional => {
                self.is_installing_for(slot).then_some(MissingOutcome::Wait)
            }
        }
    }

    fn judge_creation(&mut self, slot: u32, drift: &str) -> Option<MissingOutcome> {
        let vertex = &mut self.vertices[slot as usize];
        if self.packages.must_wait(vertex.package_rank) {
            vertex.lacks_something = true;
            return Some(MissingOutcome::Wait);
        }
        let is_conditional = self.options.noop && self.package_in_state(slot, LastCheck::WouldChange).is_some();
        is_conditional.then(|| MissingOutcome::WouldWait(format!("{drift}, unless a package provides it")))
    }

    /// The first package for this vertex whose last check had this result.
    fn package_in_state(&self, slot: u32, state: LastCheck) -> Option<String> {
        self.packages_for(slot).find(|package| package.last_check == state).map(|package| package.id.to_string())
    }

    /// After a package was installed: checks the vertices again that failed for lack of something.
    pub(super) fn recheck_missing(&mut self, package: u32, now: Moment) {
        if !self.packages.slots.contains(&package) {
            return;
        }
        self.packages.record_installation();
        for number in 0..self.slots.len() {
            let slot = self.slots[number];
            let vertex = &self.vertices[slot as usize];
            // If an attempt that is under way succeeds, another one would run a command twice.
            let is_trying = vertex.after_probe.is_none()
                && matches!(vertex.phase, Phase::Running(..) | Phase::Queued(ActionKind::Apply));
            if vertex.lacks_something && vertex.last_check == LastCheck::Failed && !is_trying {
                let revision = self.next_revision();
                self.vertices[slot as usize].release_throttle();
                self.vertices[slot as usize].raise(revision, Cause::Drift, now);
                self.update_vertex(slot, now);
            }
        }
    }
}
