//! Decides how a starting host takes part in a mesh: from the flags, its earlier identity and the hosts on this
//! machine. No clock, disk or network.
//!
//! A run decides once, before its mesh starts. Only another attempt after a failure decides again, because the facts
//! may have changed. A host founds nothing if earlier data, the mark of its service, or its vote in an earlier
//! bootstrap suggests that a mesh exists. Every refusal says what to do instead.

use std::net::IpAddr;
use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};
use mgmt_consensus::ClusterId;
use mgmt_consensus::pki::proof::SharedSecret;
use mgmt_consensus::pki::token::JoinToken;

use crate::bootstrap::BootstrapConfig;
use crate::discovery::local::{Announcement, DiscoveryDecision, LocalHosts, decide_discovery};
use crate::discovery::seeds::Seed;
use crate::settings::{GraphMeshUse, MeshFlags};

/// The largest number of hosts that can bootstrap a mesh together.
pub const BOOTSTRAP_HOSTS_MAX: u16 = 64;

/// The longest `--admit-for`: the lifetime of a token, less a day for clock differences.
const ADMIT_FOR_MAX: Duration = Duration::from_secs(364 * 24 * 3600);

/// The identity that the state directory holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PriorIdentity {
    /// None.
    NoIdentity,
    /// A member of this cluster.
    Member(ClusterId),
    /// A member of a mesh whose feature level this program does not support; with the message.
    Outdated(String),
    /// The identity file is damaged; with the reason.
    Damaged(String),
}

/// The facts that decide how the mesh starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartFacts {
    /// The mesh flags of the command line.
    pub flags: MeshFlags,
    /// Whether the graph uses the mesh.
    pub graph: GraphMeshUse,
    /// The earlier identity of this host.
    pub prior_identity: PriorIdentity,
    /// The service has been a member, and has no identity now; with the message.
    pub lost_membership: Option<String>,
    /// The vote of this host in an unfinished bootstrap: the vote file and the host that it elects.
    pub bootstrap_vote: Option<(String, String)>,
    /// Running and stopped hosts under this prefix.
    pub local_hosts: LocalHosts,
    /// Running hosts under the default prefix of this user, if this run uses another one.
    pub default_prefix_hosts: Vec<Announcement>,
}

/// How this host takes part in a mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartDecision {
    /// It does not.
    NoMesh {
        /// The reason; reads after "no mesh: ".
        why: &'static str,
    },
    /// Resume the stored membership.
    Resume {
        /// The bootstrap configuration, if the flags have one: see [`StartDecision::bootstrap_config`].
        bootstrap: Option<BootstrapConfig>,
    },
    /// Found a mesh, if [`LocalDiscovery::discover`] still permits it: another host may start at the same time.
    ///
    /// [`LocalDiscovery::discover`]: crate::discovery::local::LocalDiscovery::discover
    CreateMesh,
    /// Join a member on this machine.
    JoinLocal(Announcement),
    /// Join through one of the seeds.
    JoinSeeds {
        /// Addresses of members.
        seeds: Vec<Seed>,
        token: JoinToken,
    },
    /// Bootstrap a mesh together with other hosts.
    Bootstrap(BootstrapConfig),
    /// Wait until one of these hosts runs. [`LocalDiscovery::discover`] does that.
    ///
    /// [`LocalDiscovery::discover`]: crate::discovery::local::LocalDiscovery::discover
    Wait {
        /// The reason, as a sentence.
        why: String,
    },
    /// Take part in no mesh until `mgmt join`, and let all that needs one wait.
    AwaitJoin {
        /// The reason, with the way back.
        why: String,
    },
    /// Exit with this error.
    Refuse(Failure),
}

impl StartDecision {
    /// The bootstrap configuration of this host, if it was given one. Members use it, too: they announce their mesh to
    /// the other hosts of the bootstrap.
    #[must_use]
    pub fn bootstrap_config(&self) -> Option<&BootstrapConfig> {
        match self {
            Self::Bootstrap(config) => Some(config),
            Self::Resume { bootstrap } => bootstrap.as_ref(),
            _ => None,
        }
    }
}

/// Decides how this host takes part in a mesh.
#[must_use]
pub fn decide_start(facts: &StartFacts) -> StartDecision {
    let StartFacts { flags, graph, prior_identity, .. } = facts;
    if flags.no_network {
        return match flags.given_flag {
            Some(flag) => usage_error(format!("--no-network and {flag} contradict each other: remove one of them")),
            None => StartDecision::NoMesh { why: "--no-network is given" },
        };
    }
    if let PriorIdentity::Outdated(why) = prior_identity {
        return StartDecision::Refuse(Failure::new(Exit::Outdated, why));
    }
    if let PriorIdentity::Member(cluster) = prior_identity {
        return resume_member(flags, *cluster, &facts.local_hosts.own_name);
    }
    let decision = match (flags.seeds.is_empty(), flags.expect) {
        (true, Some(_)) => usage_error("--expect needs --seeds: the addresses of the hosts that bootstrap the mesh"),
        (false, Some(expect)) => {
            check_bootstrap_flags(flags, expect).map_or_else(StartDecision::Refuse, StartDecision::Bootstrap)
        }
        (_, None) if flags.admit_for.is_some() => {
            usage_error("--admit-for needs --expect: to let hosts join an existing mesh, use `mgmt token create`")
        }
        (false, None) => decide_seed_join(facts),
        (true, None) if let Some(token) = &flags.token => decide_local_join(facts, token),
        (true, None)
            if *graph == GraphMeshUse::NoMeshUse
                && flags.given_flag.is_none()
                && *prior_identity == PriorIdentity::NoIdentity =>
        {
            StartDecision::NoMesh { why: "the graph does not use one" }
        }
        (true, None) => decide_local(facts),
    };
    match decision {
        StartDecision::CreateMesh | StartDecision::Bootstrap(_) | StartDecision::NoMesh { .. }
            if let Some(why) = &facts.lost_membership =>
        {
            StartDecision::AwaitJoin { why: why.clone() }
        }
        StartDecision::CreateMesh | StartDecision::Bootstrap(_) | StartDecision::Wait { .. }
            if let PriorIdentity::Damaged(why) = prior_identity =>
        {
            damaged_identity_error(why)
        }
        StartDecision::CreateMesh if let Some((file, host)) = &facts.bootstrap_vote => {
            StartDecision::Refuse(Failure::new(
                Exit::NotAllowed,
                format!(
                    "this host voted for {host} to bootstrap a mesh: start this host with --seeds and --expect as \
                     before. If that mesh was never created, remove {file}"
                ),
            ))
        }
        other => other,
    }
}

fn usage_error(message: impl std::fmt::Display) -> StartDecision {
    StartDecision::Refuse(usage_failure(message))
}

fn usage_failure(message: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Usage, message)
}

fn damaged_identity_error(why: &str) -> StartDecision {
    let message = format!(
        "cannot read this host's identity in peer.toml: {why}. If the host was in a mesh, join again with --seeds and \
         --token; otherwise remove the file"
    );
    StartDecision::Refuse(Failure::new(Exit::Disk, message))
}

/// A host with an identity resumes. Seeds help it to find current addresses, and to try a new token.
fn resume_member(flags: &MeshFlags, cluster: ClusterId, own_name: &str) -> StartDecision {
    let other_cluster_token = match (&flags.token, flags.expect) {
        (Some(Ok(text)), None) if flags.seeds.is_empty() => {
            text.parse::<JoinToken>().ok().filter(|token| token.cluster != cluster)
        }
        _ => None,
    };
    match other_cluster_token {
        None => {
            let expect = flags.expect.filter(|_| !flags.seeds.is_empty());
            // A member does not need these flags any more, so a mistake in them is not an error.
            let bootstrap = expect.and_then(|expect| check_bootstrap_flags(flags, expect).ok());
            StartDecision::Resume { bootstrap }
        }
        Some(token) => StartDecision::Refuse(Failure::new(
            Exit::NotAllowed,
            format!(
                "{own_name} is a member of cluster {cluster}, but the token is for cluster {}: meshes cannot merge. \
                 Remove --token to stay, or add --seeds to move this host to the other mesh",
                token.cluster
            ),
        )),
    }
}

/// The bootstrap configuration in the flags.
fn check_bootstrap_flags(flags: &MeshFlags, expect: u16) -> Result<BootstrapConfig, Failure> {
    if expect == 0 || expect > BOOTSTRAP_HOSTS_MAX {
        return Err(usage_failure(format!(
            "--expect needs the number of hosts that bootstrap the mesh: 1 to {BOOTSTRAP_HOSTS_MAX}"
        )));
    }
    let text = match &flags.token {
        None => {
            return Err(usage_failure(
                "--expect needs --token-file: a file with a secret of at least 16 characters, the same on all hosts \
                 (create one with `openssl rand -hex 16`)",
            ));
        }
        Some(Err(why)) => return Err(Failure::new(Exit::CannotCreate, why)),
        Some(Ok(text)) => text,
    };
    if text.parse::<JoinToken>().is_ok() {
        return Err(usage_failure("this token is for an existing mesh: remove --expect to join that mesh"));
    }
    let secret = SharedSecret::new(text).map_err(usage_failure)?;
    if let Some(duration) = flags.admit_for {
        if flags.seeds.len() != usize::from(expect) {
            let seeds = flags.seeds.len();
            return Err(usage_failure(format!(
                "--admit-for needs --seeds to name exactly the {expect} bootstrap hosts, but it names {seeds}"
            )));
        }
        if duration.is_zero() || duration > ADMIT_FOR_MAX {
            return Err(usage_failure("--admit-for must be more than 0 and at most 364 days"));
        }
    }
    Ok(BootstrapConfig { seeds: flags.seeds.clone(), expect, secret, admit_for: flags.admit_for })
}

fn decide_seed_join(facts: &StartFacts) -> StartDecision {
    let seeds = &facts.flags.seeds;
    match &facts.flags.token {
        Some(Ok(text)) => match text.parse::<JoinToken>() {
            Ok(token) => StartDecision::JoinSeeds { seeds: seeds.clone(), token },
            Err(error) => usage_error(error),
        },
        Some(Err(why)) => StartDecision::Refuse(Failure::new(Exit::CannotCreate, why)),
        None => match local_seed_member(facts) {
            Some(member) => StartDecision::JoinLocal(member.clone()),
            None if seeds.iter().all(Seed::is_loopback) => usage_error(
                "--seeds needs a token, because none of this user's agents listens at that address. Agents on the \
                 same machine find each other automatically: omit --seeds and --tmp-prefix, and give each a \
                 different --hostname",
            ),
            None => usage_error(
                "--seeds needs a token: use --token or --token-file (create one with `mgmt token create` on an admin). \
                 To bootstrap a new mesh, add --expect N",
            ),
        },
    }
}

/// A running member of the same user that listens at one of the seeds and announces a token.
fn local_seed_member(facts: &StartFacts) -> Option<&Announcement> {
    let running_hosts = || facts.local_hosts.running.iter().chain(&facts.default_prefix_hosts);
    let accepts_loopback = |address: IpAddr| address.is_loopback() || address.is_unspecified();
    facts.flags.seeds.iter().filter(|seed| seed.is_loopback()).find_map(|seed| {
        running_hosts().find(|host| {
            host.address.port() == seed.port && accepts_loopback(host.address.ip()) && host.token.is_some()
        })
    })
}

/// Joins with a token but without seeds: finds a running host of that cluster on this machine.
fn decide_local_join(facts: &StartFacts, token: &Result<String, String>) -> StartDecision {
    let token = match token {
        Ok(text) => text,
        Err(why) => return StartDecision::Refuse(Failure::new(Exit::CannotCreate, why)),
    };
    let cluster = match token.parse::<JoinToken>() {
        Ok(token) => token.cluster,
        Err(error) => return usage_error(error),
    };
    let LocalHosts { own_name, running, .. } = &facts.local_hosts;
    match running.iter().find(|host| host.cluster == cluster && host.host != *own_name) {
        Some(member) => StartDecision::JoinLocal(Announcement { token: Some(token.clone()), ..member.clone() }),
        None => usage_error("--token needs --seeds: the address of a member of that mesh"),
    }
}

/// Starts without seeds, by local discovery.
fn decide_local(facts: &StartFacts) -> StartDecision {
    let mut hosts = facts.local_hosts.clone();
    // The identity of this host itself was checked before: there is none, or it is damaged.
    hosts.with_identity.retain(|host| host.host != hosts.own_name);
    match decide_discovery(&hosts) {
        DiscoveryDecision::Resume => StartDecision::Resume { bootstrap: None },
        DiscoveryDecision::CreateMesh => StartDecision::CreateMesh,
        DiscoveryDecision::Join(member) => StartDecision::JoinLocal(member),
        DiscoveryDecision::Wait { why } => StartDecision::Wait { why },
        DiscoveryDecision::Refuse(why) => StartDecision::Refuse(Failure::new(Exit::NotAllowed, why)),
    }
}

#[cfg(test)]
mod tests;
