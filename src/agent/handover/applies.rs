//! What the agent's tasks and requests share about `mgmt apply --agent`, and how an agent resumes an apply at its start.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::control::status::SiteStatus;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::timer_divisor::TimerDivisor;
use mgmt_host::HostServices;
use mgmt_host::safety::restore_point::RestorePoint;
use mgmt_host::system::files::ignore_missing;
use mgmt_host::system::paths::normalize_path;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::block_in_place;

use super::SiteOffer;
use super::history::ApplyHistory;
use super::installed_site::{InstalledSite, has_changed_since};
use super::open_apply::OpenApply;
use super::site_directory::SiteDirectory;
use super::store::{ApplyStore, LeftSite, finish_shelving, forget_missing_sites};
use super::terms::ApplyTerms;
use super::version::{ApplyOutcome, SiteVersion, VersionResult};
use crate::change::machine::{ChangeMachine, ChangeStage, FailureDecision, HostStep, restart_failure};
use crate::change::unloaded_files::UnloadedFile;
use crate::graph_choice::GraphChoice;
use crate::run_result::RunResult;
use crate::service::pauses::{BootMoment, PauseFile};
use crate::settings::RunSettings;

/// A finished copy that the operator wants applied.
pub(crate) struct ApplyOrder {
    pub(crate) offer: SiteOffer,
    pub(crate) terms: ApplyTerms,
    pub(crate) by: String,
    pub(crate) site: SiteDirectory,
    /// Contains `copy`.
    pub(crate) scratch: TempDir,
    pub(crate) copy: PathBuf,
    /// The paths that the running graph manages within its site.
    pub(crate) managed: Vec<PathBuf>,
}

/// The reply has the apply's serial number, once the agent has switched.
pub(crate) type ApplyRequest = (ApplyOrder, oneshot::Sender<Result<u64, Failure>>);

/// The state of the resources when verification ended, before any rollback.
#[derive(Debug, Clone)]
pub(crate) struct FinalReport {
    pub(crate) result: RunResult,
    /// What stays wrong, unless it is the failure of a resource.
    pub(crate) obstacles: Vec<String>,
}

/// What the executor has found out about an apply, beyond its saved state.
#[derive(Debug, Default)]
pub(crate) struct ApplyFindings {
    /// A failure that is no reason to roll back.
    pub(crate) reason: Option<String>,
    /// The health check that failed in the latest round.
    pub(crate) failed_check: Option<String>,
    pub(crate) unverified: Vec<String>,
    /// `None` unless the apply got as far as finding out.
    pub(crate) unloaded: Option<Vec<UnloadedFile>>,
    /// The resources that changed or failed. `None` if nobody knows how far the apply got.
    pub(crate) attempted: Option<BTreeSet<String>>,
    pub(crate) not_undone: Vec<String>,
}

impl ApplyFindings {
    /// The result of an apply whose verification has passed. `problem` is a failure that is no reason to roll back.
    pub(crate) fn pass(&mut self, problem: Option<String>, has_skipped_checks: bool) -> VersionResult {
        self.reason = self.reason.take().or(problem);
        self.unverified.extend(self.unloaded.iter().flatten().map(ToString::to_string));
        self.unverified.extend(has_skipped_checks.then(|| "the health checks (skipped)".to_owned()));
        if self.failed_check.is_some() {
            VersionResult::Failed
        } else if self.unverified.is_empty() && self.reason.is_none() {
            VersionResult::Verified
        } else {
            VersionResult::Unverified
        }
    }
}

/// The latest apply of this process.
#[derive(Debug, Default)]
pub(crate) struct ApplyExecution {
    pub(crate) serial: u64,
    /// Stays true until the rescue timer is removed too.
    pub(crate) is_running: bool,
    pub(crate) report: Option<FinalReport>,
    /// The operator's answer, with their name.
    pub(crate) decision: Option<(FailureDecision, String)>,
    pub(crate) findings: ApplyFindings,
}

pub(crate) struct LocalApplies {
    pub(crate) store: ApplyStore,
    /// `None` unless this is the host's agent.
    pub(crate) site: Option<SiteDirectory>,
    timer_divisor: TimerDivisor,
    /// Locked while it is saved.
    history: Mutex<ApplyHistory>,
    pub(crate) execution: Mutex<ApplyExecution>,
    /// Wakes the commands that follow an apply.
    pub(crate) changed: Notify,
    orders: mpsc::Sender<ApplyRequest>,
    /// Until the executor takes it.
    pub(crate) order_queue: Mutex<Option<mpsc::Receiver<ApplyRequest>>>,
}

impl LocalApplies {
    /// Reads the history. If an apply has to be rolled back, this restores the host and points the settings to the
    /// previous graph, so that the failed one never runs again.
    pub(crate) async fn open(settings: &mut RunSettings, host: &HostServices) -> Result<Arc<Self>, Failure> {
        let store = ApplyStore::new(&settings.host_directory);
        let site = settings.service.as_ref().map(|start| SiteDirectory::of(&start.source));
        let history = if site.is_some() { Self::load_history(&store)? } else { ApplyHistory::default() };
        if let Some(Err(error)) =
            site.as_ref().map(|site| site.remove_scratch().and_then(|()| finish_shelving(&history, site)))
        {
            tracing::warn!("cannot clean up after an interrupted apply: {error}");
        }
        let applies = Self { site, timer_divisor: settings.timer_divisor, ..Self::new(store, history) };
        if let Some(open) = applies.open_apply() {
            let failure = interruption(&open, settings);
            if applies.resume(&open, failure, &host.safety.restore_point).await {
                host.safety.set_repeats_no_commands(true);
                GraphChoice::reread_setting(settings).into_iter().for_each(|choice| choice.apply_to(settings));
            }
        }
        Ok(Arc::new(applies))
    }

    /// Only a history that is too new is an error.
    pub(crate) fn load_history(store: &ApplyStore) -> Result<ApplyHistory, Failure> {
        match store.load() {
            Err(failure) if failure.exit != Exit::Outdated => {
                tracing::warn!("{failure}");
                Ok(ApplyHistory::default())
            }
            result => result,
        }
    }

    pub(crate) fn new(store: ApplyStore, history: ApplyHistory) -> Self {
        let (orders, order_queue) = mpsc::channel(1);
        Self {
            store,
            site: None,
            timer_divisor: TimerDivisor::NONE,
            history: Mutex::new(history),
            execution: Mutex::default(),
            changed: Notify::new(),
            orders,
            order_queue: Mutex::new(Some(order_queue)),
        }
    }

    /// Continues an apply after the agent's start, unless there is a `failure`. Returns whether it restored the host.
    pub(crate) async fn resume(&self, open: &OpenApply, mut failure: Option<String>, point: &RestorePoint) -> bool {
        if open.stage != ChangeStage::RollingBack && !open.is_switched() {
            self.abandon();
            return false;
        }
        if !open.terms.can_roll_back() && failure.is_some() {
            let findings = ApplyFindings { reason: failure, ..ApplyFindings::default() };
            self.close(VersionResult::Unverified, findings);
            return false;
        }
        self.update_or_warn(|open| open.starts += 1);
        let path = self.store.directory.path(self.store.restore_point());
        if open.terms.can_roll_back()
            && failure.is_none()
            && ChangeMachine::before_start(open.stage) == Some(HostStep::OpenRestorePoint)
        {
            failure = point.open(&path).err().map(|error| Failure::path("use", &path, &error).to_string());
        }
        let rolls_back = failure.is_some() || open.stage == ChangeStage::RollingBack;
        if rolls_back {
            self.update_or_warn(|open| open.start_rollback(failure));
            self.restore().await;
        }
        let serial = self.history.lock().serial;
        *self.execution.lock() = ApplyExecution { serial, is_running: true, ..ApplyExecution::default() };
        rolls_back
    }

    pub(crate) fn shorten(&self, time: Duration) -> Duration {
        self.timer_divisor.shorten(time)
    }

    /// The history as it is true now: somebody may have removed the site, or a kept one. Blocks.
    pub(crate) fn history(&self) -> ApplyHistory {
        let mut history = self.history.lock().clone();
        forget_missing_sites(&mut history);
        if history.open.is_none() && self.site.as_ref().is_some_and(|site| !site.is_directory()) {
            history.active = None;
        }
        history
    }

    pub(crate) fn open_apply(&self) -> Option<OpenApply> {
        self.history.lock().open.clone()
    }

    /// The serial number of the latest apply, and the outcome of the latest that has ended.
    pub(crate) fn latest(&self) -> (u64, Option<ApplyOutcome>) {
        let history = self.history.lock();
        (history.serial, history.last.clone())
    }

    /// Fails while a change is open that may still be rolled back.
    pub(crate) fn check_unlocked(&self) -> Result<(), Failure> {
        let failure = self.history.lock().open.as_ref().and_then(|open| open.lock_failure(&BootMoment::now()));
        failure.map_or(Ok(()), Err)
    }

    /// Returns the apply's serial number when the agent has switched to the site.
    pub(crate) async fn order(&self, order: ApplyOrder) -> Result<u64, Failure> {
        let (reply, result) = oneshot::channel();
        // A closed queue drops the reply, which ends the wait.
        drop(self.orders.send((order, reply)).await);
        result.await.unwrap_or_else(|_| Err(Failure::new(Exit::Unavailable, "the agent is stopping")))
    }

    /// Replaces the history. It changes in memory even if the disk fails.
    pub(crate) fn replace(&self, history: ApplyHistory) -> Result<(), Failure> {
        self.change(|known| *known = history)
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut ApplyHistory)) -> Result<(), Failure> {
        let mut history = self.history.lock();
        change(&mut history);
        self.changed.notify_waiters();
        block_in_place(|| self.store.save(&history))
    }

    /// Changes the open apply, also if the disk fails.
    pub(crate) fn update(&self, change: impl FnOnce(&mut OpenApply)) -> Result<(), Failure> {
        self.change(|history| history.open.as_mut().map_or((), change))
    }

    pub(crate) fn update_or_warn(&self, change: impl FnOnce(&mut OpenApply)) {
        self.update(change).unwrap_or_else(|failure| tracing::error!("{failure}"));
    }

    /// The same without saving, for what a restarted agent finds out again.
    pub(crate) fn update_in_memory(&self, change: impl FnOnce(&mut OpenApply)) {
        if let Some(open) = &mut self.history.lock().open {
            change(open);
        }
        self.changed.notify_waiters();
    }

    /// Restores the host, the site and the pauses.
    pub(crate) async fn restore(&self) {
        let Some(open) = self.open_apply() else { return };
        let pauses = PauseFile::in_directory(self.store.directory.host_directory()).in_force().unwrap_or_default();
        let remarks = self.store.restore(&open, &pauses).await;
        self.add_remarks(remarks);
    }

    pub(crate) fn add_remarks(&self, remarks: Vec<String>) {
        if !remarks.is_empty() {
            self.update_or_warn(|open| {
                open.remarks.retain(|known| !remarks.contains(known));
                open.remarks.extend(remarks);
            });
        }
    }

    /// Ends an apply whose site is not the active one, although nothing rolled it back.
    pub(crate) fn abandon(&self) {
        let mut history = self.history.lock().clone();
        let Some(open) = history.open.take() else { return };
        let is_new_copy = open.version.directory.is_at(&open.staged);
        let left = if is_new_copy { block_in_place(|| self.store.inspect(&open)) } else { LeftSite::Stays };
        self.finish(history, &open, &left);
    }

    /// Ends the open apply.
    pub(crate) fn close(&self, mut result: VersionResult, findings: ApplyFindings) -> Option<ApplyOutcome> {
        let mut history = self.history.lock().clone();
        let mut open = history.open.take()?;
        open.version.failed_check = findings.failed_check.filter(|_| result == VersionResult::Failed);
        if result == VersionResult::RolledBack && open.is_switched() {
            result = VersionResult::Failed;
        }
        let left = block_in_place(|| self.store.enter(&mut history, &open, result));
        let restored_access = self.store.directory.restored_access();
        block_in_place(|| match result {
            VersionResult::RolledBack => {}
            _ if open.is_manual_rollback => restored_access.add_manual_rollback(&open.terms.access),
            VersionResult::Failed => {}
            VersionResult::Verified | VersionResult::Unverified => restored_access.keep_version(&open.terms.access),
        });
        let outcome = ApplyOutcome {
            serial: history.serial,
            version: open.version.number,
            result,
            is_manual_rollback: open.is_manual_rollback,
            reason: open.reason.clone().or(findings.reason),
            active_version: history.active,
            unverified: findings.unverified,
            login: open.login_outcome(),
            not_undone: findings.not_undone,
            remarks: open.remarks.clone(),
            kept: (left == LeftSite::Stays).then(|| open.staged.clone()),
        };
        history.last = Some(outcome.clone());
        if let Some(unloaded) = findings.unloaded {
            history.unloaded = unloaded;
        }
        self.finish(history, &open, &left);
        Some(outcome)
    }

    fn finish(&self, history: ApplyHistory, open: &OpenApply, left: &LeftSite) {
        if let Err(failure) = self.replace(history.clone()) {
            tracing::error!("{}", Escaped(&failure.to_string()));
            // The old record would make the next agent roll back a change that was kept.
            let file = self.store.file();
            if let Err(error) = ignore_missing(std::fs::remove_file(file.path())) {
                tracing::error!("cannot remove {}: {error}", file.path().display());
            }
        }
        block_in_place(|| self.store.clean_up(&history, open, left));
    }

    /// The version in the site directory, and that directory. Blocks.
    fn installed(&self) -> Option<(SiteVersion, &Path)> {
        let site = self.site.as_ref().filter(|site| site.is_directory())?;
        let history = self.history.lock();
        let open = history.open.as_ref().filter(|open| open.is_switched());
        Some((open.map(|open| &open.version).or_else(|| history.active_version())?.clone(), &site.path))
    }

    /// The site directory and the operator's directory from which it was copied, unless one of these graph files was
    /// edited since. Blocks.
    pub(crate) fn source_of(&self, graph_files: impl FnOnce() -> BTreeSet<PathBuf>) -> Option<(PathBuf, PathBuf)> {
        let (version, site) = self.installed()?;
        let site = normalize_path(site);
        let is_edited =
            |file: &PathBuf| file.starts_with(&site) && !file.is_dir() && has_changed_since(file, version.time_ms);
        let source = version.source.directory.clone()?;
        (!version.is_edited && !graph_files().iter().any(is_edited)).then_some((site, source))
    }

    /// The files in the site directory that were edited or added since mgmt installed it. Blocks.
    pub(crate) fn hand_edits(&self, managed: &[PathBuf]) -> Vec<PathBuf> {
        let Some((version, path)) = self.installed() else { return Vec::new() };
        let records = InstalledSite::load(self.store.directory.host_directory());
        let Some(record) = records.iter().rfind(|it| Some(it.hash()) == version.hash) else { return Vec::new() };
        record.edits(path, managed, version.time_ms).unwrap_or_else(|error| {
            tracing::warn!("cannot look for edits in {}: {error}", path.display());
            Vec::new()
        })
    }

    pub(crate) fn rollback_note(&self) -> Option<String> {
        self.history.lock().rollback_note()
    }

    /// The warning of a host whose `graph` is a version that failed a health check. Blocks.
    pub(crate) fn failed_check_warning(&self, graph: &Path) -> Option<String> {
        let (version, _) = self.installed().filter(|(_, site)| graph.starts_with(site))?;
        Some(format!(
            "version {} of the site failed the health check `{}`. Fix the cause and run `mgmt apply --agent` again, or \
             run `mgmt rollback`",
            version.number, version.failed_check?
        ))
    }

    /// The part of `mgmt status`. `None` unless `graph` is within a site that `apply --agent` installed. Blocks.
    pub(crate) fn status(&self, graph: &Path, managed: impl FnOnce(&Path) -> Vec<PathBuf>) -> Option<SiteStatus> {
        let (version, site) = self.installed().filter(|(_, site)| graph.starts_with(site))?;
        let mut status = version.status();
        status.edited |= !self.hand_edits(&managed(site)).is_empty();
        if let Some(open) = self.open_apply().filter(|open| open.version.directory == version.directory) {
            open.progress(&BootMoment::now()).word().clone_into(&mut status.result);
        }
        Some(status)
    }
}

/// Why an apply cannot continue after the agent's start.
fn interruption(open: &OpenApply, settings: &RunSettings) -> Option<String> {
    let running = settings.service.as_ref().and_then(|start| start.settings.as_ref());
    if !BootMoment::now().is_in_boot_of(&open.began) {
        Some("the host rebooted before the change was verified".to_owned())
    } else if running.is_some_and(|running| !open.site.is_selected_by(&running.graph, &open.version.graph)) {
        Some("the agent restarted with another `graph` setting".to_owned())
    } else {
        restart_failure(open.starts + 1)
    }
}
