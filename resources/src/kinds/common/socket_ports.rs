//! The ports of a socket unit, as systemd has loaded them and as the kernel shows them.

use std::collections::BTreeSet;

use mgmt_engine::resource::Fault;
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::listeners::TcpListeners;
use mgmt_host::system::systemd::{ActiveState, ServiceManager, SystemdUnit};

pub(in crate::kinds) const SYSTEMD_PID: u32 = 1;
/// With other values of these properties, a socket's listeners are not in the host's TCP tables.
const LISTENER_DEFAULTS: [(&str, &str); 3] =
    [("PrivateNetwork", "false"), ("NetworkNamespacePath", ""), ("SocketProtocol", "0")];

/// What a socket unit listens on, by type and address.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::kinds) struct Addresses(pub(in crate::kinds) Vec<(String, String)>);

impl Addresses {
    fn ports(&self, wanted_type: &str) -> BTreeSet<u16> {
        let of_type = self.0.iter().filter(|(address_type, _)| address_type == wanted_type);
        let on_network = of_type.filter(|(_, address)| address.starts_with(|c: char| c == '[' || c.is_ascii_digit()));
        // An interface may follow the port.
        on_network.filter_map(|(_, address)| address.rsplit_once(':')?.1.split('%').next()?.parse().ok()).collect()
    }

    pub(in crate::kinds) fn tcp_ports(&self) -> BTreeSet<u16> {
        self.ports("Stream")
    }

    /// The TCP ports on all addresses of the host, which no other program can share.
    pub(in crate::kinds) fn wildcard_ports(&self) -> BTreeSet<u16> {
        let is_wildcard = |address: &str| address.starts_with("0.0.0.0:") || address.starts_with("[::]:");
        Self(self.0.iter().filter(|(_, address)| is_wildcard(address)).cloned().collect()).tcp_ports()
    }

    pub(in crate::kinds) fn has_port(&self) -> bool {
        !self.tcp_ports().is_empty() || !self.ports("Datagram").is_empty()
    }
}

pub(in crate::kinds) fn list_ports(ports: &BTreeSet<u16>) -> String {
    Vec::from_iter(ports.iter().map(u16::to_string)).join(" and ")
}

/// The TCP ports on which an active socket unit does not listen. A daemon-reload closes the old port of a changed
/// socket without opening the new one, and the unit stays active.
pub(in crate::kinds) async fn lost_ports(
    unit: &SystemdUnit,
    session: bool,
    manager: &ServiceManager,
) -> Result<BTreeSet<u16>, Fault> {
    if !unit.id.ends_with(".socket") || unit.active != ActiveState::Active {
        return Ok(BTreeSet::new());
    }
    let wanted = Addresses(manager.listen_addresses(&unit.id).await?).tcp_ports();
    if wanted.is_empty() {
        return Ok(wanted);
    }
    for (property, default) in LISTENER_DEFAULTS {
        if manager.type_property(&unit.id, property).await?.is_some_and(|value| value != default) {
            return Ok(BTreeSet::new());
        }
    }
    let listeners = run_blocking(TcpListeners::read).await??;
    // Another program may have the port. systemd keeps its own listeners open even while their service runs.
    let of_systemd = if session { None } else { listeners.ports_of(SYSTEMD_PID) };
    Ok(&wanted - &of_systemd.unwrap_or_else(|| listeners.ports()))
}
