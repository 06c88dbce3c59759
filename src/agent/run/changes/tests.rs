//! Crashes `mgmt apply --agent` and `--ssh` between any two actions, on real files. Deploys have their own simulation.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::host_dir::HostDir;
use mgmt_host::safety::restore_point::{PathChange, RestorePoint};

use super::executor::{ChangeExecutor, ChangeTerms, ChangedGraph};
use super::front::local::{LocalFront, MachineRun};
use crate::change::baseline::Baseline;
use crate::change::directory::ChangeDirectory;
use crate::change::machine::{ChangeStage, VerificationSample};
use crate::change::verification::ResourceHealth;
use crate::handover::applies::LocalApplies;
use crate::handover::history::ApplyHistory;
use crate::handover::installed_site::DirectoryId;
use crate::handover::open_apply::{OpenApply, PreviousSite};
use crate::handover::site_directory::SiteDirectory;
use crate::handover::site_policy::SitePolicy;
use crate::handover::store::{ApplyRoute, ApplyStore};
use crate::handover::terms::{ApplyTerms, OnFailure};
use crate::handover::version::{SiteVersion, VersionResult};
use crate::run::SentApply;
use crate::run::site_switch::SiteSwitch;

/// An engine whose graph copies the site's `conf` to the host.
struct SimulatedGraph {
    host: Arc<SimulatedHost>,
    point: RestorePoint,
    is_broken: bool,
}

impl ChangedGraph for SimulatedGraph {
    fn open_restore_point(&self, path: &Path) -> std::io::Result<()> {
        self.point.open(path)
    }

    fn close_restore_point(&self) {
        self.point.close();
    }

    async fn sample(&mut self, _: &ChangeTerms, _: Duration) -> VerificationSample {
        drop(self.point.keep_paths([(self.host.path("conf"), PathChange::Entry)]).unwrap());
        fs::copy(self.host.site.path.join("conf"), self.host.path("conf")).unwrap();
        let failed = Vec::from_iter(self.is_broken.then(|| ("svc[app]".to_owned(), "it crashed".to_owned())));
        let health = ResourceHealth { failed, has_changed: true, ..ResourceHealth::default() };
        VerificationSample { health: Some(health), ..VerificationSample::default() }
    }

    async fn load_previous(&self, _: (SiteSwitch, bool), _: &ChangeDirectory) -> Vec<String> {
        Vec::new()
    }
}

struct SimulatedHost {
    directory: tempfile::TempDir,
    route: ApplyRoute,
    site: SiteDirectory,
}

impl SimulatedHost {
    fn new(route: ApplyRoute) -> Arc<Self> {
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let site = SiteDirectory::without_setting(directory.path().join("site"));
        let host = Self { directory, route, site };
        for (name, text) in [("site", "old"), ("site.before-1", "new")] {
            fs::create_dir(host.path(name)).unwrap();
            fs::write(host.path(name).join("conf"), text).unwrap();
        }
        fs::write(host.path("conf"), "old").unwrap();
        Arc::new(host)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// What a new process finds on the disk.
    fn applies(&self) -> Arc<LocalApplies> {
        let store = ApplyStore { route: self.route, ..ApplyStore::new(&self.path("solo")) };
        let history = store.load().unwrap();
        Arc::new(LocalApplies::new(store, history))
    }

    fn executor(self: &Arc<Self>, is_broken: bool) -> ChangeExecutor<SimulatedGraph> {
        let graph = SimulatedGraph { host: Arc::clone(self), point: RestorePoint::default(), is_broken };
        ChangeExecutor::new(graph, &self.path("solo"), None)
    }

    fn open_apply(&self) -> OpenApply {
        let staged = self.path("site.before-1");
        let version = SiteVersion::new(1, "graph.yaml".into(), DirectoryId::of(&staged).unwrap());
        let terms = ApplyTerms { on_failure: OnFailure::RollBack, ..ApplyTerms::default() };
        let policy =
            SitePolicy { checks: Vec::new(), has_skipped_checks: false, undo: Vec::new(), limit: Duration::MAX };
        let previous = PreviousSite { directory: DirectoryId::of(&self.site.path).ok(), ..PreviousSite::default() };
        OpenApply::new(version, terms, policy, self.site.clone(), staged, previous, Baseline::default())
    }

    /// Returns whether the apply ended before its crash.
    async fn apply(self: &Arc<Self>, is_broken: bool, crash_before: usize) -> bool {
        let open = self.open_apply();
        let history = ApplyHistory { serial: 1, open: Some(open.clone()), ..ApplyHistory::default() };
        let mut executor = self.executor(is_broken);
        let mut front = LocalFront::new(&self.applies(), None, open.clone());
        front.prepare(&mut executor, history).await.unwrap();
        if crash_before == 0 {
            return false;
        }
        self.site.exchange(&open.staged).unwrap();
        Self::run_until(front, executor, crash_before - 1).await
    }

    async fn run_until(mut front: LocalFront, mut executor: ChangeExecutor<SimulatedGraph>, actions: usize) -> bool {
        let mut run = MachineRun::new();
        for _ in 0..actions {
            if !front.perform_next(&mut run, &mut executor, |_| true).await {
                return true;
            }
        }
        false
    }

    /// The start of an agent, which performs this many actions.
    async fn restart_agent(self: &Arc<Self>, is_broken: bool, actions: usize) {
        let applies = self.applies();
        let executor = self.executor(is_broken);
        let Some(open) = applies.open_apply() else { return };
        let has_restored = applies.resume(&open, None, &executor.graph.point).await;
        assert_eq!(has_restored, open.stage == ChangeStage::RollingBack);
        if let Some(open) = applies.open_apply() {
            Self::run_until(LocalFront::new(&applies, None, open), executor, actions).await;
        }
    }

    /// Returns the result, after it has checked that the site and the host agree with it.
    fn result(&self) -> Option<VersionResult> {
        let history = self.applies().history();
        let result = history.last.map(|outcome| outcome.result);
        let expected = if result == Some(VersionResult::Verified) { "new" } else { "old" };
        assert_eq!(history.open, None);
        assert_eq!(fs::read_to_string(self.path("conf")).unwrap(), expected, "{result:?}");
        assert_eq!(fs::read_to_string(self.path("site/conf")).unwrap(), expected, "{result:?}");
        result
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_finishes_its_apply_after_two_crashes_between_any_actions() {
    for (is_broken, expected) in [(false, VersionResult::Verified), (true, VersionResult::RolledBack)] {
        'crashes: for first in 0.. {
            for second in 0..12 {
                let host = SimulatedHost::new(ApplyRoute::Agent);
                if host.apply(is_broken, first).await {
                    assert!(first > 6 && host.result() == Some(expected), "{first} actions");
                    break 'crashes;
                }
                host.restart_agent(is_broken, second).await;
                host.restart_agent(is_broken, usize::MAX).await;
                assert_eq!(host.result(), (first > 0).then_some(expected), "crashes at {first} and {second}");
            }
        }
    }
}

#[test]
fn an_apply_over_ssh_is_kept_or_rolled_back_whole_after_a_crash_between_any_actions() {
    let runtime = crate::run::runtime().unwrap();
    for is_broken in [false, true] {
        let mut results = Vec::new();
        for crash_before in 0.. {
            let host = SimulatedHost::new(ApplyRoute::Ssh);
            let has_ended = runtime.block_on(host.apply(is_broken, crash_before));
            let host_dir = HostDir { hostname: "solo".to_owned(), prefix: host.path("") };
            SentApply::load(&host_dir).unwrap().end_interrupted().unwrap();
            results.push(host.result());
            if has_ended {
                break;
            }
        }
        results.dedup();
        let kept = (!is_broken).then_some(Some(VersionResult::Verified));
        assert_eq!(results, Vec::from_iter([None, Some(VersionResult::RolledBack)].into_iter().chain(kept)));
    }
}
