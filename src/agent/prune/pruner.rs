//! Carries the decision out: for a plan on a copy of the ledger, and for a run on the file.

use std::borrow::Cow;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::failure::Failure;
use mgmt_base::time::unix_ms;
use mgmt_base::timer_divisor::TimerDivisor;
use mgmt_engine::reason::Reason;
use mgmt_engine::report::VertexDetails;
use mgmt_engine::runner::EngineSnapshot;
use mgmt_engine::{Id, Vertex};
use mgmt_host::HostServices;
use mgmt_host::system::files::state::StateError;
use mgmt_resources::kind::{ResourceRelations, Secrecy};
use mgmt_resources::objects::{Evidence, ManagedObject, ObjectRole, Presence, PruneRule};
use mgmt_resources::remnants::presence;
use mgmt_site::assemble::{AssembleOptions, AssembledGraph, GraphSite};
use parking_lot::Mutex;

use super::access_review::AccessChanges;
use super::creation_probe::{CreationProbe, Making, Watched, WatchedObjects};
use super::decide::{
    Completeness, Described, GraphRun, KeepReason, Postponement, Remnant, Verdict, continued_graph, decide, judge,
    record_changes,
};
use super::described::{PruneInput, PruneOptions, SECOND_SAVE_WAIT, inputs_of};
use super::host_view::{LocalView, parts_taken_along};
use super::ledger::{ConfirmationReason, Departure, Entry, GraphNumber, Ledger, Origin, Sighting};
use super::ledger_file::{LedgerFile, OpenLedger};
use super::probes::{Probes, SiteKinds};
use super::removals::{self, AddedRemoval, Surroundings};
use super::report::RemnantList;
use super::secrets::{KnownSecrets, files_with_secrets};
use super::site_folder::SiteFolder;
use super::update::ChangedResources;

/// The result of the decision on one graph.
#[derive(Default)]
struct Decision {
    graph: Option<GraphNumber>,
    remnants: Vec<Remnant>,
    around: Surroundings,
    secrets: KnownSecrets,
    /// Whether the service has the name of this graph, which so prunes nothing.
    is_name_taken: bool,
}

impl Decision {
    fn make<'d>(
        ledger: &mut Ledger,
        view: &LocalView<'_>,
        run: &GraphRun,
        objects: impl IntoIterator<Item = &'d Described, IntoIter: Clone>,
    ) -> Self {
        let mut secrets = KnownSecrets::default();
        secrets.add(ledger, &[]);
        let (graph, mut remnants) = decide(ledger, run, objects, view);
        secrets.add(ledger, &remnants);
        for remnant in remnants.iter_mut().filter(|_| run.completeness == Completeness::Partial) {
            if remnant.verdict == Verdict::Prune {
                remnant.verdict = Verdict::NeedsConfirmation(ConfirmationReason::Incomplete);
            }
        }
        let is_name_taken = run.name.is_some() && !ledger.graphs[&graph].prunes;
        Self {
            graph: Some(graph),
            around: Surroundings::new(ledger, graph, &remnants),
            remnants,
            secrets,
            is_name_taken,
        }
    }

    /// Only the removals that an operator has asked for.
    fn on_request(ledger: &Ledger, input: &PruneInput<'_>, graph: GraphNumber) -> Self {
        let mut remnants = judge(ledger, graph, unix_ms(), &LocalView::of(input));
        remnants.retain(|it| it.entry.departure(graph).is_some_and(|it| it.confirmation.is_some()));
        let mut secrets = KnownSecrets::default();
        secrets.add(ledger, &[]);
        let around = Surroundings::new(ledger, graph, &remnants);
        Self { graph: Some(graph), around, remnants, secrets, is_name_taken: false }
    }

    /// For the remnants that get no removal. A removal looks for its thing anyway.
    fn probes(&self, trust: SiteKinds, host: &Arc<HostServices>) -> Probes {
        let staying = self.remnants.iter().filter(|it| it.has_left() && it.verdict != Verdict::Prune);
        Probes::new(staying.map(|it| &it.entry), (&self.around.directory, trust), host)
    }

    /// Keeps the remnants in the order of their names.
    fn add_lost_notification(&mut self, entry: &Entry) {
        let position = self.remnants.binary_search_by(|it| it.name().cmp(&entry.object.name));
        if let (Err(position), Some(graph)) = (position, self.graph) {
            self.remnants.insert(position, Remnant::new(graph, entry.clone(), Verdict::Keep(KeepReason::Rule), true));
        }
    }

    /// The path whose changes postpone a removal.
    fn changing_path(&self) -> Option<&std::path::Path> {
        self.remnants.iter().find_map(|remnant| match &remnant.verdict {
            Verdict::Postponed(Postponement::Changing { path, .. }) => Some(&**path),
            _ => None,
        })
    }

    fn due_ms(&self) -> Option<u64> {
        let due = |remnant: &Remnant| match remnant.verdict {
            Verdict::Wait(due_ms) | Verdict::Postponed(Postponement::Changing { due_ms, .. }) => Some(due_ms),
            _ => None,
        };
        self.remnants.iter().filter_map(due).min()
    }
}

/// Adds to a graph what a run would prune. Returns its remnants, and what it changes about access. It writes nothing.
///
/// # Errors
/// The ledger is too new.
pub fn plan(
    file: &LedgerFile,
    AssembledGraph { graph, relations, exchange, expansion, .. }: &mut AssembledGraph,
    (site, options): (&GraphSite, &AssembleOptions),
    host: &Arc<HostServices>,
    given: &PruneOptions,
) -> Result<(RemnantList, AccessChanges), Failure> {
    let mut problem = None;
    let mut ledger = match file.load() {
        Err(error @ StateError::Io { .. }) => {
            problem = Some(format!("nothing is pruned: {error}"));
            Ledger::default()
        }
        ledger => ledger?,
    };
    let Some(graph) = graph.as_mut() else { return Ok(Default::default()) };
    let mut input = PruneInput { graph, relations, exchange, switch: expansion.prune.as_ref(), site, options, host };
    input.note_rollback(given);
    let mut access = AccessChanges::declared_by(&input, given);
    if ledger.entries.is_empty() {
        return Ok((RemnantList { problem, ..RemnantList::default() }, access));
    }
    let trees = input.complete_objects();
    let run = input.run(given, Duration::ZERO, &trees);
    let objects = input.take_objects(|_| true);
    let mut decision = Decision::make(&mut ledger, &LocalView::of(&input), &run, &objects);
    removals::add(&mut input, &mut decision.remnants, &decision.around);
    let secret_paths = decision.secrets.hide(input.graph, input.relations);
    if let Some(store) = &host.safety.undo {
        store.add_secret_paths(secret_paths);
    }
    let answers = decision.probes(SiteKinds::Untrusted, host).ask();
    let taken_along = parts_taken_along(&decision.remnants, host);
    let will_exist = |it: &&Remnant| answers.get(it.name()) != Some(&Ok(false)) && !taken_along.contains(it.name());
    let existing = decision.remnants.iter().filter(will_exist);
    // The line of the resource that covers it says more.
    let is_shown = |it: &&Remnant| it.verdict == Verdict::Prune || it.covered_by().is_none() || it.risks_lockout();
    access.add_removals(&decision.remnants);
    Ok((RemnantList::new(existing.filter(is_shown), host), access))
}

#[derive(Default)]
struct RunningGraph {
    run: GraphRun,
    decision: Decision,
    removals: Vec<AddedRemoval>,
    shortcut: Option<u64>,
    due_ms: Option<u64>,
    probes: Probes,
    /// Why nothing is pruned.
    problem: Option<String>,
}

/// Keeps the ledger for one run.
pub(crate) struct Pruner {
    pub(crate) file: LedgerFile,
    host: Arc<HostServices>,
    creation_probe: Arc<CreationProbe>,
    delay: Duration,
    folder: SiteFolder,
    running: Mutex<RunningGraph>,
}

impl Pruner {
    /// Has to come before the first graph is assembled, which gets its gate.
    pub(crate) fn open(file: LedgerFile, host: &Arc<HostServices>, timers: TimerDivisor) -> Self {
        let creation_probe = Arc::new(CreationProbe::new(file.clone(), host));
        host.safety.creation_probe.get_or_init(|| Arc::clone(&creation_probe) as _);
        Self {
            folder: SiteFolder::new(file.host_directory(), timers),
            file,
            host: Arc::clone(host),
            creation_probe,
            delay: timers.shorten(SECOND_SAVE_WAIT),
            running: Mutex::default(),
        }
    }

    pub(crate) fn graph(&self) -> Option<GraphNumber> {
        self.running.lock().decision.graph
    }

    /// Records that the site on disk is complete.
    pub(crate) fn note_complete_site(&self) {
        self.folder.note_complete();
    }

    /// How long a graph should wait before it runs, because it removes something and its site may be half copied.
    ///
    /// Without its removals, a renamed service would run twice. The relations of `input` are used up. Blocks.
    pub(crate) fn delay_before(&self, mut input: PruneInput<'_>, options: &PruneOptions) -> Option<Duration> {
        input.switch.filter(|switch| !switch.is_noop && !self.host.noop && !input.options.is_partial())?;
        let Postponement::Changing { due_ms, path } = self.folder.postponement(&input, false)? else { return None };
        let trees = input.complete_objects();
        let (run, objects) = (input.run(options, self.delay, &trees), input.take_objects(|_| true));
        let has_removals = self.file.change_part(|open| {
            let changed = open.load_for(&run, &objects)?;
            let decision = Decision::make(&mut open.ledger.clone(), &LocalView::of(&input), &run, changed);
            let was_described =
                |it: &Remnant| open.ledger.entries.get(it.name()).is_some_and(|old| old.is_described_by(it.graph));
            Ok(decision.remnants.iter().any(|it| match it.verdict {
                Verdict::Prune => it.entry.departure(it.graph).is_some_and(|it| it.confirmation.is_none()),
                // A half-copied site would also make remnants need confirmation, permanently.
                Verdict::NeedsConfirmation(confirmation_reason) => {
                    confirmation_reason == ConfirmationReason::Incomplete
                        || (confirmation_reason != ConfirmationReason::NoPruneKey && was_described(it))
                }
                _ => false,
            }))
        });
        // `prepare` meets the same error, and reports it.
        let waits = has_removals.ok()? && self.folder.note_wait(Some(&path)).is_none();
        waits.then(|| Duration::from_millis(due_ms.saturating_sub(unix_ms())))
    }

    /// Records a graph that is about to run, and adds its removals. Blocks.
    pub(crate) fn prepare(&self, mut input: PruneInput<'_>, options: &PruneOptions) {
        self.note_secret_files(input.relations);
        input.note_rollback(options);
        let trees = input.complete_objects();
        let run = input.run(options, self.delay, &trees);
        let hash = input.shortcut(&run);
        let (mut decision, failure) = self.decide(&mut input, (&run, hash), options);
        let removals = removals::add(&mut input, &mut decision.remnants, &decision.around);
        let secret_paths = decision.secrets.hide(input.graph, input.relations);
        if let Some(store) = &self.host.safety.undo {
            store.set_secret_paths(secret_paths);
        }
        let mut seen = self.creation_probe.observations();
        seen.watched.extend(removals.iter().flat_map(|removal| &removal.vertices).map(|id| (id.clone(), Vec::new())));
        (seen.trees, seen.has_changed_tree) = (if self.host.single_run { Vec::new() } else { trees }, false);
        drop(seen);
        let shortcut =
            (failure.is_none() && options.stands_in_for.is_none() && !decision.is_name_taken).then_some(hash);
        let due_ms = decision.due_ms().into_iter().chain(failure.is_some().then(|| self.retry_time())).min();
        let problem = failure.or(self.folder.note_wait(decision.changing_path()));
        let trust = if options.stands_in_for.is_some() { SiteKinds::Untrusted } else { SiteKinds::Trusted };
        let probes = decision.probes(trust, &self.host);
        *self.running.lock() = RunningGraph { run, due_ms, decision, removals, shortcut, probes, problem };
    }

    /// Blocks.
    fn note_secret_files(&self, relations: &[ResourceRelations]) {
        let Some(edits) = &self.host.safety.secret_edits else { return };
        edits.set_files(files_with_secrets(relations));
        let explicit = relations.iter().filter(|it| it.secrecy == Secrecy::Explicit);
        if let Err(error) = edits.forget(&explicit.flat_map(ResourceRelations::written_paths).collect()) {
            tracing::warn!("cannot remove the kept edits of sensitive files: {error}");
        }
    }

    /// Also returns why the ledger cannot be used.
    fn decide(
        &self,
        input: &mut PruneInput<'_>,
        (run, hash): (&GraphRun, u64),
        options: &PruneOptions,
    ) -> (Decision, Option<String>) {
        let known = self.file.graph_with_shortcut(hash).filter(|graph| run.replaces.is_none_or(|it| it == *graph));
        let objects = input.take_objects(|object| {
            known.is_none() || matches!(object.evidence, Evidence::Stamp(_) | Evidence::Job(..))
        });
        let postponement = LazyCell::new(|| self.folder.postponement(input, options.is_site_refused));
        let ask_folder = || postponement.clone().filter(|_| !self.host.noop);
        let mut view = LocalView::of(input);
        view.postponement = &ask_folder;
        let preview =
            || self.file.load().map(|mut it| Decision::make(&mut it, &view, run, &objects)).map_err(Failure::from);
        let result = match options.stands_in_for {
            Some(graph) => self.file.load().map(|it| Decision::on_request(&it, input, graph)).map_err(Failure::from),
            None if known.is_some() => {
                self.creation_probe.observations().watched =
                    objects_to_watch(&Ledger::default(), &view, &objects, &BTreeSet::new());
                let mut decision = Decision { graph: known, ..Decision::default() };
                // Other jobs share a crontab with the sensitive ones.
                decision.secrets.add_files(objects.iter().map(|it| &it.entry));
                Ok(decision)
            }
            None if self.host.noop => preview(),
            None => self.record(&view, run, &objects, hash),
        };
        let problem = result.as_ref().err().map(|failure| format!("nothing is pruned: {failure}"));
        // The warning above has the reason if the ledger cannot be read either.
        let mut decision =
            result.or_else(|_| preview()).unwrap_or_else(|_| Decision { graph: run.replaces, ..Decision::default() });
        for remnant in decision.remnants.iter_mut().filter(|_| problem.is_some()) {
            if matches!(remnant.verdict, Verdict::Prune | Verdict::Wait(_) | Verdict::Postponed(_)) {
                remnant.verdict = Verdict::Keep(KeepReason::NoRemoval("the ledger cannot be written".to_owned()));
            }
        }
        (decision, problem)
    }

    /// Like [`Self::prepare`], for a graph that differs from the running one only in the contents of these own
    /// resources. `edited` is the site, if it was read again. Returns false if it needs the whole graph. Blocks.
    pub(crate) fn update(
        &self,
        changed: Vec<(Vertex, ResourceRelations)>,
        edited: Option<(&GraphSite, &AssembleOptions)>,
        given: &PruneOptions,
    ) -> bool {
        if changed.is_empty() && edited.is_none() {
            return true;
        }
        let (mut update, mut running) = (ChangedResources::new(changed), self.running.lock());
        let mut run = GraphRun { replaces: running.decision.graph, now_ms: unix_ms(), ..running.run.clone() };
        // A save judges the remnants again, because what has kept one may have gone from the host.
        let may_go =
            |it: &Remnant| it.verdict != Verdict::Silent && !matches!(it.entry.object.rule, PruneRule::Never(_));
        if running.problem.is_some()
            || (edited.is_some() && run.name.is_some() && running.decision.remnants.iter().any(may_go))
            || !running.removals.is_empty()
            || given.version != run.version
            || update.may_affect(&running.decision.remnants, &self.host)
            || !running.decision.secrets.mark(&mut update.graph, &update.relations).is_empty()
        {
            return false;
        } else if self.host.noop {
            return true;
        }
        if let Some((site, options)) = edited.filter(|_| run.name.is_some()) {
            run.inputs = inputs_of(site, options, given.checkout.as_ref().unwrap_or(&run.path), &run.inputs);
        }
        // The whole graph meets the same error, and reports it.
        let is_recorded = self.record_update(&mut update, &run).unwrap_or(false);
        if is_recorded {
            (running.run, running.shortcut) = (run, None);
        }
        is_recorded
    }

    fn record_update(&self, update: &mut ChangedResources, run: &GraphRun) -> Result<bool, Failure> {
        let mut seen = self.creation_probe.observations();
        let mut watched = update.graph.vertices().iter().filter_map(|vertex| seen.watched.get(&vertex.id)).flatten();
        if watched.any(|it| it.making != Making::Decided) {
            return Ok(false);
        }
        let watched = self.file.change_part(|open| {
            open.note(&seen.sightings)?;
            let graph = continued_graph(&open.ledger, run);
            let Some(graph) = graph.filter(|_| graph == run.replaces) else { return Ok(None) };
            let Some(objects) = update.take_objects(open, graph)? else { return Ok(None) };
            let view = update.view(&self.host);
            record_changes(&mut open.ledger, graph, run, &objects, &view);
            set_shortcut(&mut open.ledger, Some(graph), None);
            Ok(Some((objects_to_watch(&open.ledger, &view, &objects, &BTreeSet::new()), objects)))
        })?;
        seen.sightings.clear();
        let Some((watched, objects)) = watched else { return Ok(false) };
        for Described { entry, .. } in &objects {
            let of_resource = seen.watched.remove(&entry.resource.0).into_iter().flatten();
            let others = Vec::from_iter(of_resource.filter(|it| it.object.name != entry.object.name));
            seen.watched.extend((!others.is_empty()).then(|| (entry.resource.0.clone(), others)));
        }
        watched.into_iter().for_each(|(id, objects)| seen.watched.entry(id).or_default().extend(objects));
        Ok(true)
    }

    /// A full disk may have room again by then.
    fn retry_time(&self) -> u64 {
        unix_ms() + self.delay.as_millis() as u64
    }

    fn record(
        &self,
        view: &LocalView<'_>,
        run: &GraphRun,
        objects: &[Described],
        hash: u64,
    ) -> Result<Decision, Failure> {
        let mut seen = self.creation_probe.observations();
        seen.note_missing(true, &self.host);
        let before = std::mem::take(&mut seen.watched);
        let begun =
            before.values().flatten().filter(|it| it.making == Making::Begun).map(|it| &*it.object.name).collect();
        let (decision, watched) = self.file.change_part(|open| {
            open.note(&seen.sightings)?;
            let (changed, ledger) = (open.load_for(run, objects)?, &mut open.ledger);
            let decision = Decision::make(ledger, view, run, changed);
            set_shortcut(ledger, decision.graph, (!decision.is_name_taken).then_some(hash));
            Ok((decision, objects_to_watch(ledger, view, objects, &begun)))
        })?;
        (seen.watched, seen.sightings) = (watched, Vec::new());
        self.forget_undeclared_data(&decision.remnants);
        Ok(decision)
    }

    /// A database that was deliberately removed from the graph may be dropped by hand, and declared anew.
    fn forget_undeclared_data(&self, remnants: &[Remnant]) {
        let Some(records) = &self.host.safety.data_records else { return };
        let is_deliberate =
            |left: &Departure| matches!(left.confirmation_reason, None | Some(ConfirmationReason::NoPruneKey));
        let is_undeclared = |entry: &&Entry| {
            entry.object.evidence == Evidence::CheckOnly
                && entry.claims.iter().all(|claim| claim.left.as_deref().is_some_and(is_deliberate))
        };
        for entry in remnants.iter().map(|remnant| &remnant.entry).filter(is_undeclared) {
            records.forget(&entry.object.name).unwrap_or_else(|error| tracing::warn!("{error}"));
        }
    }

    /// Returns when there is something for [`Self::settle`]. Cancel safe.
    pub(crate) async fn news(&self) {
        self.creation_probe.has_news.notified().await;
    }

    pub(crate) fn has_removals(&self) -> bool {
        !self.running.lock().removals.is_empty()
    }

    /// The time until the next remnant is due.
    pub(crate) fn next_due(&self) -> Option<Duration> {
        if self.creation_probe.observations().has_changed_tree {
            return Some(Duration::ZERO);
        }
        self.running.lock().due_ms.map(|due_ms| Duration::from_millis(due_ms.saturating_sub(unix_ms())))
    }

    /// Whether that time has come. It says so once.
    pub(crate) fn take_due(&self) -> bool {
        let has_changed_tree = std::mem::take(&mut self.creation_probe.observations().has_changed_tree);
        self.running.lock().due_ms.take_if(|due_ms| *due_ms <= unix_ms()).is_some() || has_changed_tree
    }

    /// The vertices of the removals that have not ended.
    pub(crate) fn vertices(&self) -> BTreeSet<Id> {
        self.running.lock().removals.iter().flat_map(|removal| removal.vertices.clone()).collect()
    }

    /// Writes what the run has seen. Returns whether a removal or a secret has ended. Blocks.
    pub(crate) fn settle(&self, snapshot: Option<&EngineSnapshot>) -> bool {
        if self.host.noop {
            return false;
        }
        let mut running = self.running.lock();
        let vertices = snapshot.iter().filter(|_| !running.removals.is_empty()).flat_map(|snapshot| &snapshot.vertices);
        let right: BTreeSet<_> = vertices
            .filter(|it| it.state.is_right() && it.reason.is_none() && !it.deferred_refresh)
            .map(|it| &it.id)
            .collect();
        let ended: Vec<_> =
            running.removals.extract_if(.., |it| it.vertices.iter().all(|id| right.contains(id))).collect();
        let mut sightings = std::mem::take(&mut self.creation_probe.observations().sightings);
        let (known, mut lost) = (sightings.len(), Vec::new());
        let has_ended_secret =
            sightings.iter().any(|(name, it)| *it == Sighting::Applied && running.decision.secrets.ends_with(name));
        for AddedRemoval { object, lost_notifications, .. } in ended {
            let remnants = &mut running.decision.remnants;
            let position =
                remnants.binary_search_by(|it| it.name().cmp(&object.name)).expect("each removal has its remnant");
            remnants[position].verdict = if outlasts_removal(&object, &self.host) {
                Verdict::Keep(KeepReason::Changed)
            } else {
                sightings.push((object.name.clone(), Sighting::Removed));
                lost.extend(lost_notifications);
                Verdict::Silent
            };
        }
        let has_removed = sightings.len() > known;
        lost.iter().for_each(|entry| running.decision.add_lost_notification(entry));
        let note_all = |open: &mut OpenLedger| {
            set_shortcut(&mut open.ledger, running.decision.graph, running.shortcut);
            open.ledger.entries.extend(lost.into_iter().map(|entry| (entry.object.name.clone(), entry)));
            open.note(&sightings)
        };
        if !sightings.is_empty()
            && let Err(failure) = self.file.change_part(note_all)
        {
            running.problem = Some(format!("cannot update the ledger: {failure}"));
            running.due_ms = running.due_ms.or(Some(self.retry_time()));
            self.creation_probe.observations().sightings.splice(..0, sightings);
        }
        has_removed || has_ended_secret
    }

    /// Writes what the run has created, ahead of the next [`settle`](Self::settle). A plan that read the ledger without it
    /// would take those things for pre-existing. Blocks.
    pub(crate) fn record_creations(&self) {
        if self.settle(None) {
            self.running.lock().due_ms = Some(unix_ms());
            self.creation_probe.has_news.notify_one();
        }
    }

    /// Whether a remnant grants access, and only its script can tell when that has ended.
    pub(crate) fn has_unseen_access(&self) -> bool {
        let running = self.running.lock();
        let is_open =
            |it: &Remnant| it.is_under_prune && it.entry.object.grants_access && it.verdict != Verdict::Silent;
        !running.probes.is_empty() && running.decision.remnants.iter().any(is_open)
    }

    pub(crate) fn has_probes(&self) -> bool {
        !self.running.lock().probes.is_empty()
    }

    /// Forgets the remnants that their scripts no longer find. Blocks.
    pub(crate) fn forget_vanished(&self) {
        let probes = self.running.lock().probes.clone();
        let answers = probes.ask();
        let RunningGraph { decision, probes, .. } = &mut *self.running.lock();
        // Another graph may have declared one again meanwhile.
        let has_vanished = |it: &&mut Remnant| {
            it.has_left() && it.verdict != Verdict::Prune && answers.get(it.name()) == Some(&Ok(false))
        };
        for remnant in decision.remnants.iter_mut().filter(has_vanished) {
            remnant.verdict = Verdict::Silent;
            probes.forget(remnant.name());
            self.creation_probe.observations().sightings.push((remnant.name().to_owned(), Sighting::Removed));
            self.creation_probe.has_news.notify_one();
        }
    }

    /// Ends the run.
    pub(crate) fn close(&self, snapshot: &EngineSnapshot) -> RemnantList {
        self.creation_probe.observations().note_missing(false, &self.host);
        if self.host.single_run {
            self.forget_vanished();
        }
        self.settle(Some(snapshot));
        for remnant in self.running.lock().decision.remnants.iter_mut().filter(|_| !self.host.noop) {
            let why = match remnant.verdict {
                Verdict::Prune => "its removal is paused, failed, or is blocked by a new resource that failed",
                Verdict::Postponed(_) => "the site's files were changing. The next run prunes it",
                _ => continue,
            };
            remnant.verdict = Verdict::Keep(KeepReason::NoRemoval(why.to_owned()));
        }
        self.remnants()
    }

    pub(crate) fn has_remnants(&self) -> bool {
        !self.running.lock().decision.remnants.is_empty()
    }

    /// The remnants that still exist. Blocks.
    pub(crate) fn remnants(&self) -> RemnantList {
        self.remnants_during(None)
    }

    /// Like [`Self::remnants`], but access counts as remaining while the snapshot shows that its removal is stalled.
    pub(crate) fn remnants_during(&self, snapshot: Option<&EngineSnapshot>) -> RemnantList {
        let RunningGraph { decision, problem, removals, .. } = &*self.running.lock();
        let stalled = snapshot.map(stalled_vertices).unwrap_or_default();
        let stalled_removals: BTreeMap<_, _> =
            removals.iter().filter_map(|it| Some((&*it.object.name, stalled.get(it.vertices.first()?)?))).collect();
        let with_stall = |remnant| {
            let why = match remnant {
                &Remnant { verdict: Verdict::Prune, .. } => stalled_removals.get(remnant.name()).copied(),
                _ => remnant.covered_by().and_then(|resource| stalled.get(&resource.0)),
            };
            match why.filter(|_| remnant.grants_access(&self.host)) {
                Some(why) => Cow::Owned(Remnant {
                    verdict: Verdict::Keep(KeepReason::NoRemoval((*why).to_owned())),
                    ..remnant.clone()
                }),
                None => Cow::Borrowed(remnant),
            }
        };
        let is_there = |it: &&Remnant| match it.verdict {
            Verdict::Silent => false,
            Verdict::Prune | Verdict::Keep(KeepReason::Unreadable) => true,
            _ => presence(&it.entry.object, &self.host) != Presence::Gone,
        };
        let remnants = Vec::from_iter(decision.remnants.iter().filter(is_there).map(with_stall));
        let list = RemnantList::new(remnants.iter().map(AsRef::as_ref), &self.host);
        RemnantList { problem: problem.clone(), is_name_taken: decision.is_name_taken, ..list }
    }
}

/// A removal spares a file or job that changed at the last moment, and a key's copy in `authorized_keys2`.
fn outlasts_removal(object: &ManagedObject, host: &Arc<HostServices>) -> bool {
    match object.evidence {
        Evidence::Key { .. } => presence(object, host) == Presence::Changed,
        _ => {
            (object.file().is_some() || matches!(object.evidence, Evidence::Job(..)))
                && presence(object, host) != Presence::Gone
        }
    }
}

/// The vertices that make no progress, each with the reason as the text of a remnant gives it.
fn stalled_vertices(snapshot: &EngineSnapshot) -> BTreeMap<&Id, &'static str> {
    // While the engine is busy, a vertex without a reason only waits for its turn.
    let is_stalled =
        |it: &&VertexDetails| !it.state.is_right() && (it.reason.is_some() || snapshot.quiet_since.is_some());
    let why = |reason| match reason {
        Some(Reason::Pause) => "its removal is paused",
        _ => "its removal is delayed or failed",
    };
    snapshot.vertices.iter().filter(is_stalled).map(|it| (&it.id, why(it.reason))).collect()
}

/// Saving takes it away again unless all entries of the graph are final.
fn set_shortcut(ledger: &mut Ledger, graph: Option<GraphNumber>, hash: Option<u64>) {
    if let Some(record) = graph.and_then(|graph| ledger.graphs.get_mut(&graph)) {
        record.shortcut = hash;
    }
}

/// `begun` are the things whose repair the graph before this one may be making.
fn objects_to_watch(
    ledger: &Ledger,
    input: &LocalView<'_>,
    objects: &[Described],
    begun: &BTreeSet<&str>,
) -> WatchedObjects {
    let mut all = WatchedObjects::default();
    for Described { entry: described, .. } in objects.iter().filter(|object| !object.is_noop) {
        let (object, id) = (&described.object, &described.resource.0);
        let entry = ledger.entries.get(&object.name).filter(|entry| entry.resource == described.resource);
        let has_stamp = matches!(object.evidence, Evidence::Stamp(_));
        let making = match entry.map(|entry| entry.origin) {
            Some(Origin::Expected) if object.role == ObjectRole::Unwanted => Making::Decided,
            // A run has crashed before it could take the stamp.
            Some(Origin::Expected) if has_stamp && presence(object, input.host) != Presence::Gone => Making::Begun,
            Some(Origin::Expected) if begun.contains(&*object.name) => Making::Begun,
            Some(Origin::Expected) => Making::Awaited,
            _ => Making::Decided,
        };
        let is_new = entry.is_some_and(|entry| entry.is_new);
        if is_new || has_stamp || making != Making::Decided {
            let relations = input.graph.number(id).map(|number| &input.relations[number]);
            let part = relations.and_then(|it| it.edited_file.as_ref()).map(|file| Arc::clone(&file.part));
            let source = relations.and_then(|relations| input.source_of(object, relations));
            let watched = Watched { object: object.clone(), part, making, is_new, source };
            all.entry(id.clone()).or_insert_with(|| Vec::with_capacity(1)).push(watched);
        }
    }
    all
}
