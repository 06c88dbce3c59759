//! Moves a socket-activated service to its new port.
//!
//! The port belongs to the socket unit, and a generator may take it from the service's own configuration. systemd runs
//! generators only in a reload, and opens the new port only when the socket restarts.

use std::collections::BTreeSet;
use std::io;

use mgmt_engine::resource::{ApplyContext, Fault};
use mgmt_host::HostServices;
use mgmt_host::safety::change::EarlierState;
use mgmt_host::system::accounts::config_files::PresentFiles;
use mgmt_host::system::accounts::sshd_config::{self, SshdConfig};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::listeners::TcpListeners;
use mgmt_host::system::systemd::{ActiveState, JobResult, JobType, ServiceManager, SystemdUnit};

use super::runs::prepare_start;
use crate::kinds::common::socket_ports::{Addresses, SYSTEMD_PID, list_ports};
use crate::kinds::common::unit_state::keep_unit_state;

const SSH_SOCKETS: [&str; 2] = ["ssh.socket", "sshd.socket"];
/// The dependencies of a socket through which systemd restarts other units along with it.
const RESTARTED_ALONG: [&str; 3] = ["RequiredBy", "BoundBy", "ConsistsOf"];

#[derive(Debug)]
struct PortSocket {
    name: String,
    /// Before mgmt has reloaded systemd.
    addresses: Addresses,
}

/// The sockets with a port that concern a unit: the unit itself, or those that are meant to start it.
#[derive(Debug)]
pub(super) struct PortSockets<'a> {
    sockets: Vec<PortSocket>,
    host: &'a HostServices,
    session: bool,
}

impl<'a> PortSockets<'a> {
    pub(super) async fn of(unit: &SystemdUnit, session: bool, host: &'a HostServices) -> Result<Self, Fault> {
        let mut found = Self { sockets: Vec::new(), host, session };
        for name in unit.triggered_by.iter().chain([&unit.id]).filter(|name| name.ends_with(".socket")) {
            let addresses = found.addresses(name).await?;
            if addresses.has_port() && (*name == unit.id || found.is_active(name).await? || found.is_down(name).await?)
            {
                found.sockets.push(PortSocket { name: name.clone(), addresses });
            }
        }
        Ok(found)
    }

    /// Reloads systemd, and restarts each active socket whose ports have changed, or that is the unit `refreshed`. The
    /// running service of such a socket is restarted too. So is a socket that has failed, as after a wrong port.
    /// Returns the names of those sockets.
    pub(super) async fn update(&self, refreshed: Option<&str>, context: &ApplyContext) -> Result<Vec<&str>, Fault> {
        if let Some(socket) = self.ssh_socket() {
            // Already the reload closes the old port of an idle socket. If sshd's files cannot be read, the check after
            // the reload remains.
            let config = self.sshd_config().await?.unwrap_or_default();
            if config.all("listenaddress").next().is_none() {
                self.require_free_ports(&socket.name, &config.ports()).await?;
            }
        }
        if !self.sockets.is_empty() {
            self.manager().reload().await?;
        }
        let mut restarted = Vec::new();
        for socket in &self.sockets {
            let name = socket.name.as_str();
            let is_down = self.is_down(name).await?;
            if !is_down && !self.is_active(name).await? {
                continue;
            }
            if self.is_of_sshd(socket) {
                self.require_free_ports(name, &self.addresses(name).await?.wildcard_ports()).await?;
            }
            if is_down {
                self.manager().reset_failed(name).await?;
            }
            if is_down || refreshed == Some(name) || self.is_outdated(socket).await? {
                self.restart(name, context).await?;
                restarted.push(name);
            }
        }
        Ok(restarted)
    }

    /// Why sshd does not listen on the ports of its configuration. Not every distribution has a generator for them.
    pub(super) async fn ignored_ssh_ports(&self) -> Result<Option<String>, Fault> {
        let Some(PortSocket { name, .. }) = self.ssh_socket() else { return Ok(None) };
        let config = match self.sshd_config().await? {
            Ok(config) => config,
            Err(error) => return Ok(Some(format!("mgmt cannot compare sshd's ports with those of {name}: {error}"))),
        };
        let addresses = self.addresses(name).await?;
        if config.listens_on_chosen_addresses() && !addresses.wildcard_ports().is_empty() {
            return Ok(Some(format!("sshd's ListenAddress is not in effect: {name} listens on all addresses")));
        }
        let (wanted, actual) = (config.ports(), addresses.tcp_ports());
        Ok((!wanted.is_empty() && wanted != actual).then(|| {
            let (wanted, actual) = (list_ports(&wanted), list_ports(&actual));
            format!("sshd's port {wanted} is not in effect: {name} listens on port {actual}")
        }))
    }

    fn manager(&self) -> &ServiceManager {
        if self.session { self.host.systemd.session() } else { self.host.systemd.system() }
    }

    fn ssh_socket(&self) -> Option<&PortSocket> {
        self.sockets.iter().find(|socket| self.is_of_sshd(socket))
    }

    async fn sshd_config(&self) -> Result<io::Result<SshdConfig>, Fault> {
        let path = self.host.machine.path(sshd_config::MAIN_FILE);
        run_blocking(move || SshdConfig::read(&path, &PresentFiles).map(Option::unwrap_or_default)).await
    }

    fn is_of_sshd(&self, socket: &PortSocket) -> bool {
        !self.session && SSH_SOCKETS.contains(&socket.name.as_str())
    }

    async fn addresses(&self, socket: &str) -> Result<Addresses, Fault> {
        self.manager().listen_addresses(socket).await.map(Addresses)
    }

    async fn is_active(&self, unit: &str) -> Result<bool, Fault> {
        let activity = self.manager().read_activity(unit).await?.active;
        Ok(matches!(activity, ActiveState::Active | ActiveState::Reloading | ActiveState::Activating))
    }

    /// Whether the socket has failed, and its service does not run without it.
    async fn is_down(&self, socket: &str) -> Result<bool, Fault> {
        let has_failed = self.manager().read_activity(socket).await?.active == ActiveState::Failed;
        Ok(has_failed && self.main_processes(socket).await?.is_empty())
    }

    async fn main_processes(&self, socket: &str) -> Result<Vec<u32>, Fault> {
        let mut pids = Vec::new();
        for service in self.manager().related_units(socket, "Triggers").await? {
            let pid = self.manager().type_property(&service, "MainPID").await?.and_then(|pid| pid.parse().ok());
            pids.extend(pid.filter(|pid: &u32| *pid != 0));
        }
        Ok(pids)
    }

    /// A restart gives up the old port before it finds the new one in use, which would lock everybody out.
    async fn require_free_ports(&self, socket: &str, ports: &BTreeSet<u16>) -> Result<(), Fault> {
        let listeners = run_blocking(TcpListeners::read).await??;
        let Some(mut own) = listeners.ports_of(SYSTEMD_PID) else { return Ok(()) };
        own.extend(self.main_processes(socket).await?.into_iter().filter_map(|pid| listeners.ports_of(pid)).flatten());
        let of_others = &listeners.ports() - &own;
        match ports.intersection(&of_others).next() {
            None => Ok(()),
            Some(port) => Err(Fault::new(format!(
                "another program listens on port {port}, so mgmt did not restart {socket}. Choose another port, or \
                 stop that program (`ss -ltnp` shows it). Until then, a daemon-reload or a reboot can take SSH down"
            ))),
        }
    }

    /// An earlier reload may have changed the addresses already, so the kernel is asked too.
    async fn is_outdated(&self, socket: &PortSocket) -> Result<bool, Fault> {
        let addresses = self.addresses(&socket.name).await?;
        let (wanted, listeners) = (addresses.tcp_ports(), run_blocking(TcpListeners::read).await??);
        let mut is_outdated = addresses != socket.addresses || !wanted.is_subset(&listeners.ports());
        // Other services may open additional ports of their own.
        if self.is_of_sshd(socket) {
            for pid in self.main_processes(&socket.name).await? {
                is_outdated |= listeners.ports_of(pid).is_some_and(|ports| !ports.is_subset(&wanted));
            }
        }
        Ok(is_outdated)
    }

    /// systemd refuses to start a socket while its service runs.
    async fn restart(&self, socket: &str, context: &ApplyContext) -> Result<(), Fault> {
        let (mut running, mut restarted_along) = (Vec::new(), Vec::new());
        for service in self.manager().related_units(socket, "Triggers").await? {
            // A connection may start it on the new port, so a rollback has to know it in any case.
            self.keep_for_rollback(&service).await?;
            running.extend(self.is_active(&service).await?.then_some(service));
        }
        self.keep_for_rollback(socket).await?;
        let mut drained = Vec::new();
        for unit in running.iter().map(String::as_str).chain([socket]) {
            drained
                .push(self.host.safety.restarts.drain(super::name::exclusive_name(unit, self.session), context).await?);
        }
        for dependency in RESTARTED_ALONG {
            restarted_along.extend(self.manager().related_units(socket, dependency).await?);
        }
        for service in running.iter().filter(|service| !restarted_along.contains(service)) {
            self.run_job(JobType::Stop, service, context).await?;
        }
        let restarted = self.run_job(JobType::Restart, socket, context).await;
        restarted.map_err(|fault| Fault::new(format!("{fault}. The socket may no longer accept connections")))?;
        for service in &running {
            self.run_job(JobType::Start, service, context).await?;
        }
        Ok(())
    }

    async fn keep_for_rollback(&self, unit: &str) -> Result<(), Fault> {
        keep_unit_state(self.host, self.session, unit).await?;
        self.host.safety.change_state(EarlierState::Restarted(unit.to_owned()))
    }

    async fn run_job(&self, job: JobType, unit: &str, context: &ApplyContext) -> Result<(), Fault> {
        if job != JobType::Stop {
            prepare_start(self.manager(), unit, context).await?;
        }
        let result = match self.manager().run_job(job, unit, &context.stop).await? {
            JobResult::Done => return Ok(()),
            JobResult::Unknown if self.is_active(unit).await? == (job != JobType::Stop) => return Ok(()),
            JobResult::Unknown => "unknown".to_owned(),
            JobResult::Cancelled => "canceled".to_owned(),
            JobResult::Other(result) => result,
        };
        let scope = if self.session { " --user" } else { "" };
        Err(Fault::new(format!(
            "systemd could not {job} {unit}: the job ended with '{result}'. See `journalctl{scope} -u {unit}`"
        )))
    }
}
