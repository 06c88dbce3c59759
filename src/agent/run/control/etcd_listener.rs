//! What the status says about the open port of the etcd API.

use std::net::SocketAddr;

use mgmt_engine::resource::Fault;
use mgmt_etcd::access::EtcdSettings;
use mgmt_host::HostServices;
use mgmt_mesh::control::handle::MeshHandle;

#[derive(Clone)]
pub(crate) struct EtcdListener {
    address: SocketAddr,
    single_host: bool,
    /// The users whose lookup failed when the settings were read.
    unknown_users: Vec<(String, Fault)>,
}

impl EtcdListener {
    /// Blocks, because a directory service may have the users.
    pub(in crate::run) fn new(address: SocketAddr, settings: &EtcdSettings, host: &HostServices) -> Self {
        let unknown = |name: &String| Some((name.clone(), host.accounts.uid(name).err()?));
        let unknown_users = settings.users.keys().filter_map(unknown).collect();
        Self { address, single_host: settings.single_host, unknown_users }
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(super) fn warning(&self, host: &HostServices) -> Option<String> {
        mgmt_etcd::server::warning(&MeshHandle::from_host_extensions(host), self.single_host)
    }

    /// A package may still bring such a user.
    pub(super) fn notes(&self, host: &HostServices) -> Vec<String> {
        let is_unknown = |name: &str| !matches!(host.accounts.cached_uid(name), Ok(Some(_)));
        let faults = self.unknown_users.iter().filter(|(name, _)| is_unknown(name));
        faults.map(|(_, fault)| format!("etcd.users: {fault}")).collect()
    }
}
