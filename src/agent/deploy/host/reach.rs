//! Finds out whether other hosts can open new connections to this one.
//!
//! The mesh alone does not show that: a host dials out, so it stays a member behind a firewall that locks its operator
//! out. A witness connects only to registered addresses of members, and only when one has a version on trial.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;
use mgmt_consensus::PeerId;
use mgmt_host::Machine;
use mgmt_host::system::files::paths_in;
use mgmt_host::system::listeners::TcpListeners;
use mgmt_host::system::tools::Tool;
use mgmt_mesh::admin::doctor::{ProbeResult, probe_network};
use mgmt_mesh::node::Node;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use crate::deploy::leader::task::HostPresence;
use crate::deploy::messages::{FleetRequest, ReachResult};
use crate::deploy::peers::call_hosts;
use crate::deploy::signed::manifest::POLICY_ITEMS_MAX;

use super::login::lockout_reason;
use super::state::{VerificationBaseline, VersionVerification};
use crate::change::verification::ReachOutcome;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const WITNESSES_MAX: usize = 3;
/// How long witnesses are sought. A member may be busy, or may not know the address of a new host yet.
const SEARCH_TIME: Duration = Duration::from_secs(8);
const SEARCH_DELAY: Duration = Duration::from_millis(500);
/// The addresses of a host that are tried, each this much later, so that one connection is the rule.
const TRIED_MAX: usize = 3;
const ADDRESS_DELAY: Duration = Duration::from_millis(400);
const SSH_PORTS_MAX: usize = 8;
const SSH_SERVERS: [&str; 2] = ["sshd", "dropbear"];
const SSH_PORT: u16 = 22;
/// A host that has been silent for longer is no witness.
const WITNESS_SILENCE_MAX: Duration = Duration::from_secs(10);
/// In a mesh with more hosts, attached hosts do not ask the leader which ones are silent.
const LISTED_HOSTS_MAX: usize = 12;

/// The ports on which the processes of an SSH server listen. Those of sessions are forwarded ones, and do not count.
fn server_ports() -> BTreeSet<u16> {
    // A process may end at any time, and those of other users cannot be read.
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    let proc = Machine::of_process().path("/proc");
    let is_server = |process: &Path| SSH_SERVERS.contains(&read(&process.join("comm")).trim());
    let is_session = |process: &Path| {
        let status = read(&process.join("status"));
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));
        parent.is_some_and(|parent| is_server(&proc.join(parent.trim())))
    };
    let mut servers = paths_in(&proc).unwrap_or_default();
    servers.retain(|process| is_server(process) && !is_session(process));
    let listeners =
        TcpListeners::read().inspect_err(|fault| tracing::warn!("deploy: cannot find the SSH ports: {fault}"));
    let Ok(listeners) = listeners.map(TcpListeners::without_loopback) else { return BTreeSet::new() };
    let pids = servers.iter().filter_map(|process| process.file_name()?.to_str()?.parse().ok());
    pids.filter_map(|pid| listeners.ports_of(pid)).flatten().collect()
}

/// The ports on which the SSH server of this host listens, or systemd for it.
async fn listening_ports() -> BTreeSet<u16> {
    let mut ports = tokio::task::block_in_place(server_ports);
    if Machine::of_process().has_systemd() {
        let arguments = ["list-sockets", "--no-legend", "--full", "ssh*.socket", "dropbear*.socket"];
        match Tool::new("systemctl").args(arguments).within(ANSWER_TIMEOUT).run_successfully().await {
            Ok(output) => {
                let addresses = output.stdout.lines().filter_map(|line| line.split(' ').next()?.parse().ok());
                let outside = addresses.filter(|address: &SocketAddr| !address.ip().is_loopback());
                ports.extend(outside.map(|address| address.port()));
            }
            Err(fault) => tracing::warn!("deploy: cannot query systemd for the SSH sockets: {fault}"),
        }
    }
    ports.into_iter().take(SSH_PORTS_MAX - 1).collect()
}

/// The ports of SSH. The usual one is among them in any case: another program may serve it.
pub async fn ssh_ports() -> BTreeSet<u16> {
    listening_ports().await.into_iter().chain([SSH_PORT]).collect()
}

/// Chooses witnesses, and records which of these ports they reach before a change, and whether that of the mesh.
pub async fn reach_before(node: &Node, ports: BTreeSet<u16>) -> VerificationBaseline {
    let mut witnesses = find_witnesses(node).await;
    let (reached, mesh) =
        tokio::join!(ask(node, |host| witnesses.contains_key(host), ports), ask_mesh_port(node, &witnesses));
    witnesses.extend(reached);
    VerificationBaseline { witnesses, mesh_port: mesh.into_iter().flatten().next(), ..VerificationBaseline::default() }
}

/// The hosts to ask, masters first. In a large mesh the leader must not list all hosts for each of them. There an
/// attached host goes by what it knows itself, and so may wait in vain for a witness that is off.
async fn witness_candidates(node: &Node) -> Vec<String> {
    let (status, own) = (node.replica.status(), node.host.name.as_str());
    let is_large = node.store.read(|keyspace| keyspace.hosts().nth(LISTED_HOSTS_MAX).is_some());
    let mut hosts: Vec<_> = if is_large && node.replica.group().is_none() {
        let is_master = |id| status.voters().iter().any(|voters| voters.contains(&id));
        let mut members: Vec<_> = status.members().collect();
        members.sort_by_key(|(id, _)| (status.leader != Some(*id), !is_master(*id)));
        let attached = node.store.read(|keyspace| {
            let is_attached = |peer| members.iter().all(|(_, member)| member.peer != peer);
            let present =
                keyspace.hosts().filter(|(host, peer, _)| is_attached(*peer) && keyspace.absence(host).is_none());
            Vec::from_iter(present.take(WITNESSES_MAX + 1).map(|(host, ..)| host.to_string()))
        });
        members.iter().map(|(_, member)| member.host.clone()).chain(attached).collect()
    } else {
        let HostPresence { silent, masters } = HostPresence::ask(node).await.unwrap_or_default();
        let mut hosts = Vec::from_iter(silent.into_iter().filter(|(_, it)| *it < WITNESS_SILENCE_MAX).map(|it| it.0));
        hosts.sort_by_key(|host| !masters.contains(host));
        hosts
    };
    hosts.retain(|host| host != own);
    hosts.truncate(WITNESSES_MAX);
    hosts
}

/// They are asked for no port yet, because the search repeats its question.
async fn find_witnesses(node: &Node) -> BTreeMap<String, ReachResult> {
    let deadline = Instant::now() + SEARCH_TIME;
    loop {
        let hosts = witness_candidates(node).await;
        let results = ask(node, |host| hosts.iter().any(|it| it == host), BTreeSet::new()).await;
        if hosts.is_empty() || !results.is_empty() || Instant::now() > deadline {
            return results;
        }
        sleep(SEARCH_DELAY).await;
    }
}

async fn ask(node: &Node, is_witness: impl Fn(&str) -> bool, ports: BTreeSet<u16>) -> BTreeMap<String, ReachResult> {
    let answers = call_hosts(node, is_witness, &FleetRequest::Reach(ports), ANSWER_TIMEOUT).await;
    answers.into_iter().filter_map(|(host, answer)| Some((host, answer.ok()?))).collect()
}

/// The answers of the witnesses.
async fn ask_mesh_port(node: &Node, witnesses: &BTreeMap<String, ReachResult>) -> Vec<Option<u16>> {
    let answers = call_hosts(node, |host| witnesses.contains_key(host), &FleetRequest::ReachMesh, ANSWER_TIMEOUT).await;
    answers.into_values().flatten().collect()
}

/// Asks the witnesses again. `None` if no member answers. Without a node, this host is in no mesh now.
async fn ask_again(
    node: Option<&Node>,
    before: &VerificationBaseline,
    ports: BTreeSet<u16>,
) -> Option<BTreeMap<String, ReachResult>> {
    if before.witnesses.is_empty() {
        return Some(BTreeMap::new());
    }
    let node = node?;
    let now = ask(node, |host| before.witnesses.contains_key(host), ports).await;
    // The witnesses may be off, while another host leads.
    let has_leader =
        async || node.replica.leading_term().is_none() && node.replica.read_barrier(ANSWER_TIMEOUT).await.is_ok();
    (!now.is_empty() || has_leader().await).then_some(now)
}

/// Whether a member answers, if one did before the change.
pub async fn call_members(node: Option<&Node>, before: &VerificationBaseline) -> bool {
    ask_again(node, before, BTreeSet::new()).await.is_some()
}

/// Has the witnesses connect again.
pub async fn probe(node: Option<&Node>, verification: &VersionVerification) -> ReachOutcome {
    let before = &verification.baseline.witnesses;
    let ports = before.values().flat_map(|result| &result.ports).copied().collect();
    let Some(now) = ask_again(node, &verification.baseline, ports).await else { return ReachOutcome::Silent };
    lost_port(before, &now).map_or(ReachOutcome::Reached, |(port, hosts)| {
        let why = format!("port {port} is no longer reachable from {hosts}");
        ReachOutcome::Lost(if verification.manifest.policy.reach.contains(&port) { why } else { lockout_reason(&why) })
    })
}

/// The port of the mesh, if the change has closed it. Connections that were open pass most firewalls.
pub async fn closed_mesh_port(node: Option<&Node>, before: &VerificationBaseline) -> Option<u16> {
    let (node, port) = node.zip(before.mesh_port)?;
    let answers = ask_mesh_port(node, &before.witnesses).await;
    (!answers.is_empty() && answers.iter().all(Option::is_none)).then_some(port)
}

/// A port that no witness reaches any more, with those that did before.
fn lost_port(before: &BTreeMap<String, ReachResult>, now: &BTreeMap<String, ReachResult>) -> Option<(u16, String)> {
    let answering = || before.iter().filter(|(host, _)| now.contains_key(*host));
    let is_lost = |port: &&u16| now.values().all(|now| !now.ports.contains(port));
    let port = answering().flat_map(|(_, before)| &before.ports).find(is_lost)?;
    Some((*port, some_of(answering().filter(|(_, before)| before.ports.contains(port)).map(|(host, _)| host))))
}

fn addresses_of(node: &Node, asker: PeerId) -> Result<Vec<SocketAddr>, Failure> {
    let addresses = node.member_health.addresses(asker);
    if addresses.is_empty() {
        return Err(Failure::new(Exit::Unavailable, "the address of the host is not known yet"));
    }
    let addresses = addresses.into_iter().map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));
    // A loopback address passes no firewall, and is not that of the other host.
    Ok(addresses.filter(|it| !it.ip().is_loopback() && !it.ip().is_unspecified()).take(TRIED_MAX).collect())
}

/// The port of the first address at which the attempt succeeds.
async fn first_reached<F: Future<Output = Option<u16>>>(
    addresses: &[SocketAddr],
    attempt: impl Fn(SocketAddr) -> F,
) -> Option<u16> {
    let mut attempts = Vec::new();
    for (address, place) in addresses.iter().zip(0_u32..) {
        let attempt = attempt(*address);
        attempts.push(Box::pin(async move {
            sleep(ADDRESS_DELAY * place).await;
            attempt.await.ok_or(())
        }));
    }
    if attempts.is_empty() { None } else { select_ok(attempts).await.ok().map(|(port, _)| port) }
}

/// Connects to ports of the member that has asked.
///
/// # Errors
/// That member has not published an address yet.
pub async fn witness(node: &Node, asker: PeerId, ports: BTreeSet<u16>) -> Result<ReachResult, Failure> {
    let addresses = addresses_of(node, asker)?;
    let reach = |port: u16| {
        first_reached(&addresses, move |address| async move {
            tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect((address.ip(), port)))
                .await
                .ok()?
                .ok()
                .map(|_| port)
        })
    };
    let reached = join_all(ports.into_iter().take(POLICY_ITEMS_MAX + SSH_PORTS_MAX).map(reach)).await;
    Ok(ReachResult { ports: reached.into_iter().flatten().collect(), reaches_others: false })
}

/// The port of the mesh of the member that has asked, if it answers a new socket.
///
/// # Errors
/// As [`witness`].
pub async fn witness_mesh_port(node: &Node, asker: PeerId) -> Result<Option<u16>, Failure> {
    let attempt = |address: SocketAddr| async move {
        (probe_network(address).await == ProbeResult::Answered).then_some(address.port())
    };
    Ok(first_reached(&addresses_of(node, asker)?, attempt).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_lost_when_no_witness_reaches_it() {
        let results = |results: &[(&str, &[u16])]| {
            let result = |(host, ports): &(&str, &[u16])| {
                ((*host).to_owned(), ReachResult { ports: ports.iter().copied().collect(), reaches_others: false })
            };
            results.iter().map(result).collect::<BTreeMap<_, _>>()
        };
        let before = results(&[("a", &[22, 443]), ("b", &[22])]);
        let lost = |now| lost_port(&before, &results(now));
        assert_eq!(lost(&[("a", &[443]), ("b", &[22])]), None);
        assert_eq!(lost(&[("b", &[22])]), None);
        assert_eq!(lost(&[("a", &[443]), ("b", &[])]), Some((22, "a, b".to_owned())));
        assert_eq!(lost(&[("a", &[22])]), Some((443, "a".to_owned())));
    }
}
