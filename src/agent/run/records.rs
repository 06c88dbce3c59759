//! The records of a run that outlast it or leave the host: index, history, undo store, metrics and hooks.

pub(super) mod change_log;
pub(super) mod migration;
mod new_graph;
mod notices;
mod origins;
mod problem_notes;
pub mod state_files;

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use mgmt_base::event_log::EventRecord;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::wording::EventKind;
use mgmt_engine::Clock;
use mgmt_engine::report::Report;
use mgmt_host::HostServices;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{Instant, sleep};

use self::change_log::ChangeLog;
use self::new_graph::NewGraphWindow;
use self::origins::DriftOrigins;
use self::problem_notes::ProblemNotes;
use crate::service::history::entry::HistoryEntry;
use crate::service::history::files::HistoryFiles;
use crate::service::history::writer::HistoryWriter;
use crate::service::hooks::AgentHooks;
use crate::service::index::HostIndex;
use crate::service::limits::RetentionLimits;
use crate::service::metrics::RepairMetrics;
use crate::service::settings::yield_to::program_coverage;

const PRUNE_INTERVAL_MAX: Duration = Duration::from_secs(3600);
const STOP_PRUNE_TIME: Duration = Duration::from_millis(500);
/// Upkeep rests this many times as long as it has worked, so it takes a hundredth of a core at most.
const REST_FACTOR: u32 = 100;
/// The lines of the history that are searched for the last change of earlier runs.
const LAST_CHANGE_LINES_MAX: usize = 1000;

/// The events that `mgmt apply --agent` may lag behind.
const ATTENDED_EVENTS_MAX: usize = 65_536;

/// The operator who waits for the result of a site.
struct Attendant {
    name: String,
    /// To their command.
    queue: mpsc::Sender<EventRecord>,
}

pub(crate) struct HostRecords {
    pub(crate) history: Arc<HistoryWriter>,
    pub(super) history_files: HistoryFiles,
    problem_notes: Mutex<ProblemNotes>,
    /// Read from the history when it is first needed.
    earlier_change: OnceLock<Option<String>>,
    pub(super) hooks: AgentHooks,
    pub(super) origins: DriftOrigins,
    pub(super) change_log: ChangeLog,
    pub(super) new_graph: NewGraphWindow,
    pub(super) repairs: RepairMetrics,
    pub(super) host: Arc<HostServices>,
    index: watch::Sender<Arc<HostIndex>>,
    /// The index that needs no saving. Locked while one is saved.
    saved_index: Mutex<Weak<HostIndex>>,
    index_directory: PathBuf,
    operator: Option<String>,
    attendant: Mutex<Option<Attendant>>,
    has_repaired: Notify,
    /// One version of a site replaces another. Everything is paused for that moment, which is no event.
    pub(super) is_switching: AtomicBool,
}

impl HostRecords {
    pub(super) fn open(
        directory: &Path,
        index_directory: PathBuf,
        host: &Arc<HostServices>,
        operator: Option<String>,
    ) -> Result<Arc<Self>, Failure> {
        let (files, limits) = (HistoryFiles::open(directory)?, RetentionLimits::load(directory));
        let history = HistoryWriter::start(files.clone(), limits.history, host.is_service);
        let index = Arc::default();
        Ok(Arc::new(Self {
            history: history
                .map_err(|error| Failure::new(Exit::Unavailable, format!("cannot start threads: {error}")))?,
            history_files: files,
            problem_notes: Mutex::default(),
            earlier_change: OnceLock::new(),
            hooks: AgentHooks::default(),
            origins: DriftOrigins::new(Arc::clone(host), directory),
            change_log: ChangeLog::default(),
            new_graph: NewGraphWindow::default(),
            repairs: RepairMetrics::default(),
            host: Arc::clone(host),
            saved_index: Mutex::new(Arc::downgrade(&index)),
            index: watch::Sender::new(index),
            index_directory,
            operator,
            attendant: Mutex::default(),
            has_repaired: Notify::new(),
            is_switching: AtomicBool::new(false),
        }))
    }

    /// Starts the tasks that save the index, prune the undo store and call hooks.
    pub(super) fn start_upkeep(self: &Arc<Self>, hostname: String) -> JoinSet<()> {
        let (mut tasks, mut index) = (JoinSet::new(), self.index.subscribe());
        let [saver, pruner, caller] = [self; 3].map(Arc::clone);
        tasks.spawn(async move {
            let mut rested_at = Instant::now();
            while index.changed().await.is_ok() {
                rest_and_work(&mut rested_at, || saver.save_index()).await;
            }
        });
        tasks.spawn(async move {
            let mut rested_at = Instant::now();
            loop {
                let is_due = tokio::time::timeout(PRUNE_INTERVAL_MAX, pruner.has_repaired.notified()).await.is_err();
                // More repairs may follow at once.
                sleep(Duration::from_millis(500)).await;
                rest_and_work(&mut rested_at, || pruner.prune(is_due, None)).await;
            }
        });
        tasks.spawn(async move {
            caller.hooks.serve(&hostname, |hook, report| hook.call(report, Arc::clone(&caller.host))).await
        });
        tasks
    }

    pub(crate) fn index(&self) -> Arc<HostIndex> {
        Arc::clone(&self.index.borrow())
    }

    pub(super) fn set_index(&self, index: Arc<HostIndex>) {
        self.index.send_replace(Arc::clone(&index));
        self.host.safety.programs.set_graph(move |targets| program_coverage(&index, targets));
    }

    pub(super) fn problem_notes(&self) -> MutexGuard<'_, ProblemNotes> {
        self.problem_notes.lock()
    }

    /// The time of the last repair or refresh, also of an earlier run. May block.
    pub(super) fn last_change(&self) -> Option<String> {
        let search = || {
            let mut entries = self.history_files.latest(LAST_CHANGE_LINES_MAX).ok()?.into_iter();
            entries
                .find(|entry| matches!(entry.event, EventKind::Changed | EventKind::Refreshed))
                .map(|entry| entry.time)
        };
        let in_this_run = self.problem_notes().last_change.clone();
        in_this_run.or_else(|| self.earlier_change.get_or_init(search).clone())
    }

    pub(super) fn record(&self, report: &Report, event: &EventRecord) {
        self.problem_notes().observe(&report.id, &report.kind, &event.time);
        let entry = HistoryEntry::of_event(event.clone(), self.index().get(&report.id));
        self.history.push(HistoryEntry { by: self.inform_attendant(event).or_else(|| self.operator.clone()), ..entry });
        self.repairs.observe(report);
        self.change_log.observe(report);
        self.hooks.observe(event);
        self.has_repaired.notify_one();
    }

    /// Returns `earlier` and all further events, and attributes those to this operator. It ends an earlier such queue.
    pub(super) fn attend(&self, operator: &str, earlier: &[EventRecord]) -> mpsc::Receiver<EventRecord> {
        let (sender, receiver) = mpsc::channel(ATTENDED_EVENTS_MAX);
        earlier.iter().for_each(|event| drop(sender.try_send(event.clone())));
        *self.attendant.lock() = Some(Attendant { name: operator.to_owned(), queue: sender });
        receiver
    }

    /// Returns the operator's name while their command waits.
    fn inform_attendant(&self, event: &EventRecord) -> Option<String> {
        let mut attendant = self.attendant.lock();
        attendant.take_if(|it| it.queue.is_closed());
        let Attendant { name, queue, .. } = attendant.as_ref()?;
        // A command that does not read must not slow the agent. The history still has the event.
        drop(queue.try_send(event.clone()));
        Some(name.clone())
    }

    pub(crate) fn note(&self, event: &str, text: impl Into<String>) {
        self.history.push(HistoryEntry::note(event, text));
    }

    /// Records that the graph, the settings or the pauses cannot be used.
    pub(crate) fn note_refusal(&self, subject: &str, why: &str) {
        let event = EventRecord {
            text: Some(why.to_owned()),
            ..EventRecord::new(subject.to_owned(), EventKind::Refused, Clock::wall())
        };
        self.hooks.observe(&event);
        self.history.push(HistoryEntry::of_event(event, None));
    }

    /// Finishes the upkeep at the end of a run. An agent that was stopped leaves long work to its next start.
    pub(super) fn close(&self, was_stopped: bool) {
        self.save_index();
        self.history.close();
        self.prune(false, was_stopped.then(|| Instant::now() + STOP_PRUNE_TIME));
    }

    fn save_index(&self) {
        let mut saved = self.saved_index.lock();
        let index = self.index();
        if !std::mem::replace(&mut *saved, Arc::downgrade(&index)).ptr_eq(&saved)
            && let Err(error) = index.save(&self.index_directory)
        {
            tracing::warn!("cannot save the list of resources in {}: {error}", self.index_directory.display());
        }
    }

    fn prune(&self, is_due: bool, deadline: Option<Instant>) {
        let has_time = || deadline.is_none_or(|deadline| Instant::now() < deadline);
        let secret_edits = self.host.safety.secret_edits.as_ref().map(|edits| &edits.store);
        let store = self.host.safety.undo.as_ref().filter(|store| is_due || store.has_grown());
        for store in store.into_iter().chain(secret_edits) {
            if let Err(error) = store.prune_while(Clock::wall(), &has_time) {
                tracing::warn!("cannot remove old versions from the undo store: {error}");
            }
        }
        self.reserve_room_for_undo();
    }

    pub(super) fn reserve_room_for_undo(&self) {
        if let Some(Err(error)) = self.host.safety.undo.as_ref().map(|store| store.reserve_room()) {
            tracing::warn!("cannot reserve disk space for undo: {error}");
        }
    }
}

/// The rest comes before the next work, so that no timer wakes an idle agent.
async fn rest_and_work(rested_at: &mut Instant, work: impl FnOnce()) {
    tokio::time::sleep_until(*rested_at).await;
    let start = Instant::now();
    block_in_place(work);
    *rested_at = start + (start.elapsed() * REST_FACTOR).min(Duration::from_secs(60));
}
