//! Follows the site that this host obeys: checks and plans what is offered, reports, and begins trials.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::Failure;
use mgmt_base::time::unix_ms;
use mgmt_mesh::node::Node;
use mgmt_store::command::{Compare, Txn};
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use crate::deploy::agent_state::graph_choice::SiteSwitch;
use crate::deploy::agent_state::{HostDeploys, locked};
use crate::deploy::host::choice::{OfferedVersion, SiteOffer, time_to_wait};
use crate::deploy::host::directory::PinnedLabels;
use crate::deploy::host::state::HostDeployState;
use crate::deploy::peers::{changed_below, fetch_bundle};
use crate::deploy::records::{
    HostReport, HostStage, OfferReport, SiteRecords, follow_key_lists, put_record, site_key, token_labels,
};
use crate::deploy::signed::hash::ContentHash;
use crate::deploy::signed::manifest::DeployManifest;
use crate::deploy::signed::site::ObeyedSite;
use crate::deploy::signed::text::Signed;
use crate::run::control_handler::AgentControlHandler;
use crate::service::versioned::save_versioned;

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before a version that waits is planned again: at least the first, and the second as a multiple of the
/// work.
const WAIT_DELAY: Duration = Duration::from_secs(3);
const WAIT_REST_FACTOR: u32 = 50;
/// A plan that is older than this is made again before the version is taken.
const PLAN_AGE_MAX: Duration = Duration::from_secs(1);
/// The least time between two rounds, whatever the store does.
const ROUND_INTERVAL: Duration = Duration::from_millis(20);

/// A version that this host has planned.
struct PreparedVersion {
    known_since: Instant,
    planned_at: Instant,
    retry_at: Instant,
    report: OfferReport,
}

/// The task of a host that takes versions.
pub(super) struct SiteFollower {
    pub(super) control: Arc<AgentControlHandler>,
    prepared: BTreeMap<ContentHash, PreparedVersion>,
    /// The number of repairs before the trial, if this process has begun it.
    pub(super) changes_before: std::sync::Mutex<Option<u64>>,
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
    pub(super) const fn new(control: Arc<AgentControlHandler>) -> Self {
        Self { control, prepared: BTreeMap::new(), changes_before: std::sync::Mutex::new(None) }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(mut self) {
        let control = Arc::clone(&self.control);
        let deploys = &control.deploys;
        loop {
            if deploys.takes_versions {
                Box::pin(self.finish_trial()).await;
                self.leave_site().await;
            }
            let node = tokio::select! {
                node = deploys.mesh.wait_for_any_member(None) => node,
                () = deploys.obedience_changed.notified() => continue,
            };
            let (revision, site) = (node.store.revision(), deploys.obedience().filter(|_| deploys.takes_versions));
            let result = match (self.pin_labels(&node).await, &site) {
                (Ok(true), Some(site)) => Box::pin(self.round(&node, site)).await,
                (pinned, _) => pinned.map(|is_pinned| (!is_pinned).then_some(WAIT_DELAY / 10)),
            };
            control.set_warning("deploy", result.as_ref().err().map(|failure| format!("deploy: {}", failure.message)));
            let delay = result.unwrap_or(Some(WAIT_DELAY));
            let names = ["turn".to_owned(), "keys/".to_owned(), format!("go/{}", node.host.name)];
            let prefixes: Vec<_> =
                site.iter().flat_map(|site| names.iter().map(|name| site_key(site.id, name).to_string())).collect();
            tokio::select! {
                () = changed_below(&node, &prefixes, revision), if site.is_some() => sleep(ROUND_INTERVAL).await,
                () = sleep(delay.unwrap_or_default()), if delay.is_some() => {}
                () = deploys.obedience_changed.notified() => {}
                () = deploys.mesh.wait_for_end_of(&node) => {}
            }
        }
    }

    /// Goes to the host's own graph if it obeys no site any more.
    async fn leave_site(&self) {
        let (deploys, state) = (&self.control.deploys, self.control.deploys.state());
        if deploys.obedience().is_some() || state == HostDeployState::default() {
            return;
        }
        deploys.update_or_log(|state| *state = HostDeployState::default());
        *locked(&deploys.offer) = None;
        if let Some((node, trust)) = deploys.mesh.node().zip(state.trust)
            && let Err(error) =
                node.client.delete(site_key(trust.site(), &format!("h/{}", node.host.name)), REPORT_TIMEOUT).await
        {
            tracing::warn!("deploy: the mesh still lists this host for {}: {error}", trust.list().name);
        }
        if state.runs.is_some()
            && let Err(why) = deploys.switch(SiteSwitch::Load(None)).await
        {
            tracing::debug!("deploy: the own graph does not run: {why}");
        }
    }

    /// Saves the labels of the token, once for each identity. Returns whether the store has told them.
    async fn pin_labels(&self, node: &Node) -> Result<bool, Failure> {
        let (deploys, peer) = (&self.control.deploys, node.host.peer.to_string());
        let known = block_in_place(|| deploys.directory.labels())?.unwrap_or_default();
        if known.peer == peer {
            return Ok(true);
        }
        let labels = node
            .store
            .read(|keyspace| keyspace.host_of(node.host.peer).map(|(host, _)| token_labels(keyspace, host.as_str())));
        let Some(labels) = labels else { return Ok(false) };
        // A run that ends by itself takes no versions, and leaves no file without need.
        if node.setup.transient && labels == known.labels {
            return Ok(true);
        }
        block_in_place(|| {
            save_versioned(&deploys.directory.path("labels"), &PinnedLabels { peer, labels: labels.clone() })
        })?;
        if labels != known.labels {
            drop(
                deploys
                    .switch(SiteSwitch::Labels(deploys.own_labels.clone().into_iter().chain(labels).collect()))
                    .await,
            );
        }
        Ok(true)
    }

    /// Deals with the offer. Returns when to do so again if nothing changes.
    async fn round(&mut self, node: &Arc<Node>, site: &ObeyedSite) -> Result<Option<Duration>, Failure> {
        let control = Arc::clone(&self.control);
        let (deploys, offer) = (&control.deploys, control.deploys.read_offer(node, site)?);
        let state = deploys.state();
        control.set_warning("twin", offer.twin(&state, unix_ms()));
        if let Some(by) = offer.taken_back_by(&state) {
            return deploys
                .update(|state| state.turn_back(&format!("taken back by {by}"), unix_ms()))
                .map(|()| Some(Duration::ZERO));
        } else if state.way_back.is_some() && offer.turn.done == state.runs.as_ref().map(|runs| runs.number) {
            deploys.update(|state| state.way_back = None)?;
            block_in_place(|| deploys.directory.discard("before"))
                .map_err(|error| Failure::path("remove", &deploys.directory.path("before"), &error))?;
            deploys.tidy(node).await;
        }
        let repair_delay = self.repair_files(node).await;
        let versions = offer.versions(&state, site, unix_ms());
        self.prepared.retain(|hash, _| {
            versions.iter().any(|version| version.manifest.as_ref().is_ok_and(|manifest| manifest.hash() == *hash))
        });
        let (mut last, mut delay) = (None, repair_delay);
        for OfferedVersion { number, manifest, is_permitted } in versions {
            let (report, next) = match manifest {
                Ok(manifest) => self.consider(node, manifest, is_permitted, &offer).await,
                Err(why) => (OfferReport::waiting(number, &format!("refused: {why}")), None),
            };
            if report.stage == HostStage::Takes {
                return Ok(Some(Duration::ZERO));
            }
            (last, delay) = (Some(report), delay.into_iter().chain(next).min());
        }
        // The reason why a host did not take a stopped version stays.
        let before = locked(&deploys.offer).clone();
        let last = last.or_else(|| {
            before.clone().filter(|report| report.number == offer.turn.number && report.stage == HostStage::Waits)
        });
        if let Some(report) = last.as_ref().filter(|report| report.stage == HostStage::Waits && last != before) {
            tracing::warn!("deploy: version {} waits: {}", report.number, Escaped(&report.why));
        }
        *locked(&deploys.offer) = last;
        let is_reported = self.report(node, site.id, Vec::new()).await;
        Ok(delay.into_iter().chain((!is_reported).then_some(WAIT_DELAY / 3)).min())
    }

    /// Fetches the version that is to run again if its files are damaged. Returns when to try once more.
    async fn repair_files(&self, node: &Node) -> Option<Duration> {
        let deploys = &self.control.deploys;
        let damaged = deploys.state().runs.filter(|_| locked(&deploys.damage).is_some());
        if let Some(manifest) = damaged
            && fetch_bundle(node, &deploys.blobs, manifest.files).await.is_ok()
        {
            drop(deploys.switch(SiteSwitch::Load(Some((manifest.files, manifest.number)))).await);
        }
        let warning = locked(&deploys.damage)
            .as_ref()
            .map(|why| format!("{why}; nothing is managed until a member sends the files, or a new version arrives"));
        let delay = warning.as_ref().map(|_| 3 * WAIT_DELAY);
        self.control.set_warning("version", warning);
        delay
    }

    /// Plans a version, and takes it if it may. Returns the report on it, and when to consider it again.
    async fn consider(
        &mut self,
        node: &Node,
        manifest: Signed<DeployManifest>,
        is_permitted: bool,
        offer: &SiteOffer,
    ) -> (OfferReport, Option<Duration>) {
        let (start, known) = (Instant::now(), self.prepared.remove(&manifest.hash()));
        let known_since = known.as_ref().map_or(start, |known| known.known_since);
        let wait = time_to_wait(&manifest, &self.control.hostname, known_since.elapsed(), unix_ms());
        let is_due = is_permitted && wait.is_zero();
        let is_current = |known: &PreparedVersion| match known.report.stage {
            HostStage::Waits => start < known.retry_at,
            _ => !is_due || known.planned_at.elapsed() < PLAN_AGE_MAX,
        };
        let mut prepared = match known.filter(is_current) {
            Some(known) => known,
            None => {
                let report = self.plan(node, &manifest).await;
                PreparedVersion {
                    known_since,
                    planned_at: Instant::now(),
                    retry_at: start + WAIT_DELAY.max(start.elapsed() * WAIT_REST_FACTOR).min(20 * WAIT_DELAY),
                    report,
                }
            }
        };
        if is_due && prepared.report.stage == HostStage::Has {
            match Box::pin(self.begin_trial(node, &manifest, &prepared.report, offer)).await {
                Ok(true) => return (OfferReport { stage: HostStage::Takes, ..prepared.report }, None),
                Ok(false) => {}
                Err(why) => {
                    (prepared.report, prepared.retry_at) =
                        (OfferReport::waiting(manifest.number, &why), Instant::now() + 3 * WAIT_DELAY)
                }
            }
        }
        let next = match prepared.report.stage {
            HostStage::Waits => Some(prepared.retry_at - Instant::now()),
            _ => is_permitted.then(|| if is_due { WAIT_DELAY / 3 } else { wait }),
        };
        (self.prepared.entry(manifest.hash()).or_insert(prepared).report.clone(), next)
    }

    async fn plan(&self, node: &Node, manifest: &DeployManifest) -> OfferReport {
        let plan = async {
            if let Some(why) = self.control.standstill() {
                return Err(why);
            }
            fetch_bundle(node, &self.control.deploys.blobs, manifest.files).await.map_err(|failure| failure.message)?;
            let plan = self.control.plan_version(manifest.files, false).await.map_err(|failure| failure.message)?;
            plan.obstacle(&manifest.removals).map_or(Ok(plan), Err)
        };
        match Box::pin(plan).await {
            Ok(plan) => OfferReport {
                number: manifest.number,
                stage: HostStage::Has,
                changes: plan.changes,
                group: plan.group,
                why: String::new(),
            },
            Err(why) => OfferReport::waiting(manifest.number, &why),
        }
    }

    /// Writes the report of this host, if it differs or there are conditions. Returns whether the store has it.
    pub(super) async fn report(&self, node: &Node, site: ContentHash, mut compare: Vec<Compare>) -> bool {
        let (deploys, name) = (&self.control.deploys, format!("h/{}", node.host.name));
        let report =
            deploys.state().report(site, locked(&deploys.offer).clone(), self.control.options().site.facts.labels);
        let (stored, unchanged) = node.store.read(|keyspace| {
            let records = SiteRecords { keyspace, site };
            (records.get::<HostReport>(&name), records.unchanged(&name))
        });
        // Without the keys of the site, the store takes no report.
        if report.keys == 0 || (compare.is_empty() && stored.as_ref() == Some(&report)) {
            return true;
        }
        // A write that has timed out must not overtake a later one.
        compare.push(unchanged);
        let result = node
            .client
            .txn(Txn { compare, then: vec![put_record(site, &name, &report)], otherwise: Vec::new() }, REPORT_TIMEOUT)
            .await;
        if let Ok((revision, _)) = result {
            let _applied_or_late = tokio::time::timeout(
                REPORT_TIMEOUT,
                node.store.changed_since(mgmt_store::Revision(revision.0.saturating_sub(1))),
            )
            .await;
        }
        matches!(result, Ok((_, true)))
    }
}
