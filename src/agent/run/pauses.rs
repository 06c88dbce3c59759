//! Keeps the engine in line with the pauses on disk. If they or the settings cannot be read, everything is paused.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_engine::Id;
use mgmt_engine::report::VertexState;
use mgmt_engine::runner::Engine;
use mgmt_engine::schedule::{ActionKind, PausedVertices};
use mgmt_host::safety::data_records::DataRecords;
use mgmt_host::safety::failed_jobs::FailedJobs;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::service::history::entry::HistoryEntry;
use crate::service::index::{HostIndex, MemberUse};
use crate::service::pauses::{BootMoment, HostPause, PauseFile, paused_vertices};

use super::records::HostRecords;

/// The log announces the end of a pause this long before.
const WARNING_TIME: Duration = Duration::from_secs(600);
/// The calendar may be set at any time, and timers stand still during a suspend.
const REVIEW_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct PauseState {
    pub(crate) in_force: Vec<HostPause>,
    pub(crate) paused: PausedVertices,
    pub(super) review_at: Option<Instant>,
    /// Nothing may be changed until the service has started again with new settings.
    pub(super) awaits_restart: bool,
    /// Nothing may be changed while the files of one version are replaced by those of another.
    is_switching: bool,
    /// The pauses whose end was announced, and those whose end was recorded.
    ending: Vec<HostPause>,
    ended: Vec<HostPause>,
    file_problem: Option<String>,
    settings_problem: Option<String>,
}

impl PauseState {
    /// Why nothing may be changed.
    pub(crate) fn problem(&self) -> Option<String> {
        self.settings_problem.clone().or_else(|| self.file_problem.clone())
    }

    fn vertices_of(&self, index: &HostIndex) -> PausedVertices {
        let paused = paused_vertices(&self.in_force, index);
        PausedVertices {
            everything: paused.everything || self.awaits_restart || self.is_switching || self.problem().is_some(),
            ..paused
        }
    }
}

pub(crate) struct AgentPauses {
    pub(crate) file: PauseFile,
    /// Wakes the agent's loop when a command has changed the file.
    pub(crate) announced: tokio::sync::Notify,
    engine: Arc<Engine>,
    records: Arc<HostRecords>,
    /// Locked while the engine is updated, so that an older state cannot overtake a newer one.
    state: Mutex<PauseState>,
}

impl AgentPauses {
    pub(super) fn new(file: PauseFile, engine: Arc<Engine>, records: Arc<HostRecords>) -> Self {
        Self { file, announced: tokio::sync::Notify::new(), engine, records, state: Mutex::default() }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, PauseState> {
        self.state.lock()
    }

    /// Reads the pauses, and ends those whose time is over.
    pub(crate) fn review(&self) {
        let (mut state, now) = (self.state(), BootMoment::now());
        let problem = self.file.load().map(|pauses| self.take_pauses(&mut state, pauses, &now)).err();
        self.set_problem("pauses", &mut state.file_problem, problem.map(|failure| failure.to_string()));
        let waits = state
            .in_force
            .iter()
            .map(|pause| pause.time_left(&now))
            .map(|left| if left > WARNING_TIME { left - WARNING_TIME } else { left });
        let wait = if state.file_problem.is_some() { Some(REVIEW_INTERVAL) } else { waits.min() };
        state.review_at = wait.map(|wait| Instant::now() + wait.min(REVIEW_INTERVAL));
        self.enforce(&mut state);
    }

    /// Activates a change of the pause file that the agent made itself. Blocks.
    pub(super) fn review_and_announce(&self) {
        self.review();
        self.announced.notify_one();
    }

    pub(super) fn in_force(&self) -> Vec<HostPause> {
        self.state().in_force.clone()
    }

    pub(super) fn is_paused(&self, id: &Id) -> bool {
        self.state().paused.contains(id)
    }

    pub(super) fn set_settings_problem(&self, problem: Option<String>) {
        let mut state = self.state();
        self.set_problem("settings", &mut state.settings_problem, problem);
        self.enforce(&mut state);
    }

    pub(super) fn set_switching(&self, is_switching: bool) {
        self.records.is_switching.fetch_or(is_switching, Ordering::Relaxed);
        let mut state = self.state();
        state.is_switching = is_switching;
        self.enforce(&mut state);
        drop(state);
        self.engine.flush();
        self.records.is_switching.store(is_switching, Ordering::Relaxed);
    }

    /// Lets `replace` give the engine the graph of this index. Both graphs are covered meanwhile.
    pub(super) fn with_new_graph<T>(&self, index: HostIndex, replace: impl FnOnce() -> T) -> T {
        let mut state = self.state();
        let mut paused = state.vertices_of(&index);
        paused.ids.extend(state.paused.ids.iter().cloned());
        self.engine.set_paused(paused);
        self.records.set_index(Arc::new(index));
        let result = self.with_replaced(replace);
        self.enforce(&mut state);
        result
    }

    /// Gives the engine another graph, and forgets the problems of the vertices that it replaces.
    pub(super) fn with_replaced<T>(&self, replace: impl FnOnce() -> T) -> T {
        let (old, time) = (self.engine.graph(), mgmt_base::time::rfc3339(mgmt_engine::Clock::wall()));
        let result = replace();
        let new = self.engine.graph();
        self.records.problem_notes().forget_replaced(&time, |id| {
            let numbers = old.number(id).zip(new.number(id));
            numbers.is_some_and(|(before, after)| old.vertices()[before].equals(&new.vertices()[after]))
        });
        result
    }

    /// The paused resources whose repair or refresh had begun before.
    pub(super) fn begun_work(&self) -> Vec<String> {
        let state = self.state();
        let has_begun = |(id, kind): &(Id, ActionKind)| *kind != ActionKind::Check && state.paused.contains(id);
        self.engine.working().into_iter().filter(has_begun).map(|(id, _)| id.to_string()).collect()
    }

    /// Rechecks the resources that may have got a confirmation.
    pub(crate) fn recheck_held(&self) {
        let with_records = self.resources_with_records();
        self.engine.recheck(|id, state| match state {
            VertexState::Held => true,
            VertexState::WouldChange | VertexState::Paused => with_records.contains(&id.to_string()),
            _ => false,
        });
    }

    /// The resources with a database or a failed job.
    fn resources_with_records(&self) -> BTreeSet<String> {
        let safety = &self.records.host.safety;
        let read = || {
            let data = safety.data_records.as_ref().map_or(Ok(Vec::new()), DataRecords::all)?;
            let jobs = safety.failed_jobs.as_ref().map_or(Ok(Vec::new()), FailedJobs::all)?;
            Ok(data.into_iter().map(|it| it.resource).chain(jobs.into_iter().map(|it| it.resource)).collect())
        };
        read().unwrap_or_else(|error: std::io::Error| {
            tracing::warn!("cannot read the records of databases and jobs: {error}");
            BTreeSet::new()
        })
    }

    fn take_pauses(&self, state: &mut PauseState, all: Vec<HostPause>, now: &BootMoment) {
        let (ended, pauses): (Vec<_>, Vec<_>) = all.into_iter().partition(|pause| pause.time_left(now).is_zero());
        let target = |pause: &HostPause| Escaped(&pause.target.to_string()).to_string();
        for pause in pauses.iter().filter(|pause| !state.in_force.contains(pause)) {
            tracing::info!("{}: {}", target(pause), Escaped(&pause.to_string()));
        }
        for pause in state.in_force.iter().filter(|old| pauses.iter().all(|new| !new.is_same(old))) {
            tracing::info!("{}: the pause ended", target(pause));
        }
        let ending: Vec<_> = pauses.iter().filter(|pause| pause.time_left(now) <= WARNING_TIME).cloned().collect();
        for pause in ending.iter().filter(|pause| !state.ending.contains(pause)) {
            let seconds = pause.time_left(now).as_millis().div_ceil(1000);
            tracing::warn!(
                "{}: the pause ends in {seconds} s, and manual changes will then be reverted; `mgmt pause` extends \
                 the pause",
                target(pause)
            );
        }
        for pause in ended.iter().filter(|pause| !state.ended.contains(pause)) {
            self.records.history.push(HistoryEntry {
                resource: Some(pause.target.to_string()),
                paths: Some(pause.paths()),
                ..HistoryEntry::note("resumed", "the pause expired")
            });
        }
        if ended != state.ended
            && !ended.is_empty()
            && let Err(failure) = self.file.change(|_| {})
        {
            tracing::warn!("{failure}");
        }
        (state.in_force, state.ending, state.ended) = (pauses, ending, ended);
    }

    fn set_problem(&self, subject: &str, known: &mut Option<String>, problem: Option<String>) {
        match &problem {
            _ if problem == *known => {}
            Some(why) => {
                tracing::error!("repairs are disabled: {}", Escaped(why));
                self.records.note_refusal(subject, why);
            }
            None => tracing::info!("the {subject} can be read again"),
        }
        *known = problem;
    }

    fn enforce(&self, state: &mut PauseState) {
        let index = self.records.index();
        let has_other_paths =
            self.records.host.safety.set_paused_paths(state.in_force.iter().flat_map(HostPause::paths).collect());
        state.paused = state.vertices_of(&index);
        self.engine.set_paused(state.paused.clone());
        if has_other_paths {
            self.engine
                .recheck(|id, _| index.get(id).is_some_and(|resource| resource.members == Some(MemberUse::Manages)));
        }
    }
}
