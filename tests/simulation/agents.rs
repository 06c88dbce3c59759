//! Simulated agents beside the group. Each host exports files, collects those of all other hosts, and keeps them in
//! their desired state. Each has its own graph file, which changes. The export cache survives a restart unless the disk
//! is lost. The managed files survive everything.

mod export_ledger;
mod files;
mod graph_editor;
mod sim_agent;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use mgmt_agent::exchange::state::VersionedExports;
use mgmt_agent::exchange::{ExchangeState, ExchangeSync, ExportCache, PublishState, persist_changes};
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_site::assemble::KnownExports;
use mgmt_store::{ExportView, HostName, ReplicaProposer, ReplicatedStoreClient, StoreHandle, StoreWatches};
use mgmt_testkit::random::Random;
use openraft::AsyncRuntime as _;

use crate::checks::{RuleResult, Violation};
use crate::host::{CLUSTER, SimReplica, name_of};
use crate::host_runtime::SimHostRuntime;
use crate::run::SimulationRun;
use crate::run_record::RunRecord;
use export_ledger::{ExportLedger, PublishedSet, UsedSets};
use files::SimFiles;
pub(crate) use graph_editor::GraphEditor;
use sim_agent::SimAgent;

/// The directory for collected files on every host.
const COLLECTED: &str = "/c";
/// Changes within this time are saved together.
const SAVE_DELAY: Duration = Duration::from_millis(100);
/// The duration of saving.
const SAVE_TIME: Duration = Duration::from_millis(3);
/// A host must have saved the exports that it has used for this many periods of [`SETTLE`].
const PERIODS_UNTIL_SAVED: usize = 10;
/// The time limit for publishing before another attempt. It is shorter than in the program, so that many faults outlast it.
const PATIENCE: Duration = Duration::from_secs(1);

/// What all agents share.
pub(crate) struct SimAgents {
    ledger: Arc<ExportLedger>,
    estates: Mutex<BTreeMap<usize, Arc<SimAgentState>>>,
    random: Mutex<Random>,
}

/// What a host has besides its replica: graph file, export cache, and managed files.
pub(crate) struct SimAgentState {
    number: usize,
    name: String,
    files: SimFiles,
    ledger: Arc<ExportLedger>,
    purges: bool,
    /// Locked only for single operations.
    state: Mutex<State>,
    changed: tokio::sync::Notify,
}

#[derive(Default)]
struct State {
    /// Its exports: names, each with the edition of the graph file that last changed it.
    exports: BTreeMap<usize, u64>,
    /// All editions of its graph file.
    documents: Vec<String>,
    /// The export cache on the disk, and a copy of it in the disk image.
    kept: SimExportCache,
    image: SimExportCache,
    /// The oldest exports that it may use after a restart.
    least: UsedSets,
    /// The exports that it uses now.
    present: UsedSets,
    published: bool,
    quiet: bool,
}

#[derive(Clone, Default)]
struct SimExportCache {
    known: KnownExports,
    /// The newest version of the exports, until it is saved.
    newer: Option<u64>,
}

impl SimAgents {
    pub(crate) fn new(book: RunRecord, random: Random) -> Arc<Self> {
        let ledger = Arc::new(ExportLedger::new(book));
        Arc::new(Self { ledger, estates: Mutex::default(), random: Mutex::new(random) })
    }

    fn random(&self) -> MutexGuard<'_, Random> {
        self.random.lock().expect("held for a moment only")
    }

    /// What this host has besides its replica.
    pub(crate) fn agent_state(&self, number: usize) -> Arc<SimAgentState> {
        let mut estates = self.estates.lock().expect("held for a moment only");
        let found = estates.entry(number).or_insert_with(|| Arc::new(SimAgentState::new(number, self)));
        found.clone()
    }

    /// Starts a process of this host. The agent starts at once, with the exports from its cache.
    pub(crate) fn boot(&self, number: usize) -> ExchangeState {
        let estate = self.agent_state(number);
        let SimExportCache { mut known, newer } = estate.state().kept.clone();
        if newer.is_some() && !mutant::is(Mutant::StaleMemoryTrusted) {
            let entries = known.view.entries().map(|(key, value)| (key.clone(), value.clone()));
            known.view = ExportView::from_entries(known.view.revision(), BTreeSet::new(), entries);
        }
        let board = ExchangeState::new(Arc::new(known));
        drop(SimHostRuntime::spawn(SimAgent::new(estate.clone(), board.clone(), self.random().fork()).run()));
        let (shelf, met) = (estate.clone(), board.clone());
        drop(SimHostRuntime::spawn(async move { persist_changes(met, &*shelf).await }));
        drop(SimHostRuntime::spawn(estate.require_cached_exports(board.clone())));
        board
    }

    /// The exchange of exports with the mesh, while it is polled.
    pub(crate) async fn exchange(
        &self,
        number: usize,
        board: &ExchangeState,
        part: SimReplica,
        shared: Arc<StoreHandle>,
    ) {
        let host = HostName::parse(&name_of(number)).expect("it is a name");
        let watches = StoreWatches::new(shared.clone());
        // These clients hold no leases.
        let proposer = ReplicaProposer::new(part, |_, _, _| Box::pin(async { Ok(false) }));
        let keeper = ExchangeSync {
            state: board.clone(),
            cache: self.agent_state(number),
            client: ReplicatedStoreClient::new(proposer, shared.clone(), watches, host.clone(), PATIENCE),
            store: shared,
            mesh: CLUSTER,
            host,
        };
        tokio::select! {
            biased;
            () = keeper.publish() => {}
            () = keeper.follow_exports() => {}
        }
    }

    /// The disk of this host was lost.
    pub(crate) fn disk_lost(&self, number: usize) {
        let estate = self.agent_state(number);
        let mut state = estate.state();
        state.kept = SimExportCache::default();
        state.least.clear();
    }

    /// An image of this host's disk was taken.
    pub(crate) fn disk_copied(&self, number: usize) {
        let estate = self.agent_state(number);
        let mut state = estate.state();
        state.image = state.kept.clone();
    }

    /// The disk image was restored.
    pub(crate) fn disk_restored(&self, number: usize) {
        let estate = self.agent_state(number);
        let mut state = estate.state();
        state.kept = state.image.clone();
        state.least.clear();
        drop(state);
        self.ledger.misled(number, true);
    }

    /// Why the hosts have not converged, or `None` if they have. Each host must have published its exports, and its
    /// directory must hold the exports of all other hosts.
    pub(crate) fn missing_convergence(&self, stage: &SimulationRun) -> Option<String> {
        let hosts: Vec<(usize, bool)> = stage.all().iter().map(|host| (host.number, host.gone)).collect();
        let mut wanted: BTreeMap<PathBuf, String> = BTreeMap::new();
        for (number, gone) in &hosts {
            let estate = self.agent_state(*number);
            if !*gone {
                if !estate.state().published {
                    return Some(format!("h{number} has not published its exports"));
                }
                wanted.extend(estate.model());
                continue;
            }
            // The last edits of a host that has left may be unpublished, so its exports are taken from the store.
            let Some(asked) = hosts.iter().filter(|(_, gone)| !gone).find_map(|(host, _)| stage.running_host(*host))
            else {
                return Some("no host answers".to_owned());
            };
            let set = in_store(&asked.shared, *number);
            if !set.is_empty() && !self.ledger.is_a_set(*number, &set) {
                return Some(format!("the store has exports of h{number} that it never published: {set:?}"));
            }
            wanted.extend(files_of(*number, &set));
        }
        hosts.iter().filter(|(_, gone)| !gone).find_map(|(number, _)| {
            let host = HostName::parse(&name_of(*number)).expect("it is a name");
            // A purge waits in a mesh in which no other host has exported anything.
            let may_purge = stage
                .running_host(*number)
                .is_none_or(|running| running.shared.read(|keyspace| keyspace.knows_other_exports(&host)));
            self.agent_state(*number).difference(&wanted, may_purge)
        })
    }
}

fn in_store(shared: &StoreHandle, number: usize) -> PublishedSet {
    let prefix = format!("x/h{number}/");
    shared.read(|keyspace| keyspace.prefix(&prefix).map(|(key, entry)| (key.clone(), entry.value.clone())).collect())
}

/// The files that result from a set of exports.
fn files_of(number: usize, set: &PublishedSet) -> BTreeMap<PathBuf, String> {
    let file = |(key, value): (&mgmt_store::Key, &mgmt_store::ValueBytes)| {
        let (_, name) = key.export()?;
        let value: serde_json::Value = serde_json::from_slice(value).ok()?;
        let content = value.get("params")?.get("content")?.as_str()?.to_owned();
        Some((collected(number, name), content))
    };
    set.iter().filter_map(file).collect()
}

fn collected(number: usize, name: &str) -> PathBuf {
    Path::new(COLLECTED).join(format!("h{number}-{name}"))
}

impl SimAgentState {
    fn new(number: usize, whole: &SimAgents) -> Self {
        let (name, ledger) = (name_of(number), whole.ledger.clone());
        let files = SimFiles::new(number, ledger.clone());
        let mut random = whole.random();
        let purges = random.chance(60);
        let (state, changed) = Default::default();
        let estate = Self { number, name, files, ledger, purges, state, changed };
        let count = 1 + random.below(4);
        estate.edit(|exports, edition| exports.extend((0..count).map(|name| (name, edition))));
        estate
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("held for a moment only")
    }

    /// Makes a new edition of its graph file.
    fn edit(&self, change: impl FnOnce(&mut BTreeMap<usize, u64>, u64)) {
        let mut state = self.state();
        let edition = state.documents.len() as u64 + 1;
        change(&mut state.exports, edition);
        let exports: Vec<_> = state.exports.iter().map(|(name, edition)| self.line(*name, *edition)).collect();
        let (host, purges, exports) = (&self.name, self.purges, exports.concat());
        let text = format!(
            "graph: {host}\nresources:\n  file:\n  - {{name: own, path: {COLLECTED}/, state: exists, recurse: yes, purge: {purges}}}\n\
             {exports}collect:\n- {{kind: file, pattern: {COLLECTED}/}}\n"
        );
        state.documents.push(text);
        state.published = false;
        drop(state);
        self.ledger.say(self.number, format_args!("edition {edition} of its graph file"));
        self.changed.notify_waiters();
    }

    fn line(&self, name: usize, edition: u64) -> String {
        let (host, content) = (&self.name, self.content(name, edition));
        format!("  - {{name: '@@e{name}', path: /x/{host}-e{name}, content: '{content}'}}\n")
    }

    fn content(&self, name: usize, edition: u64) -> String {
        format!("{} e{name} {edition}", self.name)
    }

    /// The files that result from its exports.
    fn model(&self) -> BTreeMap<PathBuf, String> {
        let state = self.state();
        let file = |(name, edition): (&usize, &u64)| {
            (collected(self.number, &format!("e{name}")), self.content(*name, *edition))
        };
        state.exports.iter().map(file).collect()
    }

    fn edition(&self) -> u64 {
        self.state().documents.len() as u64
    }

    fn document(&self, edition: u64) -> String {
        self.state().documents[usize::try_from(edition).expect("few") - 1].clone()
    }

    /// Waits for another edition than this one.
    async fn edited(&self, than: u64) {
        loop {
            let woken = self.changed.notified();
            tokio::pin!(woken);
            woken.as_mut().enable();
            if self.edition() != than {
                return;
            }
            woken.await;
        }
    }

    /// Its agent starts with the cached exports. They must not be older than those that it had used for long enough.
    fn start_with(&self, floors: &mut UsedSets, known: &KnownExports) {
        floors.clone_from(&self.state().least);
        if let Err(violation) = self.ledger.check_used(self.number, floors, known) {
            self.ledger.broke(violation);
        }
        self.record_used(floors);
    }

    fn record_used(&self, floors: &UsedSets) {
        self.state().present.clone_from(floors);
    }

    fn publishes(&self, how: &PublishState) {
        self.state().published = matches!(how, PublishState::Published(_));
    }

    fn is_quiet(&self, quiet: bool) {
        self.state().quiet = quiet;
    }

    /// The difference between its files and the wanted ones, if any.
    fn difference(&self, wanted: &BTreeMap<PathBuf, String>, may_purge: bool) -> Option<String> {
        let mut files = self.files.all();
        if !self.purges || !may_purge {
            files.retain(|path, _| wanted.contains_key(path));
        }
        let name = &self.name;
        if files != *wanted {
            let missing = wanted.iter().filter(|(path, content)| files.get(*path) != Some(*content));
            let more = files.iter().filter(|(path, content)| wanted.get(*path) != Some(*content));
            let (missing, more) = (missing.collect::<Vec<_>>(), more.collect::<Vec<_>>());
            return Some(format!("{name} should have {missing:?} and has {more:?}"));
        }
        (!self.state().quiet).then(|| format!("{name} has not converged"))
    }

    /// Requires that exports are cached once they were used for a while. It sleeps in steps, because time in which the
    /// host is suspended must not count.
    async fn require_cached_exports(self: Arc<Self>, board: ExchangeState) {
        loop {
            let status = board.status();
            let present = self.state().present.clone();
            for _ in 0..PERIODS_UNTIL_SAVED {
                SimHostRuntime::sleep(SAVE_DELAY).await;
            }
            if status.live {
                self.state().least = present;
                self.ledger.misled(self.number, false);
            }
            board.changed(status.version).await;
        }
    }
}

impl ExportCache for SimAgentState {
    fn mark_outdated(&self, version: u64) {
        self.state().kept.newer = Some(version);
    }

    async fn wait_for_more(&self) {
        SimHostRuntime::sleep(SAVE_DELAY).await;
    }

    async fn persist(&self, exports: VersionedExports) {
        SimHostRuntime::sleep(SAVE_TIME).await;
        let kept = &mut self.state().kept;
        kept.known = (*exports.known).clone();
        kept.newer = kept.newer.filter(|newer| *newer > exports.version);
    }
}

/// Waits until every host has the files that it must have.
pub(crate) async fn check(stage: &SimulationRun, most: Duration) -> RuleResult {
    let Some(whole) = stage.site().agents.clone() else { return Ok(()) };
    if stage.wait(most, |stage| whole.missing_convergence(stage).is_none()).await || stage.is_broken() {
        return Ok(());
    }
    let what = whole.missing_convergence(stage).unwrap_or_default();
    Err(Violation { rule: "collected files match their exports", evidence: what })
}
