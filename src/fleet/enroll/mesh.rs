//! The mesh that `mgmt enroll` works on, reached through one of its admins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mgmt_agent::deploy::messages::OperatorRequest;
use mgmt_base::control::admin::{NewToken, StoreChanged};
use mgmt_base::control::exports::{ExportList, ExportsForgotten, StoredExport};
use mgmt_base::control::members::{Member, MemberList};
use mgmt_base::control::mesh::{JsonBytes, MeshControlRequest};
use mgmt_base::control::status::AgentStatus;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::Failure;
use mgmt_base::plural::some_of;
use mgmt_base::release::refuse_outdated;
use mgmt_site::host_choice::HostLabels;

use crate::deploy::link::AgentLink;
use crate::login::SudoPassword;
use crate::reach::memory::KnownMesh;
use crate::reach::{AgentReach, RelayRoute, RelayedAgent};
use crate::ssh::protocol::Membership;
use crate::ssh::{Access, SurveyedHost};

/// A token is used at once.
const TOKEN_LIFE_S: u64 = 300;

pub(super) struct EnrolledMesh {
    site: String,
    known: KnownMesh,
    /// What the operator's machine has on disk.
    saved: Option<KnownMesh>,
    password: SudoPassword,
    agent: AgentReach,
}

impl EnrolledMesh {
    /// It has no way in before [`Self::use_admins`].
    pub(super) fn new(site: &str, cluster: String, saved: Option<KnownMesh>, access: &Access) -> Self {
        let known = saved.clone().unwrap_or(KnownMesh { cluster, ..KnownMesh::default() });
        let agent = AgentReach::Remote(Arc::new(RelayedAgent::new(Vec::new(), None, access.password.clone())));
        Self { site: site.to_owned(), known, saved, password: access.password.clone(), agent }
    }

    pub(super) fn cluster(&self) -> &str {
        &self.known.cluster
    }

    pub(super) const fn known(&self) -> &KnownMesh {
        &self.known
    }

    pub(super) const fn agent(&self) -> &AgentReach {
        &self.agent
    }

    pub(super) fn has_member(&self, host: &SurveyedHost) -> bool {
        host.survey.cluster.as_ref() == Some(&self.known.cluster)
    }

    /// The listed admins come first. They relay with the program of this command, since theirs may be older.
    pub(super) fn use_admins<'h>(&mut self, hosts: impl Iterator<Item = &'h SurveyedHost> + Clone) {
        let listed = hosts.clone().filter(|host| self.has_member(host) && host.survey.is_admin());
        let listed = listed.map(|host| RelayRoute::with_program(host.target.clone(), &host.worker.program));
        let others = self.known.admins.iter().filter(|(name, _)| hosts.clone().all(|host| host.survey.name != *name));
        let routes = listed.chain(others.map(|(_, target)| RelayRoute::installed(target.clone()))).collect();
        self.use_routes(routes);
    }

    /// Goes through those of these hosts whose login is known.
    pub(super) fn use_only(&mut self, hosts: &[&str]) {
        let targets = hosts.iter().filter_map(|host| self.known.login(host).cloned());
        self.use_routes(targets.map(RelayRoute::installed).collect());
    }

    fn use_routes(&mut self, routes: Vec<RelayRoute>) {
        let agent = RelayedAgent::new(routes, Some(self.known.cluster.clone()), self.password.clone());
        self.agent = AgentReach::Remote(Arc::new(agent));
    }

    /// Fails if a member runs an unsupported release, whether it is in the host list or not.
    pub(super) fn check_releases(&self) -> Result<(), Failure> {
        let status: AgentStatus = self.agent.connect()?.status(false, false)?;
        refuse_outdated(&status.outdated_members())
    }

    pub(super) fn members(&self) -> Result<MemberList, Failure> {
        self.agent.connect()?.request_mesh(MeshControlRequest::Members)
    }

    /// See [`OperatorRequest::Shared`].
    pub(super) fn shared(&self, kinds: BTreeSet<String>) -> Result<Vec<(String, JsonBytes)>, Failure> {
        AgentLink(self.agent.clone()).call(&OperatorRequest::Shared(kinds))
    }

    /// The names of the exported resources, by host.
    pub(super) fn exports(&self) -> Result<BTreeMap<String, Vec<String>>, Failure> {
        let list: ExportList = self.agent.connect()?.request_mesh(MeshControlRequest::Exports)?;
        let mut exports = BTreeMap::<_, Vec<_>>::new();
        for StoredExport { export, .. } in list.exports {
            exports.entry(export.host).or_default().push(format!("{}[{}]", export.kind, export.name));
        }
        Ok(exports)
    }

    pub(super) fn forget_exports(&self, host: &str) -> Result<(), Failure> {
        let request = MeshControlRequest::Forget { host: host.to_owned() };
        self.agent.connect()?.request_mesh::<ExportsForgotten>(request).map(drop)
    }

    /// Removes a member with its exports. Returns what is left for the operator to do.
    pub(super) fn remove(&self, member: &Member) -> Result<String, Failure> {
        let request = MeshControlRequest::RemoveWithExports { host: member.host.clone() };
        Ok(self.agent.connect()?.request_mesh::<StoreChanged>(request)?.advice.unwrap_or_default())
    }

    /// A token for one use by this host.
    pub(super) fn invite(
        &self,
        host: &str,
        is_admin: bool,
        replace: bool,
        labels: HostLabels,
    ) -> Result<Membership, Failure> {
        let (role, host) = (if is_admin { "admin" } else { "agent" }.to_owned(), Some(host.to_owned()));
        let request = MeshControlRequest::TokenCreate { role, ttl_s: TOKEN_LIFE_S, uses: 1, host, replace, labels };
        let NewToken { token, seeds, .. } = self.agent.connect()?.request_mesh(request)?;
        Ok(Membership::Join { seeds, token })
    }

    /// With fewer ways in than admins, one host that is off can keep the operator out.
    pub(super) fn warn_of_unknown_admins(&self, members: &MemberList) {
        let unknown = members.members.iter().filter(|member| member.admin && self.known.login(&member.host).is_none());
        let unknown = some_of(unknown.map(|member| &member.host));
        if !unknown.is_empty() {
            tracing::warn!(
                "no SSH login is saved for these admins: {}. Add them to the host list, so that mgmt can \
                 fail over to them",
                Escaped(&unknown)
            );
        }
    }

    /// Saves the way to all present members that this machine knows.
    pub(super) fn remember<'h>(
        &mut self,
        hosts: impl Iterator<Item = &'h SurveyedHost>,
        members: &MemberList,
    ) -> Result<(), Failure> {
        let listed = hosts.filter(|host| self.has_member(host));
        let listed: Vec<_> = listed.map(|host| (host.survey.name.clone(), host.target.clone())).collect();
        for (name, target) in &listed {
            if let Some(before) = self.known.login(name).filter(|before| before.to_string() != target.to_string()) {
                tracing::warn!(
                    "{}",
                    Escaped(&format!("the saved SSH login for {name} changed from {before} to {target}"))
                );
            }
        }
        let KnownMesh { admins, agents, .. } = &mut self.known;
        for (name, target) in std::mem::take(admins).into_iter().chain(std::mem::take(agents)).chain(listed) {
            let Some(member) = members.members.iter().find(|member| member.host == name) else { continue };
            match admins.iter_mut().find(|(other, _)| *other == name) {
                Some((_, known)) => *known = target,
                None if member.admin => admins.push((name, target)),
                None => _ = agents.insert(name, target),
            }
        }
        if self.saved.as_ref() != Some(&self.known) {
            self.known.save(&self.site)?;
            self.saved = Some(self.known.clone());
        }
        Ok(())
    }
}
