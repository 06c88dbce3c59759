//! What the tasks and the requests of an agent share about deploys, and how an agent resumes them at its start.

pub(crate) mod command_results;
pub(crate) mod login_sessions;
mod site_status;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::control::status::DeployStatus;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use mgmt_base::time::unix_ms;
use mgmt_base::verdict::HostCondition;
use mgmt_host::HostServices;
use mgmt_mesh::control::handle::MeshHandle;
use mgmt_site::assemble::GraphSite;
use mgmt_site::host_choice::HostLabels;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::block_in_place;
use tokio::time::Instant;

use crate::change::machine::HostStep;
use crate::deploy::files::blobs::BlobStore;
use crate::deploy::host::directory::{DeployDirectory, RESTORE_POINT};
use crate::deploy::host::machine::DeployMachine;
use crate::deploy::host::state::{HostDeployState, StateChange};
use crate::deploy::records::{HostStage, OfferReport, SiteRecords};
use crate::deploy::signed::manifest::BundleId;
use crate::exchange::ExchangeState;
use crate::graph_choice::GraphChoice;
use crate::obeyed_site::ObeyedSite;
use crate::service::pauses::{HostPause, PauseFile};
use crate::settings::{GraphSource, RunSettings};

use command_results::CommandResults;
use login_sessions::LoginSessions;
use site_status::{JOIN_GRACE, SiteDeployStatus};

const RETRY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How far the request of an operator is to try the version that is done again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryRequest {
    Made,
    Begun,
}

pub(crate) struct HostDeploys {
    pub(crate) directory: DeployDirectory,
    pub(crate) blobs: Arc<BlobStore>,
    pub(crate) mesh: MeshHandle,
    pub(crate) exchange: ExchangeState,
    /// False for a run with a graph file of its own, or one that ends by itself.
    pub(crate) applies_versions: bool,
    /// The labels of options and settings.
    pub(crate) own_labels: HostLabels,
    pub(crate) obedience: Mutex<Option<ObeyedSite>>,
    /// Makes the follower read the obeyed site again, and retry the paths that a rollback could not restore.
    pub(crate) wake_follower: Arc<Notify>,
    /// When the agent started, or began to obey its present site.
    obeys_since: Mutex<Instant>,
    join_grace: Duration,
    pub(crate) retry: Mutex<Option<RetryRequest>>,
    /// Locked while it is saved.
    pub(crate) state: Mutex<HostDeployState>,
    /// The report on a version that the host has not tried.
    pub(crate) offer: Mutex<Option<OfferReport>>,
    /// The health check that failed when the host last tried to begin a version.
    pub(crate) blocking_check: Mutex<Option<String>>,
    /// Why the version that is to run cannot be unpacked.
    pub(crate) damage: Mutex<Option<String>>,
    /// Held while a plan is made.
    pub(crate) planning: tokio::sync::Mutex<()>,
    pub(crate) commands: CommandResults,
    /// The same for unsigned actions, which must not use up the room of signed ones.
    pub(crate) queries: CommandResults,
    pub(crate) logins: LoginSessions,
}

impl HostDeploys {
    /// Reads the state of the host, and points the settings to the version that is to run.
    pub(crate) async fn open(
        settings: &mut RunSettings,
        host: &HostServices,
        exchange: ExchangeState,
    ) -> Result<Arc<Self>, Failure> {
        let directory = DeployDirectory::new(&settings.host_directory);
        let stays = settings.serve_control && !settings.exit_when_converged;
        let mut deploys = Self {
            blobs: Arc::new(BlobStore::new(directory.path("files"))),
            mesh: MeshHandle::from_host_extensions(host),
            applies_versions: stays && (host.is_service || settings.source == GraphSource::Empty),
            own_labels: settings.options.site.facts.labels.clone(),
            directory,
            exchange,
            obedience: Mutex::default(),
            wake_follower: Arc::default(),
            obeys_since: Mutex::new(Instant::now()),
            join_grace: settings.timer_divisor.shorten(JOIN_GRACE),
            retry: Mutex::default(),
            state: Mutex::default(),
            offer: Mutex::default(),
            blocking_check: Mutex::default(),
            damage: Mutex::default(),
            planning: tokio::sync::Mutex::default(),
            commands: CommandResults::default(),
            queries: CommandResults::default(),
            logins: LoginSessions::new(),
        };
        match deploys.resume(settings, host).await {
            // The service stays in its mesh. Its own graph must not take the place of a deployed one.
            Err(failure) if host.is_service && failure.exit != Exit::Outdated => {
                tracing::error!("{failure}");
                GraphChoice::unavailable(deploys.directory.path("missing")).apply_to(settings);
                *deploys.offer.lock() = Some(OfferReport::waiting(0, &failure.to_string()));
                deploys.applies_versions = false;
            }
            result => result?,
        }
        Ok(Arc::new(deploys))
    }

    async fn resume(&self, settings: &mut RunSettings, host: &HostServices) -> Result<(), Failure> {
        settings.options.site.facts.labels.extend(self.directory.labels()?.unwrap_or_default().labels);
        let (mut obedience, state) = (self.directory.obedience()?, self.directory.state()?);
        // The stored site may know a higher version than the settings.
        if let Some(site) = settings.service.as_ref().and_then(|start| start.settings.as_ref()?.obey.as_ref())
            && obedience.as_ref().is_none_or(|known| known.id != site.id)
        {
            self.directory.obey_file().save(&Some(site.clone()))?;
            obedience = Some(site.clone());
        }
        (*self.obedience.lock(), *self.state.lock()) = (obedience, state);
        if !self.applies_versions {
            return Ok(());
        }
        let unusable = |error| Failure::path("use", &self.directory.path(""), &error);
        self.directory.clean().map_err(unusable)?;
        self.save(&StateChange::CountStart)?;
        let state = self.state();
        match DeployMachine::before_start(&state) {
            Some(HostStep::Restore) => {
                let pauses = PauseFile::in_directory(&settings.host_directory).in_force().unwrap_or_default();
                self.restore(&pauses).await?;
                host.safety.set_repeats_no_commands(self.state().trusts_earlier_commands());
            }
            Some(_) => host.safety.restore_point.open(&self.directory.path(RESTORE_POINT)).map_err(unusable)?,
            None => {}
        }
        match state.active().map(|manifest| self.install(manifest.files, manifest.number)) {
            Some(Ok(choice)) => choice.apply_to(settings),
            // The host manages nothing until it has fetched the files again.
            Some(Err(_)) if host.is_service => {
                GraphChoice::unavailable(self.directory.path("missing")).apply_to(settings)
            }
            Some(Err(_)) | None => {}
        }
        Ok(())
    }

    pub(crate) fn state(&self) -> HostDeployState {
        self.state.lock().clone()
    }

    pub(crate) fn obedience(&self) -> Option<ObeyedSite> {
        self.obedience.lock().clone()
    }

    pub(crate) fn read_obedience(&self) -> Result<(), Failure> {
        let site = self.directory.obedience()?;
        if site.as_ref().map(|site| site.id) != self.obedience().map(|site| site.id) {
            *self.obeys_since.lock() = Instant::now();
        }
        *self.obedience.lock() = site;
        self.wake_follower.notify_one();
        Ok(())
    }

    /// Changes the state if it can be saved.
    pub(crate) fn update(&self, change: impl FnOnce(&mut HostDeployState)) -> Result<(), Failure> {
        let mut known = self.state.lock();
        let mut state = known.clone();
        change(&mut state);
        if state != *known {
            block_in_place(|| self.directory.state_file().save(&state))?;
            *known = state;
        }
        Ok(())
    }

    /// Makes a step, also in memory alone where that is allowed.
    pub(crate) fn save(&self, change: &StateChange) -> Result<(), Failure> {
        match self.update(|state| state.apply(change, unix_ms())) {
            Err(failure) if !change.must_be_saved() => {
                tracing::error!("deploy: {failure}");
                self.state.lock().apply(change, unix_ms());
                Ok(())
            }
            result => result,
        }
    }

    pub(crate) async fn restore(&self, pauses: &[HostPause]) -> Result<(), Failure> {
        self.directory.restore(&self.state(), pauses).await.iter().try_for_each(|remark| self.save(remark))
    }

    /// Says so if the host lacks the version that is done.
    pub(crate) fn condition(&self) -> Option<HostCondition> {
        let offer = self.offer.lock().clone();
        let state = self.state.lock();
        let done = state.missed_version().filter(|_| self.applies_versions)?;
        let waits = offer.filter(|offer| offer.number >= done && offer.stage == HostStage::Waiting);
        let why = waits.map(|offer| offer.why);
        Some(match state.runs.as_ref().map(|runs| runs.number) {
            Some(runs) if state.refuses(done) => HostCondition::OlderVersion { done, runs },
            Some(runs) => HostCondition::LeftBehind { done, runs, why },
            None => HostCondition::NoVersion { done, why },
        })
    }

    /// What keeps the host from receiving deploys. Only monitoring uses it.
    pub(crate) fn site_conditions(&self) -> Vec<HostCondition> {
        let Some(site) = self.obedience().filter(|_| self.applies_versions) else { return Vec::new() };
        let rollout =
            self.mesh.node().map(|node| node.store.read(|keyspace| SiteRecords { keyspace, site: site.id }.rollout()));
        let offer = self.offer.lock().clone();
        let is_grace_over = self.obeys_since.lock().elapsed() >= self.join_grace;
        SiteDeployStatus {
            site: &site,
            state: &self.state(),
            offer: offer.as_ref(),
            rollout,
            is_grace_over,
            now_ms: unix_ms(),
        }
        .conditions()
    }

    /// Has a lacking version tried again, and waits for the end of that trial as long as it can end.
    pub(crate) async fn retry_failed_version(&self, is_unpaused: impl Fn() -> bool) {
        if self.condition().is_none() {
            return;
        }
        *self.retry.lock() = Some(RetryRequest::Made);
        self.wake_follower.notify_one();
        let is_open = || self.retry.lock().is_some();
        // A host that was left behind lacks nothing during verification.
        let is_undecided = || self.condition().is_some() || self.state.lock().verification.is_some();
        while is_open() && is_undecided() && self.mesh.node().is_some() && is_unpaused() {
            tokio::time::sleep(RETRY_POLL_INTERVAL).await;
        }
    }

    /// Waits for the end of a verification, as long as it can end.
    pub(crate) async fn wait_for_verification(&self, is_unpaused: impl Fn() -> bool) {
        while self.state().verification.is_some() && self.mesh.node().is_some() && is_unpaused() {
            tokio::time::sleep(RETRY_POLL_INTERVAL).await;
        }
    }

    /// The paths in which a version differs from the last good one. Blocks. Unpacking reports a damaged list.
    pub(crate) fn changed_files(&self, bundle: BundleId) -> Vec<PathBuf> {
        let entries = |bundle: Option<BundleId>| Some(self.blobs.list(bundle?).ok()?.entries);
        let [old, new] =
            [self.state().runs.map(|runs| runs.files), Some(bundle)].map(|it| entries(it).unwrap_or_default());
        old.keys().chain(new.keys()).filter(|path| old.get(*path) != new.get(*path)).map(PathBuf::from).collect()
    }

    /// The part of `mgmt status`; `None` on a host that obeys no site.
    pub(crate) fn status(&self, own_graph: &GraphChoice) -> Option<DeployStatus> {
        let (site, state, offer) = (self.obedience(), self.state(), self.offer.lock().clone());
        if site.is_none() && offer.is_none() {
            return None;
        }
        let own = own_graph.source.file().filter(|_| self.applies_versions && state.active().is_some());
        let unread = own.map(|path| match GraphSite::open(path).directory() {
            Some(directory) => mgmt_site::site_files::list_directory(directory).unwrap_or_default(),
            None => Vec::from_iter(path.exists().then(|| path.to_owned())),
        });
        Some(DeployStatus {
            site: site.map(String::from),
            applies_versions: self.applies_versions,
            runs: state.runs.as_ref().map(|manifest| manifest.number),
            done: state.done,
            lacks: state.missed_version().filter(|_| self.applies_versions),
            offer: offer.or(state.last_applied).map(to_json),
            unread_files: unread.iter().flatten().map(|path| path.to_string_lossy().into_owned()).collect(),
        })
    }

    pub(crate) fn install(&self, bundle: BundleId, number: u64) -> Result<GraphChoice, Failure> {
        let graph = block_in_place(|| self.directory.install(&self.blobs, bundle));
        let graph = graph
            .map_err(|error| Failure::path(&format!("unpack version {number} in"), &self.directory.path(""), &error));
        *self.damage.lock() = graph.as_ref().err().map(|failure| failure.to_string());
        graph.map(GraphChoice::unpacked)
    }
}
