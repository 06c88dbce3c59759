//! Finds out whether other hosts can open new connections to this one.
//!
//! The mesh alone does not show that: a host dials out, so it stays a member behind a firewall that locks its operator
//! out. A witness connects only to registered addresses of members, and sends nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;
use mgmt_consensus::PeerId;
use mgmt_host::Machine;
use mgmt_host::system::files::paths_in;
use mgmt_host::system::tools::Tool;
use mgmt_mesh::node::Node;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use crate::deploy::leader::task::HostPresence;
use crate::deploy::messages::{FleetRequest, ReachResult, SshPorts};
use crate::deploy::peers::call_hosts;
use crate::deploy::signed::manifest::POLICY_ITEMS_MAX;

use super::probation::ReachOutcome;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const WITNESSES_MAX: usize = 3;
/// How long witnesses are sought. A member may be busy, or may not know the address of a new host yet.
const SEARCH_TIME: Duration = Duration::from_secs(8);
const SEARCH_DELAY: Duration = Duration::from_millis(500);
/// The addresses of a host that are tried, and the third hosts.
const TRIED_MAX: usize = 3;
const SSH_PORTS_MAX: usize = 8;
const SSH_SERVERS: [&str; 2] = ["sshd", "dropbear"];
const SSH_PORT: u16 = 22;
/// A host that has been silent for longer is no witness.
const WITNESS_SILENCE_MAX: Duration = Duration::from_secs(10);

/// The ports of the listening sockets in a table of `/proc/net`, by the names of their descriptors. Those on loopback
/// are useless to other hosts.
fn listeners(table: &str) -> impl Iterator<Item = (String, u16)> {
    const LISTENS: &str = "0A";
    table.lines().filter_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let ((address, port), inode) = (fields.get(1)?.split_once(':')?, fields.get(9)?);
        let word = |digits: &[u8]| u32::from_str_radix(str::from_utf8(digits).ok()?, 16).ok().map(u32::to_ne_bytes);
        let bytes = address.as_bytes().chunks(8).map(word).collect::<Option<Vec<_>>>()?.concat();
        let address = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
        let address = address.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()?;
        let port = u16::from_str_radix(port, 16).ok()?;
        (fields[3] == LISTENS && !address.to_canonical().is_loopback()).then(|| (format!("socket:[{inode}]"), port))
    })
}

/// The ports on which the processes of an SSH server listen. Those of sessions are forwarded ones, and do not count.
fn server_ports() -> BTreeSet<u16> {
    // A process may end at any time, and those of other users cannot be read.
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    let proc = Machine::of_process().path("/proc");
    let tables = ["tcp", "tcp6"].map(|name| read(&proc.join("net").join(name)));
    let sockets: BTreeMap<_, _> = tables.iter().flat_map(|table| listeners(table)).collect();
    let is_server = |process: &Path| SSH_SERVERS.contains(&read(&process.join("comm")).trim());
    let is_session = |process: &Path| {
        let status = read(&process.join("status"));
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));
        parent.is_some_and(|parent| is_server(&proc.join(parent.trim())))
    };
    let mut servers = if sockets.is_empty() { Vec::new() } else { paths_in(&proc).unwrap_or_default() };
    servers.retain(|process| is_server(process) && !is_session(process));
    let descriptors = servers.iter().flat_map(|process| paths_in(&process.join("fd")).unwrap_or_default());
    descriptors.filter_map(|descriptor| sockets.get(descriptor.read_link().ok()?.to_str()?).copied()).collect()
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
            Err(fault) => tracing::warn!("deploy: cannot ask systemd for the sockets of SSH: {fault}"),
        }
    }
    ports.into_iter().take(SSH_PORTS_MAX - 1).collect()
}

/// The ports that a trial would guard now.
pub async fn ssh_ports(node: &Node) -> SshPorts {
    let listening = listening_ports().await;
    let witnesses = if listening.is_empty() { BTreeMap::new() } else { find_witnesses(node, &[]).await };
    SshPorts { listening, guarded: witnesses.into_values().flat_map(|result| result.ports).collect() }
}

/// Chooses witnesses, and records what they reach before a change. Members of the Raft group come first.
pub async fn find_witnesses(node: &Node, ports: &[u16]) -> BTreeMap<String, ReachResult> {
    // The usual port is tried in any case: another program may serve it.
    let ports: BTreeSet<_> = listening_ports().await.into_iter().chain([SSH_PORT]).chain(ports.to_vec()).collect();
    let deadline = Instant::now() + SEARCH_TIME;
    loop {
        let presence = HostPresence::ask(node).await.unwrap_or_default();
        let is_candidate =
            |(host, silent): &(&String, &Duration)| *host != node.host.name.as_str() && **silent < WITNESS_SILENCE_MAX;
        let mut hosts: Vec<_> = presence.silent.iter().filter(is_candidate).map(|(host, _)| host.as_str()).collect();
        hosts.sort_by_key(|host| !presence.masters.contains(*host));
        hosts.truncate(WITNESSES_MAX);
        let results = ask(node, |host| hosts.contains(&host), ports.clone()).await;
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

/// Asks the witnesses again. Without a node, this host is in no mesh now.
pub async fn probe(node: Option<&Node>, before: &BTreeMap<String, ReachResult>) -> ReachOutcome {
    let Some(node) = node.filter(|_| !before.is_empty()) else {
        return if before.is_empty() { ReachOutcome::Reached } else { ReachOutcome::Silent };
    };
    let ports = before.values().flat_map(|result| &result.ports).copied().collect();
    let now = ask(node, |host| before.contains_key(host), ports).await;
    // The witnesses may be off, while another host leads.
    if now.is_empty() && (node.replica.leading_term().is_some() || node.member_views().await.is_none()) {
        return ReachOutcome::Silent;
    }
    compare(before, &now)
}

/// A port is lost if no witness reaches it that did before. A witness that has lost all hosts does not count.
fn compare(before: &BTreeMap<String, ReachResult>, now: &BTreeMap<String, ReachResult>) -> ReachOutcome {
    let pairs = || {
        now.iter()
            .filter_map(|(host, now)| Some((host, before.get(host)?, now)))
            .filter(|(_, before, now)| now.reaches_others || !before.reaches_others)
    };
    let is_lost = |port: &&u16| pairs().all(|(.., now)| !now.ports.contains(port));
    match pairs().flat_map(|(_, before, _)| &before.ports).find(is_lost) {
        Some(port) => {
            let hosts = some_of(pairs().filter(|(_, before, _)| before.ports.contains(port)).map(|(host, ..)| host));
            ReachOutcome::Lost(format!("{hosts} no longer reached its port {port}"))
        }
        None => ReachOutcome::Reached,
    }
}

/// Connects to ports of the member that has asked.
///
/// # Errors
/// That member has not published an address yet.
pub async fn witness(node: &Node, asker: PeerId, ports: BTreeSet<u16>) -> Result<ReachResult, Failure> {
    if node.member_health.addresses(asker).is_empty() {
        return Err(Failure::new(Exit::Unavailable, "the address of the host is not known yet"));
    }
    let addresses = |peer| {
        let addresses = node.member_health.addresses(peer).into_iter().map(|address| address.ip().to_canonical());
        // A loopback address passes no firewall, and is not that of the other host.
        addresses
            .filter(|address| !address.is_loopback() && !address.is_unspecified())
            .take(TRIED_MAX)
            .collect::<Vec<IpAddr>>()
    };
    let connect =
        async |address: IpAddr, port| match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect((address, port)))
            .await
        {
            Ok(result) => result.map(|_| port).map_err(|error| error.kind()),
            Err(_) => Err(ErrorKind::TimedOut),
        };
    let ports = || ports.iter().copied().take(POLICY_ITEMS_MAX + SSH_PORTS_MAX);
    let own = addresses(asker).into_iter().flat_map(|address| ports().map(move |port| (address, port)));
    let status = node.replica.status();
    let third_hosts =
        status.members().map(|(_, member)| member.peer).filter(|peer| ![asker, node.host.peer].contains(peer));
    let others =
        third_hosts.filter_map(|peer| addresses(peer).first().copied()).take(TRIED_MAX).zip(ports().take(1).cycle());
    let (own, others) = tokio::join!(
        join_all(own.map(|(address, port)| connect(address, port))),
        join_all(others.map(|(address, port)| connect(address, port)))
    );
    Ok(ReachResult {
        ports: own.into_iter().flatten().collect(),
        reaches_others: others.iter().any(|result| matches!(result, Ok(_) | Err(ErrorKind::ConnectionRefused))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_witnesses_that_still_reach_others_can_lose_a_port() {
        let results = |results: &[(&str, &[u16], bool)]| {
            let result = |(host, ports, reaches_others): &(&str, &[u16], bool)| {
                (
                    (*host).to_owned(),
                    ReachResult { ports: ports.iter().copied().collect(), reaches_others: *reaches_others },
                )
            };
            results.iter().map(result).collect::<BTreeMap<_, _>>()
        };
        let before = results(&[("a", &[22, 443], true), ("b", &[22], true)]);
        let outcome = |now| compare(&before, &results(now));
        assert_eq!(outcome(&[("a", &[443], true), ("b", &[22], true)]), ReachOutcome::Reached);
        assert_eq!(outcome(&[("a", &[], false), ("b", &[22], true)]), ReachOutcome::Reached);
        assert_eq!(
            outcome(&[("a", &[443], true), ("b", &[], true)]),
            ReachOutcome::Lost("a, b no longer reached its port 22".to_owned())
        );
        assert_eq!(outcome(&[("a", &[22], true)]), ReachOutcome::Lost("a no longer reached its port 443".to_owned()));
    }
}
