//! Decides what a host does that was started without seeds, from the running and stopped hosts under its prefix.

use std::collections::BTreeMap;

use mgmt_consensus::ClusterId;

use crate::discovery::local::announcement::Announcement;

/// Hosts that a message names; the others are only counted.
const HOSTS_NAMED_MAX: usize = 5;

/// A host under the prefix that has an identity. It may be running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostWithIdentity {
    /// Its host name.
    pub host: String,
    /// Its cluster, if the identity can be read.
    pub cluster: Option<ClusterId>,
}

/// The hosts that were found under a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalHosts {
    /// This host's name.
    pub own_name: String,
    /// Running hosts, by name.
    pub running: Vec<Announcement>,
    /// Hosts with an identity, by name; including this host and the running ones.
    pub with_identity: Vec<HostWithIdentity>,
    /// Do not wait for stopped hosts.
    pub new_cluster: bool,
}

/// What this host does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiscoveryDecision {
    /// Resume its membership.
    Resume,
    /// Found a mesh: there is no other host.
    CreateMesh,
    /// Join this member.
    Join(Announcement),
    /// Wait until a host that can admit this one runs.
    Wait {
        /// The reason, as a sentence.
        why: String,
    },
    /// Neither founding nor joining is safe; with the message.
    Refuse(String),
}

/// Decides what this host does.
#[must_use]
pub fn decide_discovery(local_hosts: &LocalHosts) -> DiscoveryDecision {
    let LocalHosts { own_name, running, with_identity, new_cluster } = local_hosts;
    if with_identity.iter().any(|host| host.host == *own_name) {
        return DiscoveryDecision::Resume;
    }
    // This host's own name can only belong to its previous process, or to another state directory under this prefix.
    let running: Vec<_> = running.iter().filter(|other| other.host != *own_name).collect();
    let mut clusters = BTreeMap::<ClusterId, Vec<String>>::new();
    for other in &running {
        clusters.entry(other.cluster).or_default().push(other.host.clone());
    }
    if clusters.len() > 1 {
        let parts = clusters.iter().map(|(cluster, hosts)| format!("{} of cluster {cluster}", host_list(hosts)));
        return DiscoveryDecision::Refuse(format!(
            "hosts of different clusters run under this prefix: {}. Stop those of one cluster, use another --prefix, \
             or choose a cluster with --seeds and --token",
            parts.collect::<Vec<_>>().join("; ")
        ));
    }
    if let Some(other) = running.iter().find(|other| other.token.is_some()) {
        return DiscoveryDecision::Join((*other).clone());
    }
    if !running.is_empty() {
        let hosts: Vec<_> = running.iter().map(|other| other.host.clone()).collect();
        let why = format!(
            "no running host under this prefix ({}) announces a token: join with --seeds and --token (create one with \
             `mgmt token create`)",
            host_list(&hosts)
        );
        return DiscoveryDecision::Wait { why };
    }
    if with_identity.is_empty() || *new_cluster {
        return DiscoveryDecision::CreateMesh;
    }
    let hosts: Vec<_> = with_identity.iter().map(|host| host.host.clone()).collect();
    let commands: Vec<_> =
        hosts.iter().take(HOSTS_NAMED_MAX).map(|host| format!("`mgmt run --hostname {host}`")).collect();
    let why = format!(
        "waiting for a member of the mesh under this prefix ({}): start {}, or create another mesh with --new-cluster",
        host_list(&hosts),
        commands.join(" or ")
    );
    DiscoveryDecision::Wait { why }
}

/// A list of hosts for a message.
fn host_list(hosts: &[String]) -> String {
    let named = hosts.iter().take(HOSTS_NAMED_MAX).cloned().collect::<Vec<_>>().join(", ");
    match hosts.len().saturating_sub(HOSTS_NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}
