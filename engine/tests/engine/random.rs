//! Random graphs, failures, gates and pauses on the schedule, against a model of the host.
//!
//! No repair passes a closed gate, no hidden damage counts as right, and no command or refresh runs without a cause.
//! Once all obstacles are gone, everything becomes right, and every refresh arrives.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::failed_repairs::DeclarationDigest;
use mgmt_engine::graph::diff::diff_graphs;
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{Applied, Fault, FaultEffect, PackageOverlap, RepairTarget, VertexTicket};
use mgmt_engine::schedule::{ActionKind, CheckSummary, PausedVertices, Schedule, ScheduleEvent, ScheduleOptions};
use mgmt_engine::{Edge, Graph, Id, Meta, Moment, Vertex};
use mgmt_testkit::random::{Random, first_seed};

use super::schedule::Version;

/// `command` has no guard. The other names have the meaning that they have in scripts.
const NAMES: [&str; 6] = ["file", "pkg", "svc", "script", "command", "last"];
const GATES: [Reason; 4] = [Reason::Window, Reason::Mount, Reason::PackageTool, Reason::Removals];
const FAILED_SEEDS: [u64; 1] = [4_844_879_295_994];

#[derive(Debug, Default)]
struct ManagedObject {
    ticket: Option<VertexTicket>,
    looks_right: bool,
    has_hidden_damage: bool,
    gate: Option<Reason>,
    has_passed_gates: bool,
    is_owed_refresh: bool,
    /// The changes of its notifiers that no refresh has used up.
    notifications: u32,
    /// The same for all that may make a command run.
    causes: u32,
}

struct World {
    random: Random,
    schedule: Schedule,
    graph: Graph,
    objects: [ManagedObject; NAMES.len()],
    /// The results of running actions.
    results: Vec<ScheduleEvent>,
    failure_percent: usize,
    now: Moment,
    log: Vec<String>,
}

impl World {
    fn new(seed: u64) -> Self {
        let (mut random, mut graph, mut names) = (Random::new(seed), Graph::new("random"), NAMES);
        random.shuffle(&mut names);
        for name in names {
            let meta = Meta { retry: Some(random.below(2)), ..Meta::default() };
            let to = graph
                .add(Vertex::new(Id::new("v", name), Arc::new(Version(0, name.into())), meta))
                .expect("the names differ");
            for from in 0..to {
                match random.below(8_u8) {
                    0 => graph.insert_edge(Edge::order(from, to)),
                    sort @ 1..=3 => graph.connect(from, to, sort > 1),
                    _ => {}
                }
            }
        }
        let mut schedule = Schedule::new(ScheduleOptions { noop: false, recheck: true, converged: Duration::ZERO });
        schedule.replace(&graph, &diff_graphs(&Graph::default(), &graph), &BTreeSet::new(), true, Moment::START);
        let log = vec![format!("seed {seed}: {names:?} {:?}", graph.edges())];
        let objects = names.map(|_| ManagedObject { causes: 1, ..ManagedObject::default() });
        Self { random, schedule, graph, objects, results: Vec::new(), failure_percent: 30, now: Moment::START, log }
    }

    fn step(&mut self, event: ScheduleEvent) {
        self.log.push(format!("{:?} {event:?}", self.now));
        self.schedule.step(event, self.now);
    }

    fn start_action(&mut self) -> Option<()> {
        let action = self.schedule.next(self.now)?;
        let number = self.graph.number(self.schedule.id_of(action.ticket)?)?;
        let (object, name) = (&mut self.objects[number], &*self.graph.vertices()[number].id.name);
        self.log.push(format!("{:?} {number}: {object:?}", action.kind));
        let (ticket, fails) = (*object.ticket.insert(action.ticket), self.random.chance(self.failure_percent));
        let gate = object.gate.map(|reason| Deferral::new(reason, "it"));
        let result = match action.kind {
            ActionKind::Check => {
                object.has_passed_gates = action.usage.may_change;
                let summary = match gate {
                    Some(gate) if matches!(gate.reason, Reason::Window | Reason::Mount) => CheckSummary::Deferred(gate),
                    _ if object.looks_right && name != "command" => CheckSummary::Converged,
                    Some(gate) if action.usage.may_change => CheckSummary::Deferred(gate),
                    _ if self.random.chance(20) => CheckSummary::Drifted(
                        "absent".into(),
                        PackageOverlap::Creates,
                        RepairTarget::Fixed,
                        Default::default(),
                    ),
                    _ => CheckSummary::plain_drift("wrong".into()),
                };
                ScheduleEvent::Checked(ticket, Ok(summary))
            }
            ActionKind::Apply => ScheduleEvent::Applied(ticket, self.repair(number, fails)),
            ActionKind::Refresh if let Some(deferral) = gate => {
                ScheduleEvent::Refreshed(ticket, Ok(Applied::Deferred { deferral, done: None }))
            }
            ActionKind::Refresh if fails => ScheduleEvent::Refreshed(ticket, Err(Fault::new("no"))),
            ActionKind::Refresh => {
                object.notifications = object.notifications.checked_sub(1).expect("a refresh has a cause");
                object.is_owed_refresh = false;
                ScheduleEvent::Refreshed(ticket, Ok(Applied::Unchanged))
            }
        };
        self.results.push(result);
        Some(())
    }

    fn repair(&mut self, number: usize, fails: bool) -> Result<Applied, Fault> {
        let (object, name) = (&mut self.objects[number], &*self.graph.vertices()[number].id.name);
        assert!(object.has_passed_gates, "{name} is repaired past its gates");
        let effect = self.random.pick(&[FaultEffect::Partial, FaultEffect::Untouched, FaultEffect::Outdated]);
        let fault = Fault::new("exit 1").with_effect(effect);
        if fails && effect == FaultEffect::Untouched {
            return Err(fault);
        }
        object.looks_right = !fails || (effect == FaultEffect::Partial && self.random.chance(50));
        object.has_hidden_damage = fails && object.looks_right && !["file", "command"].contains(&name);
        if name == "command" && !fails {
            object.causes = object.causes.checked_sub(1).expect("a command runs once for each cause");
            object.is_owed_refresh = false;
        }
        for edge in self.graph.edges().iter().filter(|edge| edge.from == number && !edge.order_only) {
            let successor = &mut self.objects[edge.to];
            successor.is_owed_refresh |= edge.notify;
            successor.notifications += u32::from(edge.notify);
            successor.causes += 1;
        }
        if fails { Err(fault) } else { Ok(Applied::Changed { summary: "done".into(), refreshed: name == "command" }) }
    }

    fn raise(&mut self, number: usize) {
        self.objects[number].causes += 1;
        self.objects[number].ticket.into_iter().for_each(|ticket| self.step(ScheduleEvent::Raised(ticket)));
    }

    fn damage(&mut self, number: usize) {
        (self.objects[number].looks_right, self.objects[number].has_hidden_damage) = (false, false);
        self.raise(number);
    }

    fn open_gate(&mut self, number: usize) {
        match (self.objects[number].gate.take(), self.objects[number].ticket) {
            (Some(Reason::Window | Reason::Removals), _) => self.raise(number),
            (Some(_), Some(ticket)) => self.step(ScheduleEvent::Reopened(ticket)),
            _ => {}
        }
    }

    fn pause(&mut self, number: Option<usize>) {
        self.log.push(format!("pause {number:?}"));
        let ids = number.iter().map(|number| self.graph.vertices()[*number].id.clone()).collect();
        self.schedule.set_paused(PausedVertices { everything: false, ids }, self.now);
    }

    fn wake(&mut self) -> Option<()> {
        self.now = self.schedule.wake_at()?.max(self.now);
        self.step(ScheduleEvent::Wake);
        Some(())
    }

    fn end_action(&mut self) -> Option<()> {
        self.random.shuffle(&mut self.results);
        self.results.pop().map(|result| self.step(result))
    }

    fn disturb(&mut self) {
        let number = self.random.below(NAMES.len());
        match self.random.below(24_u8) {
            0 => self.damage(number),
            1 => _ = self.objects[number].gate.get_or_insert(self.random.pick(&GATES)),
            2 | 3 => self.open_gate(number),
            4 => self.pause(Some(number)),
            5 => _ = self.wake(),
            6..15 => _ = self.start_action(),
            _ => _ = self.end_action(),
        }
        for (object, details) in self.objects.iter().zip(self.schedule.vertex_details()) {
            assert!(!(object.has_hidden_damage && details.state.is_right()), "a false OK: {details:?}");
        }
    }

    fn recover(&mut self) {
        self.failure_percent = 0;
        self.pause(None);
        for number in 0..NAMES.len() {
            self.open_gate(number);
            if self.objects[number].has_hidden_damage {
                self.damage(number);
            }
        }
        let mut advance = || self.start_action().or_else(|| self.end_action()).or_else(|| self.wake());
        assert!((0..1000).any(|_| advance().is_none()), "it never rests");
        for (object, details) in self.objects.iter().zip(self.schedule.vertex_details()) {
            assert!(
                object.looks_right && !object.is_owed_refresh && details.state.is_right(),
                "{object:?} {details:?}"
            );
            assert_eq!(self.schedule.failed_repairs().get(&details.id, DeclarationDigest(0)), None);
        }
        assert!(self.schedule.is_converged() && self.schedule.pending_refreshes().ids.is_empty());
    }
}

#[test]
fn nothing_is_lost_or_doubled() {
    let count = if mgmt_testkit::is_slow_run() { 20_000 } else { 500 };
    for seed in (first_seed()..).take(count).chain(FAILED_SEEDS) {
        let mut world = World::new(seed);
        let run = std::panic::AssertUnwindSafe(|| {
            (0..world.random.below(300_u32)).for_each(|_| world.disturb());
            world.recover();
        });
        assert!(std::panic::catch_unwind(run).is_ok(), "{}", world.log.join("\n"));
    }
}
