//! Runs the scripts in `testdata` on the schedule.
//!
//! A script is a list of blocks. Each block has the events, a line `----`, the actions and reports that follow, and an
//! empty line. Events:
//!
//! - `graph a -> b, b => c, d`: replaces the graph on behalf of a user; `=>` notifies, `~>` only orders, and
//!   `..>` notifies late. A vertex whose name starts with `user` takes the next free ID, and `uid` a declared one.
//!   A vertex whose name starts with `pass` passes refreshes on. Vertices keep their meta from
//!   earlier `meta` lines. `a'` is another version of `a`. `update` replaces the graph because of other hosts.
//!   A vertex whose name starts with `pkg` installs a package, and one that starts with `svc` uses what packages ship.
//!   Vertices called `end…` are the checkpoints of one ordered list, and those called `handler…` its handlers.
//! - `meta a retry=2 delay=10 poll=5 limit=1/3 sema=x:1 noop`
//! - `checked a clean`, `checked a TEXT` (drifted), `checked a REASON` (deferred), `checked a ! TEXT` (failed),
//!   `checked a !? TEXT` (failed, because something does not exist), `checked a + TEXT` (would create a shipped file),
//!   `checked a ~ TEXT` (would change a file that has to exist), `checked a - TEXT` (one that need not)
//! - `applied a`, `applied a refreshed`, `applied a unchanged`, `applied a ! TEXT`; `refreshed a`
//! - `acquired a`, `refused a ! TEXT`, `lost a ! TEXT`: the last request of `a` for cluster semaphores
//! - `raised a`, `ticked a`, `not-armed a ! TEXT`, `watch a ! TEXT`; `wait MILLIS`, `wake` (to the next deadline);
//!   `drain`
//! - `pause a b`: exactly these are paused. A vertex called `last` runs last
//! - `applied a !untouched TEXT`, also with `!futile` and `!outdated`; `reopened a`; `recheck`; `accept a`; `restart`
//! - `status`: shows the states and reasons. The check of `file…` is proof, and that of `script…` starts processes
//! - the next check of `daemon…` has to confirm each of its changes
//! - `hold`: no action is pulled until `pull`; `put-back a`: puts back the last action that was pulled for `a`

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::failed_repairs::{Aftermath, DeclarationDigest};
use mgmt_engine::graph::diff::diff_graphs;
use mgmt_engine::graph::{Edge, OrderedLists};
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckEffect, CheckResult, Drift, Fault, FaultEffect, IdAllocation,
    PackageOverlap, RepairTarget, Resource, ResourceTraits, VertexTicket,
};
use mgmt_engine::schedule::vertex::SemaphoreRequestId;
use mgmt_engine::schedule::{
    ActionKind, CheckSummary, Schedule, ScheduleEvent, ScheduleOptions, ScheduledAction, SemaphoreRequest,
};
use mgmt_engine::schedule::{PausedVertices, RepairMutant};
use mgmt_engine::{Graph, Id, Limit, Meta, Moment, Semaphore, Vertex};

#[derive(Debug, PartialEq)]
pub(super) struct Version(pub(super) usize, pub(super) String);

#[derive(Debug)]
pub(super) struct Nothing;
impl std::fmt::Display for Nothing {
    fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        Ok(())
    }
}
impl Drift for Nothing {}

impl Resource for Version {
    type Drift = Nothing;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits {
            installs_package: self.1.starts_with("pkg"),
            configures_packages: self.1 == "source",
            check_effect: if self.1 == "command" { CheckEffect::Runs } else { ResourceTraits::DEFAULT.check_effect },
            passes_refresh: self.1.starts_with("pass"),
            runs_last: self.1 == "last",
            uses_shipped_objects: self.1.starts_with("svc"),
            id_allocation: [("user", IdAllocation::NextFree), ("uid", IdAllocation::Declared)]
                .into_iter()
                .find_map(|(prefix, allocation)| self.1.starts_with(prefix).then_some(allocation)),
            confirms_changes: self.1.starts_with("daemon"),
            check_is_proof: self.1.starts_with("file"),
            check_starts_processes: self.1.starts_with("script"),
            ..ResourceTraits::DEFAULT
        }
    }

    async fn check(&self, _: &CheckContext) -> Result<CheckResult<Nothing>, Fault> {
        Ok(CheckResult::Converged)
    }
    async fn apply(&self, _: Nothing, _: &ApplyContext) -> Result<Applied, Fault> {
        Ok(Applied::Unchanged)
    }
}

struct ScriptRun {
    schedule: Schedule,
    graph: Graph,
    metas: BTreeMap<String, Meta>,
    tickets: BTreeMap<String, VertexTicket>,
    actions: BTreeMap<String, ScheduledAction>,
    requests: BTreeMap<String, (VertexTicket, SemaphoreRequestId)>,
    now: Moment,
    holding: bool,
    shows_status: bool,
    options: ScheduleOptions,
    /// Whether `update` replaces vertices in place where that is possible. The result must be the same.
    in_place: bool,
}

impl ScriptRun {
    fn new(options: ScheduleOptions, in_place: bool) -> Self {
        Self {
            schedule: Schedule::new(options),
            graph: Graph::default(),
            metas: BTreeMap::new(),
            tickets: BTreeMap::new(),
            actions: BTreeMap::new(),
            requests: BTreeMap::new(),
            now: Moment::START,
            holding: false,
            shows_status: false,
            options,
            in_place,
        }
    }

    fn graph(&mut self, text: &str, recheck_failed: bool) {
        let mut graph = Graph::new("script");
        let add = |graph: &mut Graph, word: &str| {
            let name = word.trim_end_matches('\'');
            let vertex = Vertex::new(
                Id::new("v", name),
                Arc::new(Version(word.len() - name.len(), name.to_owned())),
                self.metas.get(name).cloned().unwrap_or_default(),
            );
            let declaration = DeclarationDigest((word.len() - name.len()) as u64);
            graph.add(Vertex { declaration, ..vertex }).unwrap_or_else(|known| known)
        };
        for part in text.split(',').map(str::trim).filter(|p| !p.is_empty()) {
            if let Some((from, to)) = part.split_once("~>") {
                let (from, to) = (add(&mut graph, from.trim()), add(&mut graph, to.trim()));
                graph.insert_edge(Edge::order(from, to));
                continue;
            }
            if let Some((from, to)) = part.split_once("..>") {
                let (from, to) = (add(&mut graph, from.trim()), add(&mut graph, to.trim()));
                graph.notify_late(from, to);
                continue;
            }
            let (notify, ends) = match part.split_once("=>") {
                Some(ends) => (true, Some(ends)),
                None => (false, part.split_once("->")),
            };
            match ends {
                Some((from, to)) => {
                    let (from, to) = (add(&mut graph, from.trim()), add(&mut graph, to.trim()));
                    let in_list = graph.vertices()[from].id.name.starts_with("end");
                    graph.insert_edge(Edge { in_list, ..Edge::dependency(from, to, notify) });
                }
                None => {
                    add(&mut graph, part);
                }
            }
        }
        graph.finish(&[]).expect("scripts have no cycles");
        let named = |start: &str| {
            BTreeSet::from_iter(
                (0..graph.vertices().len()).filter(|it| graph.vertices()[*it].id.name.starts_with(start)),
            )
        };
        let checkpoints = named("end");
        let handlers = named("handler").into_iter().filter_map(|it| Some((it, *checkpoints.last()?))).collect();
        graph.set_lists(OrderedLists { checkpoints, handlers, copiers: named("copy") });
        let difference = diff_graphs(&self.graph, &graph);
        let ids = |graph: &Graph| Vec::from_iter(graph.vertices().iter().map(|vertex| vertex.id.clone()));
        let has_same_shape = ids(&graph) == ids(&self.graph) && graph.all_edges().eq(self.graph.all_edges());
        let tries_in_place = self.in_place && has_same_shape && !recheck_failed;
        if !tries_in_place || self.schedule.replace_in_place(&graph, &difference.removed_vertices, self.now).is_none() {
            self.schedule.replace(&graph, &difference, &BTreeSet::new(), recheck_failed, self.now);
        }
        self.graph = graph;
    }

    fn meta(&mut self, line: &str) {
        let mut words = line.split(' ');
        let meta = self.metas.entry(words.next().expect("a name").to_owned()).or_default();
        for word in words {
            let (key, value) = word.split_once('=').unwrap_or((word, ""));
            match key {
                "retry" => meta.retry = value.parse().ok(),
                "delay" => meta.delay = Duration::from_millis(value.parse().expect("a number")),
                "poll" => meta.poll = Some(Duration::from_secs(value.parse().expect("a number"))),
                "limit" => {
                    let (rate, burst) = value.split_once('/').expect("rate/burst");
                    let burst: NonZeroU32 = burst.parse().expect("a number");
                    meta.limit = Some(Limit { rate: rate.parse().expect("a number"), burst });
                }
                "sema" => {
                    let (id, count) = value.split_once(':').expect("id:count");
                    meta.sema.push(Semaphore { id: id.into(), count: count.parse().expect("a number") });
                }
                "noop" => meta.noop = true,
                other => panic!("unknown meta {other}"),
            }
        }
    }

    fn pause(&mut self, names: &str) {
        let ids = names.split(' ').map(|name| Id::new("v", name)).collect();
        self.schedule.set_paused(PausedVertices { everything: names == "*", ids }, self.now);
    }

    /// Accepts the failures of a vertex. Without one, hands them to a new schedule.
    fn reload_failures(&mut self, accepted: &str) {
        let failures = self.schedule.failed_repairs_mut();
        failures.mark_saved(&failures.unsaved());
        let entries = self.graph.vertices().iter().flat_map(|vertex| failures.of(&vertex.id));
        let mut entries: Vec<_> = entries.map(|(key, entry)| (key.clone(), entry.clone())).collect();
        for (_, entry) in entries.iter_mut().filter(|((id, _), _)| &*id.name == accepted) {
            entry.aftermath = Aftermath::Accepted;
        }
        if accepted.is_empty() {
            *self = Self::new(self.options, self.in_place);
        }
        self.schedule.set_failed_repairs(entries.into_iter().collect(), self.now);
    }

    fn apply_line(&mut self, line: &str) {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        let (name, what) = rest.split_once(' ').unwrap_or((rest, ""));
        let fault = parse_fault(what);
        let ticket = || *self.tickets.get(name).unwrap_or_else(|| panic!("there was no action for {name} yet: {line}"));
        let applied = || match (&fault, what) {
            (Some(fault), _) => Err(fault.clone()),
            (None, "unchanged") => Ok(Applied::Unchanged),
            (None, what) => Ok(Applied::Changed { summary: "done".into(), refreshed: what == "refreshed" }),
        };
        let event = match word {
            "graph" => return self.graph(rest, true),
            "update" => return self.graph(rest, false),
            "meta" => return self.meta(rest),
            "pause" => return self.pause(rest),
            "status" => return self.shows_status = true,
            "recheck" => return self.schedule.recheck(|_, _| true, self.now),
            "accept" | "restart" => return self.reload_failures(name),
            "hold" => return self.holding = true,
            "pull" => return self.holding = false,
            "drain" => return self.schedule.drain(self.now),
            "put-back" => return self.schedule.put_back(&self.actions[name], self.now),
            "wait" => {
                self.now = self.now.after(Duration::from_millis(rest.parse().expect("a number")));
                ScheduleEvent::Wake
            }
            "wake" => {
                self.now = self.schedule.wake_at().expect("a deadline").max(self.now);
                ScheduleEvent::Wake
            }
            "checked" => ScheduleEvent::Checked(ticket(), fault.map_or_else(|| Ok(parse_summary(what)), Err)),
            "reopened" => ScheduleEvent::Reopened(ticket()),
            "applied" => ScheduleEvent::Applied(ticket(), applied()),
            "refreshed" => ScheduleEvent::Refreshed(ticket(), applied()),
            "acquired" | "refused" | "lost" => {
                let (ticket, request_id) = self.requests[name];
                match (word, fault) {
                    ("refused", fault) => {
                        ScheduleEvent::SemaphoresRefused(ticket, request_id, fault.expect("a refusal has a reason"))
                    }
                    ("lost", fault) => {
                        ScheduleEvent::SemaphoresLost(ticket, request_id, fault.expect("a loss has a reason"))
                    }
                    _ => ScheduleEvent::SemaphoresAcquired(ticket, request_id, 7),
                }
            }
            "raised" => ScheduleEvent::Raised(ticket()),
            "ticked" => ScheduleEvent::Ticked(ticket()),
            "not-armed" => ScheduleEvent::NotArmed(ticket(), fault.expect("a watch is armed or fails")),
            "watch" => ScheduleEvent::WatchFailed(ticket(), fault.expect("a watch only fails")),
            other => panic!("unknown word {other}"),
        };
        self.schedule.step(event, self.now);
    }

    fn write_requests(&mut self, out: &mut String) {
        for request in self.schedule.take_semaphore_requests() {
            let name = |ticket| self.schedule.id_of(ticket).expect("it is in the graph").name.to_string();
            match request {
                SemaphoreRequest::Acquire(ticket, request_id, wanted) => {
                    let wanted: Vec<_> = wanted.iter().map(|sema| format!("{}:{}", sema.id, sema.count)).collect();
                    writeln!(out, "acquire for {} ({})", name(ticket), wanted.join(", ")).expect("memory");
                    self.requests.insert(name(ticket), (ticket, request_id));
                }
                SemaphoreRequest::Release(request_id) => {
                    let name = self
                        .requests
                        .iter()
                        .find(|(_, (_, known))| *known == request_id)
                        .expect("there was a request")
                        .0;
                    writeln!(out, "release of {name}").expect("memory");
                }
                SemaphoreRequest::CancelAction(ticket) => writeln!(out, "cancel {}", name(ticket)).expect("memory"),
            }
        }
    }

    fn trace(&mut self) -> String {
        let mut out = String::new();
        for report in self.schedule.take_reports() {
            writeln!(out, "report {}: {:?}", report.id.name, report.kind).expect("memory");
        }
        self.write_requests(&mut out);
        while let Some(action) = if self.holding { None } else { self.schedule.next(self.now) } {
            let name = self.schedule.id_of(action.ticket).expect("it is in the graph").name.to_string();
            self.tickets.insert(name.clone(), action.ticket);
            self.actions.insert(name.clone(), action.clone());
            let action_text = match action.kind {
                ActionKind::Check if action.arm_watch => "arm, check",
                ActionKind::Check => "check",
                ActionKind::Apply => "apply",
                ActionKind::Refresh => "refresh",
            };
            write!(out, "{action_text} {name} ({}", action.cause).expect("memory");
            if action.refresh_pending {
                out.push_str(", refresh pending");
            }
            if action.is_unfinished {
                out.push_str(", unfinished");
            }
            if let Some(refreshes) = &action.pending_refreshes {
                write!(out, ", refreshes {:?}", refreshes.ids).expect("memory");
            }
            if let Some(fence) = action.fence {
                write!(out, ", fence {fence}").expect("memory");
            }
            out.push_str(")\n");
        }
        self.write_requests(&mut out);
        for converged in self.schedule.take_converged() {
            out.push_str(if converged { "converged\n" } else { "not converged\n" });
        }
        if std::mem::take(&mut self.shows_status) {
            for vertex in self.schedule.vertex_details() {
                let reason = vertex.reason.map_or("-", Reason::word);
                writeln!(out, "{} is {}, reason {reason}", vertex.id.name, vertex.state.word()).expect("memory");
            }
            writeln!(out, "owed: {:?}", self.schedule.pending_refreshes().ids).expect("memory");
        }
        out
    }
}

fn parse_fault(text: &str) -> Option<Fault> {
    let (mark, message) = text.split_once(' ')?;
    Some(match mark {
        "!" => Fault::new(message),
        "!?" => Fault::missing(message),
        "!untouched" => Fault::new(message).untouched(),
        "!futile" => Fault::new(message).with_effect(FaultEffect::Futile),
        "!outdated" => Fault::new(message).with_effect(FaultEffect::Outdated),
        _ => return None,
    })
}

fn parse_summary(text: &str) -> CheckSummary {
    let (drift, overlap) = match text.split_once(' ') {
        None if text == "clean" => return CheckSummary::Converged,
        None if let Some(reason) = text.strip_suffix("-for-a-second").and_then(Reason::from_word) => {
            let ask_again = Some(Duration::from_secs(1));
            return CheckSummary::Deferred(Deferral { ask_again, ..Deferral::new(reason, "apt") });
        }
        None if let Some(reason) = Reason::from_word(text) => {
            return CheckSummary::Deferred(Deferral::new(reason, text));
        }
        Some(("+", drift)) => (drift, PackageOverlap::Creates),
        Some(("~", drift)) => (drift, PackageOverlap::ChangesRequired),
        Some(("-", drift)) => (drift, PackageOverlap::ChangesOptional),
        _ => (text, PackageOverlap::None),
    };
    CheckSummary::Drifted(drift.to_owned(), overlap, RepairTarget::Fixed, Default::default())
}

fn run(script: &str, options: ScheduleOptions, in_place: bool, mutant: Option<RepairMutant>) -> String {
    let mut run = ScriptRun::new(options, in_place);
    run.schedule.set_mutant(mutant);
    let mut out = String::new();
    for block in script.split("\n\n").map(str::trim_end).filter(|b| !b.trim().is_empty()) {
        let (before, _) = block.split_once("\n----").unwrap_or((block, ""));
        for line in before.lines().filter(|l| !l.trim().is_empty()) {
            if !line.trim_start().starts_with('#') {
                run.apply_line(line.split(" #").next().unwrap_or(line).trim());
            }
        }
        writeln!(out, "{before}\n----\n{}", run.trace()).expect("memory");
        // The further events may answer actions that the mutant has not started.
        if mutant.is_some() && !script.starts_with(&out) {
            break;
        }
    }
    out
}

fn options(name: &str) -> ScheduleOptions {
    ScheduleOptions {
        noop: name.starts_with("noop"),
        recheck: name.starts_with("agent"),
        converged: Duration::from_millis(if name.starts_with("converge") { 5000 } else { 0 }),
    }
}

/// With `UPDATE_EXPECT=1` the scripts are rewritten. Read the difference before you commit it.
#[test]
fn scripts_lead_to_their_traces() {
    let folder = mgmt_testkit::repository_path("engine/testdata");
    let mut count = 0;
    for entry in std::fs::read_dir(folder).expect("the scripts are part of the project") {
        let path = entry.expect("a readable folder").path();
        let name = path.file_stem().expect("a file name").to_string_lossy().into_owned();
        let script = std::fs::read_to_string(&path).expect("a readable script");
        let got = run(&script, options(&name), false, None);
        assert_eq!(run(&script, options(&name), true, None), got, "{name}, in place");
        expect_test::expect_file![&path].assert_eq(&got);
        count += 1;
    }
    assert!(count >= 8, "only {count} scripts were found");
}

#[test]
fn scripts_catch_each_defect_of_the_rule_for_failed_repairs() {
    for (mutant, script) in [
        (RepairMutant::BlindCheckTrusted, include_str!("../../testdata/agent_unfinished.txt")),
        (RepairMutant::OwedRefreshDropped, include_str!("../../testdata/agent_failed_repair.txt")),
        (RepairMutant::RepairNotDelayed, include_str!("../../testdata/agent_failed_repair.txt")),
    ] {
        assert_ne!(run(script, options("agent"), false, Some(mutant)), script, "{mutant:?}");
    }
}

#[test]
fn only_events_of_the_watch_keep_the_epoch() {
    for (lines, is_kept) in [
        ("raised a", true),
        ("raised a; recheck; raised a", false),
        ("raised a; ticked t", false),
        ("raised t; checked t wrong; applied t", false),
        ("meta a noop; graph t => a", false),
    ] {
        let mut run = ScriptRun::new(options("agent"), false);
        let mut epoch_after = |lines: &str| {
            for line in lines.split("; ") {
                run.apply_line(line);
                run.trace();
            }
            run.actions["a"].watch_epoch.expect("it is not polled")
        };
        let first = epoch_after("graph t => a; checked t clean; checked a clean");
        assert_eq!(epoch_after(&format!("{lines}; checked t clean; checked a clean")) == first, is_kept, "{lines}");
    }
}
