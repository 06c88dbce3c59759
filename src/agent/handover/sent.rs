//! The change of `mgmt apply --ssh` on its host, where a run that ends with the change takes the place of the agent.
//!
//! The run verifies the change. The rollback comes after the run has ended, so it is the same as after a crash: it
//! restores the host, and does not run the previous site, whose `--set` values are not stored. The caller holds a lock
//! that keeps other applies out. All functions block.

mod answers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_base::time::unix_ms;
use mgmt_engine::runner::PendingRefreshStore as _;
use mgmt_engine::{Graph, Id};
use mgmt_host::HostServices;
use mgmt_host::safety::restore_point::RestorePoint;
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::files::{create_private_directories, ignore_missing};
use mgmt_resources::traits::Subject;
use mgmt_site::host_choice::HostLabels;
use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Runtime};

use super::applies::{ApplyFindings, LocalApplies};
use super::history::ApplyHistory;
use super::installed_site::DirectoryId;
use super::open_apply::{ApplyProgress, OpenApply, PreviousSite};
use super::site_directory::SiteDirectory;
use super::site_policy::SitePolicy;
use super::store::ApplyStore;
use super::terms::ApplyTerms;
use super::version::{ApplyOutcome, SiteVersion, VersionResult};
use crate::change::account_changes;
use crate::change::login_groups::LoginGroups;
use crate::change::machine::{ChangeMachine, ChangeStage, FailureDecision, HostStep, Protection};
use crate::change::rescue_timer::RescueTimer;
use crate::kinds::subject_of;
use crate::prune::LedgerFile;
use crate::restored_access::present_host;
use crate::service::index::StoredId;
use crate::service::pauses::BootMoment;
use crate::service::pending_refreshes::{PendingRefreshFile, RefreshOwner};
pub use answers::OperatorAnswer;
use answers::{AnswerFile, Answers};

pub(crate) const ANSWER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What the operator's side decided about one host.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SentTerms {
    pub terms: ApplyTerms,
    /// For the history.
    pub operator: String,
    /// The account that the operator logs in to.
    pub account: Option<String>,
    /// They select the host's health checks.
    pub labels: HostLabels,
    /// The units that had already failed when the plan was made.
    pub failed_units: BTreeSet<String>,
}

/// What the run did with its resources.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SentRun {
    pub changed: BTreeSet<String>,
    pub failed: BTreeSet<String>,
}

/// The applies over SSH of one host.
#[derive(Clone)]
pub struct SentApply {
    applies: Arc<LocalApplies>,
    host_dir: HostDir,
    began: BootMoment,
    /// The digests of the declarations in the graph of the run.
    declarations: Arc<OnceLock<BTreeMap<Id, u64>>>,
}

/// The copy of the site that the last apply ran.
pub fn applied_site(host_dir: &HostDir) -> PathBuf {
    host_dir.path().join("ssh/site")
}

/// Call it when another graph is about to be applied. An interrupted apply without a rescue timer waits for the next SSH
/// session, which must not roll it back over that graph's changes.
pub(crate) fn keep_interrupted_apply(host_directory: &Path) -> Result<(), Failure> {
    let store = ApplyStore::for_ssh(host_directory);
    let ApplyHistory { open, serial, .. } = store.load()?;
    let answers = AnswerFile::of(&store);
    if let Some(open) = open
        && open.terms.protection() == Protection::RestorePoint
        && answers.read(serial).decision.is_none()
    {
        answers.add(serial, OperatorAnswer::Decision(FailureDecision::Keep))?;
        tracing::warn!("the interrupted `apply --ssh` by {} will no longer be rolled back", Escaped(&open.by));
    }
    Ok(())
}

fn timer() -> RescueTimer {
    RescueTimer("mgmt-apply-rescue".to_owned())
}

fn runtime() -> Result<Runtime, Failure> {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    runtime.map_err(|error| Failure::new(Exit::Unavailable, format!("cannot start threads: {error}")))
}

impl SentApply {
    /// Reads the saved state.
    ///
    /// # Errors
    /// It is too new.
    pub fn load(host_dir: &HostDir) -> Result<Self, Failure> {
        let store = ApplyStore::for_ssh(&host_dir.path());
        let history = LocalApplies::load_history(&store)?;
        let applies = Arc::new(LocalApplies::new(store, history));
        Ok(Self { applies, host_dir: host_dir.clone(), began: BootMoment::now(), declarations: Arc::default() })
    }

    /// The version that the last kept apply installed.
    pub fn active_version(&self) -> Option<SiteVersion> {
        self.applies.history().active_version().cloned()
    }

    /// Counts the applies, including the open one.
    pub fn serial(&self) -> u64 {
        self.applies.latest().0
    }

    pub fn is_open(&self) -> bool {
        self.applies.open_apply().is_some()
    }

    /// `None` unless that apply is open.
    pub fn progress(&self, serial: u64) -> Option<ApplyProgress> {
        let open = self.applies.open_apply()?;
        (self.serial() == serial).then(|| open.progress(&BootMoment::now()))
    }

    /// `None` unless that apply is the last one that ended.
    pub fn outcome(&self, serial: u64) -> Option<ApplyOutcome> {
        self.applies.latest().1.filter(|outcome| outcome.serial == serial)
    }

    /// How long the run may take. `None` if the change cannot be rolled back.
    pub fn time_limit(&self) -> Option<Duration> {
        self.applies.open_apply().filter(|open| open.terms.can_roll_back()).map(|open| open.policy.limit)
    }

    pub(crate) fn elapsed(&self) -> Duration {
        BootMoment::now().since(&self.began)
    }

    /// The warnings for a plan.
    pub fn warnings(&self) -> Vec<String> {
        let open = self.applies.open_apply().filter(|open| open.terms.can_roll_back());
        let open = open.map(|open| format!("the apply by {} is not finished, and may still be rolled back", open.by));
        let restored = self.applies.store.directory.restored_access();
        let mut access = None;
        if restored.file().path().exists() {
            access = present_host()
                .map_or_else(|failure| Some(failure.to_string()), |host| restored.agentless_warning(&host));
        }
        let (unrestored, _) = self.applies.store.directory.leftover_remarks();
        open.into_iter().chain(access).chain(unrestored).collect()
    }

    /// Makes the change ready to be rolled back, and replaces the applied site with `copy`. `graph` is relative to
    /// `copy`. The rescue timer runs `rescue_command`. After a failure, everything is as it was.
    ///
    /// # Errors
    /// The site's health checks are invalid, or the disk or systemd fails.
    pub fn begin(&self, copy: &Path, graph: &Path, sent: SentTerms, rescue_command: &[&str]) -> Result<(), Failure> {
        let runtime = runtime()?;
        AnswerFile::of(&self.applies.store).clear()?;
        let mut history = self.applies.history();
        let open = runtime.block_on(self.stage(&history, copy, graph, sent))?;
        history.serial += 1;
        history.open = Some(open.clone());
        let protected = runtime.block_on(self.protect(&open, rescue_command));
        let saved = protected.and(self.applies.replace(history)).or_else(|failure| {
            if open.terms.can_roll_back() {
                return Err(failure.with_hint("To apply the site without a rollback, add --no-rollback"));
            }
            tracing::warn!("{failure}");
            Ok(())
        });
        let switch = || {
            let result = open.site.exchange(&open.staged).and_then(|()| open.site.sync());
            result.map_err(|error| Failure::path("replace", &open.site.path, &error))
        };
        saved.and_then(|()| switch()).inspect_err(|_| {
            self.applies.abandon();
            runtime.block_on(disarm());
        })
    }

    async fn stage(
        &self,
        history: &ApplyHistory,
        copy: &Path,
        graph: &Path,
        sent: SentTerms,
    ) -> Result<OpenApply, Failure> {
        let SentTerms { terms, operator, account, labels, failed_units } = sent;
        let site = SiteDirectory::without_setting(applied_site(&self.host_dir));
        let read = |graph: &Path| SitePolicy::read(graph, &self.host_dir.hostname, &labels);
        let mut policy = read(&copy.join(graph))?;
        policy.prepare_checks(&terms, || read(&site.path.join(&history.active_version()?.graph)).ok()).await;
        let login_groups = account.map_or(Ok(None), |account| LoginGroups::read(&Accounts::new(), &account));
        let previous = PreviousSite {
            directory: DirectoryId::of(&site.path).ok(),
            managed: Vec::new(),
            setting: None,
            pauses: Vec::new(),
            login_groups: login_groups.map_err(|fault| Failure::new(Exit::Failed, fault))?,
            refreshes: self.refreshes(&site.path.join(graph)).1.into_iter().map(StoredId).collect(),
        };
        let staged = site.path.with_extension("other");
        let stage = || {
            create_private_directories(site.path.parent().unwrap_or(&site.path))?;
            ignore_missing(std::fs::remove_dir_all(&staged))?;
            std::fs::rename(copy, &staged)?;
            DirectoryId::of(&staged)
        };
        let version = SiteVersion {
            number: history.next_number(),
            source: terms.source.clone(),
            graph: graph.to_owned(),
            by: Some(operator),
            time_ms: unix_ms(),
            result: VersionResult::Unverified,
            failed_check: None,
            is_edited: false,
            kept_at: None,
            hash: None,
            directory: stage().map_err(|error| Failure::path("create", &staged, &error))?,
        };
        let ignored = &history.failing | &failed_units;
        Ok(OpenApply { ignored, ..OpenApply::new(version, terms, policy, site, staged, previous) })
    }

    fn refreshes(&self, graph: &Path) -> (PendingRefreshFile, BTreeSet<Id>) {
        let file = PendingRefreshFile::in_directory(&self.host_dir.path());
        let pending = file.load(RefreshOwner::new(None, Some(graph)), |_| true);
        (file, pending)
    }

    fn restore_point(&self) -> PathBuf {
        self.applies.store.directory.path(self.applies.store.restore_point())
    }

    async fn protect(&self, open: &OpenApply, rescue_command: &[&str]) -> Result<(), Failure> {
        for step in ChangeMachine::prepare(open.terms.protection()) {
            if step == HostStep::OpenRestorePoint {
                let point = self.restore_point();
                let store = &self.applies.store;
                let result = store.directory.discard(store.restore_point());
                let result = result.and_then(|()| RestorePoint::default().open(&point));
                result.map_err(|error| Failure::path("write", &point, &error))?;
                LedgerFile::in_directory(&self.host_dir.path()).save_copy(&point)?;
                account_changes::record(&point, &open.terms.access.grants, &Accounts::new())?;
            } else if matches!(sd_notify::booted(), Ok(true)) {
                timer().arm(rescue_command).await?;
            }
        }
        Ok(())
    }

    /// Makes the repairs of a run record what they replace.
    pub(crate) fn attach(&self, host: &HostServices) -> Result<Arc<LocalApplies>, Failure> {
        if self.applies.open_apply().is_some_and(|open| open.terms.can_roll_back()) {
            let point = self.restore_point();
            host.safety.restore_point.open(&point).map_err(|error| Failure::path("use", &point, &error))?;
        }
        Ok(Arc::clone(&self.applies))
    }

    /// Passes an answer to the run of that apply. Needs no lock.
    ///
    /// # Errors
    /// The disk fails.
    pub fn answer(&self, serial: u64, answer: OperatorAnswer) -> Result<(), Failure> {
        AnswerFile::of(&self.applies.store).add(serial, answer)
    }

    /// Call it with the graph of the run. An earlier failure is no excuse for a resource whose declaration has changed.
    pub(crate) fn compare_declarations(&self, graph: &Graph) {
        let digests = graph.vertices().iter().map(|vertex| (vertex.id.clone(), vertex.declaration.0));
        let digests = self.declarations.get_or_init(|| digests.collect());
        let mut changed = self.applies.history().declarations;
        changed.retain(|name, old| Id::parse(name).and_then(|id| digests.get(&id)).is_some_and(|new| new != old));
        self.applies.update_in_memory(|open| open.ignored.retain(|name| !changed.contains_key(name)));
    }

    /// Remembers what the next apply needs to tell old failures from new ones.
    fn remember_failures(&self, run: &SentRun) -> Result<(), Failure> {
        // The next plan shows which units have failed.
        let is_unit = |id: &Id| subject_of(id) == Subject::Unit;
        let mut failing = run.failed.clone();
        failing.retain(|name| Id::parse(name).is_some_and(|id| !is_unit(&id)));
        let digests = self.declarations.get().into_iter().flatten();
        let relevant = digests.filter(|(id, _)| is_unit(id) || failing.contains(&id.to_string()));
        let declarations: BTreeMap<_, _> = relevant.map(|(id, digest)| (id.to_string(), *digest)).collect();
        let known = self.applies.history();
        if known.failing == failing && known.declarations == declarations {
            return Ok(());
        }
        self.applies.change(|history| {
            history.failing = failing;
            history.declarations = declarations;
        })
    }

    pub(crate) fn read_answers(&self) {
        let Some(open) = self.applies.open_apply() else { return };
        let Answers { login, decision, .. } = AnswerFile::of(&self.applies.store).read(self.serial());
        match login {
            Some(Ok(())) if !open.is_login_confirmed => self.applies.update_or_warn(|it| it.is_login_confirmed = true),
            Some(Err(why)) if open.login_failure.is_none() => {
                self.applies.update_in_memory(|open| open.login_failure = Some(why));
            }
            _ => {}
        }
        self.applies.execution.lock().decision = decision.map(|decision| (decision, open.by));
    }

    /// Ends the change after its run: waits for the operator's decision about a failure, and carries it out. `run` is
    /// an error if the run did not start.
    ///
    /// # Errors
    /// Threads cannot be started. The change then stays open.
    pub fn finish(&self, run: Result<&SentRun, &Failure>) -> Result<Option<ApplyOutcome>, Failure> {
        let runtime = runtime()?;
        let nothing = SentRun::default();
        if let Err(failure) = run {
            self.applies.update_or_warn(|open| open.fail(failure.to_string(), Duration::ZERO));
        }
        if let Some(open) = self.applies.open_apply() {
            let rolls_back = runtime.block_on(self.await_decision(&open)) == FailureDecision::RollBack;
            runtime.block_on(self.close(rolls_back, Some(run.unwrap_or(&nothing))));
        }
        let outcome = self.outcome(self.serial());
        if let Ok(run) = run
            && outcome.as_ref().is_some_and(|outcome| outcome.result != VersionResult::RolledBack)
        {
            self.remember_failures(run).unwrap_or_else(|failure| tracing::warn!("{failure}"));
        }
        runtime.block_on(disarm());
        Ok(outcome)
    }

    async fn await_decision(&self, open: &OpenApply) -> FailureDecision {
        if !open.terms.can_roll_back() {
            return FailureDecision::Keep;
        }
        while open.stage == ChangeStage::Failed && open.time_left(&BootMoment::now()).is_some_and(|it| !it.is_zero()) {
            if let Some(decision) = AnswerFile::of(&self.applies.store).read(self.serial()).decision {
                return decision;
            }
            tokio::time::sleep(ANSWER_POLL_INTERVAL).await;
        }
        FailureDecision::RollBack
    }

    /// Ends a change whose process is gone. Nobody verified it, so it is rolled back if it can be. Returns its outcome.
    ///
    /// # Errors
    /// Threads cannot be started.
    pub fn recover(&self) -> Result<Option<ApplyOutcome>, Failure> {
        let runtime = runtime()?;
        let mut outcome = None;
        if let Some(open) = self.applies.open_apply() {
            let reason = if BootMoment::now().is_in_boot_of(&open.began) {
                "the apply was killed before the change was verified"
            } else {
                "the host rebooted before the change was verified"
            };
            self.applies.update_in_memory(|open| _ = open.reason.get_or_insert_with(|| reason.to_owned()));
            if open.stage == ChangeStage::RollingBack || open.version.directory.is_at(&open.site.path) {
                let decision = AnswerFile::of(&self.applies.store).read(self.serial()).decision;
                let is_kept = open.stage != ChangeStage::RollingBack && decision == Some(FailureDecision::Keep);
                runtime.block_on(self.close(open.terms.can_roll_back() && !is_kept, None));
                outcome = self.outcome(self.serial());
            } else {
                self.applies.abandon();
            }
        }
        runtime.block_on(disarm());
        Ok(outcome)
    }

    /// Keeps or rolls back the failed change. `run` is `None` if nobody knows how far the run got.
    async fn close(&self, rolls_back: bool, run: Option<&SentRun>) {
        let Some(open) = self.applies.open_apply() else { return };
        if !rolls_back {
            let findings = std::mem::take(&mut self.applies.execution.lock().findings);
            return drop(self.applies.close(VersionResult::Failed, findings));
        }
        self.applies.update_or_warn(|open| open.start_rollback(None));
        // The rollback refreshes the services itself. A command that the change has notified must not run later.
        let (file, mut refreshes) = self.refreshes(&open.site.path.join(&open.version.graph));
        refreshes.retain(|id| open.previous.refreshes.contains(&StoredId(id.clone())));
        file.persist(&Vec::from_iter(refreshes), true).unwrap_or_else(|error| file.persist_failed(&error));
        self.applies.restore().await;
        let restored = self.applies.store.directory.restored_access();
        let remark = match present_host() {
            Ok(host) => restored.settle(&host),
            Err(failure) => Some(format!("revoked access may be back: {failure}")),
        };
        self.applies.add_remarks(Vec::from_iter(remark));
        // A failed command may have had effects too.
        let was_attempted = |name: &String| run.is_none_or(|it| it.changed.contains(name) || it.failed.contains(name));
        let not_undone = open.terms.irreversible.iter().map(|id| id.0.to_string()).filter(was_attempted).collect();
        self.applies.close(VersionResult::RolledBack, ApplyFindings { not_undone, ..ApplyFindings::default() });
    }
}

/// After a failure, the timer removes itself when it finds no open change.
async fn disarm() {
    timer().disarm().await.unwrap_or_else(|failure| tracing::warn!("cannot remove the rescue timer: {failure}"));
}
