//! Starts this host as a member. `start_decision` says how: it resumes its membership, founds a mesh or joins one.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use mgmt_base::failure::Exit;
use mgmt_consensus::disk::files::FsDisk;
use mgmt_consensus::identity::{self, IdentityFile};
use mgmt_consensus::pki::KeyPair;
use mgmt_consensus::pki::token::JoinToken;
use mgmt_consensus::platform::random_u64;
use mgmt_consensus::replica::startup::{BOOTSTRAP_HOST_ID, NewMemberMode};
use mgmt_consensus::{ClusterId, PeerId};
use mgmt_store::PeerRole;

use crate::admin::recovery::archived_logs;
use crate::bootstrap::{self, Bootstrap, BootstrapConfig, ElectionResult, VoteFile};
use crate::credentials::host_key::{load_or_create_key, peer_id_of_key};
use crate::credentials::keyring::Keyring;
use crate::credentials::member_credentials::MemberCredentials;
use crate::discovery::local::{Announcement, AnnouncementGuard, DiscoveryResult, LocalDiscovery};
use crate::discovery::seeds::{parse_seeds, resolve_seeds};
use crate::join::client::{self, JoinError, JoinResult};
use crate::join::fresh_token::JoinInstruction;
use crate::members::address_book::{self, PeerAddresses};
use crate::members::own_host::OwnHost;
use crate::members::versions;
use crate::messages::join::RejectionKind;
use crate::node::{Node, NodeError, NodeSetup};
use crate::settings::JOIN_TIMEOUT;
use crate::startup::bootstrap_host::register_bootstrap_host;
use crate::startup::listen;
use crate::startup::start_decision::StartDecision;
use crate::state::{MembershipAttempt, Mesh, MeshState};
use crate::state_dir::{MeshStateDir, StateFile};

/// Time limit for the first round of join requests.
const FIRST_JOIN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Follows the advice to create a new token, for a batch run that joins anew each time.
const REJOIN_ADVICE: &str =
    "Then run `mgmt join --seeds ADDRESS TOKEN` here once, so that this host stays a member between runs";

/// Why a host that knows the bootstrap secret cannot join.
const NOT_A_SEED: &str = "this host is not one of the seeds, and they created the mesh without --admit-for. Run \
    `mgmt token create` on an admin, and then `mgmt join --seeds ADDRESS TOKEN` here";

/// A started member, and its announcement to other hosts on this machine.
pub(crate) struct StartedMember {
    pub(crate) node: Arc<Node>,
    pub(crate) announcement: Option<(AnnouncementGuard, Announcement)>,
}

/// Starts this host as a member, as it was decided. Without a decision, it decides first.
pub(crate) async fn start_member(
    mesh: &Mesh,
    decision: Option<StartDecision>,
) -> Result<StartedMember, MembershipAttempt> {
    let settings = mesh.settings();
    let mesh_dir = MeshStateDir::open(&settings.state).map_err(state_dir_error)?;
    let decision = match decision {
        Some(decision) => decision,
        None => settings.decide_start().map_err(|e| MembershipAttempt::cannot("read the mesh state", e))?,
    };
    let endpoint = listen::bind(settings, &mesh_dir, &decision).await?;
    let saved_seeds = match &decision {
        StartDecision::JoinSeeds { seeds, .. } => seeds.clone(),
        // They are only hints, so invalid ones are left out.
        _ => parse_seeds(&[mesh_dir.load_or_empty(StateFile::Seeds)]).unwrap_or_default(),
    };
    let setup = NodeSetup {
        clones: mesh.0.clones.clone(),
        state_dir: settings.state.clone(),
        mesh_dir: mesh_dir.clone(),
        endpoint: endpoint.clone(),
        seeds: [settings.flags.seeds.clone(), saved_seeds].concat(),
        bootstrap_config: decision.bootstrap_config().cloned(),
        transient: settings.transient,
        timer_divisor: settings.timer_divisor,
        store: mesh.store().clone(),
        query_server: mesh.query_server().clone(),
    };
    let started = MemberStart { mesh, setup }.execute(decision).await;
    if started.is_ok() {
        // The vote binds this host until a mesh exists and the host is a member of it.
        if let Err(error) = bootstrap::remove_vote(&mesh_dir) {
            tracing::warn!("mesh: cannot remove the vote of this host after the bootstrap: {error}");
        }
    } else {
        // The next attempt may need the same port.
        endpoint.close().await;
    }
    started
}

struct MemberStart<'a> {
    mesh: &'a Mesh,
    setup: NodeSetup,
}

impl MemberStart<'_> {
    /// Carries out the start decision.
    async fn execute(self, decision: StartDecision) -> Result<StartedMember, MembershipAttempt> {
        match decision {
            StartDecision::NoMesh { why } => Err(MembershipAttempt::Failed(format!("no mesh: {why}"))),
            StartDecision::Refuse(failure) if failure.exit == Exit::Outdated => {
                Err(MembershipAttempt::Outdated(failure.to_string()))
            }
            StartDecision::Refuse(failure) => Err(MembershipAttempt::Failed(failure.to_string())),
            StartDecision::AwaitJoin { why } => Err(MembershipAttempt::Failed(why)),
            StartDecision::Resume { .. } => self.resume().await,
            StartDecision::CreateMesh | StartDecision::Wait { .. } if self.mesh.settings().isolated => {
                self.create_mesh().await
            }
            StartDecision::CreateMesh | StartDecision::Wait { .. } => self.discover().await,
            StartDecision::JoinLocal(member) => self.join_local(&member).await,
            StartDecision::JoinSeeds { seeds, token } => self.join_seeds(&JoinInstruction { seeds, token }).await,
            StartDecision::Bootstrap(config) => self.bootstrap(&config).await,
        }
    }

    /// Resumes the stored membership.
    async fn resume(self) -> Result<StartedMember, MembershipAttempt> {
        let disk = FsDisk::open(&self.setup.state_dir).map_err(state_dir_error)?;
        let stored =
            identity::load(&disk).map_err(|e| MembershipAttempt::cannot("read the identity of this host", e))?;
        let IdentityFile::Valid(identity) = stored else {
            let why = "the identity in peer.toml is damaged: join again with a token";
            return Err(MembershipAttempt::Failed(why.to_owned()));
        };
        let credentials = MemberCredentials::load(&self.setup.mesh_dir)
            .map_err(|e| MembershipAttempt::cannot("use the member credentials", e))?;
        let Some(credentials) = credentials else {
            let why = "the certificate of this host is missing: join again with a token";
            return Err(MembershipAttempt::Failed(why.to_owned()));
        };
        let host = self.mesh.settings().own_host(identity.cluster, identity.peer);
        let members = self.known_members(&host);
        let has_address_book = self.setup.mesh_dir.load(StateFile::Addresses).map_err(state_dir_error)?.is_some();
        let mode = if identity.raft == Some(BOOTSTRAP_HOST_ID) && members.is_empty() && !has_address_book {
            // It ended while it founded this mesh, so there is no member that could admit it.
            NewMemberMode::Bootstrap(host.cluster)
        } else {
            join_mode(&host, &members)
        };
        let has_archived_log = || archived_logs(&self.setup.state_dir).is_ok_and(|logs| !logs.is_empty());
        let advice = "This host's log was set aside. If the mesh has no quorum, stop the agent and run \
            `mgmt cluster recover --reopen`";
        if has_archived_log() {
            self.mesh.set_state(MeshState::Joining(format!("waiting for the masters. {advice}")));
        }
        let node = self.start_node(host, credentials, members, mode).await;
        let node = node.map_err(|error| match error {
            NodeError::Rejected(why) => MembershipAttempt::Rejected(why),
            other if has_archived_log() => MembershipAttempt::cannot("rejoin", format!("{other}. {advice}")),
            other => MembershipAttempt::cannot("resume as a member", other),
        })?;
        tracing::info!("mesh: {} resumed as a member of cluster {}", node.host.name, node.host.cluster);
        // A founder that was stopped early has not finished its first commands.
        if node.role == PeerRole::Admin
            && node.replica.group().is_some()
            && node.store.read(|keyspace| keyspace.peers().next().is_none())
        {
            register_bootstrap_host(&node)
                .await
                .map_err(|e| MembershipAttempt::cannot("add this host to the registry", e))?;
        }
        Ok(self.announce(node))
    }

    /// The saved addresses of all members, and the current ones of those on this machine.
    fn known_members(&self, host: &OwnHost) -> BTreeMap<PeerId, PeerAddresses> {
        let mut members = address_book::load_address_book(&self.setup.mesh_dir);
        let running_hosts = LocalDiscovery::open_existing(&self.mesh.settings().prefix)
            .ok()
            .flatten()
            .and_then(|local| local.running_hosts().ok());
        for other in running_hosts.unwrap_or_default() {
            if other.cluster == host.cluster && other.peer != host.peer {
                let entry = members
                    .entry(other.peer)
                    .or_insert_with(|| PeerAddresses { host: other.host, addresses: Vec::new() });
                entry.addresses.retain(|address| *address != other.address);
                entry.addresses.insert(0, other.address);
            }
        }
        members
    }

    /// Finds the other hosts of this user on this machine: the first one founds a mesh, the others join it.
    async fn discover(self) -> Result<StartedMember, MembershipAttempt> {
        let settings = self.mesh.settings();
        let discovery_error = |e| MembershipAttempt::cannot("find other hosts on this machine", e);
        let local = LocalDiscovery::open(&settings.prefix).map_err(discovery_error)?;
        let report = |why: &str| self.mesh.set_state(MeshState::Joining(why.to_owned()));
        let result = local.discover(settings.host.as_str(), settings.flags.new_cluster, report).await;
        match result.map_err(discovery_error)? {
            // The hosts that this one has waited for are gone.
            DiscoveryResult::CreateMesh(_) if let Some(why) = settings.lost_membership() => {
                Err(MembershipAttempt::Failed(why))
            }
            DiscoveryResult::CreateMesh(bootstrap_lock) => {
                let started = self.create_mesh().await;
                // Held until this host is announced, so that no other one founds a mesh.
                drop(bootstrap_lock);
                started
            }
            DiscoveryResult::Join(member) => self.join_local(&member).await,
            DiscoveryResult::Resume => self.resume().await,
            DiscoveryResult::Refuse(why) => Err(MembershipAttempt::Failed(why)),
        }
    }

    /// Bootstraps a mesh together with other hosts: they elect one that founds it, and the others join.
    async fn bootstrap(self, config: &BootstrapConfig) -> Result<StartedMember, MembershipAttempt> {
        let settings = self.mesh.settings();
        let bootstrap_error = |e| MembershipAttempt::cannot("bootstrap a mesh", e);
        let vote_file = VoteFile::open(&self.setup.mesh_dir, &config.secret).await.map_err(bootstrap_error)?;
        let mut requests = self.setup.endpoint.take_preauth_requests();
        let bootstrap = Bootstrap {
            host: settings.host.as_str(),
            config,
            vote_file,
            network: self.setup.endpoint.clone(),
            listener: &mut requests,
        };
        let elected = bootstrap.run(|why| self.mesh.set_state(MeshState::Joining(why.to_owned()))).await;
        // Requests that arrived meanwhile are answered by the member that this host becomes.
        self.setup.endpoint.return_preauth_requests(requests);
        match elected.map_err(bootstrap_error)? {
            ElectionResult::CreateMesh => self.create_mesh().await,
            ElectionResult::Join(mesh) => {
                let token = mesh.token.unwrap_or_default().parse();
                let token: JoinToken = token.map_err(|e| MembershipAttempt::cannot("join", e))?;
                let remember = |dir: &MeshStateDir| {
                    mesh.agent_token.iter().try_for_each(|token| dir.save(StateFile::AgentToken, token))?;
                    dir.save(StateFile::BootstrapToken, &token.to_string())
                };
                self.join(&mesh.addresses, &token, remember).await
            }
            ElectionResult::JoinAsAgent(mesh) => {
                let token = mesh.agent_token.ok_or_else(|| MembershipAttempt::Failed(NOT_A_SEED.to_owned()))?;
                let token: JoinToken = token.parse().map_err(|e| MembershipAttempt::cannot("join", e))?;
                self.join(&mesh.addresses, &token, |_| Ok(())).await
            }
        }
    }

    /// Founds a mesh.
    async fn create_mesh(self) -> Result<StartedMember, MembershipAttempt> {
        let founding_error = |e: &dyn std::fmt::Display| MembershipAttempt::cannot("create a mesh", e);
        if self.mesh.settings().flags.is_of_command {
            self.setup.mesh_dir.forget_left_mesh().map_err(state_dir_error)?;
        }
        // The founder's id is made from its key, like that of a joining host: it gets the same id after a lost log.
        let key = load_or_create_key(&self.setup.mesh_dir).map_err(state_dir_error)?;
        let host = self.mesh.settings().own_host(ClusterId::draw(random_u64), peer_id_of_key(&key));
        let (cluster, name) = (host.cluster, host.name.clone());
        let credentials =
            MemberCredentials::create_with_key(&self.setup.mesh_dir, cluster, host.peer, name.as_str(), key)
                .map_err(|e| founding_error(&e))?;
        let node = self.start_node(host, credentials, BTreeMap::new(), NewMemberMode::Bootstrap(cluster)).await;
        let node = node.map_err(|e| founding_error(&e))?;
        register_bootstrap_host(&node)
            .await
            .map_err(|e| MembershipAttempt::cannot("add this host to the registry", e))?;
        tracing::info!("mesh: {name} created cluster {cluster}");
        node.set_founded();
        Ok(self.announce(node))
    }

    /// Joins a member of the same user on this machine.
    async fn join_local(self, member: &Announcement) -> Result<StartedMember, MembershipAttempt> {
        let token = member.token.as_deref().unwrap_or_default().parse();
        let token: JoinToken = token.map_err(|e| MembershipAttempt::cannot(&format!("join {}", member.host), e))?;
        self.join(&[member.address], &token, |dir| dir.save(StateFile::LocalToken, &token.to_string())).await
    }

    /// Joins through one of the seeds.
    async fn join_seeds(self, instruction: &JoinInstruction) -> Result<StartedMember, MembershipAttempt> {
        let resolved = resolve_seeds(&instruction.seeds).await;
        for missing in &resolved.missing {
            tracing::warn!("mesh: {missing}");
        }
        if resolved.addresses.is_empty() {
            return Err(MembershipAttempt::Retry(format!(
                "no seed could be resolved: {}",
                resolved.missing.join("; ")
            )));
        }
        self.join(&resolved.addresses, &instruction.token, |dir| instruction.record_use(dir)).await
    }

    /// Joins with a token through one of these members. `remember` saves what later runs need to know of the token.
    async fn join(
        self,
        addresses: &[SocketAddr],
        token: &JoinToken,
        remember: impl FnOnce(&MeshStateDir) -> std::io::Result<()>,
    ) -> Result<StartedMember, MembershipAttempt> {
        let key = load_or_create_key(&self.setup.mesh_dir).map_err(state_dir_error)?;
        let host = self.mesh.settings().own_host(token.cluster, peer_id_of_key(&key));
        let JoinResult { credentials, members, level, .. } =
            self.request_credentials(addresses, token, &host, &key).await?;
        remember(&self.setup.mesh_dir).map_err(state_dir_error)?;
        self.setup.mesh_dir.forget_left_mesh().map_err(state_dir_error)?;
        credentials.save(&self.setup.mesh_dir).map_err(state_dir_error)?;
        if let Some(level) = level {
            versions::save_level(&self.setup.mesh_dir, level);
        }
        self.mesh.set_admitted();
        let members: BTreeMap<PeerId, PeerAddresses> = members
            .into_iter()
            .map(|member| (member.peer.into(), PeerAddresses { host: member.host, addresses: member.addresses }))
            .collect();
        // Saved at once: this run may end before the registry reaches it, and the next one must find the members.
        address_book::save_address_book(&self.setup.mesh_dir, &members).map_err(state_dir_error)?;
        let mode = join_mode(&host, &members);
        let node = self.start_node(host, credentials, members, mode).await;
        let node = node.map_err(|e| MembershipAttempt::cannot("join", e))?;
        tracing::info!("mesh: {} has joined cluster {}", node.host.name, node.host.cluster);
        if self.setup.transient {
            node.set_joined(self.mesh.settings().may_stay_member().then(|| token.id.clone()));
        }
        Ok(self.announce(node))
    }

    /// Asks members to admit this host, until one does.
    async fn request_credentials(
        &self,
        addresses: &[SocketAddr],
        token: &JoinToken,
        host: &OwnHost,
        key: &KeyPair,
    ) -> Result<JoinResult, MembershipAttempt> {
        let asked: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        let first = asked.first().map_or("SEED", String::as_str);
        self.mesh.set_state(MeshState::Joining(format!(
            "sending a join request to {}; if there is no answer, see `mgmt doctor {first}`",
            asked.join(", ")
        )));
        let join = |timeout| client::join(&self.setup.endpoint, addresses, token, (host, key), timeout);
        // The first round is short, so that the state soon has the reason, but gives a busy master time to answer.
        let mut joined = join(FIRST_JOIN_TIMEOUT).await;
        if let Err(error @ JoinError::Timeout { .. }) = &joined {
            self.mesh.set_state(MeshState::Joining(error.to_string()));
            joined = join(JOIN_TIMEOUT).await;
        }
        joined.map_err(|error| {
            let why = format!("{} cannot join: {error}", host.name);
            match error.exit() {
                _ if matches!(error, JoinError::Refused { kind: RejectionKind::HostTaken, .. }) => {
                    MembershipAttempt::NameTaken(why)
                }
                _ if error.needs_new_token() && self.setup.transient && !self.setup.is_batch_bootstrap_host() => {
                    MembershipAttempt::Failed(format!("{why}. {REJOIN_ADVICE}"))
                }
                Exit::Outdated => MembershipAttempt::Outdated(why),
                Exit::TryAgain => MembershipAttempt::Retry(why),
                _ => MembershipAttempt::Failed(why),
            }
        })
    }

    /// Starts the node. `mode` counts only if no stored membership can be resumed.
    async fn start_node(
        &self,
        host: OwnHost,
        credentials: MemberCredentials,
        members: BTreeMap<PeerId, PeerAddresses>,
        mode: NewMemberMode,
    ) -> Result<Arc<Node>, NodeError> {
        let keyring = Arc::new(Keyring::open(self.setup.mesh_dir.clone(), credentials));
        Node::start(host, self.setup.clone(), keyring, members, mode).await
    }

    /// Announces this member to the other hosts of this user.
    fn announce(self, node: Arc<Node>) -> StartedMember {
        let settings = self.mesh.settings();
        if settings.isolated {
            return StartedMember { node, announcement: None };
        }
        let mut address = self.setup.endpoint.local_address();
        if address.ip().is_unspecified() {
            let is_v4 = address.is_ipv4();
            address.set_ip(if is_v4 { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
        }
        let token = self.setup.mesh_dir.load(StateFile::LocalToken).ok().flatten();
        let announcement = Announcement {
            cluster: node.host.cluster,
            peer: node.host.peer,
            host: node.host.name.to_string(),
            address,
            pid: std::process::id(),
            token: token.map(|token| token.trim().to_owned()),
        };
        let guard = LocalDiscovery::open(&settings.prefix).and_then(|local| local.announce(&announcement));
        // Other hosts then need --seeds to find this one; nothing else depends on the announcement.
        let guard = guard.inspect_err(|error| tracing::warn!("mesh: cannot announce this host locally: {error}")).ok();
        StartedMember { node, announcement: guard.map(|guard| (guard, announcement)) }
    }
}

fn state_dir_error(error: std::io::Error) -> MembershipAttempt {
    MembershipAttempt::cannot("use the state directory", error)
}

/// Enters the cluster of this host through one of its members.
fn join_mode(host: &OwnHost, members: &BTreeMap<PeerId, PeerAddresses>) -> NewMemberMode {
    let seeds = members.keys().filter(|peer| **peer != host.peer).copied().collect();
    NewMemberMode::Join { cluster: host.cluster, seeds, timeout: JOIN_TIMEOUT }
}
