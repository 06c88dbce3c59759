//! Starts the background tasks of a node.

use std::sync::Arc;

use mgmt_consensus::replica::autopilot::run_autopilot;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::bootstrap;
use crate::credentials::ca_keys::{CaKeyManager, CaKeyReceiver};
use crate::join::renewal::{self, RenewalContext};
use crate::join::server::JoinServer;
use crate::members::member_health::LeaderTransferRequest;
use crate::members::{address_book, versions};
use crate::messages::bootstrap::BootstrapHost;
use crate::node::requests::MemberRequestRouter;
use crate::node::{Node, NodeSetup, preauth_server};

impl Node {
    /// Runs the tasks of a member of the Raft group whenever this host is one, until dropped.
    pub(super) async fn run_group_tasks(
        self: Arc<Self>,
        router: Arc<MemberRequestRouter>,
        mut transfers: mpsc::Receiver<LeaderTransferRequest>,
    ) {
        loop {
            let group = self.replica.wait_for_group().await;
            let answering = Arc::new(group.clone());
            *router.group.lock() = Arc::downgrade(&answering);
            let mut tasks = JoinSet::new();
            tasks.spawn(router.leader_service.clone().run(group.clone()));
            tasks.spawn(run_autopilot(group.clone(), router.clone(), self.setup.masters_policy()));
            tasks.spawn(self.clone().report_mesh_events(group.clone()));
            while let Some(Some(LeaderTransferRequest(target))) = group.until_stopped(transfers.recv()).await {
                if let Err(error) = group.transfer_leadership(target).await {
                    tracing::warn!(%error, "mesh: leadership was not transferred");
                }
            }
        }
    }

    /// Starts the tasks that distribute the CA key and renew the certificate of this host.
    pub(super) fn spawn_credential_tasks(&self, ca_key_tasks: CaKeyReceiver) {
        let (renewals, requested_renewals) = mpsc::channel(1);
        let ca_keys = CaKeyManager::new(
            self.replica.clone(),
            self.client.clone(),
            self.store.clone(),
            self.keyring.clone(),
            self.member_health.clone(),
            renewals,
        );
        let renewal = RenewalContext {
            renewed: self.renewed.clone(),
            replica: self.replica.clone(),
            ca_keys: ca_keys.clone(),
            keyring: self.keyring.clone(),
            address_book: self.address_book.clone(),
            quic: self.quic.clone(),
            endpoint: self.setup.endpoint.clone(),
        };
        self.spawn(async move { renewal::run_renewal(&renewal, requested_renewals).await });
        self.spawn(ca_keys.clone().run_rotation_cleanup());
        self.spawn(ca_keys.clone().run_key_check());
        self.spawn(ca_keys.process_tasks(ca_key_tasks));
    }

    /// Starts the tasks that follow the registry, and that keep the entry of this host current.
    pub(super) fn spawn_registry_tasks(&self) {
        let NodeSetup { mesh_dir, endpoint, clones, .. } = self.setup.clone();
        let own_entry = (endpoint.local_address(), self.keyring.credentials().certificate.key_hash());
        let (address_book, store, quic) = (self.address_book.clone(), self.store.clone(), self.quic.clone());
        self.spawn(versions::run_level_saver(store.clone(), mesh_dir.clone()));
        self.spawn(crate::members::links::run_address_sharing(
            address_book.clone(),
            self.replica.clone(),
            mesh_dir.clone(),
        ));
        self.spawn(address_book::run_registry_follower(
            address_book.clone(),
            (self.replica.clone(), store.clone()),
            mesh_dir,
            quic,
        ));
        self.spawn(address_book::run_entry_publisher(
            self.host.clone(),
            own_entry,
            address_book,
            (self.replica.clone(), store),
            self.client.clone(),
            move |address| clones.suspect(address),
        ));
    }

    /// Starts the tasks for hosts that are not members yet: they may join, or bootstrap a mesh.
    pub(super) fn spawn_preauth_tasks(&self) {
        let NodeSetup { mesh_dir, endpoint, bootstrap_config, .. } = self.setup.clone();
        let (host, listen) = (self.host.clone(), endpoint.local_address());
        let cluster = host.cluster;
        let join_server = JoinServer::new(host, self.client.clone(), self.store.clone(), self.keyring.clone())
            .with_replica(self.replica.clone());
        let responder = bootstrap_config
            .map(|config| Arc::new(preauth_server::BootstrapResponder { config, cluster, mesh_dir, listen }));
        self.spawn(preauth_server::serve_preauth(
            endpoint.take_preauth_requests(),
            preauth_server::JoinFactSources {
                replica: self.replica.clone(),
                store: self.store.clone(),
                mesh_dir: self.setup.mesh_dir.clone(),
            },
            Arc::new(join_server),
            responder.clone(),
            (self.host.peer, self.setup.clones.clone()),
        ));
        // An agent has no token to offer, and there may be thousands of them.
        if let Some(responder) = responder
            && self.role != mgmt_store::PeerRole::Agent
        {
            let own_host = BootstrapHost::new(self.host.peer, self.host.name.as_str());
            let config = responder.config.clone();
            let invitation = move || responder.invitation();
            self.spawn(bootstrap::announce_to_seeds(endpoint, config, own_host, listen, invitation));
        }
    }
}
