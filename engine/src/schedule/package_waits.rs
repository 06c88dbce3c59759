//! Packages bring files, units, accounts and programs. A vertex that lacks one of these waits while a package of the
//! graph may still bring it, instead of failing. What appears during the installation is left alone until its end.
//!
//! Only vertices that no package depends on wait, so there is no deadlock. Packages are settled when none of them, and
//! nothing before them, makes progress: all are installed, have failed, or are blocked.

use crate::clock::Moment;
use crate::graph::Graph;
use crate::reason::{Deferral, Reason};
use crate::resource::{Cause, Fault, PackageOverlap};
use crate::schedule::vertex::{ActionKind, LastCheck, Phase};
use crate::schedule::{Schedule, slot_number};

/// What follows from something that does not exist.
pub(super) enum MissingOutcome {
    /// Wait until the packages are settled.
    Wait,
    /// Nothing is installed in this run, but the vertex would wait: the drift in words.
    WouldWait(String),
    /// Fail.
    Fail(Fault),
}

impl Schedule {
    /// Finds the packages of a new graph, and the vertices that come before them. Vertices that waited start again.
    pub(super) fn find_packages(&mut self, graph: &Graph) {
        for slot in std::mem::take(&mut self.packages.waiters) {
            if self.vertices[slot as usize].phase == Phase::AwaitingPackages {
                self.vertices[slot as usize].deferral = None;
                self.set_phase(slot, Phase::Idle);
            }
        }
        let had_packages = !self.packages.slots.is_empty();
        self.packages.slots.clear();
        for (vertex, slot) in graph.vertices().iter().zip(&self.slots) {
            if vertex.resource.traits().installs_package {
                self.packages.slots.push(*slot);
            }
        }
        if self.packages.slots.is_empty() && !had_packages {
            return;
        }
        for slot in &self.slots {
            self.vertices[*slot as usize].leads_to_package = false;
        }
        for slot in &self.packages.slots {
            self.vertices[*slot as usize].leads_to_package = true;
        }
        for number in graph.order().into_iter().rev() {
            let slot = self.slots[number];
            let leads = |edge| self.vertices[self.successors.edge(edge).0 as usize].leads_to_package;
            if self.successors.edges_of(slot).any(leads) {
                self.vertices[slot as usize].leads_to_package = true;
            }
        }
        // A removed package counts until its transaction has ended.
        let is_busy = |slot: &u32| {
            let vertex = &self.vertices[*slot as usize];
            vertex.leads_to_package && vertex.phase.makes_progress()
        };
        self.packages.busy = (0..slot_number(self.vertices.len())).filter(is_busy).count();
    }

    /// Whether a queued check has to wait, because a package may be bringing what the vertex works on.
    pub(super) fn awaits_packages(&self, slot: u32) -> bool {
        let vertex = &self.vertices[slot as usize];
        if self.packages.busy == 0 || vertex.leads_to_package {
            return false;
        }
        vertex.lacks_something || (vertex.traits.uses_shipped_things && !vertex.was_right() && self.is_installing())
    }

    /// Whether a package is being installed.
    fn is_installing(&self) -> bool {
        let is_applying = |slot: &u32| {
            matches!(
                self.vertices[*slot as usize].phase,
                Phase::Queued(ActionKind::Apply) | Phase::Running(ActionKind::Apply, _)
            )
        };
        self.packages.busy > 0 && self.packages.slots.iter().any(is_applying)
    }

    /// Lets a vertex wait until the packages are settled.
    pub(super) fn await_packages(&mut self, slot: u32) {
        self.set_phase(slot, Phase::AwaitingPackages);
        self.release_semaphores(slot);
        let is_unsettled = |slot: &&u32| !self.vertices[**slot as usize].is_clean();
        let package = self.packages.slots.iter().find(is_unsettled).map(|slot| &self.vertices[*slot as usize].id);
        let awaited = package.map_or_else(|| "packages".to_owned(), ToString::to_string);
        self.vertices[slot as usize].deferral = Some(Box::new(Deferral::new(Reason::OwnPackages, awaited)));
        self.packages.waiters.push(slot);
    }

    /// Starts the vertices that waited for packages, once these are settled.
    pub(super) fn release_package_waiters(&mut self, now: Moment) {
        if self.packages.busy > 0 {
            return;
        }
        for slot in std::mem::take(&mut self.packages.waiters) {
            if self.vertices[slot as usize].phase == Phase::AwaitingPackages {
                self.vertices[slot as usize].deferral = None;
                self.set_phase(slot, Phase::Idle);
                self.start_if_ready(slot, now);
            }
        }
    }

    /// Decides what follows from something that does not exist.
    pub(super) fn judge_missing(&mut self, slot: u32, fault: &Fault) -> MissingOutcome {
        if let Some(earlier) = self.unrepaired_before(slot) {
            let id = &self.vertices[earlier as usize].id;
            return MissingOutcome::WouldWait(format!("would wait for {id}: {fault}"));
        }
        let vertex = &mut self.vertices[slot as usize];
        vertex.lacks_something = true;
        if vertex.leads_to_package || self.packages.slots.is_empty() {
            return MissingOutcome::Fail(fault.clone());
        }
        if self.packages.busy > 0 {
            return MissingOutcome::Wait;
        }
        if let (true, Some(package)) = (self.options.noop, self.package_in_state(LastCheck::WouldChange)) {
            return MissingOutcome::WouldWait(format!("would wait for {package}: {fault}"));
        }
        let is_after_package = self
            .packages
            .slots
            .iter()
            .any(|package| self.successors.edges_of(*package).any(|edge| self.successors.edge(edge).0 == slot));
        if is_after_package {
            return MissingOutcome::Fail(fault.clone());
        }
        // Nothing says that a failed package has to do with it, so that is only named as a fact.
        let failed = self.package_in_state(LastCheck::Failed).map(|id| format!(" ({id} failed)")).unwrap_or_default();
        MissingOutcome::Fail(Fault::missing(format!(
            "{fault}; if a package provides it{failed}, add after: [\"pkg[NAME]\"]"
        )))
    }

    /// What a repair has to wait for: `None` if it may run.
    pub(super) fn judge_overlap(&mut self, slot: u32, drift: &str, overlap: PackageOverlap) -> Option<MissingOutcome> {
        let vertex = &self.vertices[slot as usize];
        match overlap {
            _ if vertex.leads_to_package => None,
            PackageOverlap::None => None,
            PackageOverlap::Creates => self.judge_creation(slot, drift),
            PackageOverlap::ChangesRequired if vertex.was_right() => None,
            PackageOverlap::ChangesRequired | PackageOverlap::ChangesOptional => {
                self.is_installing().then_some(MissingOutcome::Wait)
            }
        }
    }

    fn judge_creation(&mut self, slot: u32, drift: &str) -> Option<MissingOutcome> {
        let vertex = &mut self.vertices[slot as usize];
        if self.packages.busy > 0 {
            vertex.lacks_something = true;
            return Some(MissingOutcome::Wait);
        }
        let package = self.package_in_state(LastCheck::WouldChange).filter(|_| self.options.noop)?;
        Some(MissingOutcome::WouldWait(format!("{drift}, unless {package} provides it")))
    }

    /// The first package whose last check had this result.
    fn package_in_state(&self, state: LastCheck) -> Option<String> {
        let mut vertices = self.packages.slots.iter().map(|slot| &self.vertices[*slot as usize]);
        vertices.find(|vertex| vertex.last_check == state).map(|vertex| vertex.id.to_string())
    }

    /// After a package was installed: checks the vertices again that failed for lack of something.
    pub(super) fn recheck_missing(&mut self, package: u32, now: Moment) {
        if !self.packages.slots.contains(&package) {
            return;
        }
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
