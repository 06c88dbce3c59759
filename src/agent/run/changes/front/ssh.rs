//! The change of `mgmt apply --ssh` on its host, where a run that ends with the change takes the place of the agent.
//!
//! The run verifies the change. The rollback comes after the run has ended, so it is the same as after a crash: it
//! restores the host, and does not run the previous site, whose `--set` values are not stored. The caller holds a lock
//! that keeps other applies out. All functions block.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_base::time::rough_duration;
use mgmt_engine::{Graph, Id};
use mgmt_host::HostServices;
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::files::{create_private_directories, ignore_missing};
use mgmt_resources::traits::Subject;
use mgmt_site::host_choice::HostLabels;
use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Runtime};

use super::local::{LocalFront, pending_refreshes};
use crate::change::baseline::Baseline;
use crate::change::login_groups::LoginGroups;
use crate::change::machine::{ChangeStage, FailureDecision, Protection, Transition};
use crate::change::rescue::Rescue;
use crate::handover::answers::{AnswerFile, OperatorAnswer};
use crate::handover::applies::LocalApplies;
use crate::handover::history::ApplyHistory;
use crate::handover::installed_site::DirectoryId;
use crate::handover::open_apply::{ApplyProgress, OpenApply, PreviousSite};
use crate::handover::site_directory::SiteDirectory;
use crate::handover::site_policy::SitePolicy;
use crate::handover::store::ApplyStore;
use crate::handover::terms::ApplyTerms;
use crate::handover::version::{ApplyOutcome, SiteVersion, VersionResult};
use crate::kinds::subject_of;
use crate::restored_access::present_host;
use crate::run::changes::executor::{ChangeExecutor, ChangedGraph, NoGraph};
use crate::run::changes::sampler::{ChangeSampler, ChangeStart};
use crate::run::running_graph::RunningGraph;
use crate::run::signals::{ProcessSignals, SignalRequest};
use crate::run_result::RunEnding;
use crate::service::index::StoredId;
use crate::service::pauses::BootMoment;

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
        Ok(Self { applies, host_dir: host_dir.clone(), declarations: Arc::default() })
    }

    pub fn history(&self) -> ApplyHistory {
        self.applies.history()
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
        AnswerFile::of(&self.applies.store).clear()?;
        let mut executor = self.executor(NoGraph, rescue_command);
        runtime()?.block_on(async {
            let mut history = self.applies.history();
            let open = self.stage(&history, copy, graph, sent).await?;
            history.serial += 1;
            history.open = Some(open.clone());
            let mut front = LocalFront::new(&self.applies, None, open.clone());
            let result = front.prepare(&mut executor, history).await.and_then(|()| {
                let switched = open.site.exchange(&open.staged).and_then(|()| open.site.sync());
                switched.map_err(|error| Failure::path("replace", &open.site.path, &error))
            });
            if result.is_err() {
                front.abandon(&mut executor).await;
            }
            result
        })
    }

    fn executor<G: ChangedGraph>(&self, graph: G, rescue_command: &[&str]) -> ChangeExecutor<G> {
        let rescue = Rescue::Ssh(rescue_command.iter().map(ToString::to_string).collect());
        ChangeExecutor::new(graph, &self.host_dir.path(), Some(rescue))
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
        let previous = PreviousSite {
            directory: DirectoryId::of(&site.path).ok(),
            login_groups: LoginGroups::of_operator(&Accounts::new(), account.as_deref())?,
            refreshes: pending_refreshes(&self.applies, &site.path.join(graph)).1.into_iter().map(StoredId).collect(),
            ..PreviousSite::default()
        };
        let staged = site.path.with_extension("other");
        let stage = || {
            create_private_directories(site.path.parent().unwrap_or(&site.path))?;
            ignore_missing(std::fs::remove_dir_all(&staged))?;
            std::fs::rename(copy, &staged)?;
            DirectoryId::of(&staged)
        };
        let directory = stage().map_err(|error| Failure::path("create", &staged, &error))?;
        let version = SiteVersion::new(history.next_number(), graph.to_owned(), directory);
        let version = SiteVersion { source: terms.source.clone(), by: Some(operator), ..version };
        let baseline = Baseline { ignored: &history.failing | &failed_units, ..Baseline::default() };
        Ok(OpenApply::new(version, terms, policy, site, staged, previous, baseline))
    }

    /// Makes the repairs of a run record what they replace.
    pub(crate) fn attach(&self, host: &HostServices) -> Result<Arc<LocalApplies>, Failure> {
        if self.applies.open_apply().is_some_and(|open| open.terms.can_roll_back()) {
            let point = self.applies.store.directory.path(self.applies.store.restore_point());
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

    /// Call it before the engine gets `graph`. An earlier failure is no excuse for a resource whose declaration has changed.
    pub(in crate::run) fn open_change(&self, running: &Arc<RunningGraph>, graph: &Graph) -> Option<SentChange> {
        let digests = graph.vertices().iter().map(|vertex| (vertex.id.clone(), vertex.declaration.0));
        let digests = self.declarations.get_or_init(|| digests.collect());
        let earlier = self.applies.history().declarations;
        let earlier = earlier.into_iter().filter_map(|(name, digest)| Some((Id::parse(&name)?, digest)));
        let mut sampler = ChangeSampler::new(running, ChangeStart::SingleRun);
        sampler.redeclared =
            earlier.filter(|(id, old)| digests.get(id).is_some_and(|new| new != old)).map(|(id, _)| id).collect();
        let host = ChangeSampler::host_before(running);
        self.applies.update_in_memory(|open| {
            open.baseline.remove(&sampler.redeclared.iter().map(Id::to_string).collect());
            open.baseline.host = host;
        });
        let front = LocalFront::new(&self.applies, Some(running), self.applies.open_apply()?);
        Some(SentChange { front, executor: self.executor(sampler, &[]), running: Arc::clone(running) })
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

    /// Ends the change after its run: waits for the operator's decision about a failure, and carries it out. `run` is
    /// an error if the run did not start.
    ///
    /// # Errors
    /// Threads cannot be started. The change then stays open.
    pub fn finish(&self, run: Result<&SentRun, &Failure>) -> Result<Option<ApplyOutcome>, Failure> {
        if let Err(failure) = run {
            self.applies.update_or_warn(|open| open.fail(failure.to_string(), Duration::ZERO));
        }
        let attempted = run.map(|run| &run.changed | &run.failed).unwrap_or_default();
        self.applies.execution.lock().findings.attempted = Some(attempted);
        self.run_to_end()?;
        let outcome = self.outcome(self.serial());
        if let Ok(run) = run
            && outcome.as_ref().is_some_and(|outcome| outcome.result != VersionResult::RolledBack)
        {
            self.remember_failures(run).unwrap_or_else(|failure| tracing::warn!("{failure}"));
        }
        Ok(outcome)
    }

    fn run_to_end(&self) -> Result<(), Failure> {
        if let Some(open) = self.applies.open_apply() {
            let mut front = LocalFront::new(&self.applies, None, open);
            runtime()?.block_on(front.run(&mut self.executor(NoGraph, &[]), |_| true));
        }
        Ok(())
    }

    /// Ends a change whose process is gone. Nobody verified it, so it is rolled back if it can be. Returns its outcome.
    ///
    /// # Errors
    /// Threads cannot be started.
    pub fn recover(&self) -> Result<Option<ApplyOutcome>, Failure> {
        let was_open = self.is_open();
        self.end_interrupted()?;
        // The process may have been killed just before it removed the timer.
        runtime()?.block_on(Rescue::Ssh(Vec::new()).disarm());
        Ok(self.outcome(self.serial()).filter(|_| was_open))
    }

    pub(in crate::run::changes) fn end_interrupted(&self) -> Result<(), Failure> {
        match self.applies.open_apply() {
            Some(open) if open.stage == ChangeStage::RollingBack => {}
            Some(open) if open.is_switched() => {
                let reason = if BootMoment::now().is_in_boot_of(&open.began) {
                    "the apply was killed before the change was verified"
                } else {
                    "the host rebooted before the change was verified"
                };
                self.applies.update_in_memory(|open| open.fail(reason.to_owned(), Duration::ZERO));
            }
            _ => self.applies.abandon(),
        }
        self.run_to_end()
    }
}

/// The part of the change that needs the engine.
pub(in crate::run) struct SentChange {
    front: LocalFront,
    executor: ChangeExecutor<ChangeSampler>,
    running: Arc<RunningGraph>,
}

impl SentChange {
    /// Call it when the run has ended, before its engine stops. A failed change stays open, for [`SentApply::finish`].
    pub(in crate::run) async fn verify(mut self, ending: RunEnding, signals: &mut ProcessSignals) {
        if ending == RunEnding::Finished {
            self.front.start_verification(&self.running);
            tokio::select! {
                () = Box::pin(self.front.run(&mut self.executor, OpenApply::is_undecided)) => {}
                () = async { while matches!(signals.next().await, SignalRequest::Reload) {} } => {}
            }
        } else if let Some(open) = self.front.applies.open_apply().filter(|_| ending == RunEnding::TimedOut) {
            let time = rough_duration(BootMoment::now().since(&open.began).as_secs() * 1000);
            self.front.save(Transition::Fail(format!("the site was still being applied after {time}")));
        }
    }
}
