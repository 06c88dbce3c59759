//! Executes deploys in the agent: follows the site that the host obeys, applies and verifies versions, and answers
//! operators. The decisions are in [`crate::deploy`].

mod commands;
mod follower;
mod planning;
mod requests;
mod runner;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mgmt_mesh::node::Node;
use mgmt_store::Space;
use tokio::task::JoinSet;

use crate::deploy::leader::task::lead_deploys;
use crate::deploy::peers::{changed_below, fetch_bundle, with_blobs};
use crate::deploy::records::{SiteRecords, all_sites};
use crate::deploy::signed::manifest::BundleId;

use crate::change::rescue::Rescue;
use crate::deploy::agent_state::HostDeploys;

pub(super) use commands::FleetQuestions;
use follower::SiteFollower;
pub(super) use planning::VersionPlanner;
pub(super) use requests::FleetRequests;
use runner::DeployRunner;

/// The delay before a member of the Raft group tries again to fetch files that it lacks.
const FILES_RETRY_DELAY: Duration = Duration::from_secs(30);

impl HostDeploys {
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
            tracing::warn!("deploy: {failure}");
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
            let delay = if complete == wanted { 20 * FILES_RETRY_DELAY } else { FILES_RETRY_DELAY };
            tokio::select! {
                () = changed_below(node, &prefixes, revision) => {}
                () = tokio::time::sleep(delay), if !sites.is_empty() => {}
            }
        }
    }
}

/// Starts the tasks that follow the site, lead deploys and keep their files.
pub(super) fn start_tasks(tasks: &mut JoinSet<()>, planner: &Arc<VersionPlanner>, rescue: Option<Rescue>) {
    tasks.spawn(Box::pin(DeployRunner::new(SiteFollower::new(planner), rescue).run()));
    let deploys = Arc::clone(&planner.deploys);
    tasks.spawn(async move {
        let mut previous = None;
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
}
