//! Chooses the agent that a command about the fleet talks to: that of `--via`, of `MGMT_VIA`, of this machine, or of a
//! host that `mgmt enroll` has remembered. Commands about this host must not use it.

mod agent;
pub(crate) mod memory;
pub mod relay;
mod relayed;
mod site_check;

use std::sync::Arc;

use mgmt_base::control::ControlClient;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDirArgs;

use crate::login::{SshTarget, SudoPassword};
use crate::options::{ReachArgs, ViaArgs};

use memory::KnownMesh;

pub use agent::{AgentReach, Subject};
pub use relayed::{RelayRequest, RelayedAgent};
pub(crate) use relayed::{RelayRoute, decode_reply, unknown_form};

impl ReachArgs {
    pub fn reach(&self) -> Result<AgentReach, Failure> {
        self.reach_for(Subject::Mesh)
    }

    pub fn reach_for(&self, subject: Subject) -> Result<AgentReach, Failure> {
        AgentReach::find(&self.via, &self.host_dir, self.via.site.as_deref(), subject)
    }

    /// The agent of `--via` or `MGMT_VIA`, or else that of this machine. Never a remembered one.
    pub fn reach_named(&self) -> Result<AgentReach, Failure> {
        AgentReach::named(&self.via, &self.host_dir).of_site(self.via.site.as_deref(), Subject::Mesh)
    }

    /// For a command that reads this machine: fails if `--site` names a site to which it does not belong.
    pub fn check_local_site(&self) -> Result<(), Failure> {
        AgentReach::Local(self.host_dir.clone()).of_site(self.via.site.as_deref(), Subject::Mesh).map(drop)
    }

    /// Whether other commands would reach a fleet from this machine, through a host that `mgmt enroll` remembered.
    pub fn knows_a_fleet() -> bool {
        KnownMesh::sites().is_ok_and(|sites| !sites.is_empty())
    }

    /// Whether the command names no state directory of this machine, and has a way to other hosts.
    pub fn may_mean_a_fleet(&self) -> bool {
        !means_this_machine(&self.host_dir) && (self.via.destination().is_some() || Self::knows_a_fleet())
    }

    /// A connection for one request.
    pub fn connect(&self) -> Result<ControlClient, Failure> {
        self.reach()?.connect()
    }
}

fn means_this_machine(host_dir: &HostDirArgs) -> bool {
    host_dir.hostname.is_some() || host_dir.prefix.is_some() || std::env::var_os("MGMT_PREFIX").is_some()
}

impl AgentReach {
    /// `site` chooses among the remembered meshes. Whatever the way, an agent of another site is refused.
    pub fn find(via: &ViaArgs, host_dir: &HostDirArgs, site: Option<&str>, subject: Subject) -> Result<Self, Failure> {
        Self::choose(via, host_dir, site, subject)?.of_site(site, subject)
    }

    /// An agent for each site that `mgmt enroll` has remembered, by the site's name. No connection is made yet.
    pub fn of_known_sites(via: &ViaArgs) -> Result<Vec<(String, Self)>, Failure> {
        let password = SudoPassword::new(via.sudo_password_file.clone());
        let mut agents = Vec::new();
        for site in KnownMesh::sites()? {
            if let Some(mesh) = KnownMesh::load(&site)?.filter(|mesh| !mesh.has_ended) {
                let agent = RelayedAgent::remembered(&site, &mesh, password.clone());
                agents.push((site, Self::Remote(Arc::new(agent))));
            }
        }
        Ok(agents)
    }

    /// The agent whose mesh gets the keys of a site that was just created. It may serve other sites too.
    pub(crate) fn for_new_site(via: &ViaArgs, host_dir: &HostDirArgs, site: &str) -> Result<Self, Failure> {
        Self::choose(via, host_dir, Some(site), Subject::SignedTexts)
    }

    fn of_site(self, site: Option<&str>, subject: Subject) -> Result<Self, Failure> {
        site.map_or(Ok(()), |site| site_check::check(&self, site, subject)).map(|()| self)
    }

    fn choose(via: &ViaArgs, host_dir: &HostDirArgs, site: Option<&str>, subject: Subject) -> Result<Self, Failure> {
        let needs_site = matches!(subject, Subject::Site | Subject::SignedTexts);
        if via.destination().is_some() || means_this_machine(host_dir) {
            return Ok(Self::named(via, host_dir));
        }
        let (sites, local) = (KnownMesh::sites()?, Self::Local(host_dir.clone()));
        if sites.is_empty() {
            return Ok(local);
        }
        let status = local.connect().and_then(ControlClient::local_status).unwrap_or_default();
        let cluster = status.mesh.and_then(|mesh| mesh.node).map(|node| node.cluster);
        let has_graph = status.graph.vertices > 0 || status.graph.error.is_some();
        if site.is_none() && !needs_site && (cluster.is_some() || (subject == Subject::HostOrMesh && has_graph)) {
            return Ok(local);
        }
        let site = match (site.and_then(|site| site.split(':').next()), &sites[..]) {
            (Some(site), _) => site,
            (None, [only]) => only,
            (None, _) => {
                let message =
                    format!("this machine knows several sites ({}): choose one with --site", sites.join(", "));
                return Err(Failure::new(Exit::Usage, message));
            }
        };
        let password = SudoPassword::new(via.sudo_password_file.clone());
        Ok(match KnownMesh::load(site)?.filter(|mesh| Some(&mesh.cluster) != cluster.as_ref()) {
            Some(mesh) => Self::Remote(Arc::new(RelayedAgent::remembered(site, &mesh, password))),
            None if status.hostname.is_empty() && !needs_site => {
                let message =
                    format!("no mesh is saved on this machine for the site {site}, only for {}", sites.join(", "));
                return Err(Failure::new(Exit::Usage, message));
            }
            None => local,
        })
    }

    fn named(via: &ViaArgs, host_dir: &HostDirArgs) -> Self {
        let Some(destinations) = via.destination() else { return Self::Local(host_dir.clone()) };
        let route = |destination: &str| {
            let target = SshTarget { destination: destination.to_owned(), port: None, options: None };
            RelayRoute::new(target, via.via_command.clone(), host_dir)
        };
        let routes = destinations.split(',').map(str::trim).filter(|it| !it.is_empty()).map(route).collect();
        let password = SudoPassword::new(via.sudo_password_file.clone());
        Self::Remote(Arc::new(RelayedAgent::new(routes, None, password)))
    }
}

impl ViaArgs {
    fn destination(&self) -> Option<String> {
        self.via.clone().or_else(|| std::env::var("MGMT_VIA").ok()).filter(|host| !host.is_empty())
    }
}
