//! The agent's part in deploys: it follows the site that its host obeys, tries versions, and answers operators.

mod follower;
mod orders;
mod planning;
mod requests;
mod switch;
mod trial;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mgmt_resources::HostServices;
use mgmt_store::Space;
use serde_json::{Value, json};
use tokio::sync::{Notify, mpsc};
use tokio::task::{JoinSet, block_in_place};

use crate::common::failure::{Exit, Failure};
use crate::common::host_dir::HostDir;
use crate::common::time::unix_ms;
use crate::deploy::files::blobs::BlobStore;
use crate::deploy::host::directory::{DeployDirectory, save_versioned};
use crate::deploy::host::rescue::RescuedService;
use crate::deploy::host::state::HostDeployState;
use crate::deploy::leader::task::lead_deploys;
use crate::deploy::peers::{changed_below, fetch_bundle, with_blobs};
use crate::deploy::records::{OfferReport, SiteRecords, all_sites};
use crate::deploy::signed::manifest::BundleId;
use crate::deploy::signed::selector::HostLabels;
use crate::deploy::signed::site::ObeyedSite;
use crate::exchange::ExchangeState;
use crate::graph::assemble::GraphSite;
use crate::mesh::control::handle::MeshHandle;
use crate::mesh::node::Node;
use crate::service::pauses::{HostPause, PauseFile};

use super::control_handler::AgentControlHandler;
use super::settings::{GraphSource, RunSettings};

use switch::GraphChoice;
pub(super) use switch::{SiteSwitch, SiteSwitchRequest};

/// A version with which the agent has to start more often than this is not good.
const TRIAL_STARTS_MAX: u32 = 3;
/// The pause before a member of the Raft group tries again to fetch files that it lacks.
const FILES_RETRY_PAUSE: Duration = Duration::from_secs(30);

/// What the tasks and the requests of an agent share about deploys.
pub(super) struct HostDeploys {
    directory: DeployDirectory,
    blobs: Arc<BlobStore>,
    mesh: MeshHandle,
    exchange: ExchangeState,
    /// False for a run with a graph file of its own, or one that ends by itself.
    takes_versions: bool,
    /// The graph that runs without a deployed version.
    own_graph: GraphChoice,
    /// The labels of options and settings.
    own_labels: HostLabels,
    rescue: Option<RescuedService>,
    switches: mpsc::Sender<SiteSwitchRequest>,
    obedience: Mutex<Option<ObeyedSite>>,
    obedience_changed: Notify,
    /// Locked while it is saved.
    state: Mutex<HostDeployState>,
    /// The report on a version that the host has not tried.
    offer: Mutex<Option<OfferReport>>,
    /// Held while a plan is made.
    planning: tokio::sync::Mutex<()>,
    orders: orders::OrderResults,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl HostDeploys {
    /// Reads the state of the host, and points the settings to the version that is to run.
    pub(super) async fn open(
        settings: &mut RunSettings,
        host: &HostServices,
        exchange: ExchangeState,
    ) -> Result<(Self, mpsc::Receiver<SiteSwitchRequest>), Failure> {
        let (directory, (switches, requests)) = (DeployDirectory::new(&settings.host_directory), mpsc::channel(1));
        let host_dir = HostDir {
            hostname: settings.hostname.clone(),
            prefix: settings.host_directory.parent().map(Into::into).unwrap_or_default(),
        };
        let stays = settings.serve_control && !settings.exit_when_converged;
        let mut deploys = Self {
            blobs: Arc::new(BlobStore::new(directory.path("files"))),
            mesh: MeshHandle::from_host_extensions(host),
            takes_versions: stays && (host.is_service || settings.source == GraphSource::Empty),
            own_graph: GraphChoice::of(settings),
            own_labels: settings.options.site.facts.labels.clone(),
            rescue: settings
                .service
                .as_ref()
                .and_then(|start| RescuedService::of_this_process(host_dir, start.program.path().to_owned())),
            directory,
            exchange,
            switches,
            obedience: Mutex::default(),
            obedience_changed: Notify::new(),
            state: Mutex::default(),
            offer: Mutex::default(),
            planning: tokio::sync::Mutex::default(),
            orders: orders::OrderResults::default(),
        };
        match deploys.resume(settings, host).await {
            // The service stays in its mesh. Its own graph must not take the place of a deployed one.
            Err(failure) if host.is_service && failure.exit != Exit::Outdated => {
                tracing::error!("{}", failure.message);
                GraphChoice::unavailable(deploys.directory.path("missing")).apply_to(settings);
                *locked(&deploys.offer) = Some(OfferReport::waiting(0, &failure.message));
                deploys.takes_versions = false;
            }
            result => result?,
        }
        Ok((deploys, requests))
    }

    async fn resume(&self, settings: &mut RunSettings, host: &HostServices) -> Result<(), Failure> {
        settings.options.site.facts.labels.extend(self.directory.labels()?.unwrap_or_default().labels);
        let (obedience, mut state) = (self.directory.obedience()?, self.directory.state()?);
        (*locked(&self.obedience), *locked(&self.state)) = (obedience, state.clone());
        if !self.takes_versions {
            return Ok(());
        }
        let unusable = |error| Failure::path("use", &self.directory.path(""), &error);
        self.directory.clean().map_err(unusable)?;
        if let Some(trial) = &mut state.trial {
            trial.starts += 1;
            if trial.starts > TRIAL_STARTS_MAX {
                state.turn_back(&format!("its agent has started {} times", TRIAL_STARTS_MAX + 1), unix_ms());
            }
            self.update_or_log(|known| known.clone_from(&state));
        }
        let pauses = PauseFile::in_directory(&settings.host_directory).in_force().unwrap_or_default();
        match &state.trial {
            Some(trial) if trial.returns => {
                self.restore(&pauses.iter().flat_map(HostPause::paths).collect::<Vec<_>>()).await;
                host.safety.set_repeats_no_commands(true);
            }
            Some(_) => host.safety.restore_point.open(&self.directory.path("before")).map_err(unusable)?,
            None => {}
        }
        if let Some(manifest) = state.active() {
            self.install(manifest.files, manifest.number)?.apply_to(settings);
        }
        Ok(())
    }

    fn state(&self) -> HostDeployState {
        locked(&self.state).clone()
    }

    fn obedience(&self) -> Option<ObeyedSite> {
        locked(&self.obedience).clone()
    }

    /// Changes the state if it can be saved.
    fn update(&self, change: impl FnOnce(&mut HostDeployState)) -> Result<(), Failure> {
        let mut known = locked(&self.state);
        let mut state = known.clone();
        change(&mut state);
        if state != *known {
            block_in_place(|| save_versioned(&self.directory.path("state"), &state))?;
            *known = state;
        }
        Ok(())
    }

    /// Changes the state even if it cannot be saved: a full disk must not keep a host from going back.
    fn update_or_log(&self, change: impl Fn(&mut HostDeployState)) {
        if let Err(failure) = self.update(&change) {
            tracing::error!("deploy: {}", failure.message);
            change(&mut locked(&self.state));
        }
    }

    async fn restore(&self, paused: &[PathBuf]) {
        let mut state = self.state();
        self.directory.restore(&mut state, paused).await;
        self.update_or_log(|known| known.tried.clone_from(&state.tried));
    }

    /// The part of `mgmt status`; null on a host that obeys no site.
    pub(super) fn status(&self) -> Value {
        let (site, state, offer) = (self.obedience(), self.state(), locked(&self.offer).clone());
        if site.is_none() && offer.is_none() {
            return Value::Null;
        }
        let own = self.own_graph.source.file().filter(|_| self.takes_versions && state.active().is_some());
        let unread = own.map(|path| match GraphSite::open(path).directory() {
            Some(directory) => crate::graph::site_files::list_directory(directory).unwrap_or_default(),
            None => Vec::from_iter(path.exists().then(|| path.to_owned())),
        });
        json!({
            "site": site,
            "takes_versions": self.takes_versions,
            "runs": state.runs.as_ref().map(|manifest| manifest.number),
            "offer": offer.or(state.tried),
            "unread_files": unread.unwrap_or_default().iter().map(|path| path.to_string_lossy()).collect::<Vec<_>>(),
        })
    }

    /// The files of all versions in the store.
    fn stored_bundles(node: &Node) -> BTreeSet<BundleId> {
        node.store.read(|keyspace| {
            let manifests = all_sites(keyspace)
                .into_iter()
                .flat_map(|site| SiteRecords { keyspace, site }.manifests().into_values());
            manifests.map(|manifest| manifest.files).collect()
        })
    }

    /// Removes the files that neither this host nor, if it is in the Raft group, any other one needs.
    async fn tidy(&self, node: &Node) {
        let mut bundles: BTreeSet<_> = self.state().bundles().collect();
        if node.replica.group().is_some() {
            bundles.extend(Self::stored_bundles(node));
        }
        if let Err(failure) = with_blobs(&self.blobs, move |blobs| blobs.retain(&bundles)).await {
            tracing::warn!("deploy: {}", failure.message);
        }
    }

    /// Keeps the files of all versions while this host is in the Raft group, so that they outlive changes of masters.
    async fn keep_files(&self, node: &Node) {
        let mut complete = BTreeSet::new();
        loop {
            node.replica.wait_for_group().await;
            let (revision, wanted) = (node.store.revision(), Self::stored_bundles(node));
            complete.retain(|bundle| wanted.contains(bundle));
            if complete != wanted {
                for bundle in wanted.difference(&complete.clone()) {
                    complete.extend(fetch_bundle(node, &self.blobs, *bundle).await.ok().map(|()| *bundle));
                }
                self.tidy(node).await;
            }
            let sites = node.store.read(all_sites);
            let mut prefixes: Vec<_> =
                sites.iter().map(|site| format!("{}{site}/m/", Space::Deploys.prefix())).collect();
            prefixes.extend(sites.is_empty().then(|| Space::Deploys.prefix().to_owned()));
            // A further site has no prefix here yet.
            let pause = if complete == wanted { 20 * FILES_RETRY_PAUSE } else { FILES_RETRY_PAUSE };
            tokio::select! {
                () = changed_below(node, &prefixes, revision) => {}
                () = tokio::time::sleep(pause), if !sites.is_empty() => {}
            }
        }
    }
}

impl AgentControlHandler {
    /// Starts the tasks that follow the site, lead deploys and keep their files.
    pub(super) fn start_deploy_tasks(self: &Arc<Self>) -> JoinSet<()> {
        let (mut tasks, [follower, member]) = (JoinSet::new(), [self; 2].map(Arc::clone));
        tasks.spawn(async move { Box::pin(follower::SiteFollower::new(follower).run()).await });
        tasks.spawn(async move {
            let (deploys, mut previous) = (&member.deploys, None);
            loop {
                let node = deploys.mesh.wait_for_any_member(previous.take().as_ref()).await;
                tokio::select! {
                    () = deploys.mesh.wait_for_end_of(&node) => {}
                    () = Box::pin(lead_deploys(&node)) => {}
                    () = Box::pin(deploys.keep_files(&node)) => {}
                }
                // The next node needs the files that this one holds open.
                previous = deploys.mesh.node().filter(|next| Arc::ptr_eq(next, &node));
            }
        });
        tasks
    }
}
