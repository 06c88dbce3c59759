//! Finds out whether other hosts can open new connections to this one.
//!
//! The mesh alone does not show that: a host dials out, so it stays a member behind a firewall that locks its operator
//! out. A witness connects only to registered addresses of members, and sends nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use mgmt_base::plural::some_of;
use mgmt_consensus::PeerId;
use mgmt_mesh::node::Node;
use tokio::net::TcpStream;

use crate::deploy::leader::task::HostPresence;
use crate::deploy::messages::{FleetRequest, ReachResult};
use crate::deploy::peers::call_hosts;
use crate::deploy::signed::manifest::POLICY_ITEMS_MAX;

use super::probation::ReachOutcome;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const WITNESSES_MAX: usize = 3;
/// The addresses of a host that are tried, and the third hosts.
const TRIED_MAX: usize = 3;
const SSH_PORTS_MAX: usize = 4;
const SSH_PORT: u16 = 22;
/// A host that has been silent for longer is no witness.
const WITNESS_SILENCE_MAX: Duration = Duration::from_secs(10);

/// The ports of the SSH server of this host.
fn ssh_ports() -> BTreeSet<u16> {
    let drop_ins = mgmt_resources::system::files::paths_in("/etc/ssh/sshd_config.d".as_ref()).unwrap_or_default();
    let text: String = drop_ins
        .into_iter()
        .chain(["/etc/ssh/sshd_config".into()])
        .flat_map(std::fs::read_to_string)
        .map(|text| text + "\n")
        .collect();
    let port = |line: &str| {
        let (key, value) = line.trim().split_once([' ', '\t', '='])?;
        value.trim().parse().ok().filter(|_| key.eq_ignore_ascii_case("port"))
    };
    [SSH_PORT].into_iter().chain(text.lines().filter_map(port)).take(SSH_PORTS_MAX).collect()
}

/// Chooses witnesses, and records what they reach before a change. Members of the Raft group come first.
pub async fn find_witnesses(node: &Node, ports: &[u16]) -> BTreeMap<String, ReachResult> {
    let presence = HostPresence::ask(node).await.unwrap_or_default();
    let is_candidate =
        |(host, silent): &(&String, &Duration)| *host != node.host.name.as_str() && **silent < WITNESS_SILENCE_MAX;
    let mut hosts: Vec<_> = presence.silent.iter().filter(is_candidate).map(|(host, _)| host.as_str()).collect();
    hosts.sort_by_key(|host| !presence.masters.contains(*host));
    hosts.truncate(WITNESSES_MAX);
    ask(node, |host| hosts.contains(&host), ssh_ports().into_iter().chain(ports.iter().copied()).collect()).await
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
pub async fn witness(node: &Node, asker: PeerId, ports: BTreeSet<u16>) -> ReachResult {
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
    ReachResult {
        ports: own.into_iter().flatten().collect(),
        reaches_others: others.iter().any(|result| matches!(result, Ok(_) | Err(ErrorKind::ConnectionRefused))),
    }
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
