//! Carries out the actions of a host's deploys that concern the store: it reads offers and labels, and writes reports.

use std::sync::Arc;
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::Failure;
use mgmt_base::time::unix_ms;
use mgmt_mesh::node::Node;
use mgmt_site::host_choice::label_list;
use mgmt_store::Revision;
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::content_hash::ContentHash;
use crate::deploy::agent_state::{HostDeploys, RetryRequest};
use crate::deploy::host::choice::SiteOffer;
use crate::deploy::host::labels::PinnedLabels;
use crate::deploy::host::machine::{DeployEvent, WAIT_DELAY};
use crate::deploy::host::reporting::{REPORT_TIMEOUT, ReportWrite};
use crate::deploy::host::state::{HostAttributes, HostDeployState};
use crate::deploy::peers::{changed_below, fetch_bundle};
use crate::deploy::records::{
    HostReport, HostStage, OfferReport, SiteRecords, Unverified, VerificationNotes, all_sites, follow_key_lists,
    site_key, token_labels,
};
use crate::deploy::signed::manifest::DeployManifest;
use crate::deploy::signed::text::Signed;
use crate::obeyed_site::ObeyedSite;
use crate::prune::AccessEffects;
use crate::run::running_graph::RunningGraph;
use crate::run::site_switch::SiteSwitch;
use crate::service::history::entry::HistoryEntry;

use super::planning::{PlanReader, PlanTerms, VersionPlanner, first_names};

/// The least time between two rounds, whatever the store does.
const ROUND_INTERVAL: Duration = Duration::from_millis(20);
/// The delay before the host looks again at a late failure, and at paths that it could not restore.
const LEFTOVER_INTERVAL: Duration = Duration::from_secs(10);
/// The same for a secret or file that it lacks.
const LACK_INTERVAL: Duration = Duration::from_secs(1);
const MISSED_SITE: &str = "this host obeys no site, but the host it replaces did. Run `mgmt obey SITE` with the \
    site ID that `mgmt deploy keys` prints, or `mgmt obey --none`";

/// The host's side of the store.
pub(super) struct SiteFollower {
    pub(super) running: Arc<RunningGraph>,
    pub(super) deploys: Arc<HostDeploys>,
    planner: Arc<VersionPlanner>,
    /// The node and the revision at which the last offer was read.
    read_at: Option<(std::sync::Weak<Node>, Revision)>,
    /// When something that has failed is to be tried again.
    retry_after: Option<Duration>,
    pinned: PinnedLabels,
    /// The problem that appeared when a secret or file arrived after the trial.
    pub(super) late_failure: Option<String>,
}

impl HostDeploys {
    /// Follows the lists of keys in the store, and reads what else it has for this host.
    pub(super) fn read_offer(&self, node: &Node, site: &ObeyedSite) -> Result<SiteOffer, Failure> {
        let mut state = self.state();
        state.obey(site.id);
        let known = state.trust.as_ref().map_or(0, |trust| trust.list().version);
        let (lists, offer) = node.store.read(|keyspace| {
            let records = SiteRecords { keyspace, site: site.id };
            (records.key_lists(known), SiteOffer::read(records, node.host.name.as_str()))
        });
        let trust = follow_key_lists(state.trust, site.id, lists);
        self.update(|state| {
            state.obey(site.id);
            // A copy of the store that is still being filled has no deploy.
            state.done = offer.rollout.done.or(state.done.filter(|_| offer.rollout.number == 0));
            let version = |trust: &Option<crate::deploy::signed::trust::SiteTrust>| {
                trust.as_ref().map(|trust| trust.list().version)
            };
            if version(&trust) > version(&state.trust) {
                state.trust = trust;
            }
        })?;
        Ok(offer)
    }
}

impl SiteFollower {
    pub(super) fn new(planner: &Arc<VersionPlanner>) -> Self {
        let running = Arc::clone(&planner.running);
        let deploys = Arc::clone(&planner.deploys);
        // The start of the agent has reported a file that cannot be read.
        let pinned = deploys.directory.labels().ok().flatten().unwrap_or_default();
        Self {
            running,
            deploys,
            planner: Arc::clone(planner),
            read_at: None,
            retry_after: None,
            pinned,
            late_failure: None,
        }
    }

    /// What keeps the host from being good with the version that it runs.
    pub(super) fn lack(&self) -> Option<String> {
        let lacking = self.deploys.state().lacking;
        let unproven = || {
            self.late_failure
                .clone()
                .unwrap_or_else(|| "the missing secret or file is now available, and is being applied".to_owned())
        };
        self.running.exchange_report.graph_exchange().lack(&lacking).or_else(|| (!lacking.is_empty()).then(unproven))
    }

    fn retry_within(&mut self, delay: Option<Duration>) {
        self.retry_after = self.retry_after.into_iter().chain(delay).min();
    }

    /// Waits until the offer may have changed, and reads it. A host that takes no versions only keeps its labels.
    pub(super) async fn await_offer(&mut self, mut delay: Option<Duration>) -> Result<DeployEvent, Failure> {
        let running = Arc::clone(&self.running);
        let deploys = Arc::clone(&self.deploys);
        loop {
            self.retry_within(delay.take());
            self.wait_for_change().await;
            if let Some(request @ RetryRequest::Made) = &mut *deploys.retry.lock() {
                *request = RetryRequest::Begun;
                return Ok(DeployEvent::Recheck);
            }
            let site = deploys.obedience().filter(|_| deploys.applies_versions);
            if deploys.applies_versions && site.is_none() && deploys.state() != HostDeployState::default() {
                *deploys.offer.lock() = None;
                return Ok(DeployEvent::NoSite);
            }
            self.retry_unrestored();
            let node = tokio::select! {
                node = deploys.mesh.wait_for_any_member(None) => node,
                () = deploys.wake_follower.notified() => continue,
                () = sleep(self.retry_after.unwrap_or_default()), if self.retry_after.is_some() => continue,
            };
            self.read_at = Some((Arc::downgrade(&node), node.store.revision()));
            let offer = site.as_ref().map(|site| deploys.read_offer(&node, site)).transpose()?;
            if !self.follow_labels(&node, site.as_ref()).await? {
                delay = Some(WAIT_DELAY / 10);
                continue;
            }
            running.set_warning("deploy", None);
            if deploys.applies_versions {
                self.withdraw_reports(&node, site.as_ref()).await;
            }
            if let Some((site, offer)) = site.zip(offer) {
                running.set_warning("twin", offer.twin(&deploys.state(), unix_ms()));
                let delay = self.repair_files(&node).await;
                self.retry_within(delay);
                return Ok(DeployEvent::Offer(Box::new((site, offer))));
            }
        }
    }

    async fn wait_for_change(&mut self) {
        let (deploys, delay) = (&self.deploys, self.retry_after.take());
        let Some((node, revision)) = self.read_at.take().and_then(|(node, at)| Some((node.upgrade()?, at))) else {
            return;
        };
        let (site, host) = (deploys.obedience().filter(|_| deploys.applies_versions), &node.host.name);
        let names = ["turn".to_owned(), "keys/".to_owned(), format!("go/{host}"), format!("labels/{host}")];
        let prefixes: Vec<_> =
            site.iter().flat_map(|site| names.iter().map(|name| site_key(site.id, name).to_string())).collect();
        tokio::select! {
            () = changed_below(&node, &prefixes, revision), if site.is_some() => sleep(ROUND_INTERVAL).await,
            () = sleep(delay.unwrap_or_default()), if delay.is_some() => {}
            () = deploys.wake_follower.notified() => {}
            () = deploys.mesh.wait_for_end_of(&node) => {}
        }
    }

    /// Tries again to restore what going back could not. A path that the graph manages has its rightful contents.
    fn retry_unrestored(&mut self) {
        let (running, leftovers) = (&self.running, self.deploys.directory.leftovers());
        if !self.deploys.applies_versions {
            return;
        }
        let (index, paused) = (running.records.index(), running.host.safety.paused_paths());
        let is_excluded = |path: &std::path::Path| {
            let manages = |resource: &crate::service::index::IndexedResource| {
                resource.paths.iter().any(|own| own == path || (resource.members.is_some() && path.starts_with(own)))
            };
            self.planner.standstill().is_some()
                || paused.iter().any(|top| path.starts_with(top))
                || index.resources.iter().any(manages)
        };
        let result =
            block_in_place(|| Ok::<_, std::io::Error>((leftovers.retry(&is_excluded)?, leftovers.unrestored()?)));
        for path in result.iter().flat_map(|(restored, _)| restored) {
            tracing::info!("deploy: {path:?} is restored now");
            running.records.history.push(HistoryEntry::of_restored(path, "retry of an incomplete rollback"));
        }
        running.set_warning(
            "unrestored",
            result.as_ref().err().map(|error| {
                format!("retrying the restore failed: {error}. Fix the cause; the agent retries automatically")
            }),
        );
        self.retry_within((!result.is_ok_and(|(_, left)| left.is_empty())).then_some(LEFTOVER_INTERVAL));
    }

    /// Removes the reports for the sites that this host has left, which would wait for it.
    async fn withdraw_reports(&mut self, node: &Node, obeyed: Option<&ObeyedSite>) {
        let left: Vec<_> = node.store.read(|keyspace| {
            let others = all_sites(keyspace).into_iter().filter(|site| obeyed.is_none_or(|own| own.id != *site));
            let keys = others.map(|site| site_key(site, &format!("h/{}", node.host.name)));
            keys.filter(|key| keyspace.get(key.as_str()).is_some()).collect()
        });
        for key in left {
            if let Err(error) = node.client.delete(key, REPORT_TIMEOUT).await {
                tracing::debug!("deploy: the mesh still lists this host for a site that it has left: {error}");
                self.retry_within(Some(WAIT_DELAY));
            }
        }
    }

    /// Saves the labels that the host is given. Returns whether the store knows the host.
    async fn follow_labels(&mut self, node: &Node, site: Option<&ObeyedSite>) -> Result<bool, Failure> {
        let (deploys, host) = (&self.deploys, node.host.name.as_str());
        let known = block_in_place(|| deploys.directory.labels())?.unwrap_or_default();
        let (mut pinned, peer) = (known.clone(), node.host.peer.to_string());
        let commands = node.store.read(|keyspace| {
            if keyspace.host_of(node.host.peer).is_some() {
                let mut sites = all_sites(keyspace).into_iter().map(|site| SiteRecords { keyspace, site });
                let predecessor = sites.find_map(|records| records.get(&format!("h/{host}")));
                pinned.misses_site |= pinned.peer.is_empty() && predecessor.is_some();
                pinned.join(peer.clone(), token_labels(keyspace, host), predecessor);
            }
            site.map(|site| SiteRecords { keyspace, site: site.id }.label_commands(host))
        });
        if pinned.peer != peer {
            return Ok(false);
        } else if let Some((trust, commands)) = deploys.state().trust.zip(commands) {
            pinned.obey(host, &trust, &commands);
        }
        pinned.misses_site &= deploys.obedience().is_none() && !deploys.directory.path("obey").exists();
        self.running.set_warning("site", pinned.misses_site.then(|| MISSED_SITE.to_owned()));
        // A run that ends by itself takes no versions, and leaves no file without need.
        if pinned != known && (!node.setup.transient || pinned.labels != known.labels) {
            block_in_place(|| deploys.directory.labels_file().save(&pinned))?;
        }
        if pinned.labels != known.labels {
            let text = format!("labels: {}, before: {}", label_list(&pinned.labels), label_list(&known.labels));
            tracing::info!("{}", Escaped(&text));
            self.running.records.note("deploy", text);
            let labels = deploys.own_labels.clone().into_iter().chain(pinned.labels.clone()).collect();
            drop(self.running.switch(SiteSwitch::Labels(labels)).await);
        }
        self.pinned = pinned;
        Ok(true)
    }

    /// Fetches the version that is to run again if its files are damaged. Returns when to try once more.
    async fn repair_files(&self, node: &Node) -> Option<Duration> {
        let deploys = &self.deploys;
        let damaged = deploys.state().runs.filter(|_| deploys.damage.lock().is_some());
        if let Some(manifest) = damaged
            && fetch_bundle(node, &deploys.blobs, manifest.files).await.is_ok()
        {
            drop(self.running.switch(SiteSwitch::Load(Some((manifest.files, manifest.number)))).await);
        }
        let warning = deploys
            .damage
            .lock()
            .as_ref()
            .map(|why| format!("this host manages nothing, and retries automatically: {why}"));
        let delay = warning.as_ref().map(|_| 3 * WAIT_DELAY);
        self.running.set_warning("version", warning);
        delay
    }

    /// Reports, with this about a version that the host has not tried.
    pub(super) async fn report_offer(&mut self, offer: Option<OfferReport>) {
        let deploys = &self.deploys;
        let before = std::mem::replace(&mut *deploys.offer.lock(), offer.clone());
        if let Some(report) = offer.as_ref().filter(|report| report.stage == HostStage::Waiting && offer != before) {
            tracing::warn!("deploy: version {} is waiting: {}", report.number, Escaped(&report.why));
        }
        let Some((node, site)) = deploys.mesh.node().zip(deploys.obedience()) else { return };
        let delay = self.lack().map(|_| if self.late_failure.is_some() { LEFTOVER_INTERVAL } else { LACK_INTERVAL });
        let is_reported = self.report(&node, site.id).await;
        self.retry_within(if is_reported { delay } else { Some(WAIT_DELAY / 3) });
    }

    /// Also returns what the version does to access.
    pub(super) async fn plan(&self, manifest: &Signed<DeployManifest>) -> (OfferReport, AccessEffects) {
        let plan = async {
            let node = &self.deploys.mesh.node().ok_or("the host is not connected to the mesh")?;
            if let Some(why) = self.planner.standstill() {
                return Err(why);
            }
            fetch_bundle(node, &self.deploys.blobs, manifest.files).await.map_err(|failure| failure.to_string())?;
            let plan = self
                .planner
                .plan_version(
                    manifest.files,
                    manifest.fingerprints(),
                    PlanTerms {
                        restart: manifest.restart.as_ref(),
                        rollback_target: manifest.rollback_target(),
                        ..PlanTerms::default()
                    },
                    PlanReader::Other,
                )
                .await
                .map_err(|failure| failure.to_string())?;
            plan.obstacle(&manifest.removals).map_or(Ok(plan), Err)
        };
        let plan = match Box::pin(plan).await {
            Ok(plan) => plan,
            Err(why) => return (OfferReport::waiting(manifest.number, &why), AccessEffects::default()),
        };
        let report = OfferReport {
            number: manifest.number,
            stage: HostStage::Planned,
            changes: plan.changes,
            group: plan.group,
            why: String::new(),
            interrupts: plan.interrupts,
            unverified: Unverified::default(),
            notes: VerificationNotes {
                unloaded_sshd_config: plan.unloaded_sshd_config,
                revokes: Unverified::from_iter(&plan.access.losses()).names,
                ..VerificationNotes::default()
            },
        };
        (report, plan.access)
    }

    fn own_report(&self, node: &Node, site: ContentHash) -> HostReport {
        let deploys = &self.deploys;
        let exchange = self.running.exchange_report.graph_exchange();
        let standing = HostAttributes {
            labels: self.running.options().site.facts.labels,
            pinned: PinnedLabels { peer: node.host.peer.to_string(), ..self.pinned.clone() },
            announces: first_names(exchange.health_entries.iter().map(|(_, map)| map.to_string())),
            lack: self.lack(),
        };
        deploys.state().report(site, deploys.offer.lock().clone(), standing)
    }

    /// Writes the report of this host, if it differs. Returns whether the store has it.
    pub(super) async fn report(&self, node: &Node, site: ContentHash) -> bool {
        let (host, report) = (node.host.name.as_str(), self.own_report(node, site));
        let write = node.store.read(|keyspace| {
            let records = SiteRecords { keyspace, site };
            let is_new = records.get::<HostReport>(&format!("h/{host}")).as_ref() != Some(&report);
            // Without the keys of the site, the store takes no report.
            (is_new && report.keys > 0).then(|| ReportWrite::new(records, host, &report, false))
        });
        let Some(write) = write else { return true };
        write.store(node).await
    }

    /// Writes the report of this host while the store has this offer. Returns whether that has succeeded.
    pub(super) async fn claim(&self, node: &Node, site: ContentHash, offer: &SiteOffer) -> bool {
        let (host, report) = (node.host.name.as_str(), self.own_report(node, site));
        let write = node.store.read(|keyspace| {
            let records = SiteRecords { keyspace, site };
            (SiteOffer::read(records, host) == *offer).then(|| ReportWrite::new(records, host, &report, true))
        });
        let Some(write) = write else { return false };
        write.store(node).await
    }
}
